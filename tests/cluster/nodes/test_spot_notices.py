"""A node with the settings of the manual reads a spot notice from a mock, lets its job save, and stops."""

from __future__ import annotations

import time

import yaml

from tests.support.nodes import QUICK, ClusterProcesses, wait_until
from tests.support.servers.metadata_mock import metadata_service
from tests.support.sources.documents import Page


def test_a_notice_stops_the_job_and_the_node(tmp_path):
    with Page("docs/how-to/spot.md") as page:
        (settings,) = map(yaml.safe_load, page.take("yaml"))
    with metadata_service() as metadata:
        settings["spot_notices"]["endpoint"] = metadata.url
        with ClusterProcesses(tmp_path, 1, flags=["--no-populate"], settings=QUICK | settings) as cluster:
            node = cluster.start(voters=1)["n1"]
            saves = f"trap 'touch {tmp_path}/saved; exit 1' TERM; touch {tmp_path}/started; sleep 1000 & wait"
            node.submit(command=["sh", "-c", saves], grace_seconds=30)
            wait_until((tmp_path / "started").exists)
            metadata.reclaimed_at = time.time() + 8
            wait_until(lambda: not node.running and (tmp_path / "saved").exists())
