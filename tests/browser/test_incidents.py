"""Troubles as a person meets them: the first screens name the cause and a command, and that mends it.

`bench.incidents` has all ten; here are those that a command mends."""

from __future__ import annotations

import pytest
from playwright.sync_api import Browser

from bench.incident_scenes import SCENES
from bench.incidents import play
from tests.support.nodes import NEVER

QUICK = ("no-such-memory", "silent-job")
OTHERS = ("two-of-three-dead", "wrong-clock", "forgotten-job", "frozen-leader")


@pytest.mark.parametrize(
    "name", [*QUICK, *(pytest.param(name, marks=pytest.mark.campaign("browser")) for name in OTHERS)]
)
def test_a_person_sees_what_is_wrong_and_what_helps(
    name: str, browser: Browser, tmp_path_factory: pytest.TempPathFactory
) -> None:
    page = browser.new_page()
    folder = tmp_path_factory.mktemp("stage")  # a short path: a node whose start takes too long a line tells none
    try:
        result = play(SCENES[name], page, folder, patience=NEVER)
    finally:
        page.close()
    assert result.well, result
