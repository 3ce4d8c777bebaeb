"""Takes the snapshots of one attempt: when there is no doubt, at the deadline, and after it has finished. Blocks.

**Files that have changed get into a snapshot by a deadline, whatever the doubts about them.** Waiting for the end of a
save gives a better snapshot, but that end is only guessed. Without the deadline, a wrong guess would leave the job
unprotected.

While the job runs, the worker calls `SnapshotWatcher.step` repeatedly (`p2p.worker.snapshots.job_snapshots`):

1. `_observe` scans the files (`activity`). The step ends here if nothing is new, or if no snapshot is due.
2. `_judge` asks `doubts` whether a save is in progress. A doubt postpones the snapshot until the deadline. If the doubt
   is only about a draft, the state before that draft may be taken instead (`drafts`).
3. `instant` copies the files as they were at one instant.
4. `trees` puts them into the store, and describes the snapshot for the queue.

After the exit, `finish` reads the files once more. They no longer change, so it links them into the store without
searching for an instant. They become the job's outputs, and its last snapshot if it needs one.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Mapping, Set
from contextlib import suppress
from time import monotonic, time
from typing import NamedTuple

from coordination.job_warnings import first_of
from coordination.queue.tables import snapshot_ranking
from coordination.queue.tables.snapshots import COMPLETED, RUNNING, Recorded, Snapshot
from p2p.filestore.storing.additions import TreeAddition
from p2p.filestore.storing.store import BadPart
from p2p.job_folder.folder_scan import UNKNOWN, Stamp
from p2p.runner.confinement.behalf import thread_time
from p2p.snapshots import followed, names, published, timing, trees
from p2p.snapshots.activity import FileActivity, Period
from p2p.snapshots.doubts import judge
from p2p.snapshots.doubts.evidence import Doubt, ProcessEnd
from p2p.snapshots.drafts import StateVersion
from p2p.snapshots.earlier_work.tracker import EarlierWork, Watches, explain_faults
from p2p.snapshots.instant import CaptureSubject, Instants, Postponed
from p2p.snapshots.listing.places import CHECKPOINTS, LINKED, Listing, user_path
from p2p.snapshots.listing.project_manifest import note_linking
from p2p.snapshots.pace import BUSY_SECONDS, BUSY_SHARE, IDLE_SECONDS, Budget, ScanPace
from p2p.snapshots.received import NOTHING, ReceivedPieces
from p2p.snapshots.restored import Contents
from p2p.snapshots.storing.files import ChangedSinceListing, SnapshotContents
from p2p.snapshots.storing.into_store import Capture
from p2p.snapshots.trees import Final, FindWork, Metrics, SavedNewWork, SnapshotTrees, Taken, large_objects
from p2p.snapshots.writers import JobWriters
from p2p.transfer.tree import BadTree

LOGS_SECONDS = 10.0  # the least interval between snapshots of logs and mapped files alone
LOGS_SHARE = 0.03
PAUSE_SHARE = 0.05
ERROR_SECONDS = 10.0
FRESH_SECONDS = 600.0  # until an attempt that has started afresh takes snapshots


class ScanResult(NamedTuple):
    """The outcome of one scan: the seconds until the next scan, and the snapshot if one was taken."""

    delay: float
    taken: Taken | None = None


class _State(NamedTuple):
    """The present state of the files, or the `earlier` one before some `drafts` were created."""

    doubt: Doubt | None = None
    drafts: Set[bytes] = frozenset()
    earlier: StateVersion | None = None


class SnapshotWatcher:
    """Watches the files of one attempt, and takes its snapshots. May be called from any thread.

    With `in_gang`, the first snapshot is taken even if nothing has changed. `metrics` reads the metrics that belong to
    a listing, and `work` finds the new work among its files. `on_exit` is called before the node reads files that the
    job has left unchanged.
    """

    def __init__(
        self,
        activity: FileActivity,
        capture: Capture,
        writers: JobWriters,
        *,
        in_gang: bool = False,
        clock: Callable[[], float] = monotonic,
        metrics: Callable[[Listing], Metrics] = lambda listing: Metrics(),
        work: FindWork = lambda files, without: SavedNewWork(),
        on_exit: Callable[[], None] = lambda: None,
        received: ReceivedPieces | None = None,
        watches: Watches,
    ) -> None:
        self.earlier_work = EarlierWork(activity, watches)
        self._received = received or NOTHING
        self._consumption = Budget(LOGS_SHARE, LOGS_SECONDS)
        self.wanted_from = -math.inf  # take a snapshot unless one is from this time or later
        self._taken_at = -math.inf
        self._activity, self.capture, self._clock = activity, capture, clock
        self._job, self._on_exit, self._lock = activity.places.job, on_exit, threading.Lock()
        self._trees = SnapshotTrees(self._job, capture, metrics, work)
        self._pace = ScanPace(activity, clock)
        self._logs = Budget(LOGS_SHARE, LOGS_SECONDS)
        self._instants = Instants(activity, capture, writers, clock, PAUSE_SHARE)
        self._state = _State()  # that the current try captures
        self._in_gang = self.is_wanted = in_gang  # `is_wanted`: take a snapshot even if nothing has changed
        self._is_as_restored = False  # the restored snapshot is still the newest
        self._has_restored_work = False  # in a working directory that is kept by default
        self.error = self._obstacle = ""  # `error`: why the last try could not store a snapshot
        self._flaws = self._omitted = ""  # about what the last snapshot lacks, and what all of them leave out
        self.saved_at = -math.inf  # the last change that may be part of a save
        self._waits_since = math.inf
        self._was_overdue = False  # the last snapshot was taken despite a doubt
        self._withheld: set[bytes] = set()  # from the followers of that snapshot

    @property
    def problem(self) -> str:
        """Why there are files that no snapshot has, or ""."""
        return "; ".join(filter(None, [self.error or self._obstacle, self._flaws, self._omitted]))

    @property
    def is_idle(self) -> bool:
        """Whether it takes no snapshots for now."""
        return self._spares_snapshot()

    @property
    def starts_with_files(self) -> bool:
        return bool(self._activity.at_start)

    def start_from(self, contents: Contents) -> None:
        """The job is about to start, with these contents restored."""
        self._activity.accept_present(contents.entries)
        self._is_as_restored = bool(contents.entries) and not self._in_gang
        listing = self._activity.at_start = self._activity.listing
        self._trees.given = {} if contents.entries else listing
        if self.capture.given is not None:
            self.capture.given.note_start(listing, contents.given if contents.has_work_folder else None)
            self._has_restored_work = contents.has_work_folder and bool(
                listing.keys() - self.capture.given.among(listing)
            )
        self._trees.note_restored(entry for entry in contents.entries.values() if entry.path not in contents.unreturned)
        self.is_wanted |= any(map(self._is_followed, self._trees.given))  # such as an initial model
        if self._job.spec.followed and contents.newest:
            followed.InheritedFiles.of(self._job, contents, listing).write(self._job)
        if self._job.spec.published:
            published.spared_at_start(self._job, contents, listing).write(self._job)
        self.capture.saves.start_from(self.capture.sizes.without_holes(listing), is_restored=bool(contents.entries))
        restored = (entry for path, entry in contents.entries.items() if entry.is_file and path in listing)
        self.capture.known = {
            entry.path: (listing[entry.path], entry._replace(mode=listing[entry.path].mode))
            for entry in restored
            if (listing[entry.path].size, listing[entry.path].mtime_ns) == (entry.size, contents.times.get(entry.path))
        }
        self.earlier_work.start_from(contents)

    def _is_followed(self, path: bytes) -> bool:
        return any(path.startswith(followed.top_of(folder)) for folder in self._job.spec.followed)

    def _changed_bytes(self) -> int:
        return self.capture.sizes.total(self._activity.changed_files())

    def note_new_metrics(self) -> None:
        """Asks for a snapshot, as rarely as for a log that has grown."""
        self._activity.has_minor_changes = True

    def before_stop(self) -> None:
        """Call this just before the job is signalled. Does nothing during a capture, so that the stop is not
        delayed."""
        if self._lock.acquire(timeout=BUSY_SECONDS):
            try:
                self._activity.before_stop()
                self._activity.has_minor_changes |= self.earlier_work.look()
            finally:
                self._lock.release()

    # -- while the job runs --------------------------------------------------------------------------------------------

    def step(self, due_in: float) -> ScanResult:
        """Scans the files, and takes a snapshot if one is due and possible. `due_in` is in seconds."""
        with self._lock:
            cpu = thread_time()
            self._observe(is_due=due_in <= 0)
            now = self._activity.looked
            self._instants.tidy()
            if not self._has_news():
                self._waits_since, self._obstacle, self.error = math.inf, "", ""
                return ScanResult(self._pace.idle())
            if due_in > 0:
                return ScanResult(self._pace.waiting(due_in))
            self._waits_since = min(self._waits_since, now)
            try:
                taken = self._try()
            except (BadTree, BadPart, OSError) as error:
                self.error = f"no snapshot can be taken: {error}"
                self._instants.start_over()
                return ScanResult(max(ERROR_SECONDS, (self._clock() - now) / BUSY_SHARE))
            except (Postponed, ChangedSinceListing) as obstacle:
                if isinstance(obstacle, Postponed):
                    self._pace.correct_scan(thread_time() - cpu)
                if now - self._waits_since >= 2 * timing.DEADLINE_SECONDS and not self._obstacle:
                    self._obstacle = f"the newest files are in no snapshot yet, because {obstacle}"
                return ScanResult(self._pace.waiting())
            self._waits_since, self._obstacle, self.error = math.inf, "", ""
            self.is_wanted = self._is_as_restored = False
            self._taken_at = taken.followed_at
            return ScanResult(self._pace.idle(), taken)

    def _observe(self, *, is_due: bool) -> None:
        activity, saves, cpu = self._activity, self.capture.saves, thread_time()
        activity.look(is_due=is_due)
        has_changed = activity.changed_at >= activity.looked
        if has_changed:
            self.saved_at = max((sequence.last for sequence in activity.rhythm.saves()), default=-math.inf)
        is_over = self.saved_at > saves.saved_at and activity.rhythm.is_settled(activity.looked)
        if is_over or has_changed:
            listing = self.capture.sizes.without_holes(activity.listing)
            if is_over:
                saves.note_save(listing, self.saved_at, activity.growth.is_log, activity.open.__contains__)
            saves.note_progress(listing)
        self._pace.note_scan(thread_time() - cpu)
        self._omitted = activity.places.about_omitted()
        interval = IDLE_SECONDS if activity.changed_at > activity.checked_at else LOGS_SECONDS
        if activity.listing and activity.looked - activity.checked_at >= interval:
            activity.check_writers()
        activity.has_minor_changes |= self.earlier_work.look()

    def _has_news(self) -> bool:
        """Whether the files differ from the last snapshot. Only reading shows that for mapped ones."""
        activity = self._activity
        if self._spares_snapshot():
            return False
        if activity.rhythm.changed or self.is_wanted or self._taken_at < self.wanted_from:
            return True
        if self._job.spec.follows and activity.looked >= self._consumption.next_at:
            activity.has_minor_changes |= self._received.has_consumed()
            self._consumption.spend(activity.looked, self._clock(), timing.DEADLINE_SECONDS)
        if activity.mapped and not activity.has_minor_changes and activity.looked >= self._logs.next_at:
            if self.capture.differing(activity.mapped):
                activity.has_minor_changes = True
            else:
                activity.forget_unmapped()
                self._logs.spend(activity.looked, self._clock(), self._deadline_seconds())
        return activity.has_minor_changes and activity.looked >= self._logs.next_at

    def _spares_snapshot(self) -> bool:
        """If an attempt that has started afresh fails soon too, the job's snapshot was not the cause, and must stay."""
        is_young = time() - (self._job.started_ms or 0) / 1000 < FRESH_SECONDS
        return self._job.spec.starts_afresh and is_young and not self._in_gang

    def _changed_since_start(self) -> list[bytes]:
        before, now = self._activity.at_start, self._activity.listing
        return sorted({path for path, stamp in before.items() ^ now.items() if not stamp.is_directory})

    def _deadline_seconds(self) -> float:
        return timing.deadline_seconds(self._changed_bytes())

    def _is_overdue(self, at: float) -> bool:
        waited = at - self._waits_since
        return waited >= timing.DEADLINE_SECONDS and waited >= self._deadline_seconds()

    def _try(self) -> Taken:
        """Raises the errors of `Instants.captured`."""
        activity, began = self._activity, self._activity.looked
        subject = CaptureSubject(
            self._choose, self._may_advance, lambda path, now: path in self._state.drafts, self._received
        )
        self.capture.recognize_upload(activity.listing)
        accepts_flaws = began - self._waits_since >= timing.DEADLINE_SECONDS
        with self._instants.captured(subject, accepts_flaws=accepts_flaws) as files:
            self._note_open(files, activity.open)
            deadline_seconds, taken = self._deadline_seconds(), self._store_running(files, self._state)
        self._received.note_stored()
        self._logs.spend(began, self._clock(), deadline_seconds)
        return taken

    def _note_open(self, files: SnapshotContents, open: Mapping[bytes, bool]) -> None:
        """The next attempt must not give others a file that this one was writing."""
        if self._job.spec.followed or self._job.spec.published:
            is_whole = self._activity.growth.is_whole
            files.open = followed.InheritedFiles.read(self._job).unclosed(files.listing)
            passed_on = (path for path in open if self._job.spec.published or self._is_followed(path))
            files.open |= {path: open[path] for path in passed_on if not is_whole(path)}

    def _may_advance(self, path: bytes, now: Stamp) -> bool:
        """A change to any other file may be the start of a save, which has not been judged."""
        activity = self._activity
        has_grown = now.size > activity.listing[path].size
        if activity.open_files.is_stream(path) or (has_grown and activity.growth.is_log(path)):
            return True
        return now.size > 0 and names.sequence_of(path) in activity.rhythm.status_files()

    def _choose(self) -> Listing:
        self._state = state = self._judge()
        return {path: stamp for path, stamp in self._activity.listing.items() if path not in state.drafts}

    def _judge(self) -> _State:
        """The state to capture, for which the job's open files have been checked. Raises Postponed."""
        activity, scan_seconds = self._activity, self._pace.least()
        is_overdue = self._is_overdue(activity.looked)
        if all(sequence.never_rests(scan_seconds) for sequence in activity.rhythm.unsettled(activity.looked)):
            activity.check_writers()  # this is costly, and files that still change are in doubt anyway
        doubt = judge.doubt_about(activity.evidence(scan_seconds))
        if doubt is not None and not (is_overdue or doubt.drafts):
            raise Postponed(doubt.reason)
        activity.check_writers()
        if doubt is None or is_overdue:
            return _State(doubt)
        earlier = activity.before_drafts(doubt.drafts)
        is_requested = earlier is not None and self._taken_at < self.wanted_from <= self._followed_at(earlier)
        if earlier is None or (earlier.listing.keys().isdisjoint(activity.rhythm.paths()) and not is_requested):
            raise Postponed(doubt.reason)
        return _State(drafts=doubt.drafts, earlier=earlier)

    def _cut_back(self, files: SnapshotContents, state: _State) -> SnapshotContents:
        """The files of the state. Raises Changed if they no longer hold an earlier one."""
        if state.earlier is None:
            return files
        listing, contents, _ = state.earlier
        try:
            for path, then in listing.items():
                now = files.listing.get(path, UNKNOWN)
                if then.is_file and (path in files.flaws or (now != then and now.size <= then.size)):
                    raise ChangedSinceListing(f"{user_path(path)} keeps changing")
            return files.before(state.drafts, listing, contents)
        except ChangedSinceListing:
            self._activity.forget_earlier()
            raise

    def _store_running(self, files: SnapshotContents, state: _State) -> Taken:
        activity = self._activity
        files = self._cut_back(files, state)
        files.written = self.earlier_work.record(files)
        self._withheld = self._to_withhold(state.doubt)
        unfinished = {*activity.open, *self._withheld, *files.flaws}
        snapshot = self._trees.store(files, RUNNING, state.doubt, is_overdue=True, unfinished=unfinished)
        flaws = [f"{user_path(path)} {phrase}" for path, phrase in sorted(files.flawed().items())]
        self._flaws = f"its newest snapshot is incomplete: {first_of(flaws)}" if flaws else ""
        if self._in_gang:
            self._pace.note_gang_snapshot()
        self._was_overdue = state.doubt is not None
        entries = None if files.flaws else files.entries
        period = activity.taken(files.listing, is_doubtful=self._was_overdue, entries=entries)
        # Closing a file changes no timestamp, but may end a doubt or let followers have the file.
        activity.has_minor_changes |= self._was_overdue or bool(files.flaws or (self._job.spec.followed and unfinished))
        large = large_objects(files.entries.values(), self.capture.store)
        return Taken(snapshot, activity.looked, period, self.saved_at, large, self._followed_at(state.earlier))

    def _followed_at(self, earlier: StateVersion | None) -> float:
        """As of when a state has the followed folders. An earlier one may lack the newest lines of their logs."""
        activity = self._activity
        if earlier is None or not self._job.spec.followed:
            return activity.looked
        logs = (path for path in activity.listing if self._is_followed(path) and activity.growth.is_log(path))
        if all(earlier.listing.get(path) == activity.listing[path] for path in logs):
            return activity.looked
        return activity.looked - (time() - earlier.seen_ns / 1e9)

    def _to_withhold(self, doubt: Doubt | None) -> set[bytes]:
        """The files that followers must not get from a snapshot with this doubt.

        A follower cannot fall back to an earlier snapshot if it gets half a save. The changed files are therefore
        withheld while a save is open, and otherwise until a second deadline has passed.
        """
        if doubt is None:
            return set()
        if self._was_overdue and not self._activity.open_files.saving:
            return set(doubt.drafts)
        return {*self._withheld, *self._activity.rhythm.paths()}

    # -- when it has finished ------------------------------------------------------------------------------------------

    def finish(self, end: ProcessEnd, ending: str, *, may_defer: bool = False) -> Final:
        """Reads the files of a finished attempt. `ending` is a `Snapshot.ending`. Raises Changed, BadTree, BadPart, or
        OSError if the disk is full. May be retried. With `may_defer`, the caller stores `Final.deferred`."""
        with self._lock:
            activity, had_state = self._activity, self._trees.has_state
            ran_to_end = ending == COMPLETED and not end.was_asked  # a job that is stopped early also completes
            self._look_last(end, is_judged=self._in_gang or not ran_to_end)
            state = _State() if ran_to_end else self._last_state(end, ending)
            damage = "" if ran_to_end else self._damage(end)
            returned = {} if end.is_preempted else self._returned()
            changed = self._changed_since_start() if self._has_restored_work else None
            is_needed = self._needs_last_snapshot(ending)
            with self.capture.of({}) as scratch, self.capture.of(self._to_read(is_needed) | returned) as files:
                if (problem := self._add_last_received(files, scratch)) and ending != COMPLETED:
                    damage = damage or problem
                self._link_last(files, returned)
                if files.project is not None:
                    self._job.act(note_linking, self._job)
                state = self._provable(files, state, end)
                self._note_open(files, self._left_open(end, None if ending == COMPLETED else state.doubt))
                if ran_to_end and (faults := self.earlier_work.faults(files)):
                    self._job.resumption.faults = explain_faults(self._job, faults)
                is_stored = is_needed and (ending == COMPLETED or not damage)
                taken = self._store_last(files, state, end, ending) if is_stored else None
                deferred = _in_memory(files) if may_defer and not is_stored else None
                if deferred is None and (state.drafts or not is_stored):
                    self._trees.keep(files, [files.outputs, files.checkpoints] if is_stored else [files.outputs])
                project = self._trees.store_project(files, is_synced=not end.is_unsynced)
            last = None if taken is None else taken.snapshot
            return Final(
                taken,
                files.result,
                files.in_checkpoint_dir,
                damage or (state.doubt.reason if state.doubt else ""),
                *trees.not_kept(files),
                trees.resumes(files.listing),
                self._trees.written(files),
                project,
                is_passed_over=bool(damage) or (last is not None and _is_passed_over(last, had_state)),
                declared=activity.places.declared,
                deferred=deferred,
                in_work=files.in_work,
                in_output_dir=files.in_output_dir,
                present=[path for path, stamp in files.listing.items() if stamp.size and not stamp.is_directory],
                changed_after_restore=changed,
                linked=[path for path in (*files.listing, *files.returned) if path.startswith(LINKED)],
            )

    def _returned(self) -> Listing:
        places = self._activity.places
        if places.returned:
            self._received.finish_delivery()
        return self._job.act(self._list_returned)

    def _list_returned(self) -> Listing:
        places = self._activity.places
        returned = places.list_of(places.returned)
        return returned | places.list_linked(self._activity.listing | returned)

    def _to_read(self, is_for_snapshot: bool) -> Listing:
        """Outputs alone do not need the files that the job was given, unless a link leads to one."""
        listing, given = self._activity.listing, self.capture.given
        if given is None:
            return listing
        unwritten = given.among(listing)
        if is_for_snapshot or any(stamp.is_link and path not in unwritten for path, stamp in listing.items()):
            self.capture.recognize_upload(listing)
            return listing
        return {path: stamp for path, stamp in listing.items() if path not in unwritten or stamp.is_directory}

    def _link_last(self, files: SnapshotContents, returned: Listing) -> None:
        self.capture.link(files)
        files.listing = {path: stamp for path, stamp in files.listing.items() if path not in returned}
        files.returned = returned

    def _add_last_received(self, files: SnapshotContents, scratch: SnapshotContents) -> str:
        """Returns why the files must not become a snapshot, or "". The job's outputs do not depend on this."""
        try:
            with self._received.reading(scratch):
                changed = self._received.changed()
            self._received.add_to(files, scratch)
        except OSError as error:
            return f"a folder that it follows cannot be copied: {error}"
        return f"{user_path(max(changed))}, in a folder that it follows, keeps changing" if changed else ""

    def _look_last(self, end: ProcessEnd, *, is_judged: bool) -> None:
        activity = self._activity
        if is_judged:
            activity.look(latest=end.at)
        else:
            activity.accept_present()
        self._on_exit()
        self.earlier_work.close()
        self.capture.distrust(activity.mapped)
        if not end.is_preempted:
            activity.mapped.update(self.capture.outdated(activity.listing))
            self.capture.distrust(activity.mapped)

    def _last_state(self, end: ProcessEnd, ending: str) -> _State:
        activity = self._activity
        doubt = judge.doubt_about(activity.evidence(end=end))
        if doubt is None or ending == COMPLETED or self._is_overdue(end.at):
            return _State(doubt)
        earlier = activity.before_drafts(doubt.drafts)
        return _State(doubt) if earlier is None else _State(drafts=doubt.drafts, earlier=earlier)

    def _provable(self, files: SnapshotContents, state: _State, end: ProcessEnd) -> _State:
        """The `state`, or the present one if a log turns out to have done more than grow."""
        with suppress(ChangedSinceListing):
            self._cut_back(files, state)
            return state
        return _State(judge.doubt_about(self._activity.evidence(end=end)))

    def _damage(self, end: ProcessEnd) -> str:
        """Why the files may not be what the program meant to write, or ""."""
        if end.is_unsynced:
            return "its machine restarted"
        late = [sequence for sequence in self._activity.rhythm.saves() if sequence.last > end.trusted_until]
        if late or (self._activity.mapped and end.trusted_until < math.inf):
            paths = [path for sequence in late for path in sequence.paths]
            return f"its GPU may have failed before it wrote {user_path(min(paths)) if paths else 'its last files'}"
        return ""

    def _store_last(self, files: SnapshotContents, state: _State, end: ProcessEnd, ending: str) -> Taken:
        activity, doubt = self._activity, None if ending == COMPLETED else state.doubt
        files = self._cut_back(files, state)
        files.written = self.earlier_work.record(files, end, is_completed=ending == COMPLETED)
        unfinished = set() if doubt is None else {doubt.path, *self._withheld, *activity.rhythm.paths()}
        if ending != COMPLETED and end.was_killed:
            unfinished.update(filter(activity.open_files.is_stream, {*activity.open, *activity.rhythm.paths()}))
        snapshot = self._trees.store(files, ending, doubt, is_overdue=self._is_overdue(end.at), unfinished=unfinished)
        is_last_word = ending == COMPLETED or judge.stopped_between_saves(activity.evidence(end=end), end)
        since = activity.taken(files.listing, is_doubtful=doubt is not None).since
        period = Period(end.at, math.inf) if doubt else Period(since, math.inf if is_last_word else end.at)
        return Taken(snapshot, end.at, period, self.saved_at)

    def _left_open(self, end: ProcessEnd, doubt: Doubt | None) -> dict[bytes, bool]:
        """The files that the job was writing when it died. The last check of its open files is a moment older."""
        activity = self._activity
        left = {doubt.path: False} if doubt is not None and doubt.is_certain else {}
        if end.was_killed and (self._job.spec.followed or self._job.spec.published):
            by_age = sorted(activity.listing, key=lambda path: activity.listing[path].mtime_ns)
            newest = {names.sequence_of(path): path for path in by_age}
            for path, appends in activity.open.items():
                if appends:
                    left[path] = True
                elif doubt is not None or path not in activity.open_files.saving:
                    left[newest.get(names.sequence_of(path), path)] = False
        return left

    def _needs_last_snapshot(self, ending: str) -> bool:
        """A completed job has its outputs instead. A directory that is found empty may have been wiped, so it replaces
        no snapshot unless the job was seen to empty it."""
        activity = self._activity
        if self._in_gang or (self._job.spec.followed and ending == COMPLETED):
            return True
        if ending == COMPLETED:
            return any(path.startswith(CHECKPOINTS) for path in activity.listing)
        has_changed = bool(activity.rhythm.changed or activity.has_minor_changes or activity.mapped)
        has_changed = has_changed or self._received.has_consumed()
        if self.capture.given is not None:
            return has_changed and not self._spares_snapshot()
        return has_changed or (
            bool(activity.listing) and not (self._is_as_restored and trees.resumes(activity.listing))
        )


def _in_memory(files: SnapshotContents) -> TreeAddition | None:
    """The outputs, unless they need the staging folder or the store's objects. Those of a project cannot wait,
    because after storing its tree, a retry would take all files for stored."""
    if files.project is not None:
        return None
    outputs = files.outputs
    is_in_memory = outputs.entries and outputs.object_sizes().keys() <= files.contents.keys()
    return TreeAddition(outputs, files.contents) if is_in_memory else None


def _is_passed_over(last: Snapshot, had_state: bool) -> bool:
    """How the queue will rank the last snapshot, if it has the previous one."""
    previous = snapshot_ranking.Ranked(n=0, attempt=0, has_state=had_state)
    return snapshot_ranking.is_passed_over(Recorded(0, 0, {0: last}).ranked, previous)
