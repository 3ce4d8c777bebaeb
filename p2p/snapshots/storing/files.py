"""The contents of a listing while they are captured, and the trees that a snapshot makes of them.

`into_store` and `mirror` fill a `SnapshotContents`. Its method `whole` then builds the tree that a restore needs, with
the `p2p.snapshots.manifest`. The trees that users download come from `result_tree`.
"""

from __future__ import annotations

import secrets
import stat
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence, Set
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path

import msgpack

from p2p.job_folder.folder_scan import Stamp, read_manifest
from p2p.job_folder.small_files import write_new
from p2p.snapshots import manifest
from p2p.snapshots.listing.places import (
    CHECKPOINTS,
    DECLARED,
    METRIC_VALUES,
    OUTPUTS,
    RECEIVED,
    UNRETURNED,
    ListedLink,
    Listing,
    SnapshotPlaces,
    is_below,
    user_path,
)
from p2p.snapshots.listing.project_manifest import in_project
from p2p.snapshots.listing.unwritten import UnwrittenFiles
from p2p.snapshots.manifest import FileStatus, Flaw, SnapshotManifest, WrittenFile
from p2p.snapshots.names import parent_of
from p2p.snapshots.storing import result_tree
from p2p.snapshots.storing.result_tree import ResultTree, ResultTrees, folders_above, without_copies
from p2p.transfer import project_manifest
from p2p.transfer.content import hash_bytes
from p2p.transfer.holes import copy_data
from p2p.transfer.project_manifest import ABOVE, OUTPUT_DIR, ProjectManifest
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import Entry, Tree, tree_of

WORK_DIR = b"working-dir"  # the folder for the files of that directory, if $P2P_OUTPUT_DIR has one of their paths
UNREADABLE = "could not be read"

UNLINKED_FILE = "unlinked.manifest"  # in the attempt's folder
MOST_UNLINKED_BYTES = 512 << 20
Unlinked = dict[bytes, tuple[Stamp, int]]  # with the access time, by the path of a listing


class ChangedSinceListing(Exception):
    """A file has changed since it was listed. `paths` are those of the listing that are known to have changed."""

    def __init__(self, message: str = "", paths: Iterable[bytes] = ()) -> None:
        super().__init__(message)
        self.paths = tuple(paths)


class StagingFolder:
    """A folder in `parent` that is created when it is first used, which must not be on a job's behalf."""

    def __init__(self, parent: str) -> None:
        self._parent = parent
        self.created: Path | None = None

    def path(self) -> Path:
        if self.created is None:
            path = Path(self._parent, secrets.token_hex(8))
            path.mkdir(mode=0o700, parents=True)
            self.created = path
        return self.created


@dataclass
class SnapshotContents:
    """The contents of a listing. `skipped` has a message for each path that a tree cannot hold. `earlier` has the last
    snapshot's version of the files that cannot be read now, because a snapshot loses only what the job has deleted.

    `flaws` has a phrase for each path that was not captured as listed, to follow its name in a warning. Such a path has
    an unproven entry, an `earlier` version, or neither."""

    listing: Listing
    folder: StagingFolder
    seen_paths: Callable[[], Sequence[str]] = tuple  # of the attempt's folder, for the manifest
    omitted: Callable[[], Sequence[bytes]] = tuple  # likewise; see `OmittedFiles.changed`
    atimes: Callable[[], Mapping[bytes, int]] = dict  # likewise
    find_unreturned: Callable[[Collection[bytes]], Set[bytes]] = lambda paths: set()  # see `SnapshotPlaces.unreturned`
    given: UnwrittenFiles | None = None  # of a job that keeps all that it writes
    entries: dict[bytes, Entry] = field(default_factory=dict)  # files and links
    links: dict[bytes, ListedLink] = field(default_factory=dict)
    outside_links: dict[bytes, bytes] = field(default_factory=dict)
    skipped: dict[bytes, str] = field(default_factory=dict)
    earlier: dict[bytes, tuple[Stamp, Entry]] = field(default_factory=dict)
    flaws: dict[bytes, str] = field(default_factory=dict)
    grown: set[bytes] = field(default_factory=set)  # logs that are longer by now
    staged: list[bytes] = field(default_factory=list)  # each is in `staging` under its index
    lent: dict[bytes, int] = field(default_factory=dict)  # descriptors, which `opened` closes
    opened: ExitStack = field(default_factory=ExitStack)
    sources: dict[str, Path] = field(default_factory=dict)  # by object id
    contents: dict[str, bytes] = field(default_factory=dict)  # likewise, of the files that are staged in memory
    project: ProjectManifest | None = None
    drafts: Collection[bytes] = ()  # created after the state that the listing shows
    open: dict[bytes, bool] = field(default_factory=dict)  # see `SnapshotManifest`
    written: Sequence[WrittenFile] = ()  # likewise
    received: Sequence[Entry] = ()  # see `ReceivedPieces`
    returned: Listing = field(default_factory=dict)  # only for `outputs`: followed folders, and targets of links
    corrected: Listing = field(default_factory=dict)  # see `AttemptVolume.corrections`
    before_linking: Unlinked = field(default_factory=dict)

    @property
    def staging(self) -> Path:
        return self.folder.path()

    @cached_property
    def unreturned(self) -> Set[bytes]:
        """The paths that only the tree of the `whole` snapshot has."""
        return self.find_unreturned([*self.listing, *self.earlier])

    @cached_property
    def unwritten(self) -> Set[bytes]:
        """Likewise; see `UnwrittenFiles.among`."""
        return self.given.among(self.listing) if self.given else set()

    @property
    def start(self) -> bytes | None:
        return self.given.start if self.given else None

    def flawed(self) -> dict[bytes, str]:
        """The `flaws`, and the files and directories that could not be read."""
        stamps = ((path, self.listing[path]) for path in self.skipped if path in self.listing)
        unreadable = [path for path, stamp in stamps if stamp.is_file or stamp.is_directory]
        return dict.fromkeys([*unreadable, *self.earlier], UNREADABLE) | self.flaws

    def before(self, drafts: Collection[bytes], listing: Listing, contents: Mapping[bytes, bytes]) -> SnapshotContents:
        """The contents of the earlier `listing`, which lacks the `drafts` and may have shorter files. Raises Changed
        unless each file that is cut back then has the chunk digests in `contents`."""
        entries = {path: entry for path, entry in self.entries.items() if path in listing or path in self.returned}
        sizes = {path: entry.size for path, entry in entries.items() if path in listing and entry.is_file}
        longer = [path for path, size in sizes.items() if size > listing[path].size]
        for number, path in enumerate(longer):
            entries[path] = self._shortened(entries[path], listing[path].size, f"shortened-{number}")
        if edited := [path for path in longer if entries[path].content != contents.get(path)]:
            raise ChangedSinceListing(f"{user_path(edited[0])} did not only grow", edited)
        skipped = {path: text for path, text in self.skipped.items() if path in listing}
        flaws = {path: phrase for path, phrase in self.flaws.items() if path in listing}
        grown = {*self.grown, *longer}
        return replace(self, listing=listing, entries=entries, skipped=skipped, flaws=flaws, grown=grown, drafts=drafts)

    def _shortened(self, entry: Entry, size: int, name: str) -> Entry:
        if entry.object in self.contents:
            return self.entry(entry.path, self.contents[entry.object][:size], entry.mode)
        copy = self.staging / name
        with ExitStack() as stack:
            source = self.lent.get(entry.path) or stack.enter_context(self.sources[entry.object].open("rb")).fileno()
            copy_data(source, stack.enter_context(copy.open("wb")).fileno(), 0, size)
        return self._scanned(copy)._replace(path=entry.path, mode=entry.mode)

    def below(self, prefix: bytes, without: Collection[bytes] = ()) -> list[Entry]:
        """The entries of a tree for everything below a prefix, with relative paths."""
        start = prefix + b"/" if prefix else b""
        kept = [path for path in self.listing if path.startswith(start) and path not in without]
        if not kept:
            return []
        kept = [path for path in kept if path in self.entries or self._is_readable_directory(path)]
        parents = {parent_of(path) for path in kept}
        entries = (self.entries.get(path) or self._directory(path) for path in kept if path not in parents)
        return [entry._replace(path=entry.path[len(start) :]) for entry in entries]

    def _is_readable_directory(self, path: bytes) -> bool:
        return self.listing[path].is_directory and path not in self.skipped

    def _directory(self, path: bytes) -> Entry:
        return Entry(path, stat.S_IFDIR | (self.corrected.get(path, self.listing[path]).mode & 0o777), 0, b"")

    @cached_property
    def result(self) -> ResultTree:
        """$P2P_OUTPUT_DIR at the top, and each declared output at its own path. If their paths clash, what the user
        has chosen stays at the top."""
        if self.start is None:
            return result_tree.merged(self.in_work, self.in_output_dir, OUTPUT_DIR)
        return result_tree.merged(self.in_output_dir, without_copies(self.in_work, self.in_output_dir), WORK_DIR)

    @property
    def outputs(self) -> Tree:
        return self.result.tree

    @cached_property
    def in_output_dir(self) -> ResultTree:
        return self._trees.build(self._trees.layout(OUTPUTS))

    @cached_property
    def in_work(self) -> ResultTree:
        """If a job has written above its `start`, all paths are relative to the top of its working directory."""
        without = self.unreturned | self.unwritten
        above = {} if self.start is None else self._trees.layout(ABOVE, without)
        layout = above | self._trees.layout(DECLARED, without, (self.start or b"") if above else b"")
        return self._trees.build(layout, self.given.given(self.listing) if self.given and self.links else ())

    def only(self, path: bytes) -> ResultTree:
        """The tree that has nothing but one path of the declared outputs."""
        layout = self._trees.layout(DECLARED)
        return self._trees.build({at: listed for at, listed in layout.items() if is_below(listed, [path])})

    @cached_property
    def _trees(self) -> ResultTrees:
        listing = self.listing | self.returned if self.returned else self.listing

        def entry_of(path: bytes) -> Entry | None:
            if listing[path].is_directory and path not in self.skipped:
                return Entry(path, stat.S_IFDIR | (self.corrected.get(path, listing[path]).mode & 0o777), 0, b"")
            return self.entries.get(path)

        return ResultTrees(listing, self.links, entry_of, lambda path: self._corrected(path, listing[path]).mtime_ns)

    def _packed(self, project: ProjectManifest) -> bytes:
        others = {entry.path for entry in self.outputs.entries} - {entry.path for entry in self.in_work.tree.entries}
        stored = {in_project(path, project.start) for path in self.in_work.stored_links}
        links = {path: target for path, target in project.links.items() if path not in stored}
        return project._replace(output_dir=sorted(others), links=links).packed()

    @cached_property
    def in_checkpoint_dir(self) -> ResultTree:
        return self._trees.build(self._trees.layout(CHECKPOINTS))

    @property
    def checkpoints(self) -> Tree:
        return self.in_checkpoint_dir.tree

    def whole(self, metric_values: bytes = b"") -> Tree:
        """All places under their prefixes, the manifest, and the values of the job's metrics."""
        added = {manifest.PATH: self._manifest().packed(), METRIC_VALUES: metric_values}
        added[project_manifest.PATH] = b"" if self.project is None else self._packed(self.project)
        above_earlier = set(map(parent_of, self.earlier))
        entries = [entry for _, entry in self.earlier.values()]
        entries += self.below(b"", above_earlier)
        if unreturned := self.unreturned:
            apart = [entry._replace(path=UNRETURNED + entry.path) for entry in entries if entry.path in unreturned]
            entries = [entry for path, (_, entry) in self.earlier.items() if path not in unreturned]
            entries += [*self.below(b"", {*unreturned, *map(parent_of, self.earlier.keys() - unreturned)}), *apart]
        entries += [entry._replace(path=RECEIVED + entry.path) for entry in self.received]
        return tree_of([*entries, *(self.entry(path, data) for path, data in added.items() if data)])

    def _manifest(self) -> SnapshotManifest:
        stamps = self.listing | {path: stamp for path, (stamp, _) in self.earlier.items()}
        times = {path: self._corrected(path, stamp).mtime_ns for path, stamp in stamps.items()}
        links = {path: target for path, target in self.outside_links.items() if path in self.listing}
        lacking = {*self.drafts, *self.skipped, *(self.flaws.keys() - self.entries.keys())}
        lacking -= links.keys() | self.earlier.keys()
        atimes = self.atimes()
        statuses = {
            path: self._status_of(path, stamp, atimes.get(path, stamp.mtime_ns)) for path, stamp in stamps.items()
        }
        for path in folders_above(self.earlier) & statuses.keys():  # or the next attempt's snapshots would lose them
            statuses[path] = statuses[path]._replace(mode=statuses[path].mode | stat.S_IRUSR | stat.S_IXUSR)
        return SnapshotManifest(
            times,
            links,
            self.seen_paths(),
            [path for path in lacking if parent_of(path) not in lacking],
            self._hard_links(),
            self.open,
            statuses,
            {path: Flaw(phrase, path in self.earlier) for path, phrase in self.flawed().items()},
            self.omitted(),
            self.given.given(self.listing) if self.given else (),
            self.written,
        )

    def _corrected(self, path: bytes, stamp: Stamp) -> Stamp:
        """The listing may be older than the corrections: see `before`."""
        corrected = self.corrected.get(path, stamp)
        return corrected if corrected.last_change == stamp.last_change else stamp._replace(mode=corrected.mode)

    def _status_of(self, path: bytes, stamp: Stamp, atime_ns: int) -> FileStatus:
        first, atime_ns = self.before_linking.get(path, (stamp, atime_ns))
        mode = self._corrected(path, stamp).mode if first.mode == stamp.mode else first.mode
        return FileStatus(stat.S_IMODE(mode), first.ctime_ns if first.ctime_ns > 0 else first.mtime_ns, atime_ns)

    def _hard_links(self) -> list[list[bytes]]:
        by_stamp = defaultdict[Stamp, list[bytes]](list)
        for path, entry in self.entries.items():
            if entry.is_file and path in self.listing:
                by_stamp[self.listing[path]].append(path)
        return sorted(sorted(paths) for stamp, paths in by_stamp.items() if stamp.inode and len(paths) > 1)

    def project_tree(self, uploaded: Collection[Entry], *, is_complete: bool) -> Tree:
        """The project's manifest, and its files above the job's start that are not as they were `uploaded`."""
        assert self.project is not None
        described = self.entry(project_manifest.PATH, self._packed(self.project._replace(is_complete=is_complete)))
        changed = (entry for entry in self.below(ABOVE, self.unreturned) if entry not in uploaded)
        return tree_of([described, *(entry._replace(path=ABOVE + b"/" + entry.path) for entry in changed)])

    def entry(self, path: bytes, data: bytes, mode: int = 0o644) -> Entry:
        """Stages a file in memory."""
        entry = Entry(path, stat.S_IFREG | (mode & 0o777), len(data), hash_bytes(data))
        self.contents[entry.object] = data
        return entry

    def _scanned(self, file: Path) -> Entry:
        scanned = scan(file)
        self.sources |= scanned.files
        return scanned.tree.entries[0]


class BeforeLinking:
    """Remembers the modes and times of a finished attempt's files, which change when the store links them. Blocks.

    If the files have to be read again, because the disk was full or the node has restarted, the snapshot must still
    have the job's own modes and times.
    """

    def __init__(self, places: SnapshotPlaces) -> None:
        self._places = places
        self._job = places.job
        self._first: Unlinked | None = None

    def stamps(self, listing: Listing, *, will_link: bool) -> Unlinked:
        """The files as they were before the first link, unless they have been written to since."""
        if self._job.is_restricted:  # its files are never linked
            return {}
        if self._first is None:
            self._first = self._read()
        known = ((path, first) for path, first in self._first.items() if path in listing)
        kept = {path: first for path, first in known if _version(first[0]) == _version(listing[path])}
        if will_link:
            atimes = self._places.atimes()
            files = ((path, stamp) for path, stamp in listing.items() if stamp.is_file)
            self._first = {path: (stamp, atimes.get(path, stamp.mtime_ns)) for path, stamp in files} | kept
            with suppress(OSError):  # linking must work on a full disk
                write_new(self._job.folder / UNLINKED_FILE, msgpack.packb(self._first))
        return kept

    def _read(self) -> Unlinked:
        with suppress(TypeError, ValueError, OverflowError, AttributeError):  # the job may have put anything there
            rows = read_manifest(f"{self._job.directory}/{UNLINKED_FILE}", MOST_UNLINKED_BYTES).items()
            return {path: (Stamp(*map(int, fields)), int(atime_ns)) for path, (fields, atime_ns) in rows}
        return {}


def _version(stamp: Stamp) -> tuple[int, int, int]:
    return stamp.inode, stamp.size, stamp.mtime_ns
