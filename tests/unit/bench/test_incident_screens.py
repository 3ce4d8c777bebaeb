"""How `bench.incidents` judges whether a text names the cause and a remedy."""

from __future__ import annotations

import pytest

from bench.incident_scenes import SCENES
from bench.incident_screens import command_in, first_screen, judge

DEAD = ("n2", "dead")


@pytest.mark.parametrize(
    ("line", "command"),
    [
        ("n3 is cordoned. Give it work again: p2pctl nodes uncordon n3", "p2pctl nodes uncordon n3"),
        ("Start it again: ssh n2 'cd p2p && scripts/start'", "ssh n2 'cd p2p && scripts/start'"),
        ("Clear it (p2pctl cluster alerts clear backup)", "p2pctl cluster alerts clear backup"),
        ("Look at it: p2pctl why 17", ""),
        ("and 2 more alerts: p2pctl cluster alerts", ""),
        ("the node runs p2pctl somewhere", ""),
        ("see the runbook P2P_LEADER_FAILOVER.md", ""),
    ],
)  # fmt: skip
def test_command_is_taken_from_the_end_of_a_line_unless_it_is_read_only(line: str, command: str) -> None:
    assert command_in(line) == command


def test_cause_must_be_on_one_line_and_the_command_on_it_or_below() -> None:
    good = "all else is well\nn2 is dead since 10:14\nStart it again: p2pctl fleet up"
    assert judge(good, DEAD) == (True, "p2pctl fleet up")
    assert judge(good, DEAD).enough
    assert judge("n2  alive\nn3  dead", DEAD) == (False, "")
    assert judge("p2pctl fleet up\nn2 is dead", DEAD) == (True, "")


def test_first_screen_is_limited_to_the_terminal_size() -> None:
    lines = [f"line {n}" for n in range(30)]
    assert first_screen("\n".join(lines)).splitlines() == lines[:24]
    assert first_screen("\n".join(["x" * 200, *lines])).splitlines()[1:] == lines[:21]


def test_there_are_ten_incidents() -> None:
    assert len(SCENES) == 10
