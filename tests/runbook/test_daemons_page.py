"""Runs every block of docs/runbooks/DAEMON_FAILURE_RECOVERY.md in its section's situation, on a real node."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from coordination.daemon_types import DaemonType
from tests.runbook import pages
from tests.runbook.deployment import Deployment
from tests.runbook.scenes_daemons import SCENES
from tests.support.nodes import ROOT, wait_until

PAGE = pages.Page(ROOT / "docs/runbooks/DAEMON_FAILURE_RECOVERY.md")


@pytest.fixture(scope="module")
def shared_box(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    """A host whose node is shared by the whole page."""
    deployment = Deployment(tmp_path_factory.mktemp("daemons") / "home")
    try:
        deployment.start()
        yield deployment
    finally:
        deployment.destroy()


@pytest.fixture
def box(shared_box: Deployment) -> Deployment:
    """The shared host, with every daemon running and an empty queue."""
    shared_box.order("/work_queue/clear", include_running=True)
    for name, told in shared_box.ask("/daemons").items():
        if told["state"] != "running":
            shared_box.order(f"/daemons/{name}/start")
    wait_until(lambda: {told["state"] for told in shared_box.ask("/daemons").values()} == {"running"})
    return shared_box


def test_the_commands_of_the_index_work(box: Deployment) -> None:
    def scene(_: Deployment) -> pages.Steps:
        done = yield
        assert "leads term" in done.output and "every background loop runs" in done.output

    index = pages.Page(ROOT / "docs/runbooks/index.md")
    index.check()
    assert list(index.sections) == ["Set up your shell", "Run the doctor"], "the first is the preamble of every block"
    index.play("Run the doctor", scene, box)


@pytest.mark.parametrize("section", PAGE.sections)
def test_section_works_as_documented(section: str, box: Deployment) -> None:
    PAGE.play(section, SCENES[section], box)


def test_every_scene_has_its_section() -> None:
    assert set(SCENES) == set(PAGE.sections)


def test_page_follows_the_runbook_rules() -> None:
    PAGE.check()


def test_page_lists_exactly_the_existing_daemons() -> None:
    table = PAGE.text.partition("| Daemon | Effect while it is down |")[2].partition("\n\n")[0]
    assert set(re.findall(r"`(\w+)`", table)) == {str(daemon) for daemon in DaemonType}
