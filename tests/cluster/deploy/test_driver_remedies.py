"""Drivers are not imported at the start, and the command in the error adds one to each kind of installation.

Only s3fs makes requests, to a mock on loopback. The other drivers are merely imported.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys

import pytest
import uv

from p2p.deploy import package
from p2p.deploy.onhost import installation
from p2p.deploy.onhost.local_host import LocalHost
from p2p.features.pools.machine import release_cache
from p2p.filestore.drivers import DRIVERS
from tests.support.nodes import NodeProcess
from tests.support.servers.bucket_mock import bucket_service
from tests.support.sources.documents import activated

campaign = pytest.mark.campaign("versions")
READ = """
from p2p.filestore.backup.bucket import BucketError, open_bucket
try:
    print(open_bucket("s3://public/data").get("one"))
except BucketError as error:
    print(error)
"""


@pytest.mark.campaign("variants")
def test_node_and_p2pctl_start_without_importing_a_driver(tmp_path):
    profiled = {"PYTHONPROFILEIMPORTTIME": "1"}  # it also lists the imports that fail
    node = NodeProcess(tmp_path, ["--no-populate"])
    node.environment = profiled
    with node:
        submit = ["p2pctl", "--url", node.url, "submit", "--no-cwd", "--cpus", "900", "--input", "hf://a/b", "true"]
        client = subprocess.run(submit, env=activated(**profiled), capture_output=True, text=True, check=True)
    for log in (node.log_text, client.stderr):
        imported = set(re.findall(r"^import time:.*\| +(\w+)", log, re.MULTILINE))
        assert "p2p" in imported
        assert not imported & {"fsspec", *(driver.package for driver in DRIVERS)}


@pytest.fixture(scope="module")
def wheel():
    return package.find(None).wheel()


def output_of(environment, program, variables=None):
    return subprocess.check_output([environment / "bin/python", "-I", "-c", program], env=variables, text=True)


def read_bucket(environment, folder):
    with bucket_service("s3", folder) as variables:
        made_up = {"AWS_ACCESS_KEY_ID": "made-up", "AWS_SECRET_ACCESS_KEY": "made-up"}
        return output_of(environment, READ, variables | made_up | {"FSSPEC_S3": json.dumps({"anon": True})})


def paste(message, folder):
    """Neither uv nor the environment is on PATH."""
    subprocess.run(message.split("`")[1], shell=True, cwd=folder, env=os.environ | {"PATH": "/usr/bin"}, check=True)


@campaign
def test_uv_tool_gets_each_driver_from_the_pasted_command(wheel, tmp_path):
    folders = {"UV_TOOL_DIR": f"{tmp_path}/my tools", "UV_TOOL_BIN_DIR": f"{tmp_path}/bin"}
    install = [uv.find_uv_bin(), "tool", "install", "--python", sys.executable, wheel]
    subprocess.run(install, env=os.environ | folders, check=True)
    environment = tmp_path / "my tools" / package.NAME
    paste(read_bucket(environment, tmp_path), tmp_path)
    for scheme in ("gs", "az"):
        program = f"from p2p.filestore import drivers; print(drivers.missing_driver_message({scheme!r}))"
        paste(output_of(environment, program), tmp_path)
    output_of(environment, "import adlfs, gcsfs, huggingface_hub")
    subprocess.run([uv.find_uv_bin(), "pip", "check", "--python", environment], check=True)
    assert read_bucket(environment, tmp_path) == "b'first'\n"


@campaign
@pytest.mark.parametrize("reuse", [False, True], ids=["own-packages", "reused-packages"])
def test_host_keeps_the_pasted_driver_in_its_next_release(wheel, tmp_path, reuse):
    spec = {"dir": tmp_path, "data_dir": tmp_path, "node_id": "", "address": "", "port": 0, "service": "", "unit": ""}
    host = LocalHost(spec, 0o022)
    installation.install(host, "old", str(wheel), [], reuse, None)
    installation.switch(host, "old")
    message = read_bucket(host.current, tmp_path)
    assert "Upgrades keep it" in message
    paste(message, tmp_path)
    installation.install(host, "new", str(wheel), [], reuse, None)
    assert read_bucket(host.releases / "new", tmp_path) == "b'first'\n"


@campaign
def test_pool_machine_gets_the_extras_of_its_pool(wheel, tmp_path):
    plain = release_cache.environment(wheel.read_bytes(), [], cache=tmp_path, fallback=tmp_path)
    assert "--node-option extras=s3" in read_bucket(plain, tmp_path)
    environment = release_cache.environment(wheel.read_bytes(), ["s3", "gs", "az"], cache=tmp_path, fallback=tmp_path)
    output_of(environment, "import adlfs, gcsfs, huggingface_hub")
    assert read_bucket(environment, tmp_path) == "b'first'\n"
