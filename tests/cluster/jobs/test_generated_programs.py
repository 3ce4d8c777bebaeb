"""Generated programs that survive ``kill -9`` survive the loss of their machine, on real nodes."""

from __future__ import annotations

import pytest

from p2p import Client
from p2p.snapshots.timing import DEADLINE_SECONDS
from tests.support.nodes import QUICK, ClusterProcesses, wait_until
from tests.unit.p2p.worker.snapshots.real_programs.program import Program
from tests.unit.p2p.worker.snapshots.real_programs.states import without_modes

pytestmark = pytest.mark.campaign("crashes")

# Each has `--output out`, no followed folder, and no daemon, which `destroy` would not find.
SEEDS = (9, 13, 26, 38)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    settings = {**QUICK, "queue": {"lease_seconds": 6, "heartbeat_seconds": 0.5}}
    with ClusterProcesses(tmp_path_factory.mktemp("nodes"), 3, flags=["--no-populate"], settings=settings) as cluster:
        yield cluster.start(voters=3)


@pytest.mark.parametrize("seed", SEEDS)
def test_program_resumes_on_another_machine_to_the_result_of_a_shell(cluster, seed, tmp_path):
    cluster.restore()
    program = Program(seed, tmp_path)
    print(program)
    fields = {"outputs": [program.output], "max_attempts": 9, "retry_backoff_seconds": 0, "requires": {"cpus": 0.1}}
    job = cluster["n1"].submit(command=program.command, **fields)

    def has_snapshot():
        record = cluster["n1"].job(job)
        return record["state"] == "running" and record["snapshot"] and record["snapshot"]["size"] and record

    record = wait_until(has_snapshot, seconds=10 * DEADLINE_SECONDS)
    cluster[record["worker"]].destroy()
    program.ask_to_finish()
    survivor = cluster.leader()
    finished = survivor.wait_for(job, "completed", "failed")

    assert finished["state"] == "completed"
    assert finished["worker"] != record["worker"]
    restored = program.history(finished["attempt"]).first_state()
    assert program.history(record["snapshot"]["attempt"]).number_of(restored) > 0
    Client(survivor.url).fetch(job, tmp_path / "fetched")
    fetched = program.state_of(tmp_path / "fetched")
    assert without_modes(fetched) == without_modes(program.undisturbed_result())  # `fetch` applies the user's umask
