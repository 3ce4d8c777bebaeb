"""An `Attempt` on a host with a small disk, whose snapshots another node copies."""

from __future__ import annotations

import os
import random
import shutil
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from config.settings import FileSettings
from p2p.filestore.freeing import job_room
from p2p.filestore.freeing.cleaner import StoreCleaner
from p2p.filestore.freeing.job_room import JobRoom
from p2p.filestore.storing.loans import LARGE_BYTES, can_stay_open
from p2p.filestore.storing.store import Store
from p2p.transfer.parts import Parts
from p2p.worker.snapshots.snapshot_copies import OwnCopies
from tests.unit.p2p.snapshots.attempt import Attempt

SAVE = LARGE_BYTES + 1_000_000
RESERVE = SAVE // 8
_BODY = random.Random(1).randbytes(SAVE)


def weights(number, size=SAVE):
    return (b"%8d" % number + _BODY * 2)[:size]


def used_bytes(folder):
    """Count each file once, including deleted ones that this process keeps open."""
    files = [path for path in folder.rglob("*") if path.is_file()]
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            if descriptor.readlink().is_relative_to(folder) and descriptor.is_file():
                files.append(descriptor)
    return sum({status.st_ino: status.st_size for status in map(os.stat, files)}.values())


def copy_tree(source, target, root):
    """Transfer a tree as a download does, which verifies every part."""
    tree = source.tree(root)
    arrival, parts = target.receive(tree), Parts(tree)
    for number in arrival.missing():
        arrival.write(number, source.read_object(parts[number].object, parts[number].length, parts[number].offset))
    arrival.finish()


class Host:
    """The disk has room for `saves` saves beyond the reserve. `peak` is the most that was used, in saves."""

    def __init__(self, folder, monkeypatch, *, saves=100.0, other_nodes=1):
        (folder / "probe").touch()
        with (folder / "probe").open() as probe:
            if not can_stay_open(probe.fileno()):
                pytest.skip("the temporary folder is not on a local disk")
        self.folder, self.total, self.peak = folder / "host", int(saves * SAVE) + RESERVE, 0.0
        self.other, self.other_nodes = Store(folder / "other"), other_nodes
        monkeypatch.setattr(
            shutil, "disk_usage", lambda path: SimpleNamespace(total=self.total, used=0, free=self.free())
        )
        monkeypatch.setattr(os, "fstatvfs", lambda _: SimpleNamespace(f_bavail=self.free(), f_frsize=1, f_flag=0))
        monkeypatch.setattr(job_room, "_is_at", lambda addresses, root: self.other.keeps(root))
        self.store = Store(self.folder / "store")
        self.cleaner = StoreCleaner(self.store, FileSettings(disk_share=1), set, reserve_bytes=RESERVE)
        self.room = JobRoom(self.store, self.cleaner, lambda root, but: ["n2"] * self.other_nodes, RESERVE)
        self.run(Attempt(self.folder, store=self.store))

    def has_saved_before(self):
        """A first save is copied, because the program might rewrite it."""
        self.attempt.watcher.capture.saves.is_repeated = True
        return self

    def run(self, attempt):
        self.attempt, capture = attempt, attempt.watcher.capture
        self.own = OwnCopies(attempt.job, capture, self.room)
        self.room.tenants, capture.other_nodes, capture.make_room = [self.own], self.other_nodes, self._make_room

    def _make_room(self, size):
        self.own.trim(coming=size)
        self.cleaner.make_room(size)

    def free(self):
        used = used_bytes(self.folder)
        self.peak = max(self.peak, used / SAVE)
        return self.total - used

    def guard(self):
        self.room._retry_at = self.own._retry_at = 0  # these pauses are on the real clock
        self.room.look()
        self.room.tidy()

    def write(self, name, data):
        """Write as the program, in steps between which the node looks at the disk."""
        for at in range(0, len(data), step := SAVE // 3 + 1):
            self.attempt.write(name, data[at : at + step], "ab" if at else "wb")
            assert self.free() >= 0, "the program has run out of space"
            self.attempt.run(0.5)
            self.guard()

    def rotate(self, number, kept=2):
        """Save as Hugging Face's Trainer does."""
        self.write(f"checkpoint-{number}/model.safetensors.bin", weights(number))
        self.attempt.write(f"checkpoint-{number}/state.json", b'{"step": %d}' % number)
        self.attempt.delete(f"checkpoint-{number - kept}")
        self.guard()

    def snapshot(self, *, is_sent=True):
        """Wait for the next snapshot, which is also recorded and replaces the one before the last."""
        before, self.attempt.watcher.is_wanted = len(self.attempt.snapshots), self.own.lacks_newest
        self.attempt.run(60)
        assert len(self.attempt.snapshots) == before + 1, self.attempt.watcher.problem
        self.own.note(roots_of(taken := self.attempt.snapshots[-1]), taken.large)
        self.guard()
        for root in roots_of(taken) if is_sent and self.other_nodes else ():
            copy_tree(self.store, self.other, root)
        for root in roots_of(self.attempt.snapshots[-3]) if before >= 2 else ():
            self.store.drop(root)
        return taken

    def wait_without_snapshot(self):
        """As while an earlier snapshot is being sent."""
        self.attempt._due_at = self.attempt.now + 1e5
        self.attempt.run(60)
        self.guard()


def roots_of(taken):
    return {tree.root for tree in taken.snapshot.trees.values()}
