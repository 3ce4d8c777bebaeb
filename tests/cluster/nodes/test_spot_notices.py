"""A node reads a spot notice from a mock, lets its job save, and stops, also while its operating system shuts down."""

from __future__ import annotations

import signal
import time
from contextlib import suppress

import psutil
import pytest
import yaml

from tests.support.nodes import QUICK, ClusterProcesses, runner_and_jobs, wait_until
from tests.support.patience import HUNG
from tests.support.servers.metadata_mock import metadata_service
from tests.support.sources.documents import Page


def test_a_notice_stops_the_job_and_the_node(tmp_path):
    _, settings = map(yaml.safe_load, Page("docs/operating/pools.md").take("yaml"))
    with metadata_service() as metadata:
        settings["spot_notices"]["endpoint"] = metadata.url
        with ClusterProcesses(tmp_path, 1, flags=["--no-populate"], settings=QUICK | settings) as cluster:
            node = cluster.start(voters=1)["n1"]
            saves = f"trap 'touch {tmp_path}/saved; exit 1' TERM; touch {tmp_path}/started; sleep 1000 & wait"
            node.submit(command=["sh", "-c", saves], grace_seconds=30)
            wait_until((tmp_path / "started").exists)
            metadata.reclaimed_at = time.time() + 8
            wait_until(lambda: not node.running and (tmp_path / "saved").exists())


# Saves when it starts. On SIGTERM it saves again, but only after the test has sent all of its signals.
# A save looks like a pickle, so that the node can tell that it is complete even if the job is killed just afterwards.
TRAIN = r"""
cd "$P2P_CHECKPOINT_DIR"
if [ -e "$1/started" ]; then tr -cd a-z < state.pkl; exit 0; fi
save() { printf '\200%s.' $1 > state.pkl; }
trap 'trap "" TERM; until [ -e "$1/signalled" ]; do sleep 0.05; done; save last; exit 1' TERM
save first
touch "$1/started"
while true; do sleep 0.1; done
"""


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    """A cluster with one copy of each file, so that only a hand-over can save a checkpoint."""
    settings = QUICK | {"files": {"copies": 1}}
    with ClusterProcesses(tmp_path_factory.mktemp("spot"), 1, flags=["--no-populate"], settings=settings) as cluster:
        yield cluster.start(voters=1)


def after_the_notice(node, metadata, processes):
    """A system unit: systemd signals only the node."""
    metadata.reclaimed_at = time.time()
    wait_until(lambda: "goes away" in node.log_text)
    node.process.send_signal(signal.SIGTERM)


def before_the_poll(node, metadata, processes, numbers=(signal.SIGTERM,)):
    """Without a unit, every process gets the signal."""
    node.freeze()
    metadata.reclaimed_at = time.time()
    for process in (node.process, *processes):
        for number in numbers:
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)
    node.thaw()


def in_a_login_session(node, metadata, processes):
    """systemd follows SIGTERM with SIGHUP, which kills the job before it can save again."""
    before_the_poll(node, metadata, processes, (signal.SIGTERM, signal.SIGHUP))


@pytest.mark.campaign("variants")
@pytest.mark.parametrize(
    ("shut_down", "save"), [(after_the_notice, "last"), (before_the_poll, "last"), (in_a_login_session, "first")]
)
def test_shutdown_of_a_reclaimed_machine_loses_no_checkpoint(home, tmp_path, shut_down, save):
    stays = home["n1"]
    with metadata_service() as metadata:
        settings = home.settings | {"spot_notices": {"provider": "gcp", "endpoint": metadata.url}}
        name = f"spot-{len(home.all)}"
        with home.make(name, "--no-voter", "--peers", stays.address, settings=settings) as spot:
            assert stays.request("POST", "/nodes/n1/cordon")[0] == 200
            job = stays.submit(command=["sh", "-c", TRAIN, "sh", str(tmp_path)], requires={"cpus": 0.1})
            wait_until((tmp_path / "started").exists)
            shut_down(spot, metadata, runner_and_jobs(spot))
            (tmp_path / "signalled").touch()
            assert spot.process.wait(HUNG) == 0
            assert "leaving: safe to stop" in spot.log_text
    assert stays.request("POST", "/nodes/n1/uncordon")[0] == 200
    assert stays.wait_for(job, "completed")["failed_attempts"] == 0
    assert stays.request("GET", f"/jobs/{job}/logs") == (200, save)
