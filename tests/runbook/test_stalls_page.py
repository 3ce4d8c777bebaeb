"""Runs WORK_QUEUE_STALLS.md with each block in its section's situation, on a real node."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.runbook import pages, scenes
from tests.runbook.deployment import Deployment
from tests.runbook.scenes import PAGE

IN_CI = ("Recovery 1: clear stuck jobs", "Restart a node", "Python API")
CAMPAIGN = pytest.mark.campaign("runbooks")


@pytest.mark.parametrize(
    "section", [pytest.param(name, marks=[] if name in IN_CI else CAMPAIGN) for name in PAGE.sections]
)
def test_section_works_as_documented(section: str, tmp_path: Path) -> None:
    deployment = Deployment(tmp_path / "home", **scenes.SETTINGS[section])
    try:
        PAGE.play(section, scenes.SCENES[section], deployment)
    finally:
        deployment.destroy()


def test_every_scene_has_its_section() -> None:
    assert set(scenes.SCENES) == set(PAGE.sections)


def test_page_follows_the_runbook_rules() -> None:
    PAGE.check()


def test_the_runbooks_have_nohup_recipes_in_one_section() -> None:
    blocks = [block for path in PAGE.path.parent.glob("*.md") for block in pages.Page(path).all]
    assert {block.section for block in blocks if "nohup" in block.text} == {"Restart a node"}
