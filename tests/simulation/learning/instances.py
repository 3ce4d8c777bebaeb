"""The running attempt of a service: a program that keeps saving files, and its node's calls to the leader."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from coordination.errors import Refused
from coordination.jobs.values import choices
from coordination.leader.dispatcher import Dispatcher
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from tests.simulation.learning import programs
from tests.simulation.learning.definitions import first_name
from tests.simulation.learning.world import World

VersionId = tuple[str, int]

SNAPSHOT = 0.4  # probability after a save
LOST_RESPONSE, REPEATED_OFFER = 0.1, 0.1  # probabilities
KEPT_SAVES = 4  # in a folder, once they are published
MOST_AT_ONCE = 10


class Folder(NamedTuple):
    """The files of a program, which a snapshot brings back."""

    saves: tuple[c.SavedPath, ...] = ()
    steps: int = 0
    model: str = ""  # the root of a trainer's
    sources: frozenset[VersionId] = frozenset()  # all that the program has loaded or published


@dataclass
class Contents:
    """What is in the trees, of which the queue knows only the roots."""

    snapshots: dict[str, Folder] = field(default_factory=dict)  # by root
    sources: dict[int, frozenset[VersionId]] = field(default_factory=dict)  # of each save, by its unique `mtime_us`


class Instance:
    def __init__(self, world: World, contents: Contents, machine: str, job: Mapping[str, Any]) -> None:
        """It may find the newest snapshots unavailable, and then restores an older one."""
        self._world, self._contents, self._job = world, contents, job
        self._attempt = (machine, job["id"], job["attempt"])
        self._folder = Folder(model=job["inputs"].get("previous", {}).get("root", ""))
        if snapshots := job.get("snapshots"):
            snapshot = world.rng.choice(snapshots)
            self._folder = contents.snapshots[snapshot["members"][0]["root"]]
            world.note("snapshot restored" if snapshot is snapshots[0] else "older snapshot restored", job["id"])
        self._windows = {path: {row[0]: row[1] for row in job["inputs"][path]["window"]} for path in job["follow"]}
        for path, given in job["inputs"].items():
            self._load(given["name"], self._windows.get(path, filter(None, [given["version"]])))
        self._unsettled: list[c.SavedPath] | None = None  # until the leader has said what is published
        self._saves_at = world.now + programs.seconds_of(world, job)
        self._is_paused = False

    async def turn(self, leader: Dispatcher) -> None:
        """The program has continued while its machine was unreachable. A heartbeat stops an attempt that is over."""
        with suppress(Refused):
            if self._unsettled is None:
                await self._recall(leader)
            has_saved = self._work()
            if self._unsettled or self._is_paused:
                await self._offer(leader)
            if has_saved:
                await self._follow(leader)
                if self._world.rng.random() < SNAPSHOT:
                    await self._keep_snapshot(leader)

    # -- the program ---------------------------------------------------------------------------------------------------

    def _load(self, name: str, numbers: Iterable[int]) -> None:
        self._folder = self._folder._replace(sources=self._folder.sources.union((name, n) for n in numbers))

    def _work(self) -> bool:
        steps = self._folder.steps
        while self._saves_at <= self._world.now:
            self._saves_at += programs.seconds_of(self._world, self._job)
            if not self._is_paused:
                self._save()
        return self._folder.steps > steps

    def _save(self) -> None:
        """A trainer overwrites its model, and may repeat one after a restart. A player numbers its batches."""
        folder, mtime_us = self._folder, len(self._contents.sources) + 1
        if first_name(self._job["kind"]) == "training":
            path, root = "out/model", programs.trained(self._world, folder.model, self._windows["games"].values())
        else:
            path = f"out/{folder.steps}"
            root = programs.root_of(path, self._job["command"], sorted(self._windows["best"].values()))
        saved = c.SavedPath(path.encode(), root, 1, 1, "", mtime_us, root[:24])
        others = [old for old in folder.saves if old.path != saved.path]
        self._folder = Folder((*others[-KEPT_SAVES:], saved), folder.steps + 1, root, folder.sources)
        self._unsettled = [*(old for old in self._unsettled if old.path != saved.path), saved]
        self._contents.sources[mtime_us] = folder.sources

    # -- the node ------------------------------------------------------------------------------------------------------

    async def _recall(self, leader: Dispatcher) -> None:
        history = await leader.live_files.history(*self._attempt)
        settled = {(path, mtime_us) for path, mtime_us, _ in history.saves}
        self._unsettled = [saved for saved in self._folder.saves if (saved.path, saved.mtime_us) not in settled]

    async def _offer(self, leader: Dispatcher) -> None:
        world = self._world
        if world.fault(REPEATED_OFFER):
            self._unsettled = list(dict.fromkeys([*self._folder.saves, *self._unsettled]))
        offered = [] if self._is_paused else self._unsettled[:MOST_AT_ONCE]
        outcomes, _, pause = await leader.live_files.publish(*self._attempt, offered)
        if world.fault(LOST_RESPONSE):
            world.note("response lost", self._job["id"])
            return
        if pause and not self._is_paused:
            world.note("instance paused", self._job["id"], pause)
        self._is_paused = bool(pause)
        self._load(self._job["publish"], (outcome.version for outcome in outcomes if outcome.version))
        for saved, outcome in zip(offered, outcomes, strict=False):
            if outcome.is_settled:
                self._unsettled.remove(saved)

    async def _follow(self, leader: Dispatcher) -> None:
        for path, has in self._windows.items():
            text = choices.ranges_text(choices.as_ranges(sorted(has)))
            news = await leader.live_files.window(*self._attempt, path, text)
            if not self._world.fault(LOST_RESPONSE):
                current = choices.numbers_of(news.versions)
                roots = has | {number: root for number, root, _ in news.lacking}
                self._windows[path] = {number: roots[number] for number in sorted(current & roots.keys())}
                self._load(self._job["inputs"][path]["name"], self._windows[path])

    async def _keep_snapshot(self, leader: Dispatcher) -> None:
        """It proposes the entry itself, because the leader would wait for copies of the tree."""
        tree = Outputs(programs.root_of(self._attempt, self._folder.steps), 1, 1)
        self._contents.snapshots[tree.root] = self._folder
        snapshot = Snapshot(tree, tree, resumes=True, saved_after_ms=self._folder.steps, has_new_state=True)
        item = c.JobSnapshot(*self._attempt[1:], leader.now_ms(), (snapshot.packed(),))
        await leader.propose(c.KeepSnapshots(leader.now_ms(), (item,), by_attempt=True, ranks=True, knows_flaws=True))
