"""Checkpoints with weights: what a running job moves into `$P2P_CHECKPOINT_DIR` survives the death of its machine, and
its next attempt finds it there.

Decides what counts as a checkpoint, which of them is copied, and when. The newest one is taken into this node's store,
copied to another node, and only then named in the journal: so whatever the journal names can be had, whichever machine
dies. Small values travel another way (`checkpoints`).
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import stat
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from coordination.job_warnings import CHECKPOINT_LOST
from coordination.queue.commands import Began
from coordination.queue.file_table import KEPT, Saved
from p2p.files.download import Unavailable
from p2p.files.durable import delete
from p2p.files.node_files import NodeFiles
from p2p.files.scan import all_files, scan
from p2p.files.store import BadPart, Missing
from p2p.files.tree import BadTree, Entry, tree_of
from p2p.files.unpack import unpack
from p2p.worker.allocations import Key, LocalJob

log = logging.getLogger(__name__)

LOOK_SECONDS = 1.0
INTERVAL_SECONDS = 8.0  # between two checkpoints of a job that are copied
TOGETHER_SECONDS = 5.0  # after its last one, a job joins another that is due: one journal entry for both
HOLD_SECONDS = 3.0  # so long an entry waits for copies that were begun together
QUIET_SECONDS = 2.0
UNFINISHED = (".tmp", ".part")  # so end the names of what is still being written
Send = Callable[[tuple[Began, ...]], Awaitable[None]]


class Stamp(NamedTuple):
    """Identifies a file or folder: another one that takes its name has another stamp."""

    name: str
    inode: int
    mtime_ns: int


class Found(NamedTuple):
    """A checkpoint that is new. `moved`: it was moved there, and nobody writes to it any more. `all`: the stamps of
    everything that is complete in this folder."""

    stamp: Stamp
    moved: bool
    all: frozenset[Stamp]


@dataclass(slots=True)
class _Saves:
    """What is known of one attempt's checkpoints."""

    roots: list[str]  # that the journal names, the oldest first
    seen: frozenset[Stamp] = frozenset()  # that need not be looked at again
    began_at: float = -math.inf  # when the newest copy was begun
    copying: asyncio.Task[None] | None = None
    ready: Saved | None = None  # copied, but not in the journal yet
    problem: str = ""  # why the newest one could not be taken
    nodes: list[str] = field(default_factory=list)  # that have the newest copy


class SavedFiles:
    """The checkpoints of all attempts on this node. Belongs to the event loop."""

    def __init__(self, files: NodeFiles, clock: Callable[[], float] = time.monotonic) -> None:
        self._files, self._clock = files, clock
        self._known: dict[Key, _Saves] = {}
        self._discards: set[asyncio.Task[None]] = set()

    def _of(self, job: LocalJob) -> _Saves:
        if job.key not in self._known:
            inherited = job.description.get("checkpoints") or ()
            self._known[job.key] = _Saves([saved["root"] for saved in reversed(inherited)])
        return self._known[job.key]

    # -- before a job starts -----------------------------------------------------------------------------------------

    async def restore(self, job: LocalJob) -> None:
        """Puts the newest checkpoint that any node has into the job's folder. Waits for nodes that are away for a
        moment. Raises OSError if there is no room for it."""
        inherited = job.description.get("checkpoints") or ()
        for saved in inherited:
            try:
                self._of(job).seen = await self._bring(saved["root"], job.checkpoints_folder)
                return
            except (Unavailable, Missing) as error:
                log.warning("job %s, attempt %d: no node has its checkpoint %s: %s", *job.key, saved["name"], error)
        if inherited:
            job.saved_problem = f"{CHECKPOINT_LOST}because no node had its checkpoints any more"

    async def _bring(self, root: str, folder: Path) -> frozenset[Stamp]:
        await self._files.ensure(root)
        try:
            return await self._files.run(self._lay_out, root, folder)
        except Missing:
            with suppress(Missing):
                await self._files.verify(root)  # what is damaged on this disk is fetched anew
        await self._files.ensure(root)
        return await self._files.run(self._lay_out, root, folder)

    def _lay_out(self, root: str, folder: Path) -> frozenset[Stamp]:
        """Blocks."""
        delete(folder)  # of a start that was interrupted
        folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with self._files.store.using(root) as tree:
            unpack(tree, folder, self._files.store.copy_object)
        found = find(folder, frozenset(), whole=True)
        return found.all if found is not None else frozenset()

    # -- while it runs -----------------------------------------------------------------------------------------------

    async def look(self, jobs: Collection[LocalJob], send: Send) -> None:
        """Begins to copy what these jobs have saved, and has `send` write to the journal what has been copied. Raises
        what `send` raises; then the same is sent again."""
        for key in self._known.keys() - {job.key for job in jobs}:
            self._drop(key)
        running = [job for job in jobs if job.started_ms is not None and not job.ended and not job.rank]
        now = self._clock()
        if not any(self._of(job).copying and self._waited(job, now) < HOLD_SECONDS for job in running):
            await self._record(running, send)
        idle = [job for job in running if not self._of(job).copying and self._waited(job, now) >= TOGETHER_SECONDS]
        if not idle:
            return
        looked = [(job, job.checkpoints_folder, self._of(job).seen) for job in idle]
        news = await asyncio.to_thread(lambda: [(job, find(folder, seen)) for job, folder, seen in looked])
        new = [(job, found) for job, found in news if found is not None]
        if any(self._waited(job, now) >= INTERVAL_SECONDS for job, _ in new):
            for job, found in new:
                if not job.ended:
                    self._of(job).copying = asyncio.create_task(self._copy(job, found), name=f"checkpoint-of-{job.id}")

    def _waited(self, job: LocalJob, now: float) -> float:
        return now - self._of(job).began_at

    async def _record(self, jobs: Iterable[LocalJob], send: Send) -> None:
        ready = [(job, saved) for job in jobs if (saved := self._of(job).ready) is not None]
        if not ready:
            return
        await send(tuple(Began(*job.key, job.started_ms or 0, None, saved.packed()) for job, saved in ready))
        for job, saved in ready:
            saves = self._of(job)
            saves.roots.append(saved.root)
            if saves.ready is saved:
                saves.ready = None
            self._discard(saves.roots[:-KEPT], saves.nodes)
            del saves.roots[:-KEPT]

    async def _copy(self, job: LocalJob, found: Found) -> None:
        """Takes a checkpoint into the store and has another node take a copy. If there is no room or no node, that is
        tried again, with a newer one if there is one by then."""
        saves = self._of(job)
        before, saves.seen, saves.began_at = saves.seen, found.all, self._clock()
        problem = ""
        try:
            saved = await self._files.run(self._take, job.checkpoints_folder, found)
            if saves.roots and saved.root == saves.roots[-1]:
                return
            self._files.on_change()
            copies = min(self._files.settings.copies, 2)  # more are made later
            nodes = await self._files.spread(saved.root, copies, near=saves.nodes)
            # Once the attempt has ended, one copy is better than none: the leader sees to it that there are more.
            if len(nodes) < copies and self._files.others() and not job.ended:
                raise Unavailable("no other node takes a copy")
            saves.ready, saves.nodes = saved, nodes
        except (BadTree, BadPart) as error:
            problem, saves.seen = str(error), before | {found.stamp}
        except (Unavailable, OSError) as error:
            problem, saves.seen = str(error), before
        finally:
            saves.copying = None
        if problem != saves.problem:
            saves.problem, job.checkpoint_problem = problem, f"{found.stamp.name}: {problem}" if problem else ""
            if problem:
                log.warning(
                    "job %s, attempt %d: its checkpoint %r is not kept: %s", *job.key, found.stamp.name, problem
                )

    def _take(self, folder: Path, found: Found) -> Saved:
        """Blocks. Raises BadTree or BadPart if it has changed meanwhile, and OSError."""
        top = os.fsencode(found.stamp.name)
        path = folder / found.stamp.name
        paths = [top + b"/" + inside for inside in all_files(path)] if path.is_dir() else []
        scanned = scan(folder, paths or [top])
        if len(scanned.tree.entries) + len(scanned.skipped) != max(len(paths), 1):
            raise BadTree("some of it was deleted while it was read")
        tree = tree_of(map(_writable, scanned.tree.entries))
        self._files.store.add(tree, scanned.files, link=found.moved)
        return Saved(top.decode(errors="backslashreplace"), tree.root, tree.size, tree.files)

    # -- after it has ended ------------------------------------------------------------------------------------------

    def has_more(self, job: LocalJob) -> bool:
        """Whether an ended attempt has saved something that is not in the journal. Blocks; any thread may ask."""
        if job.rank or job.saved is not None:
            return False
        saves = self._known.get(job.key)
        if saves is not None and (saves.copying is not None or saves.ready is not None):
            return True
        return find(job.checkpoints_folder, saves.seen if saves is not None else frozenset(), whole=True) is not None

    async def last(self, job: LocalJob, *, whole: bool) -> bytes:
        """The newest checkpoint of an attempt that has ended, as its end is to tell it; empty if the journal has it, or
        there is none. `whole`: see `find`."""
        saves = self._of(job)
        if saves.copying is not None:
            await asyncio.wait([saves.copying])
        found = await self._files.run(lambda: find(job.checkpoints_folder, saves.seen, whole=whole))
        if found is not None:
            await self._copy(job, found)
        return saves.ready.packed() if saves.ready is not None else b""

    def reported(self, job: LocalJob, *, completed: bool) -> None:
        """The leader knows that the attempt has ended. A completed job needs its checkpoints no more."""
        saves = self._known.get(job.key)
        if saves is not None:
            roots = [*saves.roots, *([saves.ready.root] if saves.ready is not None else [])]
            self._discard(roots if completed else roots[:-KEPT], saves.nodes)
            self._drop(job.key)

    def _drop(self, key: Key) -> None:
        saves = self._known.pop(key)
        if saves.copying is not None:
            saves.copying.cancel()

    def _discard(self, roots: Collection[str], nodes: Collection[str]) -> None:
        """Has these trees deleted, here and on other nodes, unless something else needs them."""
        if roots:
            task = asyncio.create_task(self._files.old.discard(list(roots), nodes), name="old-checkpoints")
            self._discards.add(task)
            task.add_done_callback(self._discards.discard)

    async def stop(self) -> None:
        """What was under way is begun again when the worker is back."""
        tasks: list[asyncio.Task[Any]] = [*self._discards, *(s.copying for s in self._known.values() if s.copying)]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def find(folder: Path, seen: Collection[Stamp], *, whole: bool = False) -> Found | None:
    """The newest file or folder that is complete and not among the `seen`. Blocks.

    What was written under another name and then renamed is complete: its inode changed after its content did. The
    clock of a file system ticks every few milliseconds, so that cannot always be told; what may have been written in
    place counts once it has been quiet for a while, or if everything there is known to be `whole`."""
    found: dict[Stamp, os.stat_result] = {}
    try:
        names = [path.name for path in folder.iterdir()]
    except OSError:
        return None
    for name in names:
        if name.startswith(".") or name.endswith(UNFINISHED):
            continue
        with suppress(FileNotFoundError):  # its job has deleted it
            status = (folder / name).lstat()
            if stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode):
                stamp = Stamp(name, status.st_ino, status.st_mtime_ns)
                if whole or stamp in seen or _was_moved(status) or _is_quiet(folder / name):
                    found[stamp] = status
    new = [stamp for stamp in found if stamp not in seen]
    if not new:
        return None
    newest = max(new, key=lambda stamp: (found[stamp].st_ctime_ns, stamp.mtime_ns, stamp.name))
    return Found(newest, _was_moved(found[newest]), frozenset(found))


def _was_moved(status: os.stat_result) -> bool:
    return status.st_ctime_ns > status.st_mtime_ns


def _is_quiet(path: Path) -> bool:
    """Whether nothing of it was written lately."""
    paths = [path, *(path / os.fsdecode(inside) for inside in all_files(path))] if path.is_dir() else [path]
    return max(each.lstat().st_mtime for each in paths) <= time.time() - QUIET_SECONDS


def _writable(entry: Entry) -> Entry:
    """What is in the store is read-only; the next attempt may write to its own copy."""
    return entry if entry.is_link else entry._replace(mode=entry.mode | stat.S_IWUSR)
