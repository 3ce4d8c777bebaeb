"""In an incident, the first screens name the cause and a command that fixes it.

`bench.incidents` has all ten scenarios. These are the ones that a command can fix.
"""

from __future__ import annotations

import pytest
from playwright.sync_api import Browser

from bench.incident_scenes import SCENES
from bench.incidents import play
from tests.support.nodes import NEVER

QUICK = ("no-such-memory", "silent-job")
OTHERS = ("two-of-three-dead", "wrong-clock", "forgotten-job", "frozen-leader")


@pytest.mark.parametrize(
    "name", [*QUICK, *(pytest.param(name, marks=pytest.mark.campaign("interfaces")) for name in OTHERS)]
)
def test_first_screens_show_the_cause_and_the_fix(
    name: str, browser: Browser, tmp_path_factory: pytest.TempPathFactory
) -> None:
    page = browser.new_page()
    folder = tmp_path_factory.mktemp("stage")  # a short path, because a node omits a start command that is too long
    try:
        result = play(SCENES[name], page, folder, patience=NEVER)
    finally:
        page.close()
    assert result.well, result
