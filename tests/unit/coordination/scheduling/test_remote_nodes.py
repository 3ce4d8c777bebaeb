"""Distance breaks a tie in placement, and decides nothing else."""

from __future__ import annotations

from coordination.scheduling.candidates import Candidates
from coordination.scheduling.fit import PlannedNode, need_of
from coordination.scheduling.scoring import RoomScoring

NEED = need_of('{"cpus":1.0}')


def two_nodes(remoteness=None):
    candidates = Candidates(RoomScoring(), (remoteness or {"far": 19, "near": 0}).get)
    for name in ("far", "near"):
        candidates.put(PlannedNode(name, 1000, 8000, 8000, [], {}, 1000, 8000, 8000, {}))
        candidates.set_open(name, True)
    return candidates


def test_far_node_gets_a_job_once_the_near_one_is_full():
    candidates = two_nodes()
    assert candidates.best(NEED).name == "near"
    candidates.take(NEED, "near", ())
    assert candidates.best(NEED).name == "far"


def test_waiting_node_is_judged_again_with_its_next_claim():
    remoteness = {"far": 0, "near": 0}
    candidates = two_nodes(remoteness)
    assert candidates.best(NEED).name == "far"
    remoteness["far"] = 1
    candidates.set_open("far", True)
    assert candidates.best(NEED).name == "near"


def test_space_for_outputs_outranks_distance():
    candidates = two_nodes()
    candidates.free_bytes = {"far": 1 << 40, "near": 1 << 20}.get
    assert candidates.best(NEED).name == "far"
