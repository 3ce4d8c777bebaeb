"""Which saves are sent first, and which are left out, when the program saves faster than the link can carry."""

from __future__ import annotations

import asyncio
import itertools
import os
from types import SimpleNamespace

import pytest

from coordination.queue.tables.snapshots import Snapshot
from p2p.filestore.copy_targets import Copies
from p2p.worker.snapshots import snapshot_copies
from p2p.worker.snapshots.snapshot_copies import SnapshotCopies
from tests.unit.p2p.worker.snapshots.attempt import Attempt, read
from tests.unit.p2p.worker.snapshots.host import SAVE, Host, copy_tree, weights

pytestmark = pytest.mark.system


def behind(host, save):
    """Return a snapshot with the saves 1 and 2, of which no other node has any."""
    save(host.has_saved_before(), 1)
    host.wait_without_snapshot()
    save(host, 2)
    host.attempt._due_at = host.attempt.now
    return host.snapshot(is_sent=False)


def files_after(host, save):
    """Return the paths that are left of such a snapshot when the program has saved once more."""
    taken = behind(host, save)
    host.attempt._due_at += 1e5
    save(host, 3)
    host.wait_without_snapshot()
    smaller = host.attempt.watcher.shrink(taken, set())
    return {entry.path.decode() for entry in host.store.tree(smaller.snapshot.outputs.root).entries}


async def test_newest_save_goes_first_and_the_replaced_one_is_skipped(tmp_path, monkeypatch):
    host, sent = Host(tmp_path, monkeypatch), []
    monkeypatch.setattr(snapshot_copies, "SHRINK_SECONDS", 0.001)
    taken = behind(host, Host.rotate)
    newest = {path: data for path, data in read(host.attempt.out).items() if path.startswith("checkpoint-2/")}

    async def replicate(root, copies, **_):
        if not sent:
            host.attempt._due_at += 1e5
            host.rotate(3)
            host.wait_without_snapshot()
        copy_tree(host.store, host.other, root)
        sent.append(host.other.used_bytes)
        return Copies(["n1", "n2"], 2, [])

    async def discard(roots, nodes):
        return {root for root in roots if not host.store.drop(root)}

    files = SimpleNamespace(store=host.store, run=asyncio.to_thread, replicate=replicate, on_change=lambda: None)
    files.settings, files.old = SimpleNamespace(copies=2), SimpleNamespace(discard=discard)
    files.node, files.peers, files.others = "n1", SimpleNamespace(is_untrusted=False, staying=dict), lambda: ["n2"]
    copies = SnapshotCopies(files, host.attempt.job, host.attempt.watcher, host.own)
    await copies.add(taken)

    assert sent[-1] < 1.05 * SAVE
    assert not host.store.loans.deleted(), "the replaced save still takes space"
    offered = taken._replace(snapshot=Snapshot.unpacked(copies.offer(0).candidates[-1].packed))
    attempt = Attempt(tmp_path / "next", store=host.other)
    attempt.restore(offered)
    assert read(attempt.out) == newest
    assert b"declared/out/checkpoint-1/model.safetensors.bin" in attempt.contents.left_out
    (attempt.out / "checkpoint-1").rmdir()  # as a program does that counts its saves


def keeps_the_best(host, number):
    host.write(f"step-{number}/model.bin", weights(number))
    if number == 3:
        host.attempt.delete("step-2")


def names_the_best(host, number):
    host.rotate(number)
    host.attempt.write(f"checkpoint-{number}/state.json", b'{"best": "out/checkpoint-%d"}' % max(number - 1, 1))


def links_the_best(host, number):
    host.rotate(number)
    if number == 1:
        (host.attempt.out / "best").symlink_to("checkpoint-1")


def averages(host, number):
    if number == 3:
        path = host.attempt.out / "checkpoint-1/model.safetensors.bin"
        os.utime(path, ns=(path.stat().st_mtime_ns + 10**9, path.stat().st_mtime_ns))  # a read, on the simulated clock
    host.rotate(number)


def saves_a_base_and_deltas(host, number):
    host.write(f"step-{number}/model.bin", weights(number, SAVE if number == 2 else 2 * SAVE))
    if number == 3:
        host.attempt.delete("step-1")


def saves_other_things(host, number):
    host.write(["data/1/part.bin", "step-2/model.bin", "step-3/model.bin"][number - 1], weights(number))
    if number == 3:
        host.attempt.delete("data")


def has_no_directories(host, number):
    host.write(f"step-{number}.bin", weights(number))
    host.attempt.delete(f"step-{number - 2}.bin")


def renames(host, number):
    host.write(f"step-{number}/model.bin", weights(number))
    if number == 3:
        (host.attempt.out / "step-1/model.bin").rename(host.attempt.out / "best.bin")


@pytest.mark.parametrize(
    "save",
    [
        keeps_the_best,
        names_the_best,
        links_the_best,
        averages,
        saves_a_base_and_deltas,
        saves_other_things,
        has_no_directories,
        renames,
    ],
)
def test_save_that_the_program_may_still_need_is_sent(tmp_path, monkeypatch, save):
    paths = files_after(Host(tmp_path, monkeypatch), save)
    assert len([path for path in paths if path.endswith(".bin")]) == 2


@pytest.mark.parametrize("stalls_after", ["mkdir", "weights"])
def test_save_that_stalls_while_the_link_is_behind_is_in_no_snapshot(tmp_path, stalls_after):
    attempt = Attempt(tmp_path)

    def program():
        for number in itertools.count(1):
            (folder := attempt.out / f"checkpoint-{number}").mkdir(parents=True)
            attempt._touch(folder)
            yield 8 if (number, stalls_after) == (9, "mkdir") else 0.01
            attempt.write(f"{folder.name}/model.bin", weights(number, 10_000))
            yield 8 if (number, stalls_after) == (9, "weights") else 0.01
            attempt.write(f"{folder.name}/optimizer.bin", weights(number, 10_000))
            attempt.delete(f"checkpoint-{number - 2}")
            yield 6

    attempt.start(program())
    attempt._due_at = attempt.now + 49  # the previous snapshot is being sent
    attempt.run(80)
    for taken in attempt.snapshots:
        restored = attempt.next_attempt(taken).out
        assert all(len(read(folder)) == 2 for folder in restored.iterdir())
    assert attempt.snapshots
