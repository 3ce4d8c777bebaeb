"""The join command of a pool's machine, run as real processes."""

import shlex
import signal

import psutil
import pytest

from p2p.pools.joining import MAX_COMMAND_CHARS
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.pool_machines import ManualPool
from tests.support.secured import log_of

pytestmark = pytest.mark.campaign("pools")


@pytest.fixture(scope="module")
def cache(tmp_path_factory):
    return tmp_path_factory.mktemp("releases")


def test_foreground_node_offers_its_allocation_survives_a_crash_and_leaves_nothing(tmp_path, cache):
    gpus = "resources.gpus=[{model: A, memory_mb: 8}, {model: B, memory_mb: 8}, {model: C, memory_mb: 8}]"
    with NodeProcess(tmp_path / "own", ["--no-populate"]) as own, ManualPool(tmp_path / "pool", own, cache) as pool:
        assert pool.add(gpus, "env.GREETING=hello", "settings.work.notice_seconds=1").code == 0
        job = pool.submit('trap "" TERM; setsid sleep 600 & echo "$GREETING,$P2P_JOIN_COMMAND"; p2pctl nodes; wait')
        name, command = pool.next_request()
        assert len(command) < MAX_COMMAND_CHARS and "\n" not in command

        mistyped = pool.start(command, "--cpus", "0")
        assert mistyped.wait(HUNG) == 2 and "must be greater than 0" in pool.output()  # the token is still valid

        supervisor = pool.start(command, "--foreground", "--cpus", "1.5", "--memory-mb", "700", "--gpus", "0,2")
        pool.wait_joined(name, supervisor)
        wait_until(lambda: name in log_of(own, job))
        assert log_of(own, job).startswith("hello,\n")
        row = own.request("GET", "/nodes")[1]["nodes"][name]
        assert (row["address"], row["pool"]) == (None, "rented")
        token = shlex.split(command)[-2]
        assert not any(token in " ".join(process.cmdline()) for process in pool.processes())

        lock = pool.nodes / name / "data/node.lock"
        first = int(lock.read_text())
        psutil.Process(first).kill()
        wait_until(lambda: pool.output().count("listens on") == 2)
        assert own.job(job)["attempt"] == 1

        supervisor.send_signal(signal.SIGTERM)
        assert supervisor.wait(HUNG) == 0, pool.output()
        assert not pool.processes() and not list(pool.nodes.iterdir())
