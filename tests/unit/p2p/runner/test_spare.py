"""The folder that is made ahead of its attempt: no job can tell it from a new one."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest

from p2p.runner.spare import SpareFolder
from tests.support.nodes import wait_until

FOLDERS = ("outputs", "checkpoints")


def listing(folder: Path) -> dict[str, tuple[int, int]]:
    """Mode and size of the folder and of all in it."""
    found = {str(path.relative_to(folder)): path.stat() for path in (folder, *folder.rglob("*"))}
    return {name: (status.st_mode, status.st_size) for name, status in found.items()}


@pytest.fixture
def spare(tmp_path: Path) -> SpareFolder:
    made = SpareFolder(tmp_path / "spare")
    made.renew(FOLDERS)
    return made


def test_it_is_given_once(spare: SpareFolder, tmp_path: Path) -> None:
    assert [spare.become(str(tmp_path / name), FOLDERS) for name in "ab"] == [True, False]
    assert set(listing(tmp_path / "a")) == {".", "stdout", "stderr", *FOLDERS}
    assert not (tmp_path / "b").exists()


def test_not_to_an_attempt_that_needs_other_folders(spare: SpareFolder, tmp_path: Path) -> None:
    assert not spare.become(str(tmp_path / "a"), ("outputs",))
    spare.renew(("outputs",))
    assert spare.become(str(tmp_path / "a"), ("outputs",))
    assert not (tmp_path / "a/checkpoints").exists()


def test_it_never_takes_the_place_of_what_the_node_has_brought(spare: SpareFolder, tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "a/stdin").write_text("mine")
    assert not spare.become(str(tmp_path / "a"), FOLDERS)
    assert (tmp_path / "a/stdin").read_text() == "mine"
    assert spare.become(str(tmp_path / "b"), FOLDERS)


def test_one_that_was_removed_is_made_again(spare: SpareFolder, tmp_path: Path) -> None:
    shutil.rmtree(tmp_path / "spare")
    assert not spare.become(str(tmp_path / "a"), FOLDERS)
    spare.renew(FOLDERS)
    assert spare.become(str(tmp_path / "a"), FOLDERS)


def test_what_an_earlier_runner_has_left_is_not_used(spare: SpareFolder, tmp_path: Path) -> None:
    (tmp_path / "spare/stdout").write_text("old")
    later = SpareFolder(tmp_path / "spare")
    assert not later.become(str(tmp_path / "a"), FOLDERS)
    later.renew(FOLDERS)
    assert later.become(str(tmp_path / "a"), FOLDERS)
    assert (tmp_path / "a/stdout").read_text() == ""


async def test_the_second_job_of_a_runner_gets_it_and_finds_what_the_first_did(running) -> None:
    first, second = (running.root / name for name in ("first", "second"))
    await running.run("first", "echo a; echo b >&2", directory=str(first), folders=FOLDERS)
    await asyncio.to_thread(wait_until, (running.directory / "spare/stderr").exists)
    inode = (running.directory / "spare").stat().st_ino
    for attempt in range(1, 100):  # the thread that has made it may have yet to say so
        await running.run(
            "second", "echo a; echo b >&2", attempt=attempt, directory=f"{second}{attempt}", folders=FOLDERS
        )
        if Path(f"{second}{attempt}").stat().st_ino == inode:
            break
    else:
        pytest.fail("no job got the spare folder")
    assert listing(Path(f"{second}{attempt}")) == listing(first)
