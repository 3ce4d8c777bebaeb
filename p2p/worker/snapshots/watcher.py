"""Takes the snapshots of one attempt: whenever `activity` finds no save in progress, and after it has finished."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import ExitStack, suppress
from functools import cache
from time import monotonic
from typing import Any, NamedTuple

from coordination.job_warnings import first_of
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import COMPLETED, PARTS, RUNNING, Snapshot
from p2p.filestore.loans import LARGE_BYTES
from p2p.filestore.store import BadPart
from p2p.runner.confinement.behalf import thread_time
from p2p.transfer.project_manifest import ABOVE
from p2p.transfer.tree import BadTree, Entry, Tree
from p2p.worker.snapshots.activity import Activity, End, Period
from p2p.worker.snapshots.backlog import Backlog
from p2p.worker.snapshots.capture import Capture, Changed, Files
from p2p.worker.snapshots.followed import followed_tree
from p2p.worker.snapshots.metrics import Metrics
from p2p.worker.snapshots.names import parent_of
from p2p.worker.snapshots.new_work import Work
from p2p.worker.snapshots.places import CHECKPOINTS, DECLARED, Listing, user_path
from p2p.worker.snapshots.project_manifest import in_project, note_linking
from p2p.worker.snapshots.restore import Contents
from p2p.worker.snapshots.writers import JobWriters

IDLE_SECONDS, BUSY_SECONDS, SHORTEST_SECONDS = 1.0, 0.05, 0.01  # between scans
IDLE_SHARE, BUSY_SHARE = 0.005, 0.05  # CPU budget for scanning, as a fraction of one core
FOLLOWED_SHARE = 0.02  # in place of the first, if other components wait for the saves
LEAD_SECONDS = 2.0  # before a snapshot is due, the rhythm of the changes is measured
LOGS_SECONDS, LOGS_SHARE = 10.0, 0.03  # least interval and largest share of time for snapshots of logs alone
RESTLESS_SECONDS = 0.1  # files that change more often than this have no pause that could be waited for
TRIES_UNPAUSED, PAUSE_SHARE, PAUSE_AGAIN_SECONDS = 2, 0.05, 0.2
OVERDUE_SECONDS = 60.0  # after this, the reason for the delay is reported to the user
ERROR_SECONDS = 10.0


class Taken(NamedTuple):
    """A snapshot in this node's store; None for a member of a gang that has no files. `saved_at` is the time of its
    newest save, and `large` has the sizes of its large objects."""

    snapshot: Snapshot | None
    at: float
    period: Period
    saved_at: float = -math.inf
    large: Mapping[str, int] = {}


class Step(NamedTuple):
    """`delay` is the seconds until the next scan."""

    delay: float
    taken: Taken | None = None


class Final(NamedTuple):
    """The files of a finished attempt. `outputs` and `checkpoints` are in the store. `taken` is None if no snapshot is
    needed, or if there was an `interruption`. `skipped` has messages about outputs that could not be kept, and
    `outside_links` about links that point outside a declared output, which tools such as wandb always create."""

    taken: Taken | None
    outputs: Tree
    checkpoints: Tree
    interruption: str
    skipped: list[str]
    outside_links: list[str]
    resumes: bool  # see `Snapshot`
    written: list[bytes]  # the paths of the listing, without those that came unchanged with the working directory
    project: Tree | None = None  # in the store; only of a job with that field


class Watcher:
    """May be called from any thread. With `in_gang`, the first snapshot is taken even if nothing has changed.
    `metrics` reads the metrics that belong to a listing, and `work` finds the new work among its files. `on_exit`
    is called before the node reads files that the job has left unchanged."""

    def __init__(
        self,
        activity: Activity,
        capture: Capture,
        writers: JobWriters,
        *,
        in_gang: bool = False,
        clock: Callable[[], float] = monotonic,
        metrics: Callable[[Listing], Metrics] = lambda listing: Metrics(),
        work: Callable[[Files, Collection[bytes]], Work] = lambda files, without: Work(),
        on_exit: Callable[[], None] = lambda: None,
    ) -> None:
        self._metrics, self._work, self._on_exit = metrics, work, on_exit
        self._activity, self.capture, self._writers, self._clock = activity, capture, writers, clock
        self._lock = threading.Lock()
        self._followed, self._uploaded = activity.places.job.spec.followed, cache(capture.uploaded)
        self._in_gang = self.is_wanted = in_gang  # `is_wanted`: take a snapshot even if nothing has changed
        self._given: Listing | None = None  # what the working directory had in the places, if that is known
        self._is_as_restored = False  # and no snapshot has been taken since
        self.error = self._obstacle = self._unreadable = ""  # `error`: why the last try could not store a snapshot
        self._costs = (0.0, 0.0)  # CPU seconds of the last two scans
        self._failures = 0
        self.backlog: Backlog | None = None  # of the last snapshot, if it has several large files
        self.saved_at = -math.inf  # the last change that may be part of a save
        self._waits_since = math.inf
        self._logs_at = self._pause_at = self._watch_until = -math.inf

    @property
    def problem(self) -> str:
        """Why there are files that no snapshot has, or ""."""
        return self.error or self._obstacle or self._unreadable

    @property
    def _cost(self) -> float:
        """The usual cost of a scan. One that finds many new files costs more."""
        return min(self._costs)

    def start_from(self, contents: Contents) -> None:
        """The job is about to start, with these contents restored."""
        self._activity.accept_present()
        self._is_as_restored = bool(contents.entries) and not self._in_gang
        listing = self._activity.at_start = self._activity.listing
        self._given = None if contents.entries else listing
        followed = tuple(b"%s/%s/" % (DECLARED, path.encode()) for path in self._followed)
        self.is_wanted |= any(path.startswith(followed) for path in self._given or ())  # such as an initial model
        self.capture.saves.start_from(listing, is_restored=bool(contents.entries))
        restored = (entry for path, entry in contents.entries.items() if entry.is_file and path in listing)
        self.capture.known = {
            entry.path: (listing[entry.path], entry._replace(mode=listing[entry.path].mode))
            for entry in restored
            if (listing[entry.path].size, listing[entry.path].mtime_ns) == (entry.size, contents.times.get(entry.path))
        }

    def note_new_metrics(self) -> None:
        """Asks for a snapshot, as rarely as for a log that has grown."""
        self._activity.logs_grew = True

    def before_stop(self) -> None:
        """Call this just before the job is signalled. Does nothing during a capture, so that the stop is not
        delayed."""
        if self._lock.acquire(timeout=BUSY_SECONDS):
            try:
                self._activity.before_stop()
            finally:
                self._lock.release()

    # -- while the job runs --------------------------------------------------------------------------------------------

    def step(self, due_in: float) -> Step:
        """Scans the files, and takes a snapshot if one is due and possible. `due_in` is in seconds."""
        with self._lock:
            activity, cpu = self._activity, thread_time()
            activity.look(is_due=due_in <= 0)
            if activity.changed_at >= activity.looked:
                self.saved_at = max((series.last for series in activity.rhythm.saves()), default=-math.inf)
            self._note_save()
            self._costs, now = (self._costs[1], thread_time() - cpu), activity.looked
            if not (activity.rhythm.changed or self.is_wanted or (activity.logs_grew and now >= self._logs_at)):
                self._waits_since, self._obstacle, self.error = math.inf, "", ""
                return Step(self._idle_delay())
            if due_in > 0:
                return Step(self._delay() if due_in <= LEAD_SECONDS else self._idle_delay(due_in - LEAD_SECONDS))
            self._waits_since = min(self._waits_since, now)
            try:
                outcome = self._try()
            except (BadTree, BadPart, OSError) as error:
                self.error = f"no snapshot can be taken: {error}"
                return Step(max(ERROR_SECONDS, (self._clock() - now) / BUSY_SHARE))
            if isinstance(outcome, Taken):
                self._logs_at = now + max(LOGS_SECONDS, (self._clock() - now) / LOGS_SHARE)
                self._waits_since, self._failures, self._obstacle, self.error = math.inf, 0, "", ""
                self.is_wanted = self._is_as_restored = False
                return Step(self._idle_delay(), outcome)
            if now - self._waits_since >= OVERDUE_SECONDS and not self._obstacle:
                self._obstacle = f"the newest files are in no snapshot yet, because {outcome}"
            if not self._failures:
                self._costs = (self._costs[0], thread_time() - cpu)
            return Step(self._delay())

    def _note_save(self) -> None:
        activity, saves = self._activity, self.capture.saves
        is_over = self.saved_at > saves.saved_at and activity.is_settled(activity.looked)
        if is_over:
            saves.note_save(activity.listing, self.saved_at, activity.growth.is_log)
        if is_over or activity.changed_at >= activity.looked:
            saves.note_progress(activity.listing)

    def shrink(self, taken: Taken, sent: Collection[str]) -> Taken:
        """The last snapshot, without the saves that were replaced before they were `sent`."""
        with self._lock, suppress(KeyError, OSError):
            trees = self.backlog and self.backlog.shrink(sent)
            if trees and taken.snapshot is not None:
                return taken._replace(
                    snapshot=taken.snapshot._replace(**_summaries(*trees)), large=large_objects(trees[0].entries)
                )
        return taken

    def _idle_delay(self, at_most: float = math.inf) -> float:
        if self._activity.period.is_open and self._clock() < self._watch_until:
            return max(2 * SHORTEST_SECONDS, self._cost / BUSY_SHARE)
        if self._activity.rhythm.changed:
            return max(min(IDLE_SECONDS, at_most), self._cost / BUSY_SHARE)
        return max(IDLE_SECONDS, self._cost / (FOLLOWED_SHARE if self._followed else IDLE_SHARE))

    def _delay(self) -> float:
        """The interval between scans while a snapshot waits: short enough to measure the pauses, and to hit one."""
        activity, now = self._activity, self._clock()
        unsettled = [series for series in activity.rhythm.changed.values() if series.settles_at > now]
        delay = min((series.quiet / 4 for series in activity.rhythm.changed.values()), default=IDLE_SECONDS)
        delay = min(delay, BUSY_SECONDS if now - activity.changed_at < IDLE_SECONDS else IDLE_SECONDS)
        if unsettled:
            delay = min(delay, max(series.settles_at for series in unsettled) - now)
        return max(delay, SHORTEST_SECONDS, self._cost / BUSY_SHARE)

    def _unsettled(self, *, ignore_restless: bool) -> str:
        """Names a file of a save that may still be in progress, or ""."""
        restless = max(RESTLESS_SECONDS, self._cost / BUSY_SHARE) if ignore_restless else 0.0
        for series in self._activity.rhythm.changed.values():
            if series.settles_at > self._activity.looked and not (series.revisions and series.pause < restless):
                return f"{user_path(next(iter(series.paths)))} keeps changing"
        return ""

    def _try(self) -> Taken | str:
        """Takes a snapshot, or returns what prevents it."""
        activity = self._activity
        if obstacle := self._unsettled(ignore_restless=True):
            return obstacle
        restless = self._unsettled(ignore_restless=False)
        pauses = bool(restless) or self._failures >= TRIES_UNPAUSED
        if pauses and activity.looked < self._pause_at:
            return restless or "its files change faster than they can be copied"
        lent = self.capture.reserve(
            activity.listing, lambda path: path in activity.open or activity.growth.is_log(path)
        )
        try:
            with ExitStack() as staged:
                with ExitStack() as held:
                    if pauses:
                        self._pause(held)
                    obstacle = self._unsettled(ignore_restless=True) or activity.writing(ignore_drafts=bool(restless))
                    drafts = activity.drafts(activity.looked)
                    if obstacle := obstacle or activity.doubt(drafts):
                        return obstacle
                    for path in activity.open:  # a write through a memory map may change no timestamp
                        self.capture.known.pop(path, None)
                    files = staged.enter_context(self.capture.of(activity.listing))
                    self.capture.copy(files, activity.log_tail, lent - activity.open.keys())
                self.capture.read(files)
                snapshot = self._store(files, RUNNING, drafts)
        except Changed as error:
            self._failures += 1
            return str(error)
        for path in activity.open:
            self.capture.known.pop(path, None)
        unreadable = [text for path, text in files.skipped.items() if files.listing[path].is_file]
        self._unreadable = f"left out of its snapshots: {first_of(unreadable)}" if unreadable else ""
        if self._in_gang and any(series.quiet < IDLE_SECONDS for series in activity.rhythm.changed.values()):
            self._watch_until = self._clock() + LEAD_SECONDS  # the other members need to know how long this lasts
        large = large_objects(entry for path, entry in files.entries.items() if path not in drafts)
        period = activity.taken(drafts)
        activity.logs_grew |= bool(self._followed and activity.unfinished)  # closing a file changes no timestamp
        return Taken(snapshot, activity.looked, period, self.saved_at, large)

    def _pause(self, stack: ExitStack) -> None:
        """Pauses the job until the stack is closed, and scans its files again."""
        began = self._clock()

        def note_end() -> None:
            self._pause_at = began + max((self._clock() - began) / PAUSE_SHARE, PAUSE_AGAIN_SECONDS)

        stack.callback(note_end)
        stack.enter_context(self._writers.paused())
        self._activity.look()

    def _store(
        self, files: Files, ending: str, without: Collection[bytes], complete: tuple[Tree, Tree] | None = None
    ) -> Snapshot | None:
        """Puts the trees of a snapshot into the store. `complete` has the outputs and the checkpoints with nothing left
        out, which are stored too."""
        if not files.listing and self._in_gang and not self._followed:
            return None
        metrics = self._metrics(files.listing)
        whole = files.whole(without, metrics.history)
        if complete is None or without:
            outputs, checkpoints = files.outputs(without), files.checkpoints(without)
        else:
            outputs, checkpoints = complete
        job, writing = self._activity.places.job, self._activity.unfinished if ending == RUNNING else ()
        followed = {
            path: followed_tree(job, path, files, without, writing, self._uploaded()) for path in self._followed
        }
        made = (whole, outputs, checkpoints, *(complete or ()), *followed.values())
        trees = {tree.root: tree for tree in made if tree.entries}
        self.capture.keep(files, trees.values(), without)
        has_backlog = ending == RUNNING and not (self._in_gang or followed) and len(large_objects(whole.entries)) > 1
        self.backlog = Backlog(self.capture, files, without, metrics.history) if has_backlog else None
        newest = max(
            (path for path in files.listing if parent_of(path) == CHECKPOINTS and path not in without),
            key=lambda path: (files.listing[path].mtime_ns, path),
            default=b"",
        )
        return Snapshot(
            **_summaries(whole, outputs, checkpoints),
            name=newest.partition(b"/")[2].decode(errors="backslashreplace"),
            resumes=_resumes(files),
            ending=ending,
            metrics=metrics.summary,
            has_project=files.project is not None,
            followed={path: Outputs(tree.root, tree.size, tree.files) for path, tree in followed.items()},
            **self._work(files, without)._asdict(),
        )

    # -- when it has finished ------------------------------------------------------------------------------------------

    def finish(self, end: End, ending: str) -> Final:
        """Reads the files of a finished attempt. `ending` is a `Snapshot.ending`. Raises Changed, BadTree, BadPart, or
        OSError if the disk is full. May be retried."""
        with self._lock:
            activity = self._activity
            ran_to_end = ending == COMPLETED and not end.was_asked  # a job that is stopped early also completes
            if ran_to_end and not self._in_gang:
                activity.accept_present()
            else:
                activity.look(latest=end.at)
            drafts = set() if ending == COMPLETED else activity.drafts(end.at)
            interruption = "" if ran_to_end else activity.interruption(end, drafts)
            self._on_exit()
            if not end.is_preempted:
                self.capture.forget_outdated(activity.listing)
            with self.capture.of(activity.listing) as files:
                self.capture.link(files, lambda path: activity.log_tail(path) is not None)
                self.capture.read(files)
                if files.project is not None:
                    activity.places.job.act(note_linking, activity.places.job)
                outputs, checkpoints = files.outputs(), files.checkpoints()
                taken = None
                if self._needs_last_snapshot(files, ending) and (ending == COMPLETED or not interruption):
                    snapshot = self._store(files, ending, drafts, (outputs, checkpoints))
                    is_last_word = ending == COMPLETED or activity.stopped_between_saves(end)
                    period = activity.taken(drafts)
                    period = Period(period.since, math.inf if is_last_word else end.at)
                    taken = Taken(snapshot, end.at, period, self.saved_at)
                elif outputs.entries:
                    self.capture.keep(files, [outputs])
                problems, links = _not_kept(files)
                project = self._store_project(files, is_complete=not (end.is_unsynced or _is_unreadable(files)))
            written = [path for path, stamp in files.listing.items() if (self._given or {}).get(path) != stamp]
            return Final(taken, outputs, checkpoints, interruption, problems, links, _resumes(files), written, project)

    def _store_project(self, files: Files, *, is_complete: bool) -> Tree | None:
        if files.project is None:
            return None
        tree = files.project_tree(self.capture.uploaded() if files.project.start else (), is_complete=is_complete)
        self.capture.keep(files, [tree])
        return tree

    def _needs_last_snapshot(self, files: Files, ending: str) -> bool:
        """A completed job has its outputs instead. A directory that is found empty may have been wiped, so it replaces
        no snapshot unless the job was seen to empty it."""
        has_changed = bool(self._activity.rhythm.changed) or self._activity.logs_grew
        if self._in_gang or (self._followed and ending == COMPLETED):
            return True
        if ending == COMPLETED:
            return any(path.startswith(CHECKPOINTS) for path in files.listing)
        return has_changed or (bool(files.listing) and not (self._is_as_restored and _resumes(files)))


def _not_kept(files: Files) -> tuple[list[str], list[str]]:
    """`Final.skipped` and `Final.outside_links`. A project's manifest keeps the links that stay inside it."""
    skipped = {path: text for path, text in sorted(files.skipped.items()) if not path.startswith(CHECKPOINTS)}
    links = {path: skipped.pop(path) for path in sorted(files.outside_links) if path.startswith((DECLARED, ABOVE))}
    if (project := files.project) is not None:
        links = {path: text for path, text in links.items() if in_project(path, project.start) not in project.links}
    return list(skipped.values()), list(links.values())


def _is_unreadable(files: Files) -> bool:
    """Whether a file or directory was skipped. The job may have moved a deleted file there."""
    return any(files.listing[path].is_file or files.listing[path].is_directory for path in files.skipped)


def _resumes(files: Files) -> bool:
    return any(path.startswith((CHECKPOINTS, DECLARED, ABOVE)) for path in files.listing)


def _summaries(whole: Tree, outputs: Tree, checkpoints: Tree) -> dict[str, Any]:
    """The trees of a `Snapshot`."""
    return dict(
        zip(PARTS, (summary(whole), summary(outputs) or summary(checkpoints), summary(checkpoints)), strict=True)
    )


def large_objects(entries: Iterable[Entry]) -> dict[str, int]:
    return {entry.object: entry.size for entry in entries if entry.size >= LARGE_BYTES}


def summary(tree: Tree) -> Outputs | None:
    """A tree as the queue records it; None if it is empty."""
    return Outputs(tree.root, tree.size, tree.files) if tree.entries else None
