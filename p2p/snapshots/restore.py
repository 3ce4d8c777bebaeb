"""Puts the files of a snapshot back into the places of an attempt that has not started. Blocks.

**Afterwards the places are as they were when the snapshot was taken, or a warning says how they differ.** That includes
modes, the order of times, and hard links, because programs find their newest checkpoint by such things. A file that the
snapshot lacks is deleted from the attempt's own folder. In a directory of the host it is moved aside instead, because
it may be the user's.

The worker chooses a snapshot and downloads its trees (`p2p.worker.snapshots.restoring`). It then calls `lay_out`:

1. `restored.contents_of` merges the trees of the job's members into one `Contents`.
2. `Restore.place` makes each place equal to its part of those contents.
3. `complete` sets owners, modes and times, and words the warnings.

The worker also calls `note_given` before that, and `read_back` and `write_borrowed` after it. They leave records in the
attempt's folder, by which its own snapshots later tell the job's files from those that it was given.
"""

from __future__ import annotations

import os
import secrets
import stat
import sys
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgpack

from coordination.job_warnings import (
    FILES_INEXACT,
    FILES_LEFT_OUT,
    SNAPSHOT_RESTORED,
    JobWarning,
    WarningKind,
    first_of,
)
from p2p.filestore.freeing.job_room import JobRoom
from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.filestore.storing.store import Store
from p2p.job_folder import job_moves
from p2p.job_folder.file_times import WantedFileTimes
from p2p.job_folder.folder_scan import Stamp, open_quietly, read_manifest
from p2p.job_folder.image_layout import DIRECTORY
from p2p.raft.storage.room import is_full
from p2p.runner.confinement.behalf import by_node
from p2p.snapshots import statuses
from p2p.snapshots.activity import Borrowed
from p2p.snapshots.job import SnapshotJob
from p2p.snapshots.listing import omitted
from p2p.snapshots.listing.places import (
    SnapshotPlace,
    SnapshotPlaces,
    list_place,
    plain_path,
    user_path,
)
from p2p.snapshots.listing.volume import AttemptVolume, GivenAttributes, check, locations
from p2p.snapshots.names import parent_of
from p2p.snapshots.received import NOTHING, ReceivedPieces
from p2p.snapshots.restored import Contents, checkpoint_contents, contents_of
from p2p.snapshots.statuses import PRIVILEGES
from p2p.snapshots.storing.lending import lend
from p2p.system.job_user import acting
from p2p.transfer.content import hash_file
from p2p.transfer.durable import delete
from p2p.transfer.project_manifest import ABOVE
from p2p.transfer.tree import Entry

ASIDE = ".p2p-replaced"  # beside an output in a directory of the host
BORROWED_FILE = "borrowed"  # in the attempt's folder, so that it outlasts a restart of the node

_INSTEAD = {
    "absent": (FILES_LEFT_OUT, "without files that the snapshot could not capture"),
    "initial": (FILES_LEFT_OUT, "with the version from before the job, of files that the snapshot could not capture"),
    "earlier": (FILES_INEXACT, "with the version of an earlier snapshot, of files that this one could not capture"),
    "unproven": (FILES_INEXACT, "with copies that may be incomplete, or may not match the other files"),
}


class RestoreSource(NamedTuple):
    """The trees of one snapshot. `roots` are keyed by rank.

    With `is_checkpoint`, the only tree is one of $P2P_CHECKPOINT_DIR alone. For a job with ``restore: own``, `roots`
    has only this member's tree, and `of_gang` has the paths of all members.
    """

    roots: Mapping[int, str]
    is_checkpoint: bool = False
    of_gang: Set[bytes] | None = None


def lay_out(
    store: Store,
    room: JobRoom | None,
    job: SnapshotJob,
    source: RestoreSource,
    others: Collection[SnapshotJob],
    received: ReceivedPieces = NOTHING,
) -> tuple[Contents, list[JobWarning]]:
    """Makes the job's places equal to a snapshot whose trees are in the store.

    Returns what was restored, and the warnings about it. `others` are the jobs that run on this node, whose files must
    not be replaced. Raises Missing, BadTree and OSError.
    """
    places, warnings = SnapshotPlaces(job), []
    in_use = [place for other in others for place in SnapshotPlaces(other).declared]
    writer = Restore(places, store, job.folder.name, room)
    if source.of_gang is not None:
        writer = OwnRestore(places, store, job.folder.name, room)
        writer.of_gang = source.of_gang
    with ExitStack() as stack:
        trees = {rank: stack.enter_context(store.using(root)) for rank, root in source.roots.items()}
        contents = (
            checkpoint_contents(trees[0], job.rank)
            if source.is_checkpoint
            else contents_of(trees, job.rank, store, with_work_folder=not job.spec.starts_afresh)
        )
        job.act(_claim_for_job, job, contents)
        for place in places.all:
            if not _is_covered(job, place, contents):
                continue
            is_shared = any(_overlap(place, other) for other in in_use)
            job.act(partial(writer.place, only_missing=is_shared), place, contents)
            if is_shared:
                warnings.append(f"only where files were missing in {place.path}, which another job is using")
        job.act(writer.add_linked, contents)
        received.restore(contents.received)
    warnings += [f"over other files, which were moved to {aside}" for aside in sorted(writer.moved_to)]
    if contents.conflicts:
        named = first_of([user_path(path) for path in sorted(contents.conflicts)])
        warnings.append(f"with each rank's own version of files that differ between ranks: {named}")
    return contents, [*map(SNAPSHOT_RESTORED, warnings), *complete(places, writer, contents)]


def _claim_for_job(job: SnapshotJob, contents: Contents) -> None:
    """A folder that is in the snapshot is the job's, although an earlier attempt may have left it on this disk."""
    given = omitted.given_to(job) or set()
    if own := {path for path in given if path in contents.directories or path in contents.entries}:
        omitted.note_given(job, given - own)


def _is_covered(job: SnapshotJob, place: SnapshotPlace, contents: Contents) -> bool:
    """A place that the snapshot does not cover keeps its uploaded files."""
    if job.spec.keeps_written and place.is_project:
        return contents.has_work_folder
    return place.prefix != ABOVE or contents.has_project


def _overlap(left: SnapshotPlace, other: SnapshotPlace) -> bool:
    first, second = (Path(os.path.realpath(place.path)) for place in (left, other))
    return first.is_relative_to(second) or second.is_relative_to(first)


def complete(places: SnapshotPlaces, writer: Restore, contents: Contents) -> list[JobWarning]:
    """Gives the written files their owners, modes and times, and returns the warnings about what still differs.

    A change of owner changes the ctime too, so the statuses come last.
    """
    _inherit_owners(places, contents)
    tied = places.job.act(writer.set_statuses, contents)
    return places.job.act(shortfall_warnings, places, contents, tied)


def _inherit_owners(places: SnapshotPlaces, contents: Contents) -> None:
    """An image's entry point may change from root to the user who owns its directories."""
    if not places.job.spec.image_start or places.job.is_restricted or os.geteuid() != 0:
        return
    for path in sorted(filter(places.of, {*contents.directories, *contents.entries})):
        location = places.locate(path)
        above = os.stat(os.path.dirname(location))  # noqa: PTH116, PTH120 - bytes
        if above.st_uid and not os.lstat(location).st_uid:
            os.lchown(location, above.st_uid, above.st_gid)


# -- writing the files -------------------------------------------------------------------------------------------------


class Restore:
    """Restores the places of one attempt: call `place` for each, and then `set_statuses`. `name` identifies the attempt
    in `ASIDE`. If the disk has no `room` for two copies of the snapshot, the files that are already restored take the
    place of the store's."""

    def __init__(self, places: SnapshotPlaces, store: Store, name: str, room: JobRoom | None = None) -> None:
        self._places, self._store, self._name, self._room = places, store, name, room
        self._large: list[Entry] = []  # restored, and not lent
        self._written: list[Path] = []  # the last one may be incomplete
        self._first_names: dict[tuple[bytes, bytes], bytes] = {}  # of the restored files that have hard links
        self._restored: set[bytes] = set()
        self.moved_to: set[Path] = set()  # the directories in which files of the host were put aside

    def place(self, place: SnapshotPlace, contents: Contents, *, only_missing: bool = False) -> None:
        """Makes a place equal to its part of the contents. With `only_missing`, what exists is left as it is. Raises
        Missing and OSError."""
        try:
            self._place(place, contents, only_missing=only_missing)
        except OSError as error:
            if is_full(error):
                self._free_space()
            raise

    def _place(self, place: SnapshotPlace, contents: Contents, *, only_missing: bool) -> None:
        top = Path(os.path.realpath(place.path))
        aside = None if self._places.is_private(place) else top.parent / ASIDE / self._name
        present: set[bytes] = set()
        of_image = place.of_image()
        for path, stamp in list_place(place).items():
            is_images = stamp.is_directory and path in of_image and path not in contents.entries
            # A run would take an uploaded file that is missing for one that the job has deleted.
            stays = only_missing or is_images or (contents.has_project and _is_left_out(path, contents))
            if stays or self._is_restored(path, stamp, contents):
                present.add(path)
            elif path == place.prefix or parent_of(path) in present or parent_of(path) == place.prefix:
                self._remove(Path(os.fsdecode(self._places.locate(path))), top, aside)
        directories = sorted(filter(place.holds, contents.directories))
        top.parent.mkdir(parents=True, exist_ok=True)
        for path in of_image.keys() & {*contents.entries, *directories} - present:  # an earlier attempt has replaced it
            if path in contents.entries or of_image[path] != DIRECTORY:
                self._remove(self._path(path), top, None)
        for path in directories:
            if path not in present:
                with _writable(self._path(path).parent):
                    self._path(path).mkdir(exist_ok=True)
        paths = set(filter(place.holds, contents.entries))
        self._write_all(paths - present, contents, aside)
        self._restored |= paths.union(directories) - (present if only_missing else set())
        for leftover in (aside, aside.parent) if aside is not None else ():
            with suppress(OSError):
                leftover.rmdir()

    def add_linked(self, contents: Contents) -> None:
        """Restores the targets of links. The files beside them were in no snapshot, and stay as they are."""
        work, linked = os.path.realpath(self._places.job.work), self._places.linked
        for path in sorted(filter(linked.holds, {*contents.directories, *contents.entries} - {linked.prefix})):
            location = self._path(path)
            if not location.parent.resolve().is_relative_to(work):
                continue
            if path in contents.entries or not location.is_dir():
                self._remove(location, location.parent, None)
            if path in contents.entries:
                self._write(contents.entries[path], contents.times.get(path), None)
            else:
                location.mkdir(exist_ok=True)
            self._restored.add(path)

    def set_statuses(self, contents: Contents) -> int:
        """Gives the restored paths their modes and times. Returns the result of `statuses.set_in_order`."""
        paths = self._restored & contents.times.keys()
        keys = {path: contents.order.get(path, (contents.times[path],)) for path in paths}
        return statuses.set_in_order((key, self._wanted(path, contents)) for path, key in keys.items())

    def _wanted(self, path: bytes, contents: Contents) -> WantedFileTimes:
        """A file without a status may be read-only only because the store had linked it."""
        kind = stat.S_IFMT(contents.entries[path].mode) if path in contents.entries else stat.S_IFDIR
        location, mtime_ns = self._places.locate(path), contents.times[path]
        if (status := contents.statuses.get(path)) is None:
            return WantedFileTimes(location, kind, None, mtime_ns, mtime_ns)
        return WantedFileTimes(location, kind, statuses.permissions_of(kind, status.mode), status.atime_ns, mtime_ns)

    def _path(self, path: bytes) -> Path:
        return Path(os.fsdecode(self._places.locate(path)))

    def _is_restored(self, path: bytes, stamp: Stamp, contents: Contents) -> bool:
        if stamp.is_directory:
            return path in contents.directories
        entry = contents.entries.get(path)
        if entry is None or stat.S_IFMT(entry.mode) != stat.S_IFMT(stamp.mode):
            return False
        if entry.is_link:
            return os.fsencode(self._path(path).readlink()) == entry.content
        has_other_mode = (entry.mode ^ stamp.mode) & ~stat.S_IWUSR & 0o777
        if has_other_mode or (entry.size, contents.times.get(path)) != (stamp.size, stamp.mtime_ns):
            return False
        # A power cut can leave size and time, and no data.
        with suppress(OSError), open_quietly(self._places.locate(path)) as handle:
            return hash_file(handle) == (entry.size, entry.content)
        return False

    def _remove(self, path: Path, top: Path, aside: Path | None) -> None:
        if aside is None:
            with _writable(path.parent):
                delete(path)
            return
        target = aside / path.relative_to(top.parent)
        target.parent.mkdir(parents=True, exist_ok=True)
        with suppress(FileNotFoundError), _writable(path.parent):  # another member of a gang may have been first
            _make_writable(path)  # moving a directory changes its entry ``..``
            job_moves.move(path, Path(f"{target}.{secrets.token_hex(4)}") if os.path.lexists(target) else target)
            self.moved_to.add(aside)

    def _write_all(self, paths: Collection[bytes], contents: Contents, aside: Path | None) -> None:
        """Hard links become copies only where the file system rejects them."""
        groups = {path: group[0] for group in contents.hard_links for path in group}
        for path in paths:
            entry = contents.entries[path]
            if path in groups and entry.is_file:
                first = self._first_names.setdefault((groups[path], entry.content), path)
                if first != path and self._link(first, path):
                    if aside is None:
                        self._written.append(self._path(path))
                    continue
            self._write(entry, contents.times.get(path), aside)

    def _link(self, existing: bytes, new: bytes) -> bool:
        with suppress(OSError), _writable(self._path(new).parent):
            os.link(self._path(existing), self._path(new), follow_symlinks=False)
            return True
        return False

    def _write(self, entry: Entry, mtime_ns: int | None, aside: Path | None) -> None:
        """In a directory of the host, a file appears only when it is complete."""
        target = draft = self._path(entry.path)
        if aside is not None:
            aside.mkdir(parents=True, exist_ok=True)
            draft = aside / secrets.token_hex(8)
        elif self._room is not None and entry.size >= LARGE_BYTES:
            by_node(self._room.make, by_node(self._store.data_bytes, entry), [self._lend])
            self._large.append(entry)
        self._written.append(draft)
        with _writable(draft.parent):
            if entry.is_link:
                draft.symlink_to(os.fsdecode(entry.content))
            else:
                self._store.copy_object(entry._replace(mode=entry.mode | stat.S_IWUSR), draft)
        if mtime_ns is not None:
            os.utime(draft, ns=(mtime_ns, mtime_ns), follow_symlinks=False)
        if draft != target:
            with _writable(target.parent):
                job_moves.move(draft, target)

    def _free_space(self) -> None:
        """Deletes the files that this restore has written. The attempt's folder is deleted only after the journal has
        recorded the failure, and that needs space. A lent file stays, because the store has no other copy of it. So do
        the complete files in a directory of the host, which another job may be using."""
        lent = {loan.inode for loan in self._store.loans.all().values()}
        for path in self._written:
            with suppress(OSError), _writable(path.parent):
                if path.lstat().st_ino not in lent:
                    path.unlink()

    def _lend(self) -> bool:
        job, large, self._large = self._places.job, self._large, []
        members = (member for snapshot in job.spec.snapshots for member in snapshot["members"])
        roots = [root for member in members for root in member["trees"] if self._store.has(root)]
        files = ((Stamp.of(self._path(entry.path).lstat()), entry) for entry in large)
        return job.act(lend, self._places, self._store, files, roots)


class OwnRestore(Restore):
    """Restores a gang's member from its own snapshot alone, for a job with ``restore: own``.

    The member still reads the lists of the other members' trees. That shows whether the whole gang can use this
    snapshot, and which files are not the member's to delete: the uploaded ones, for example, are only in the snapshot
    of rank 0.

    Leaves the files of other members as they are, whether they exist here or not.
    """

    of_gang: Set[bytes] = frozenset()

    def _is_restored(self, path: bytes, stamp: Stamp, contents: Contents) -> bool:
        return (path in self.of_gang and path not in contents.own) or super()._is_restored(path, stamp, contents)


def _is_left_out(path: bytes, contents: Contents) -> bool:
    while contents.left_out and path and path not in contents.left_out:
        path = parent_of(path)
    return path in contents.left_out


@contextmanager
def _writable(folder: Path) -> Iterator[None]:
    """An earlier attempt, or another member of a gang on the same disk, may have made a directory read-only."""
    permissions = _make_writable(folder)
    try:
        yield
    finally:
        if permissions is not None:
            folder.chmod(permissions)


def _make_writable(folder: Path) -> int | None:
    """Returns the previous permissions of a directory, if it has changed them."""
    with suppress(OSError):
        mode = folder.lstat().st_mode
        if stat.S_ISDIR(mode) and ~mode & (stat.S_IWUSR | stat.S_IXUSR):
            folder.chmod(stat.S_IMODE(mode) | stat.S_IWUSR | stat.S_IXUSR)
            return stat.S_IMODE(mode)
    return None


# -- the warnings about what differs from the folder that the job had --------------------------------------------------


def shortfall_warnings(places: SnapshotPlaces, contents: Contents, tied: int) -> list[JobWarning]:
    """Call it on the job's behalf, after the restore. `tied` is the result of `Restore.set_statuses`."""
    return [*_about_files(places, contents), *_about_statuses(contents, tied)]


def _about_files(places: SnapshotPlaces, contents: Contents) -> Iterator[JobWarning]:
    def warning(kind: WarningKind, text: str, paths: Sequence[bytes]) -> JobWarning:
        return kind(text, paths=list(map(plain_path, paths)), attempt=places.job.attempt)

    by_outcome = defaultdict[str, list[bytes]](list)
    for path in sorted(contents.flaws):
        by_outcome[_outcome(places, contents, path)].append(path)
    for outcome, paths in by_outcome.items():
        kind, instead = _INSTEAD[outcome]
        named = first_of([f"{user_path(path)} {contents.flaws[path].phrase}" for path in paths])
        yield warning(kind, f"{instead}: {named}", paths)
    if paths := sorted(contents.left_out - contents.flaws.keys()):
        named = first_of(list(map(user_path, paths)))
        text = f"without what was unfinished, unreadable, not a regular file or not sent: {named}. "
        text += "Logs end where an unfinished save began"
        yield warning(FILES_LEFT_OUT, text, paths)
    if paths := sorted(contents.omitted):
        named = first_of(list(map(user_path, paths)))
        yield warning(FILES_LEFT_OUT, f"without its changes to {named}, because {omitted.WHY}", paths)


def _outcome(places: SnapshotPlaces, contents: Contents, path: bytes) -> str:
    if path in contents.entries:
        return "earlier" if contents.flaws[path].is_earlier else "unproven"
    if path in contents.directories:  # it was unreadable, and has the files of an earlier snapshot
        return "earlier"
    return "initial" if places.of(path) and os.path.lexists(places.locate(path)) else "absent"


def _about_statuses(contents: Contents, tied: int) -> Iterator[JobWarning]:
    privileged = (path for path, status in contents.statuses.items() if status.mode & PRIVILEGES)
    if paths := sorted(path for path in privileged if path in contents.entries):
        named = first_of(list(map(user_path, paths)))
        yield SNAPSHOT_RESTORED(f"without the set-user-ID and set-group-ID bits of {named}")
    if tied:
        yield SNAPSHOT_RESTORED(
            f"with equal change times (ctime) for {tied:,} or more older files, because the clock of the node's file "
            "system is too coarse to order them all. Modification times are exact"
        )


# -- the node's records about the restored files -----------------------------------------------------------------------


def note_given(job: SnapshotJob) -> None:
    """Records the repositories and caches that are in the project before the restore, which snapshots leave out. Call
    it on the job's behalf."""
    omitted.note_given(job, SnapshotPlaces(job).repositories_and_caches())


def read_back(job: SnapshotJob, contents: Contents) -> None:
    """Checks what the file system has made of a project's restored files (`listing.volume`). Raises OSError.

    A file without a status is writable, unless it was uploaded read-only. Call it on the job's behalf.
    """
    volume = AttemptVolume(job)
    written = {}
    links = set()
    for path, location in locations(SnapshotPlaces(job), [*contents.directories, *contents.entries]).items():
        entry = contents.entries.get(path)
        permissions = volume.given_permissions(location, is_directory=entry is None)
        if path in contents.statuses:
            permissions = contents.statuses[path].mode & 0o777
        elif entry is not None and permissions != entry.mode & 0o777:
            permissions = entry.mode & 0o777 | stat.S_IWUSR
        if entry is not None and entry.is_link:
            links.add(location)
        if path in contents.times:
            written[location] = GivenAttributes(permissions, contents.times[path])
    check(job, written, links)
    volume.note(written)


def write_borrowed(job: SnapshotJob, contents: Contents) -> None:
    """Records the files that a gang's member has from other members, so that its own snapshots leave them out.

    Files of the working directory belong to rank 0 until another member changes its copy.
    """
    is_first = job.rank == 0 and not contents.entries
    listing = {} if is_first else SnapshotPlaces(job).list()
    borrowed = {path: (stamp.size, stamp.mtime_ns) for path, stamp in listing.items() if path not in contents.own}
    if borrowed:
        with acting(job.user):
            (job.folder / BORROWED_FILE).write_bytes(msgpack.packb(borrowed))


def read_borrowed(job: SnapshotJob) -> Borrowed:
    with suppress(ValueError, TypeError), acting(job.user):
        return dict(read_manifest(job.folder / BORROWED_FILE, sys.maxsize))
    return {}
