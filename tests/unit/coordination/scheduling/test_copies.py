"""When a tree is safe, where its next copy goes, and which copies may be deleted."""

from __future__ import annotations

import math
from random import Random

import pytest

from coordination.scheduling.copies import (
    LEAVING,
    POOL,
    SPOT,
    Completion,
    CopyNeed,
    CopyNode,
    Gap,
    SafetyVerdict,
    StorageNodes,
    assess,
    completion,
    keepers,
)
from coordination.scheduling.space import offered_bytes, shortage


def fleet(voters="", **nodes):
    """Each node is on a machine of its own, at the site that its first letter names."""
    described = {name: CopyNode(name, site=name[0])._replace(**fields) for name, fields in nodes.items()}
    return StorageNodes(described, frozenset(voters.split()))


TWO = CopyNeed(2)
CASES = {
    "one node is safe": ("a1", TWO, fleet(a1={}), None, ""),
    "one site is safe": ("a1 a2", TWO, fleet(a1={}, a2={}, a3={}), None, ""),
    "a missing copy goes to a near node": ("a1", TWO, fleet(a1={}, a2={}, b1={}), Gap.COPIES, "a2"),
    "but to another zone if there are labels": (
        "a1",
        TWO,
        fleet(a1={"zone": "a"}, a2={"zone": "a"}, b1={"zone": "b"}),
        Gap.COPIES,
        "b1",
    ),
    "another site follows": ("a1 a2", TWO, fleet(a1={}, a2={}, a3={}, b1={}, c1={}), Gap.SITE, "b1 c1"),
    "unless one copy is asked for": ("a1", CopyNeed(1), fleet(a1={}, b1={}), None, ""),
    "or it has only pools": ("a1 a2", TWO, fleet(a1={}, a2={}, b1={"risk": POOL}), None, ""),
    "another machine comes before everything": (
        "a1",
        CopyNeed(2, preferred=frozenset({"a2"})),
        fleet(a1={"risk": SPOT}, a2={"machine": "a1"}, b1={"risk": SPOT, "shortage": 5, "slowness": (True,)}),
        Gap.COPIES,
        "b1",
    ),
    "also that of a leaving node": (
        "a1",
        TWO,
        fleet(a1={"risk": LEAVING}, a2={"machine": "a1"}, a3={}),
        Gap.COPIES,
        "a3",
    ),
    "two nodes of one machine are not enough": (
        "a1 a2",
        TWO,
        fleet(a1={}, a2={"machine": "a1"}, a3={"machine": "a1"}, a4={}),
        Gap.MACHINE,
        "a4",
    ),
    "every voter": (
        "a1 b1",
        CopyNeed(2, on_voters=True),
        fleet("a1 a2 c1", a1={}, a2={}, a3={}, b1={}, c1={}),
        Gap.VOTERS,
        "a2",
    ),
}


@pytest.mark.parametrize(("holders", "need", "nodes", "aim", "targets"), CASES.values(), ids=CASES)
def test_next_copy(holders, need, nodes, aim, targets):
    verdict = assess(holders.split(), need, nodes)
    assert (verdict.aim, verdict.targets, bool(verdict.gaps)) == (aim, tuple(targets.split()), aim is not None)


def test_gap_that_no_node_will_close_does_not_hold_up_the_next():
    nodes = fleet(a1={"risk": SPOT}, a2={"risk": SPOT}, a3={}, b1={"risk": SPOT})
    verdict = assess(["a1", "a2"], TWO, nodes, rejecting=["a3"])
    assert (verdict.gaps, verdict.targets) == ((Gap.LASTING, Gap.SITE), ("b1",))


def test_site_that_accepts_no_copies_keeps_the_gap_open():
    assert assess(["a1", "a2"], TWO, fleet(a1={}, a2={}, b1={"accepts_copies": False})) == SafetyVerdict((Gap.SITE,))


def test_copy_in_a_pool_does_not_replace_a_lasting_one():
    assert keepers("root", fleet(a1={}, a2={}, b1={"risk": POOL}).nodes, 2) == {"a1", "a2"}


def test_keepers_of_a_safe_tree_are_safe_and_stay_the_same_while_the_others_delete_it():
    random = Random(105)
    for number in range(1_000):
        places = {f"n{at}": (random.choice("aab"), random.randrange(3)) for at in range(random.randint(1, 7))}
        nodes = {
            name: CopyNode(f"{site}{machine}", random.choice((0, 0, SPOT, POOL)), site)
            for name, (site, machine) in places.items()
        }
        need, holders = CopyNeed(random.randint(1, 3)), set(random.sample(sorted(nodes), random.randint(1, len(nodes))))
        while targets := assess(holders, need, StorageNodes(nodes)).targets:
            holders.add(targets[0])
        kept = keepers(str(number), {name: nodes[name] for name in holders}, need.copies)
        assert assess(kept, need, StorageNodes(nodes)).gaps == ()
        for gone in holders - kept:
            assert keepers(str(number), {name: nodes[name] for name in holders - {gone}}, need.copies) == kept


@pytest.mark.parametrize(
    ("made", "facts", "expected"),
    [
        pytest.param(1, {}, Completion.COMPLETES, id="a cluster of one node"),
        pytest.param(2, {"absent_for": [1]}, Completion.COMPLETES, id="two copies"),
        pytest.param(1, {"absent_for": [1], "copies": 1}, Completion.COMPLETES, id="one copy is asked for"),
        pytest.param(1, {"is_refused": True}, Completion.WARNS, id="the others are full"),
        pytest.param(1, {"absent_for": [29, 900]}, Completion.WAITS, id="a node may return"),
        pytest.param(1, {"absent_for": [30]}, Completion.WARNS, id="it has been away for long"),
        pytest.param(1, {"absent_for": [1], "waited": 30}, Completion.WARNS, id="nodes keep failing"),
        pytest.param(1, {"waited": 900, "since_no_leader": 0}, Completion.WAITS, id="cut off"),
        pytest.param(1, {"absent_for": [900], "waited": 900, "since_no_leader": 1}, Completion.WAITS, id="back again"),
    ],
)
def test_completion(made, facts, expected):
    usual = {"copies": 2, "is_refused": False, "absent_for": [], "waited": 0, "since_no_leader": math.inf}
    assert completion(made, patience=30, **usual | facts) is expected


def test_large_disk_ranks_as_short_in_its_last_share():
    ranks = [shortage(offered_bytes(free_gb << 30, 100 << 30)) for free_gb in (500, 100, 90, 20)]
    assert ranks[0] == ranks[1] == 0 < ranks[2] < ranks[3]
    assert offered_bytes(5_000, 10_000) == 5_000
