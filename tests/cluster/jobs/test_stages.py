"""On real nodes, a triggered job takes the slot of the job that triggered it. The rules are tested in
tests/unit/coordination/leader/series/test_stages.py."""

import pytest
import yaml

from tests.support.nodes import ClusterProcesses, wait_until

ORDER = ["player", "player", "training", "gauntlet"] * 2 + ["player"]


def kind(ledger, name, publish, **populate):
    command = ["sh", "-c", f"echo {name} >> {ledger}; echo $P2P_JOB_ID > out"]
    return {"command": command, "outputs": ["out"], "publish": publish, "populate": populate}


@pytest.mark.parametrize(("cpus", "max_jobs"), [(1, 8), (8, 1)], ids=["one core", "max_jobs is one"])
def test_one_slot_runs_the_stages_in_turn(tmp_path, cpus, max_jobs):
    (ledger := tmp_path / "ledger").touch()
    kinds = {
        "player": kind(ledger, "player", "games", pending=12, total=5) | {"floor": 0},
        "training": kind(ledger, "training", "net", after={"games": 2}),
        "gauntlet": kind(ledger, "gauntlet", "best", after={"net": 1}),
    }
    (jobs := tmp_path / "jobs.yaml").write_text(yaml.safe_dump({"kinds": kinds}))
    (resources := tmp_path / "resources.yaml").write_text(yaml.safe_dump({"cpus": cpus, "gpus": []}))
    flags = ["--jobs-file", str(jobs), "--resources", str(resources)]
    each = {"n1": ["--no-worker"], "n2": ["--no-voter"]}
    with ClusterProcesses(tmp_path, 2, flags=flags, settings={"work": {"max_jobs": max_jobs}}, each=each) as cluster:
        cluster.start(voters=1)
        wait_until(lambda: len(ledger.read_text().split()) >= len(ORDER))
    assert ledger.read_text().split() == ORDER
