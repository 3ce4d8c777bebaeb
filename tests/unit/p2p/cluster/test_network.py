"""What a node concludes from gossip's round trips, its transfers and other nodes' reports."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from p2p.cluster import network as module
from p2p.cluster.membership.link_report import MAX_PEERS, LinkReport
from p2p.cluster.network import Network

MB = 1_000_000


@pytest.fixture
def clock():
    return SimpleNamespace(now=0.0)


@pytest.fixture
def network(clock):
    return Network("me", lambda: clock.now)


def test_one_late_reply_is_a_delay_and_not_a_distance(network):
    network.observe_round_trip("a", 0.01)
    network.observe_round_trip("a", 0.3, 2.0)
    assert (network.round_trip("me", "a"), network.delay("a")) == (0.01, 2.0)


def test_lasting_change_of_the_round_trip_is_followed(network, clock):
    network.observe_round_trip("a", 0.01)
    clock.now += module.SAMPLE_SECONDS + 1
    network.observe_round_trip("a", 0.2)
    assert network.round_trip("a", "me") == 0.2


def test_node_behind_nat_is_as_far_as_the_way_through_its_best_anchor(network):
    network.observe_round_trip("a", 0.01)
    network.observe_round_trip("b", 0.2)
    network.observe_report(LinkReport("home", {"a": 90, "b": 20}, 0, 0))
    assert network.round_trip("me", "home") == pytest.approx(0.1)
    assert network.round_trip("b", "home") == 0.02
    assert network.round_trip("me", "unknown") is None


def test_slow_transfer_counts_against_that_peer_and_direction_only(network):
    network.observe_transfer("me", "slow", 30 * MB, 24.0)
    assert network.transfer_seconds("me", "slow", 15 * MB) == pytest.approx(12.0)
    assert network.rate("slow", "me") is None
    assert network.rate("me", "other") is None


def test_third_node_learns_of_a_slow_link_from_its_report(network):
    slow = Network("slow")
    slow.observe_transfer("a", "slow", 30 * MB, 24.0)
    network.observe_report(slow.own_report())
    assert network.rate("me", "slow") == network.rate("b", "slow") == 1.25 * MB


def test_one_slow_source_does_not_make_a_node_slow(network):
    network.observe_transfer("a", "me", 100 * MB, 1.0)
    network.observe_transfer("home", "me", 30 * MB, 24.0)
    assert network.links_of("me").download_rate == 100 * MB


@pytest.mark.parametrize(("other_seconds", "is_reported"), [(0.001, False), (0.1, True)])
def test_slow_transfer_over_a_distance_is_not_reported_to_near_nodes(network, other_seconds, is_reported):
    network.observe_round_trip("far", 0.2)
    network.observe_round_trip("other", other_seconds)
    network.observe_transfer("far", "me", 4 * MB, 20.0)
    assert bool(network.own_report().download_rate) is is_reported


@pytest.mark.parametrize(("size", "seconds"), [(2_000, 30.0), (2 * MB, 1.5)])
def test_small_or_short_transfer_does_not_show_a_slow_link(network, size, seconds):
    network.observe_transfer("me", "a", size, seconds)
    assert network.rate("me", "a") is None


def test_slow_upload_from_a_client_breaks_ties_until_a_node_has_sent_quickly(network):
    entry = Network("entry")
    entry.observe_client_upload(30 * MB, 24.0)
    network.observe_report(entry.own_report())
    network.observe_round_trip("far", 0.08)
    assert 0 < network.remoteness("entry") < network.remoteness("far")
    assert network.links_of("entry").download_rate is None
    entry.observe_transfer("me", "entry", 30 * MB, 0.3)
    assert not entry.own_report().is_doubted


def test_everything_is_forgotten(network, clock):
    network.observe_round_trip("a", 0.2)
    network.observe_transfer("a", "me", 30 * MB, 24.0)
    network.observe_report(LinkReport("a", {"me": 200}, MB, MB))
    clock.now += module.RATE_MEMORY_SECONDS + 1
    assert (network.round_trip("me", "a"), network.rate("a", "me"), network.delay("a")) == (None, None, 0.0)
    assert network.own_report() == LinkReport("me", {}, 0, 0)


def test_report_of_a_large_cluster_has_the_voters_the_nearest_nodes_and_some_at_every_distance(network):
    for number in range(100):
        network.observe_round_trip(f"n{number}", number / 1000)
    report = network.own_report(is_voter=lambda node: node == "n99")
    assert list(report.round_trips_ms) == [f"n{number}" for number in (99, *range(6), 23, 42, 60, 79, 98)]
    assert len(report.round_trips_ms) == MAX_PEERS


def test_remoteness_ignores_small_differences_and_ranks_a_slow_node_last(network):
    for node, seconds in {"rack": 0.0002, "city": 0.03, "far": 0.08, "farther": 5.0, "slow": 0.01}.items():
        network.observe_round_trip(node, seconds)
    network.observe_report(LinkReport("slow", {}, MB, 0))
    assert set(map(network.remoteness, ("me", "rack", "city", "unknown"))) == {0}
    assert 0 < network.remoteness("far") < network.remoteness("farther") < network.remoteness("slow")
