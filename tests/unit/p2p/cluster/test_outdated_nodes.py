"""A node counts as outdated by its own record, and only until a newer process has its name."""

from __future__ import annotations

from dataclasses import replace

from coordination.releases import PREVIOUS_LEVEL
from p2p.cluster.membership.hint import LeaderHint
from p2p.cluster.membership.member import State, first_record
from p2p.cluster.membership.message import Join, Message, News, Ping
from p2p.cluster.outdated_nodes import OutdatedNodes


def record(node, boot, level):
    return first_record(node, "disk", boot, started_ms=1, address="h:1", cluster="c", meta={"entries": level})


def sent_by(sender, body, *updates):
    return Message(sender.node, sender.boot, "c", None, LeaderHint(0, None, None), updates, body)


OLD, UPGRADED = record("a", "first", PREVIOUS_LEVEL - 1), record("a", "second", PREVIOUS_LEVEL)


def test_process_stays_outdated_after_its_join_until_its_successor_is_heard():
    outdated = OutdatedNodes({}.get)
    assert outdated.has_sent(sent_by(OLD, Join(OLD, 1)))
    assert outdated.has_sent(sent_by(OLD, Ping())) and "a" in outdated
    assert not outdated.has_sent(sent_by(UPGRADED, Ping())) and "a" not in outdated


def test_rumour_of_an_earlier_start_is_ignored():
    outdated = OutdatedNodes({}.get)
    assert not outdated.has_sent(sent_by(record("b", "only", PREVIOUS_LEVEL), News(), OLD))
    assert not outdated.has_sent(sent_by(UPGRADED, News(), OLD))
    assert "a" not in outdated and outdated.reason() == ""


def test_record_of_a_running_member_decides_without_a_message_from_it():
    members = {"a": OLD}
    outdated = OutdatedNodes(members.get)
    assert "a" in outdated and outdated.has_sent(sent_by(OLD, Ping()))
    members["a"] = UPGRADED
    assert "a" not in outdated and outdated.reason() == ""


def test_dead_member_of_an_old_release_may_return_upgraded():
    assert "a" not in OutdatedNodes({"a": replace(OLD, state=State.DEAD)}.get)
