"""Runs docs/runbooks/P2P_LEADER_FAILOVER.md: every block, in its section's situation, on three real nodes."""

from __future__ import annotations

import pytest

from tests.runbook import pages, scenes_failover
from tests.runbook.fleet import Fleet, shared_fleet
from tests.support.nodes import ROOT

__all__ = ["shared_fleet"]

PAGE = pages.Page(ROOT / "docs/runbooks/P2P_LEADER_FAILOVER.md")


@pytest.mark.campaign("runbooks")
@pytest.mark.parametrize("section", PAGE.sections)
def test_section_works_as_documented(section: str, shared_fleet: Fleet) -> None:
    PAGE.play(section, scenes_failover.SCENES[section], shared_fleet.heal())


def test_every_scene_has_its_section() -> None:
    assert set(scenes_failover.SCENES) == set(PAGE.sections)


def test_page_follows_the_runbook_rules() -> None:
    PAGE.check()
