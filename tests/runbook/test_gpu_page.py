"""Runs every block of docs/runbooks/CLUSTER_GPU_STUCK.md on a real node with recorded GPUs."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from p2p.worker.gpu.health import FATAL_XIDS
from tests.runbook import pages
from tests.runbook.deployment import Deployment
from tests.runbook.scenes_gpu import SCENES, SETTINGS
from tests.support.nodes import ROOT

PAGE = pages.Page(ROOT / "docs/runbooks/CLUSTER_GPU_STUCK.md")


@pytest.mark.campaign("runbooks")
@pytest.mark.parametrize("section", PAGE.sections)
def test_section_works_as_documented(section: str, tmp_path: Path) -> None:
    deployment = Deployment(tmp_path / "home", **SETTINGS)
    try:
        PAGE.play(section, SCENES[section], deployment)
    finally:
        deployment.destroy()


def test_every_scene_has_its_section() -> None:
    assert set(SCENES) == set(PAGE.sections)


def test_page_follows_the_runbook_rules() -> None:
    PAGE.check()


def test_page_lists_exactly_the_fatal_xids() -> None:
    table = PAGE.text.partition("| Reason | Cause and remedy |")[2].partition("\n\n")[0]
    named = {int(number) for row in table.splitlines() for number in re.findall(r"(?<!\d)(\d{2,3})(?!\d)", row)}
    assert named == set(FATAL_XIDS)
