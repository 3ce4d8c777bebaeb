"""A client that openapi-python-client generates from ``/openapi.json`` is complete, and works."""

from __future__ import annotations

import os
import subprocess
import urllib.request

import pytest
import uv

from tests.support.nodes import NEVER, ROOT
from tests.support.platforms.programs import needs_packages

GENERATOR = "openapi-python-client>=0.29.1,<0.30"  # not in the test extra, because it needs an older typer


@pytest.mark.campaign("interfaces")
def test_generated_client_submits_and_reads_jobs(running_node, tmp_path):
    def run(*command):
        done = subprocess.run(
            [uv.find_uv_bin(), "run", "--quiet", "--no-project", "--with", GENERATOR, *command],
            cwd=tmp_path,
            env={**os.environ, "PYTHONPATH": str(tmp_path)},
            capture_output=True,
            text=True,
            timeout=NEVER,
        )
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
        return done.stdout

    needs_packages(GENERATOR)
    urllib.request.urlretrieve(f"{running_node.url}/openapi.json", tmp_path / "openapi.json")
    (tmp_path / "config.yaml").write_text("post_hooks: []")  # no formatting
    options = "--path openapi.json --config config.yaml --meta none --output-path generated --fail-on-warning"
    run("openapi-python-client", "generate", *options.split())
    read = run("python", "-P", ROOT / "tests/cluster/api/generated_client.py", running_node.url, "openapi.json").split()
    assert {"status", "queueStatus", "getJobFile", "dashboardFile"} <= set(read)
