"""When a node with `cluster.lost_seconds` gives up on its cluster."""

from __future__ import annotations

from p2p.node.lost import LEADERLESS_FACTOR, Silence


def test_response_from_a_leader_resets_the_silence() -> None:
    silence = Silence(10)
    for leader in (False, True, False):
        silence.add(9, leader=leader, member=False)
        assert not silence.verdict(votes=False)
    silence.add(1, leader=False, member=False)
    assert silence.verdict(votes=False).startswith("no contact with the cluster")


def test_node_waits_longer_for_a_cluster_without_a_leader_and_a_voter_waits_forever() -> None:
    silence = Silence(10)
    silence.add(10 * LEADERLESS_FACTOR - 1, leader=False, member=True)
    assert not silence.verdict(votes=False)
    silence.add(1, leader=False, member=True)
    assert silence.verdict(votes=False).startswith("no leader has responded")
    assert not silence.verdict(votes=True)
