"""The files of inputs and sources have the modification times with which they were stored."""

from __future__ import annotations

import time

import pytest

from p2p.transfer.download import Unavailable
from p2p.transfer.sending.scan import scan
from p2p.worker.attempt.phases import Phase
from p2p.worker.inputs import copies, mounted_times
from p2p.worker.outputs.changes import changes, record_start, strays
from p2p.worker.outputs.output_times import text_of
from tests.unit.p2p.worker.inputs.test_input_folders import (  # noqa: F401 - fixtures
    DATA,
    mode,
    mount_problem,
    node,
    overlay,
    warnings_of,
)

# ruff: noqa: F811 - fixtures
SECOND = 1_000_000_000
OLD = 1_600_000_000 * SECOND + 123_456_789
LIST = "find {} -printf '%P %T@\\n'"


def stored(node, root, first=OLD):
    """An input whose entries are a second apart, and its times by path."""
    tree = node.files.store.tree(root)
    times = {entry.path: first + number * SECOND for number, entry in enumerate(tree.entries)}
    given = {"root": root, "times": text_of(tree, times, node.files.store)}
    return given, {path.decode(): time_ns for path, time_ns in times.items()}


async def seen(node, mode, given, path="data", **more):
    """The job, which has finished, and the times that it saw."""
    job = await node.job(mode, LIST.format(path), **(more or {"inputs": {path: given}}))
    rows = (line.rpartition(" ") for line in node.run(job).splitlines())
    job.phase = Phase.ENDED
    return job, {name: int(text.replace(".", "")[:-1]) for name, _, text in rows}


def with_folders(times):
    return times | {"": max(times.values()), "train": times["train/same.txt"]}


async def test_files_with_equal_content_and_their_folders_have_their_own_times(node, mode):
    given, times = stored(node, node.data)
    job, found = await seen(node, mode, given)
    assert found == with_folders(times)
    assert len(job.launch.mounts) == (mode == "overlay")


async def test_versions_that_share_content_keep_their_times_while_both_are_used(node, mode):
    first, first_times = stored(node, node.data)
    running = await node.job(mode, "stat -c %Y data/b.bin", inputs={"data": first})
    for root in (node.data, node.put(DATA | {"more": b"more"})):
        given, times = stored(node, root, OLD + 100 * SECOND)
        assert (await seen(node, mode, given))[1] == with_folders(times)
    assert int(node.run(running)) == first_times["b.bin"] // SECOND


async def test_mounted_input_needs_no_copy_of_files_that_have_one_time(node, overlay):
    for content in ({"a": b"a"}, {"a": b"a", "b": b"b"}):
        given, times = stored(node, node.put(content))
        job, found = await seen(node, overlay, given)
        assert found.items() >= times.items() and not list((job.work / "data").iterdir())


async def test_mounted_input_without_room_for_copies_starts_with_a_warning(node, overlay, monkeypatch):
    monkeypatch.setattr(copies, "RESERVE_BYTES", 1 << 60)
    job, found = await seen(node, overlay, stored(node, node.data)[0])
    assert found.keys() >= DATA.keys() and "has wrong times" in warnings_of(job)


async def test_large_files_of_a_mounted_input_are_not_copied_for_their_times(node, overlay, monkeypatch):
    monkeypatch.setattr(mounted_times, "MOST_COPIED_BYTES", 100)
    shared = {"a_large": b"l" * 100, "small": b"s"}
    await node.job(overlay, inputs={"data": {"root": node.put(shared)}})
    given, times = stored(node, node.put(shared | {"new": b"new"}))
    job, found = await seen(node, overlay, given)
    assert [name for name in times if found[name] != times[name]] == ["a_large"]
    assert [path.name for path in (job.work / "data").iterdir()] == ["small"]
    assert "'data' has wrong times for 1 file" in warnings_of(job)


async def test_folder_time_that_a_job_has_changed_does_not_reach_the_next_window(node):
    given, _ = stored(node, node.put({"model": b"1"}))
    inputs = {"g": {"name": "g", "choice": "last1", "window": [[1, given["root"], given["times"]]]}}
    first = await node.job("auto", "touch g/00000001/lock; rm g/00000001/lock", inputs=inputs)
    node.run(first)
    del node.allocations.jobs[first.key]
    second = await node.job("auto", inputs=inputs)
    assert (second.work / "g/00000001").stat().st_mtime_ns == OLD


async def test_single_file_has_its_time(node, mode):
    root = node.put(b"weights")
    for first in (OLD, OLD + SECOND):
        assert (await seen(node, mode, stored(node, root, first)[0]))[1] == {"": first}


async def test_links_and_empty_folders_have_their_times(node, mode, tmp_path):
    (tmp_path / "source/empty").mkdir(parents=True)
    (tmp_path / "source/link").symlink_to("empty")
    node.files.store.add(tree := scan(tmp_path / "source").tree, {}, link=False)
    for first in (OLD, OLD + 9 * SECOND):
        given, times = stored(node, tree.root, first)
        assert (await seen(node, mode, given))[1] == times | {"": times["link"]}


async def test_reused_copy_gets_the_times_of_the_next_jobs_version(node):
    job, _ = await seen(node, "copy", stored(node, node.data)[0])
    inode = (job.work / "data/b.bin").stat().st_ino
    given, times = stored(node, node.data, OLD + 100 * SECOND)
    for _ in range(2):
        job, found = await seen(node, "copy", given)
        assert (found, (job.work / "data/b.bin").stat().st_ino) == (with_folders(times), inode)
    assert min((await seen(node, "copy", {"root": node.data}))[1].values()) > OLD + 1_000 * SECOND


async def test_write_that_keeps_the_time_does_not_reach_the_next_job(node):
    given, _ = stored(node, node.data)
    script = "cp -p data/b.bin old; printf X | dd of=data/b.bin conv=notrunc status=none; touch -r old data/b.bin"
    job = await node.job("copy", script, inputs={"data": given})
    record_start(job)
    node.run(job)
    job.phase = Phase.ENDED
    assert node.run(await node.job("copy", "cat data/b.bin", inputs={"data": given})) == "weights"


def test_copy_with_the_present_time_is_not_reused_where_timestamps_are_whole_seconds():
    assert not copies.shows_writes(9 * SECOND, 9 * SECOND)
    assert copies.shows_writes(5 * SECOND, 9 * SECOND)
    assert copies.shows_writes(9 * SECOND, 9 * SECOND + 1)


async def test_input_from_the_future_is_not_taken_for_a_write_of_the_job(node):
    job = await node.job("copy", inputs={"data": stored(node, node.data, time.time_ns() + 3_600 * SECOND)[0]})
    record_start(job)
    job.started_ms = time.time_ns() // 1_000_000 + 1
    assert not list(strays(job)) and not list(changes(job))


async def test_times_of_many_files_are_in_a_tree(node, mode):
    given, times = stored(node, node.put({f"{number}": b"%d" % number for number in range(300)}))
    assert given["times"].startswith("tree:")
    assert (await seen(node, mode, given))[1].items() >= times.items()


@pytest.mark.parametrize("text", ["AAAA", "not base64", "tree:" + "0" * 64, "tree:FOLDER", 7])
async def test_job_starts_with_a_warning_if_its_times_are_unusable(node, text, monkeypatch):
    async def listed_anywhere(root):
        raise Unavailable("no node has it")

    monkeypatch.setattr(node.files, "listed_anywhere", listed_anywhere, raising=False)
    text = f"tree:{node.data}" if text == "tree:FOLDER" else text
    job, found = await seen(node, "copy", {"root": node.data, "times": text})
    assert found.keys() >= DATA.keys() and "have the time of their copy" in warnings_of(job)


def source_of(node, members, **more):
    """`members` has the root and the first time of each rank, by folder. A rank without a time has no times."""
    trees = {at: {str(rank): root for rank, (root, _) in enumerate(ranks)} for at, ranks in members.items()}
    texts = {
        at: {str(rank): stored(node, root, first)[0]["times"] for rank, (root, first) in enumerate(ranks) if first}
        for at, ranks in members.items()
    }
    return {"job": "source", "trees": trees, "times_of_trees": texts, **more}


async def test_members_of_an_array_with_equal_outputs_keep_their_own_times(node, mode):
    root = node.put({"f": b"same"})
    source = source_of(node, {"1": [(root, OLD + SECOND)], "2": [(root, OLD)], "3": [(root, None)]})
    job, found = await seen(node, mode, source)
    assert [found[path] for path in ("1", "1/f", "2", "2/f")] == [OLD + SECOND, OLD + SECOND, OLD, OLD]
    assert "3/f" in found and "time of their copy" not in warnings_of(job)


@pytest.mark.parametrize("path", ["data", "."])
async def test_files_of_a_gang_have_the_times_of_the_rank_that_they_come_from(node, path):
    ranks = [(node.put({"f": b"zero"}), OLD), (node.put({"f": b"one", "g": b"g"}), OLD + 5 * SECOND)]
    sources = {"from": {path: source_of(node, {"": ranks})}}
    _, found = await seen(node, "copy", None, path, inputs={}, **sources)
    assert [found[name] for name in ("f", "rank-1/f", "g")] == [OLD, OLD + 5 * SECOND, OLD + 6 * SECOND]


async def test_equal_outputs_of_a_gang_have_the_times_of_its_lowest_rank(node):
    root = node.put({"f": b"same"})
    source = source_of(node, {"": [(root, OLD), (root, OLD + SECOND)]})
    assert (await seen(node, "copy", source))[1]["f"] == OLD


async def test_versions_of_a_window_keep_their_times_in_the_next_job_too(node):
    versions = {7: stored(node, node.data), 8: stored(node, node.put(b"rows"), OLD + 50 * SECOND)}
    rows = [[number, given["root"], given["times"]] for number, (given, _) in versions.items()]
    inodes = set()
    for _ in range(2):
        job, found = await seen(node, "copy", {"name": "games", "choice": "last2", "window": rows})
        assert found.items() >= {(f"00000007/{path}", time_ns) for path, time_ns in versions[7][1].items()}
        assert found["00000008/games"] == OLD + 50 * SECOND
        inodes.add((job.work / "data/00000007/b.bin").stat().st_ino)
        del node.allocations.jobs[job.key]
    assert len(inodes) == 1


async def test_every_job_is_warned_of_unusable_times_in_its_window(node):
    for _ in range(2):
        job, _ = await seen(node, "copy", {"name": "games", "choice": "last2", "window": [[1, node.data, "AAAA"]]})
        assert "have the time of their copy" in warnings_of(job)
        del node.allocations.jobs[job.key]
