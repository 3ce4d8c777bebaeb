"""In an incident, the first screens name the cause and a command that fixes it.

`bench.incidents` has all ten scenarios. These are the ones that a command can fix.
"""

from __future__ import annotations

import pytest
from playwright.sync_api import Browser

from bench import incident_screens, incidents
from bench.incident_scenes import SCENES
from tests.support import forked_shell
from tests.support.nodes import NEVER

pytestmark = pytest.mark.campaign("variants")

ONE_NODE = ("no-such-memory", "silent-job", "forgotten-job")
# Each has its own cluster, and waits for timeouts.
THREE_NODES = ("full-disk", "two-of-three-dead", "wrong-clock", "frozen-leader")


@pytest.fixture(autouse=True)
def cheap_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each poll runs two commands, and only the benchmark measures how soon a screen changes."""
    monkeypatch.setattr(incidents, "LOOK_SECONDS", 1.5)
    monkeypatch.setattr(incident_screens, "P2PCTL", (str(forked_shell.programs() / "p2pctl"),))


@pytest.mark.parametrize(
    "name", [*ONE_NODE, *(pytest.param(name, marks=pytest.mark.campaign("interfaces")) for name in THREE_NODES)]
)
def test_first_screens_show_the_cause_and_the_fix(
    name: str, browser: Browser, tmp_path_factory: pytest.TempPathFactory
) -> None:
    page = browser.new_page()
    folder = tmp_path_factory.mktemp("stage")  # a short path, because a node omits a start command that is too long
    try:
        result = incidents.play(SCENES[name], page, folder, patience=NEVER)
    finally:
        page.close()
    assert result.well, result
