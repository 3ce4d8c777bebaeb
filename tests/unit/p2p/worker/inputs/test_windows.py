"""Windows in a job's directory: a private folder for each version, which passes to the next job if it is unchanged."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from coordination.job_warnings import messages
from p2p.filestore.storing.store import Missing
from p2p.transfer.download import Unavailable
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.folders import job_folders
from p2p.worker.inputs import copies, window_copies, windows
from p2p.worker.inputs.work_folder import NotPrepared
from p2p.worker.workspace import input_notes
from tests.unit.p2p.transfer.trees import look
from tests.unit.p2p.worker.inputs.test_input_folders import node  # noqa: F401 - a fixture

pytestmark = pytest.mark.system

STORED_FORMS = [
    {"name": "games", "choice": "last3", "version": 3, "versions": "1-3", "count": 3},
    {"name": "games", "choice": "last3"},
    {"name": "games", "choice": "latest"},
]


def window(node, *numbers):
    rows = [[number, node.put({"a": b"a%d" % number, "deep/b": b"b%d" % number})] for number in numbers]
    return {"name": "games", "choice": "last3", "window": rows}


async def start(node, *numbers, **fields):
    return await node.job("auto", inputs={"games": window(node, *numbers)}, **fields)


def finish(node, job):
    del node.allocations.jobs[job.key]


def files(folder):
    return {path: found[0].decode() for path, found in look(folder).items() if isinstance(found, tuple)}


def expected(*numbers):
    return {f"{n:08d}/{path}": f"{path[-1]}{n}" for n in numbers for path in ("a", "deep/b")}


def inodes(job):
    return {int(path.parent.name): path.stat().st_ino for path in job.work.glob("games/*/a")}


def copies_on_disk(node):
    return sorted(path.read_text() for path in node.allocations.folder.rglob("a"))


async def test_each_version_has_a_private_writable_folder_even_if_roots_are_equal(node):
    root = node.put({"a": b"same"})
    given = {"name": "games", "choice": "new", "window": [[9, root], [10, root, "a further item"]]}
    trees = node.files.store.count
    job = await node.job("overlay", "echo changed > in/games/00000009/a", inputs={"in/games": given})
    assert [path.stat().st_nlink for path in job.work.rglob("a")] == [1, 1]
    node.run(job)
    assert files(job.work) == {"in/games/00000009/a": "changed\n", "in/games/00000010/a": "same"}
    assert (node.files.store.verify(root), node.files.store.count) == (True, trees)


async def test_single_file_is_named_after_the_last_part_of_the_name(node):
    given = {
        "name": "team/rows.csv",
        "choice": "last30d",
        "window": [[1, node.put(b"rows")], [2, node.put({"a": b"x"})]],
    }
    job = await node.job("auto", inputs={"data": given})
    assert files(job.work) == {"data/00000001/rows.csv": "rows", "data/00000002/a": "x"}


@pytest.mark.parametrize("choice", ["latest", "last3"])
async def test_choice_without_a_version_is_an_empty_folder(node, choice):
    job = await node.job("auto", inputs={"best": {"name": "best", "choice": choice, "window": []}})
    assert look(job.work) == {"best": None}


@pytest.mark.parametrize("stored", STORED_FORMS)
async def test_stored_form_cannot_start_and_has_nothing_to_prefetch(node, stored):
    inputs = {"games": stored, "data": {"root": node.data}}
    with pytest.raises(Unavailable, match="versions of the input 'games'"):
        await node.job("auto", inputs=inputs)
    hinted = node.allocations.local_job("hinted", 2, ClaimedSpec({"inputs": inputs}))
    assert await node.work.input_roots(hinted) == {"data": node.data}


async def test_window_is_merged_with_the_project_and_inner_inputs_win(node):
    project = node.put({"games/note": b"mine", "games/00000001/a": b"stale", "games/00000001/c": b"mine"})
    inputs = {"games/00000002/a": {"root": node.put(b"inner")}, "games": window(node, 1, 2)}
    job = await node.job("auto", inputs=inputs, working_dir=project)
    assert files(job.work / "games") == expected(1, 2) | {"note": "mine", "00000001/c": "mine", "00000002/a": "inner"}
    assert "'games' replaced 'games/00000001/a'" in messages(input_notes.warnings(job.folder, None))[0]
    finish(node, job)
    assert files((await start(node, 1, 2)).work / "games") == expected(1, 2)


async def test_setup_runs_without_windows_but_with_an_empty_latest(node):
    inputs = {"games": window(node, 1), "best": {"name": "best", "choice": "latest", "window": []}}
    job = await node.job("auto", inputs=inputs, working_dir=node.put({"train": b""}), setup="echo * > seen")
    assert (job.work / "seen").read_text().split() == ["best", "train"]
    assert files(job.work / "games") == expected(1)


@pytest.mark.parametrize("is_parked", [False, True])
async def test_next_job_takes_over_the_versions_that_both_have(node, is_parked):
    first = await start(node, 1, 2, 3)
    before = inodes(first)
    finish(node, first)
    if is_parked:
        node.work.tidy()
        assert look(first.work) == {"games": None}
    second = await start(node, 2, 3, 4)
    assert files(second.work / "games") == expected(2, 3, 4)
    assert [inodes(second)[number] for number in (2, 3)] == [before[2], before[3]]


async def test_running_job_keeps_its_window(node):
    first, second = await start(node, 1, 2), await start(node, 1, 2)
    node.work.tidy()
    node.work.copies.free(1 << 60)
    assert files(first.work / "games") == files(second.work / "games") == expected(1, 2)


@pytest.mark.parametrize(
    "change",
    [
        "printf XX | dd of=games/00000001/a conv=notrunc status=none",
        "cp -p games/00000001/a time; printf XX > games/00000001/a; touch -r time games/00000001/a",
        "touch games/00000001/deep/cache",
        "rm games/00000001/deep/b",
        "chmod 700 games/00000001",
        "ln games/00000001/a kept",
        "mv games/00000001 kept; ln -s ../kept games/00000001",
        "mv games kept; ln -s kept games",
    ],
)
async def test_changed_version_stays_with_the_job_that_changed_it(node, change):
    first = await start(node, 1, command=["sh", "-ec", change])
    pristine = look(first.work), (first.work / "games/00000001").stat().st_mode
    node.run(first)
    left = look(first.work)
    finish(node, first)
    second = await start(node, 1)
    assert (look(second.work), (second.work / "games/00000001").stat().st_mode) == pristine
    node.work.tidy()
    assert look(first.work) == left


async def test_version_with_another_row_is_not_taken_over(node):
    finish(node, await start(node, 1))
    job = await node.job("auto", inputs={"games": window(node) | {"window": [[1, node.put({"a": b"other"})]]}})
    assert files(job.work) == {"games/00000001/a": "other"}


@pytest.mark.parametrize(("detects_writes", "left"), [(True, ["a4", "a5", "a6"]), (False, [])])
async def test_copies_do_not_pile_up(node, monkeypatch, detects_writes, left):
    monkeypatch.setattr(copies.InputCopies, "_detects_writes", detects_writes)
    for first in (1, 2, 3):
        finish(node, await start(node, first, first + 1, first + 2))
    for job in [await start(node, 4, 5, 6), await start(node, 4, 5, 6)]:
        finish(node, job)
    node.work.tidy()
    assert copies_on_disk(node) == left


@pytest.mark.parametrize("reason", ["space", "age", "restart", "dropped"])
async def test_parked_copy_is_deleted(node, monkeypatch, reason):
    job = await start(node, 1)
    finish(node, job)
    node.work.tidy()
    assert node.allocations.make_room(1 << 60) == 1
    assert copies_on_disk(node) == ["a1"]
    if reason == "space":
        node.work.copies.free(1 << 60, parked_only=True)
    else:
        if reason == "age":
            monkeypatch.setattr(window_copies, "IDLE_SECONDS", 0)
        elif reason == "restart":
            node.restart()
        else:
            node.files.store.drop(job.spec.inputs["games"]["window"][0][1])
        node.work.tidy()
    assert copies_on_disk(node) == []


async def test_version_is_not_taken_from_a_folder_that_is_being_deleted(node, monkeypatch):
    first = await start(node, 1)
    finish(node, first)
    emptied = []  # the deletion has opened this directory, and is about to unlink its files

    def begin_deleting(folder, **_):
        emptied.extend(os.open(path, os.O_RDONLY) for path in Path(folder).rglob("00000001"))
        raise InterruptedError

    with monkeypatch.context() as patch:
        patch.setattr(shutil, "rmtree", begin_deleting)
        job_folders.delete_attempts(node.allocations.folder, lambda job, attempt: True)
    second = await start(node, 1)
    os.unlink("a", dir_fd=emptied[0])
    os.close(emptied[0])
    assert files(second.work / "games") == expected(1)


async def test_window_that_does_not_fit_fails_and_leaves_nothing(node, monkeypatch):
    monkeypatch.setattr(copies, "RESERVE_BYTES", 1 << 60)
    monkeypatch.setattr(copies, "REUSED_BYTES", 3 * copies.BLOCK_BYTES)  # more than one version
    with pytest.raises(NotPrepared, match="not enough disk space for the input 'games'"):
        await start(node, 1, 2)
    assert copies_on_disk(node) == []


async def test_job_starts_although_many_of_its_versions_have_lost_files(node, monkeypatch):
    given, store = window(node, 1, 2, 3, 4), node.files.store
    trees = [store.tree(row[1]) for row in given["window"]]
    contents = {id: store.read_object(id, size) for tree in trees for id, size in tree.object_sizes().items()}

    async def fetch(files, roots):
        await files.run(store.add_whole, [(tree, contents) for tree in trees if tree.root in roots])

    monkeypatch.setattr(windows, "ensure_all", fetch)
    for id in contents:
        store.object_path(id).unlink()
    await node.job("auto", inputs={"games": given})
    assert all(store.verify(tree.root) for tree in trees)


async def test_damaged_version_is_named(node, monkeypatch):
    async def fetch_nothing(files, roots):
        pass

    monkeypatch.setattr(windows, "ensure_all", fetch_nothing)
    given, store = window(node, 1, 2), node.files.store
    store.object_path(store.tree(given["window"][1][1]).entries[0].object).unlink()
    with pytest.raises(Missing, match=r"^games@2: "):
        await node.job("auto", inputs={"games": given})
