"""Both ends of the followed folder ``out``, on real files with a simulated clock."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace

from coordination.leader.components.following import FolderOffer, Serial, StateOrigin
from p2p.features.components.delivery.followed_folder import FollowedFolder
from p2p.features.components.delivery.in_snapshots import ReceivedFolders
from p2p.features.components.delivery.source_folder import SourceFolder
from p2p.features.components.delivery.volumes import EditionReader
from p2p.filestore.storing.store import Store
from p2p.snapshots.activity import FileActivity
from p2p.snapshots.listing.places import OneFolder
from p2p.snapshots.storing.into_store import Capture
from p2p.transfer.sending.scan import scan
from p2p.worker.snapshots.job_snapshots import FOLLOWED_SLOT_SECONDS
from tests.unit.p2p.snapshots.attempt import Attempt, read


def uploaded(folder, files):
    """Return a store, and the root of a working directory that has these files in ``out``."""
    store = Store(folder / "store")
    (folder / "upload/out").mkdir(parents=True)
    for name, data in files.items():
        (folder / "upload/out" / name).write_bytes(data)
    scanned = scan(folder / "upload")
    store.add(scanned.tree, scanned.files, link=False)
    return store, scanned.tree.root


class Source(Attempt):
    """A copy that is followed. `publish` makes its editions, and `run` its snapshots."""

    def __init__(self, folder, index=0, store=None, **description):
        component = {"job": "a", "follow": {}, "followed": ["out"]}
        super().__init__(folder / f"source{index}", store=store, component=component, **description)
        self.index = index
        self.appending = set()
        self.editions = []
        self.restart_node()

    def restart_node(self):
        places = OneFolder(self.job, "out")
        clocks = dict.fromkeys(("clock", "wall_clock"), lambda: self.now)
        activity = FileActivity(places, self, started=self._start, borrowed={}, **clocks)
        self.out_folder = SourceFolder("out", activity, Capture(places, self.store, int), self, clocks["clock"])
        self._scan_at = self._edition_at = self.now

    def open_files(self, places):
        return super().open_files(places) | {b"declared/out/" + name.encode(): True for name in self.appending}

    def publish(self, seconds=60):
        """Run the program, and return the newest edition."""
        until = self.now + seconds
        while self._scan_at <= until:
            self.advance(max(self._scan_at - self.now, 0))
            before = self.out_folder.newest
            self._scan_at = self.now + self.out_folder.step(self._edition_at - self.now)
            if self.out_folder.newest is not before:
                self._edition_at = self.now + FOLLOWED_SLOT_SECONDS - self.now % FOLLOWED_SLOT_SECONDS
                if [self.out_folder.newest.roots] != self.editions[-1:]:
                    self.editions.append(self.out_folder.newest.roots)
        self.advance(max(until - self.now, 0))
        return self.save() if self.editions else []

    def offer(self, n=-1):
        serial = Serial(self.job.attempt, StateOrigin.EDITION, n % len(self.editions))
        return FolderOffer(f"a.{self.index}", 0, serial, self.editions[n])

    def save(self, n=-1):
        return [EditionReader(self.store).read(self.offer(n))]

    def from_snapshot(self, origin=StateOrigin.SNAPSHOT):
        root = self.snapshots[-1].snapshot.followed["out"].root
        serial = Serial(self.job.attempt, origin, len(self.snapshots))
        return [EditionReader(self.store).read(FolderOffer(f"a.{self.index}", 0, serial, [root]))]

    def saved(self, files=(), deleted=()):
        for name in deleted:
            self.delete(name)
        for name, data in dict(files).items():
            self.now += 0.01
            self.write(name, data)
        return self.publish()

    def appended(self, name, data, seconds=10):
        self.write(name, data, "ab")
        return self.publish(seconds)

    def resumed(self):
        """Return the next attempt, which has lost everything since the last snapshot."""
        source = Source(self.folder.parent, self.index, self.store, number=self.job.attempt + 1, start=self.now + 1)
        if self.snapshots:
            source.restore(self.snapshots[-1])
            source.snapshots = self.snapshots[-1:]
        source.restart_node()
        return source


class Follower(Attempt):
    """Its only output is ``checkpoint``."""

    def __init__(self, folder, store, uploaded=(), name="b", paused=nullcontext, **description):
        self._writers = SimpleNamespace(paused=paused, has_open=lambda file: self.has_reader)
        self.has_reader = False
        self._uploaded = dict(uploaded)
        self._description = {"output_paths": ["checkpoint"], **description}
        component = {"job": "a", "follow": {"out": "a"}, "needs": [], "ids": {"a": "a"}}
        super().__init__(folder / name, store=store, component=component, **self._description)
        for path, data in self._uploaded.items():
            self.out.mkdir(parents=True, exist_ok=True)
            (self.out / path).write_bytes(data)
        self.followed.prepare()

    def watch(self, is_adopted=False):
        self.followed = FollowedFolder(self.job, "out", self._writers, lambda: self.now)
        self.received = ReceivedFolders(self.job, {"out": self.followed}, self.store, int, self)
        super().watch(is_adopted)

    restart_node = watch

    def get(self, editions):
        self.obstacles = self.job.act(self.followed.deliver, editions, self.store, int)
        return read(self.out)

    def checkpoint(self, data=b"1"):
        """Save, and take a snapshot."""
        self.write("../checkpoint", data)
        self.run(30)

    def resumed(self, **changes):
        description = self._description | {"number": self.job.attempt + 1, "start": self.now + 1} | changes
        follower = Follower(self.folder.parent, self.store, self._uploaded, self.folder.name, **description)
        if self.snapshots:
            follower.restore(self.snapshots[-1])
            follower.received.restore(follower.contents.received)
            follower.snapshots = self.snapshots[-1:]
        return follower

    def mtimes(self):
        return {name: (self.out / name).lstat().st_mtime for name in read(self.out)}

    def codes(self):
        return [warning["code"] for warning in (*self.followed.warnings(), *self.followed.not_kept())]
