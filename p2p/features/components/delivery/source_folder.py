"""Makes the editions of one followed folder of one attempt. Blocks.

The folder is judged as a job's files are for a snapshot (`p2p.snapshots.doubts`), but by its own files alone.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Set
from contextlib import suppress
from typing import NamedTuple

from coordination.job_warnings import first_of
from coordination.leader.components.following import LATE_SECONDS
from p2p.features.components.delivery.cutting import Cutter, LastCut
from p2p.features.components.delivery.editions import EditionFile, FileChangeKind, FilePiece, Notes
from p2p.features.components.delivery.source_files import SourceFiles, Withheld
from p2p.features.components.delivery.source_streams import Streams
from p2p.features.components.delivery.volumes import Volumes
from p2p.filestore.storing.store import BadPart, Missing
from p2p.job_folder.folder_scan import UNKNOWN, Stamp
from p2p.runner.confinement.behalf import thread_time
from p2p.snapshots import followed, names, timing
from p2p.snapshots.activity import FileActivity, Period
from p2p.snapshots.capture import ERROR_SECONDS
from p2p.snapshots.doubts import judge
from p2p.snapshots.doubts.evidence import Doubt
from p2p.snapshots.doubts.open_files import is_model
from p2p.snapshots.instant import CaptureSubject, Instants, Postponed
from p2p.snapshots.listing.places import Listing, user_path
from p2p.snapshots.pace import IDLE_SECONDS, ScanPace
from p2p.snapshots.storing.files import ChangedSinceListing, SnapshotContents
from p2p.snapshots.storing.into_store import Capture
from p2p.snapshots.writers import JobWriters
from p2p.transfer.tree import BadTree

SCAN_SHARE = 0.2  # of one core
PAUSE_SHARE = 0.1


class StoredEdition(NamedTuple):
    """An edition in this node's store. `largest` names its largest new file. All its `files` had been read by the
    time `read_at`."""

    roots: list[str]
    read_at: float
    period: Period
    largest: str
    files: Mapping[bytes, EditionFile]
    notes: Notes


class _Stored(NamedTuple):
    roots: list[str]
    files: Mapping[bytes, EditionFile]
    notes: Notes


class SourceFolder:
    """The source's side of one followed folder. The `activity` and the `capture` must cover only this folder."""

    def __init__(
        self,
        folder: str,
        activity: FileActivity,
        capture: Capture,
        writers: JobWriters,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._folder = folder
        self._activity = activity
        self.capture = capture
        self._clock = clock
        self._job = job = activity.places.job
        self._top = followed.top_of(folder)
        self._uploaded = followed.uploaded_in(job, folder, capture.uploaded(), activity.places.list())
        self._inherited = followed.InheritedFiles.read(job)
        self._files = SourceFiles(activity, self._uploaded, self._inherited)
        self._volumes, self._mixed_volumes = Volumes(), Volumes()
        self._pace = ScanPace(activity, clock)
        self._instants = Instants(activity, capture, writers, clock, PAUSE_SHARE)
        self._streams = Streams(activity, self._files, capture)
        self._listing: Listing | None = None  # of the newest edition, unless that has left something for later
        self._drafts: dict[bytes, float] = {}  # since when each has been left out
        self._left_out: Set[bytes] = frozenset()  # the drafts that the current try leaves out
        self._unchanged: dict[bytes, LastCut] = {}  # the files that it need not read
        self._unread: dict[bytes, Withheld] = {}  # the files that the newest edition could not capture
        self._waits_since = math.inf
        self._obstacle = ""
        self._stepping = threading.Lock()
        self.newest: StoredEdition | None = None
        self.current_at = -math.inf  # `newest` has all that could be delivered at this time

    def lateness(self) -> str:
        """Why files have been waiting for long, or ""."""
        limit = self._clock() - LATE_SECONDS
        if self._waits_since <= limit and self._obstacle:
            return self._obstacle
        late = [(path, why) for path, why in (self._files.withheld | self._unread).items() if why.since <= limit]
        return first_of([f"{user_path(path)} {why.reason}" for path, why in sorted(late) if self._is_awaited(path)])

    def _is_awaited(self, path: bytes) -> bool:
        """Followers miss nothing in a lock, a draft or an empty log."""
        is_empty_log = names.is_log(path) and not self._activity.listing.get(path, UNKNOWN).size
        return not (is_empty_log or path.endswith(b"lock") or names.is_temporary(path))

    def step(self, due_in: float) -> float:
        """Scans the folder, and makes an edition if one is due and possible. Returns the seconds until the next."""
        with self._stepping:
            return self._step(due_in)

    def _step(self, due_in: float) -> float:
        cpu = thread_time()
        self._activity.look(is_due=due_in <= 0)
        self._pace.note_scan(thread_time() - cpu)
        idle = max(IDLE_SECONDS, self._pace.least(SCAN_SHARE))
        self._forget_lost()
        self._instants.tidy()
        if self._activity.listing == self._listing and not self._activity.rhythm.changed:
            self.current_at = self._activity.looked
            self._waits_since = math.inf
            return idle
        if due_in > 0:
            self._ignore_streams()
            return min(self._pace.waiting(due_in), idle)
        self._waits_since = min(self._waits_since, self._activity.looked)
        try:
            self._make(self._judge)
        except (BadTree, BadPart, OSError) as error:
            self._instants.start_over()
            self._obstacle = f"its node cannot store the new files: {error}"
            return ERROR_SECONDS
        except (Postponed, ChangedSinceListing) as obstacle:
            self._obstacle = str(obstacle)
            return max(min(self._pace.waiting(), idle), min((thread_time() - cpu) / SCAN_SHARE, idle))
        self._waits_since = math.inf
        self._obstacle = ""
        return max(idle, (thread_time() - cpu) / SCAN_SHARE)

    def finish(self) -> bool:
        """Makes the last edition of a completed job, and returns True. If it has only whole files and no other
        ranks, its last snapshot serves as well. Raises the errors of `Instants.captured`, and BadPart."""
        self._activity.look()
        self._forget_lost()
        self._examine(is_final=True)
        grows = any(cut.version.kind is FileChangeKind.LINES for cut in self._files.cuts.values())
        has_pieces = self._job.act(any, map(self._files.is_read_in_pieces, self._activity.listing))
        if self._job.nodes == 1 and not (grows or has_pieces):
            return False
        self._instants.start_over()
        self._streams.is_final = True
        self._make(set)
        return True

    def store_mixed(self, versions: Mapping[bytes, EditionFile], notes: Notes) -> list[str] | None:
        """Stores an edition of files that earlier ones have, and returns its roots. None if that fails."""
        store = self.capture.store
        with self._stepping, suppress(Missing, BadTree, BadPart, OSError), self.capture.of({}) as scratch:
            cutter = Cutter(store, scratch, self.capture.make_room)
            roots, trees = self._mixed_volumes.pack(versions, notes, store, cutter.stage)
            store.add_whole([(tree, scratch.contents | scratch.sources) for tree in trees], link=True)
            return roots
        return None

    def close(self) -> None:
        """Deletes the copies of a failed try. It waits for a `step` that is still running."""
        with self._stepping:
            self._instants.start_over()

    def _forget_lost(self) -> None:
        """The store drops a tree that is damaged, or whose lent file the program has rewritten."""
        store = self.capture.store
        if self._instants.failures or (self.newest is not None and not all(map(store.has, self.newest.roots))):
            self._listing = None
            self._files.cuts = {path: cut for path, cut in self._files.cuts.items() if cut.version.is_in(store)}

    # -- choosing the moment -------------------------------------------------------------------------------------------

    def _examine(self, *, is_final: bool = False) -> None:
        self._activity.check_writers()
        self._job.act(lambda: self._files.examine(is_final=is_final))
        self._ignore_streams()

    def _ignore_streams(self) -> None:
        activity = self._activity
        for path in filter(self._files.is_stream, [*activity.rhythm.paths(), *activity.open_files.saving]):
            activity.rhythm.forget(path)
            activity.open_files.saving.pop(path, None)

    def _judge(self) -> set[bytes]:
        """Returns the drafts to leave out. Raises Postponed."""
        activity = self._activity
        self._examine()
        evidence = activity.evidence(self._pace.least())
        doubt = judge.doubt_about(evidence)
        if doubt is None:
            self._drafts = {}
        elif doubt.drafts:
            self._note_drafts(doubt.drafts)
        elif self._must_wait(doubt):
            raise Postponed(doubt.reason)
        else:
            activity.open_files.streams.update(map(names.sequence_of, activity.open_files.saving))
            self._note_drafts(judge.drafts_in(evidence)[0])
        return {path for path, since in self._drafts.items() if activity.looked - since < 2 * timing.DEADLINE_SECONDS}

    def _note_drafts(self, paths: Iterable[bytes]) -> None:
        self._drafts = {path: self._drafts.get(path, self._activity.looked) for path in paths}

    def _must_wait(self, doubt: Doubt) -> bool:
        """Whether this doubt delays the edition.

        A follower cannot fall back to an earlier edition if it gets half a model, so no deadline applies while a model
        is open for writing.
        """
        activity = self._activity
        if self._adds_games() and not doubt.is_certain:
            return activity.looked - self._waits_since < timing.SHORT_SAVE_SECONDS
        if any(is_model(path) or names.is_shard(path) for path in activity.open_files.saving):
            return True
        deadline = timing.deadline_seconds(self.capture.sizes.total(activity.changed_files()))
        return activity.looked - self._waits_since < (2 * deadline if doubt.is_certain else deadline)

    def _adds_games(self) -> bool:
        """Whether the changes seem to be separate results, instead of a save: new files of one numbered sequence."""
        activity = self._activity
        changed = {*activity.rhythm.paths(), *activity.open_files.saving} & activity.listing.keys()
        files = [path for path in changed if activity.listing[path].is_file]
        sequences = {names.sequence_of(path) for path in files if not names.is_temporary(path)}
        is_rewrite = not self._files.cuts.keys().isdisjoint(files)
        return len(sequences) == 1 and not is_rewrite and names.is_separate(min(sequences))

    # -- making an edition ---------------------------------------------------------------------------------------------

    def _make(self, judge: Callable[[], Set[bytes]]) -> None:
        """`judge` returns the drafts to leave out. A file that cannot be captured keeps its previous version."""
        subject = CaptureSubject(lambda: self._choose(judge()), lambda path, now: False, self._ignores, self._streams)
        is_late = self._activity.looked - self._waits_since >= timing.FOLLOWED_QUIET_SECONDS
        with self._instants.captured(subject, accepts_flaws=is_late and not self._streams.is_final) as files:
            unread = files.flaws | self._streams.unread
            unread = {path: reason for path, reason in unread.items() if path in self._activity.listing}
            cuts = self._unchanged | self._streams.cuts | self._whole_files(files)
            cuts = {path: cut for path, cut in cuts.items() if path not in unread}
            stored = self._store(files, cuts, unread.keys())
        since = {path: why.since for path, why in self._unread.items()}
        self._unread = {path: Withheld(since.get(path, self._waits_since), reason) for path, reason in unread.items()}
        self._note_made(stored, cuts, self._left_out)

    def _choose(self, drafts: Set[bytes]) -> Listing:
        """Returns the files to copy whole."""
        listing = self._activity.listing
        self._left_out = drafts
        self._unchanged = self._files.unchanged() | self._files.uploaded(self.capture.store)
        omitted = {*drafts, *self._unchanged, *self._files.withheld, *filter(self._files.is_side_file, listing)}
        omitted.update(self._streams.choose([path for path in listing if path not in omitted]))
        return {path: stamp for path, stamp in listing.items() if path not in omitted}

    def _ignores(self, path: bytes, now: Stamp) -> bool:
        """Files that were added since the listing do not matter, unless a database may already name them, because it
        was read later."""
        if self._files.is_side_file(path):
            return True
        if (listed := self._activity.listing.get(path)) is None:
            return not self._streams.has_new_rows and now.ctime_ns > self._streams.listed_ns
        is_apart = path in self._streams.paths or path in self._files.withheld or path in self._left_out
        return listed.is_directory or (is_apart and path not in self._unchanged)

    def _store(self, files: SnapshotContents, cuts: dict[bytes, LastCut], unread: Set[bytes]) -> _Stored:
        """Adds the previous versions of unfinished files to `cuts`, and stores the edition."""
        lacking = files.listing.keys() - cuts.keys() - unread
        unreadable = [path for path in lacking if not files.listing[path].is_directory]
        unfinished = {*unreadable, *unread, *self._files.withheld}
        cuts |= {path: self._files.cuts[path] for path in unfinished if self._files.keeps_previous(path)}
        versions = {self._name(path): cut.version for path, cut in cuts.items()}
        if not followed.passes_on_uploads(self._job):
            versions = {name: version for name, version in versions.items() if not version.is_uploaded}
        cutter = Cutter(self.capture.store, files, self.capture.make_room)
        still_open = set() if self._streams.is_final else self._files.open_paths() & cuts.keys() - unfinished
        notes = self._notes(unfinished, unreadable)._replace(open=sorted(map(self._name, still_open)))
        roots, trees = self._volumes.pack(versions, notes, cutter.store, cutter.stage)
        self.capture.keep(files, trees)
        return _Stored(roots, versions, notes)

    def _whole_files(self, files: SnapshotContents) -> dict[bytes, LastCut]:
        cuts = {}
        for path, stamp in files.listing.items():
            entry = followed.entry_of(self._job, self._folder, files, path)
            if entry is not None and path.startswith(self._top):
                upload = self._uploaded.get(path)
                is_uploaded = upload is not None and upload.content == entry.content  # as of a link
                piece = FilePiece(entry.size, entry.content)
                version = EditionFile(
                    (piece,), entry.mode, stamp.mtime_ns, FileChangeKind.WHOLE, is_uploaded, self._files.identity(path)
                )
                cuts[path] = LastCut(stamp, version)
        return cuts

    def _name(self, path: bytes) -> bytes:
        return path.removeprefix(self._top)

    def _notes(self, unfinished: Collection[bytes], unreadable: Collection[bytes]) -> Notes:
        skipped = list(self._activity.places.denials())
        for path in sorted(unreadable):
            if path.startswith(self._top):
                skipped.append(followed.unreadable(self._name(path)))
            else:
                skipped.append(f"{self._folder!r} is not a folder")
        return Notes(
            unfinished=sorted(map(self._name, unfinished)),
            deleted=sorted(map(self._name, self._uploaded.keys() - self._activity.listing.keys())),
            skipped=skipped,
            restored_ns=self._inherited.newest_ns.get(self._folder, 0),
        )

    def _note_made(self, stored: _Stored, cuts: dict[bytes, LastCut], drafts: Set[bytes]) -> None:
        activity, known = self._activity, self._files
        sizes = {path: cut.stamp.size for path, cut in cuts.items() if cut is not known.cuts.get(path)}
        known.note_edition(cuts)
        listing = {path: stamp for path, stamp in activity.listing.items() if path not in drafts}
        period = activity.taken(listing, is_doubtful=False)
        largest = user_path(max(sizes, key=sizes.__getitem__, default=self._top))
        self.newest = StoredEdition(stored.roots, self._clock(), period, largest, stored.files, stored.notes)
        self._listing = None if known.may_change_unseen() or self._unread else listing
        # A file that is withheld briefly may have existed for some time before it was first examined.
        awaited = [why.since - timing.LONGEST_QUIET_SECONDS for why in known.withheld.values() if why.is_brief]
        self.current_at = min([activity.looked, *awaited])
