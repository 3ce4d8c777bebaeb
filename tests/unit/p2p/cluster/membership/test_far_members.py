"""A member that is far, or behind a full link, gets more time. Messages carry what their sender has measured."""

from __future__ import annotations

from dataclasses import replace

import msgpack
import pytest

from p2p.cluster.membership.link_report import MAX_PEERS, LinkReport
from p2p.cluster.membership.member import MalformedMessage, State
from p2p.cluster.membership.message import Ping, decode, encode
from p2p.cluster.membership.untrusted import own_part
from tests.unit.p2p.cluster.membership.driving import NOW_MS, Driven, record

REPORT = LinkReport("a", {"b": 200}, 1_250_000, 0)


def ping_with(report):
    return replace(Driven().message(record("a"), Ping()), links=report)


@pytest.mark.parametrize(("extra_seconds", "state"), [(0, State.SUSPECT), (4, State.ALIVE)])
def test_far_member_has_longer_to_respond(extra_seconds, state):
    driven = Driven(record("a"))
    driven.extra_seconds = extra_seconds
    ping = driven.sends_until(Ping)
    assert ping.timeout_seconds == 1 + extra_seconds
    driven.advance(3)
    driven.answer(ping)
    assert driven.state_of("a") is state


def test_far_member_that_responds_does_not_slow_the_probes():
    driven = Driven(record("a"))
    driven.extra_seconds = 4
    driven.answer(driven.sends_until(Ping))
    began = driven.now
    driven.sends_until(Ping)
    assert driven.now == pytest.approx(began + 1)


def test_far_suspect_has_longer_to_refute_and_is_then_declared_dead():
    driven = Driven(record("a"))
    driven.extra_seconds = 4
    driven.until(lambda _: driven.state_of("a") is State.SUSPECT)
    began = driven.now
    driven.until(lambda _: driven.state_of("a") is State.DEAD)
    assert driven.now == pytest.approx(began + 4 + 4)


def test_anchor_is_kept_after_a_lost_ping_if_it_has_responded_since():
    driven = Driven(*map(record, "abcde"), me=record("me", address=None), trusted=False)
    anchors = driven.core.me.via
    lost = driven.sends_until(Ping)
    driven.answer(driven.sends_until(Ping, to=lost.to_node))
    driven.fail(lost)
    driven.advance(1)
    assert driven.core.me.via == anchors


@pytest.mark.parametrize("report", [REPORT, None])
def test_report_survives_the_wire(report):
    assert decode(encode(ping_with(report))).links == report


@pytest.mark.parametrize(
    "wire",
    [
        None,
        ["a", {}, 0],
        ["a", {"b": -1}, 0, 0, False],
        ["a", {}, float("nan"), 0, False],
        ["a", {f"n{number}": 1 for number in range(MAX_PEERS + 1)}, 0, 0, False],
    ],
)
def test_malformed_report_is_rejected(wire):
    with pytest.raises(MalformedMessage):
        decode(msgpack.packb(msgpack.unpackb(encode(ping_with(None))) | {"n": wire}))


@pytest.mark.parametrize(("about", "kept"), [("a", REPORT), ("b", None)])
def test_untrusted_node_reports_only_its_own_links(about, kept):
    assert own_part(ping_with(REPORT._replace(node=about)), node="a", pool=None, now_ms=NOW_MS).links == kept
