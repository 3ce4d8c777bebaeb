"""Runs every block of "docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md" in its situation, on three real nodes."""

from __future__ import annotations

import pytest

from tests.runbook.fleet import Fleet, shared_fleet
from tests.runbook.scenes_operations import PAGE, RESET, SCENES, UNHEALED, change_the_token

__all__ = ["shared_fleet"]

# The first section starts the fleet that the others use.
ORDER = sorted((name for name in PAGE.sections if name != RESET), key=lambda name: name != "Start a cluster")


@pytest.mark.parametrize("section", ORDER)
def test_section_works_as_documented(section: str, shared_fleet: Fleet) -> None:
    PAGE.play(section, SCENES[section], shared_fleet if section in UNHEALED else shared_fleet.heal())


def test_changing_the_token_keeps_jobs_running(shared_fleet: Fleet) -> None:
    change_the_token(shared_fleet.heal())


def test_every_scene_has_its_section() -> None:
    assert set(SCENES) == set(ORDER)


def test_page_follows_the_runbook_rules() -> None:
    PAGE.check()
