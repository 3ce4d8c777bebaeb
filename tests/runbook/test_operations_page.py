"""Runs every block of "docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md" in its situation, on three real nodes."""

from __future__ import annotations

import pytest

from tests.runbook.fleet import Fleet, shared_fleet
from tests.runbook.scenes_operations import OTHERS, PAGE, RESET, SCENES, UNHEALED, change_the_token

__all__ = ["shared_fleet"]

# The first scene starts the fleet that the others use.
ORDER = [name for name in SCENES if name in PAGE.sections | OTHERS.sections]


@pytest.mark.campaign("runbooks")
@pytest.mark.parametrize("section", ORDER)
def test_section_works_as_documented(section: str, shared_fleet: Fleet) -> None:
    page = PAGE if section in PAGE.sections else OTHERS
    page.play(section, SCENES[section], shared_fleet if section in UNHEALED else shared_fleet.heal())


@pytest.mark.campaign("runbooks")
def test_changing_the_token_keeps_jobs_running(shared_fleet: Fleet) -> None:
    change_the_token(shared_fleet.heal())


def test_every_scene_has_its_section() -> None:
    assert set(SCENES) == {*PAGE.sections, *OTHERS.sections} - {RESET}


def test_page_follows_the_runbook_rules() -> None:
    PAGE.check()
