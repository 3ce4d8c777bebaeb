"""A node's trees on disk. Blocks; thread-safe.

::

    objects/ab/cdef…         a file's immutable content, by id
    packs/NAME               thousands of small objects that have just arrived (`objects`)
    loans/ID                 the record of a job's own file that serves as an object (`loans`)
    trees/ROOT.BYTES.FILES   a tree whose objects are all present; its mtime is its last use
    sparse/ROOT.BYTES        how much of such a tree is holes (`sparse_trees`)
    incoming/ROOT/           an arriving tree, and its complete or partial objects
    incoming/ROOT/damaged    marks a tree that was complete here, and has lost objects
    folders/ROOT/            a tree as a folder, the lower layer of overlays (`shared_folder`)
    cache/ID                 an entry of the cache of trees (`cache_entries`), which keeps its tree here
    downloads/               URLs that are being downloaded (`remote_fetch`), and trees that are being added (`drafts`)
    staging/                 files of a snapshot that is being taken (`p2p.snapshots.storing.into_store`)
    ready/                   private copies of objects, for a job that may move here (`ready_copies`)
    trash/                   files that are being deleted, and the lists of dropped trees until the next sweep

Files get their final names only once they are durable, so a crash leaves complete trees and resumable arrivals.
`cleaner` decides which trees to delete.

A tree counts only while its list and all its objects exist. Once one is found absent or corrupt, the tree is *damaged*:
it is an arrival again, and keeps its other objects until `cleaner` gives it up, because they may be the only copies.
"""

# ruff: noqa: PTH101, PTH104, PTH105, PTH108 - a Path for each small file takes longer than the work on it

from __future__ import annotations

import errno
import logging
import os
import secrets
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from coordination.space.amounts import Space, of_tree
from p2p.filestore.storing.cache_entries import CacheEntries
from p2p.filestore.storing.decoded_trees import DecodedTrees
from p2p.filestore.storing.drafts import Content, TreeDrafts
from p2p.filestore.storing.flush import sync_all
from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.filestore.storing.object_copier import ObjectCopier
from p2p.filestore.storing.objects import ObjectFiles
from p2p.filestore.storing.ready_copies import ReadyCopies
from p2p.filestore.storing.references import References
from p2p.filestore.storing.shared_folder import SharedFolders
from p2p.filestore.storing.sparse_trees import SparseTrees
from p2p.transfer.content import digest_of, object_id, read_fully
from p2p.transfer.durable import delete
from p2p.transfer.holes import LEAST_BYTES
from p2p.transfer.incoming import BadPart, IncomingTree, Missing
from p2p.transfer.parts import FileChunk
from p2p.transfer.times import NO_TIMES, Times
from p2p.transfer.tree import ROOT, BadTree, Entry, Tree, decode

__all__ = ["BadPart", "HeldTree", "IncomingTree", "Missing", "Store"]

log = logging.getLogger(__name__)

ABANDONED_SECONDS = 3600.0  # an arrival without progress for this long is deleted
TOUCH_SECONDS = 10.0  # the last use of a tree is recorded on the disk with this precision
MOST_TRIES = 100  # to add a tree; each loss of any object meanwhile costs one
_AT_ONCE = 200  # objects removed per lock acquisition
_FOLDERS = ("objects", "packs", "loans", "trees", "incoming", "folders", "cache", "downloads", "trash")
_DAMAGED = "damaged"


class Gone(Missing, FileNotFoundError):
    """An object has vanished from the disk, or is too short."""


class HeldTree(NamedTuple):
    """A complete tree in the store."""

    root: str
    size: int  # bytes of its files
    files: int
    used_at: float  # unix seconds
    hole_bytes: int = 0

    @property
    def data_bytes(self) -> int:
        return self.size - self.hole_bytes

    @property
    def space(self) -> Space:
        return of_tree(self.data_bytes, self.files)


class Store:
    """The trees under `folder`, which is created if needed."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._trees, self._trash = folder / "trees", folder / "trash"
        self._incoming, self.folders = folder / "incoming", folder / "folders"
        self.downloads = folder / "downloads"
        for part in (self._trees, self._incoming, self.folders, self._trash, self.downloads):
            part.mkdir(mode=0o700, parents=True, exist_ok=True)
        for interrupted in list(self.downloads.iterdir()):
            self._throw_away(interrupted)
        self._lock = threading.RLock()  # held only briefly, and never while reading files
        self._sweeping = threading.Lock()
        self.content = ObjectFiles(folder)
        self.loans = self.content.loans
        self._folders = SharedFolders(self.folders, self)
        self.cached = CacheEntries(folder / "cache")
        self._copier = ObjectCopier(self.content, self.lose)
        self.ready = ReadyCopies(folder / "ready", self._copier.write)
        self._held: dict[str, HeldTree] = {}
        self._unflushed: set[str] = set()  # those of them whose names are not durable yet
        self._changed: set[str] = set()  # see `take_changes`
        self._decoded = DecodedTrees()
        self._references = References(self, lambda: list(self._held))
        self._adding: dict[object, Collection[str]] = {}  # the objects of the trees that each caller is adding
        self._arrivals: dict[str, IncomingTree] = {}
        self._finishing: dict[str, IncomingTree] = {}  # former arrivals, while the names of their trees are flushed
        self._spared: set[str] | None = None  # objects of trees that have begun to arrive during a sweep
        self._busy: Counter[str] = Counter()  # roots that are being read
        self._leaving: Counter[str] = Counter()  # see `drop_if`
        self._is_measured = False
        self.losses = 0  # how often damaged objects were deleted
        self.lost: set[str] = set()  # trees that were dropped as corrupt or incomplete, and are not being fetched yet
        self.on_loss: Callable[[], None] = lambda: None  # called after `lost` has grown, on any thread
        self._damaged: dict[str, IncomingTree] = {}  # by root
        self._forgotten = self._swept = 0  # trees that were dropped, and how many of them a sweep has seen
        for entry in os.scandir(self._trees):
            root, _, rest = entry.name.partition(".")
            size, _, files = rest.partition(".")
            if ROOT.fullmatch(root) and size.isdigit() and files.isdigit():
                self._held[root] = HeldTree(root, int(size), int(files), entry.stat().st_mtime)
        self._sparse = SparseTrees(folder / "sparse")
        for root, hole_bytes in self._sparse.load(self._held).items():
            self._held[root] = self._held[root]._replace(hole_bytes=hole_bytes)
        self._resume_damaged()
        if self.content.unreadable:
            self._lose_unreadable_packs()
        if self.loans or self.loans.lapsed:
            self._resume_loans()

    # -- lookup --------------------------------------------------------------------------------------------------------

    def has(self, root: str) -> bool:
        """Whether the tree is complete and durable here."""
        return root in self._held and root not in self._unflushed

    def find(self, root: str) -> HeldTree | None:
        return self._held.get(root)

    def held(self) -> list[HeldTree]:
        return list(self._held.values())

    def roots(self) -> list[str]:
        """The trees that this node `has`."""
        return list(filter(self.has, list(self._held)))

    @property
    def count(self) -> int:
        return len(self._held)

    @property
    def used_bytes(self) -> int:
        """By objects; known from the first `measure` or `sweep` on."""
        return self.content.used_bytes

    @property
    def used(self) -> Space:
        """As `used_bytes`, with the inodes of objects and lists."""
        return Space(self.used_bytes, self.content.used_inodes + self.count)

    def take_changes(self) -> tuple[list[str], list[str]]:
        """The roots that were added, and those that were dropped, since the last call. For one caller; never blocks."""
        gained: list[str] = []
        lost: list[str] = []
        while self._changed:
            root = self._changed.pop()
            (gained if self.has(root) else lost).append(root)
        return gained, lost

    def decoded(self, root: str) -> Tree | None:
        """A complete tree, if it was added or used recently. Never blocks."""
        return self._decoded.get(root)

    def tree(self, root: str) -> Tree:
        """A complete tree. Raises Missing, and OSError if it cannot be read now."""
        held = self._held.get(root)
        if held is None:
            raise Missing(f"this node has no files {root[:12]}")
        try:
            raw = _read(self._file_of(held))
            if digest_of(raw).hex() != root:
                raise BadTree("it is damaged")
            return self._decoded.get(root) or decode(raw)
        except (OSError, BadTree) as error:
            if isinstance(error, OSError) and error.errno not in (errno.ENOENT, errno.EIO):
                raise  # for example too many open files, which does not mean corruption
            if root in self._held:
                log.warning("files %s: their list cannot be read: %s", root[:12], error)
                self.check_folders()
                self._forget([root])
                self._note_lost([root])
            raise Missing(f"the list of the files {root[:12]} cannot be read here any more: {error}") from None

    @contextmanager
    def using(self, root: str) -> Iterator[Tree]:
        """Protects a tree from deletion, and marks it as used. Raises Missing."""
        with self._lock:
            self._busy[root] += 1
        try:
            tree = self.tree(root)
            with self._lock:
                if root in self._held:
                    self.touch(root)
                    self._decoded.keep(tree)
            yield tree
        finally:
            with self._lock:
                self._busy[root] -= 1
                if not self._busy[root]:
                    del self._busy[root]

    def touch(self, root: str) -> None:
        """Marks the tree as used."""
        with self._lock, suppress(OSError, KeyError):
            held = self._held[root]
            now = time.time()
            self._held[root] = HeldTree(held.root, held.size, held.files, now, held.hole_bytes)
            if now // TOUCH_SECONDS != held.used_at // TOUCH_SECONDS:
                os.utime(self._file_of(held))

    def _file_of(self, held: HeldTree) -> str:
        return f"{self._trees}/{held.root}.{held.size}.{held.files}"

    def has_object(self, id: str, size: int) -> bool:
        return self.content.size(id) == size or id in self.loans

    def data_bytes(self, entry: Entry) -> int:
        """The space that a copy of a file takes. An upper bound if the store lacks the file."""
        if entry.size < LEAST_BYTES:
            return entry.size
        return min(self.content.data_bytes(entry.object, entry.size), entry.most_data_bytes)

    def hole_bytes(self, tree: Tree) -> int:
        """How much less than its size the tree takes here."""
        return sum(entry.size - self.content.data_bytes(entry.object, entry.size) for entry in tree.large_files)

    def object_bytes(self, tree: Tree) -> dict[str, int]:
        """The space that each of a tree's objects takes here, by id."""
        large = {entry.object: self.content.data_bytes(entry.object, entry.size) for entry in tree.large_files}
        return tree.object_sizes() | large

    def lacking(self, sizes: Mapping[str, int], root: str = "") -> list[str]:
        """A loan counts only if the tree `root` relies on it."""
        lent = self.loans.of(root)
        return [id for id in self.content.lacking(sizes) if id not in lent]

    def objects(self, after: str = "") -> Iterator[tuple[str, int]]:
        """Yields (id, size) for the objects after `after`, in order of id."""
        return self.content.listing(after)

    # -- adding trees --------------------------------------------------------------------------------------------------

    def receive(self, tree: Tree) -> IncomingTree:
        """Starts or resumes a tree's arrival. Several callers may write its parts concurrently."""
        with self._lock:
            arrival = self._arrivals.get(tree.root)
            if arrival is None or arrival.has_vanished:
                arrival = self._arrivals[tree.root] = IncomingTree(self, tree, self._incoming / tree.root)
                if tree.root in self._damaged:
                    self._damaged[tree.root] = arrival
                if self._spared is not None:
                    self._spared.update(arrival.sizes)
            arrival.touched_at = time.time()
        arrival.prepare()
        return arrival

    def arriving(self, root: str) -> IncomingTree | None:
        """An arrival that succeeds is found here until the store `has` its tree."""
        return self._arrivals.get(root) or self._finishing.get(root)

    def arrivals(self) -> list[IncomingTree]:
        return list(self._arrivals.values())

    def add(self, tree: Tree, files: Mapping[str, Content], *, link: bool, keep_writable: bool = False) -> None:
        """As `add_whole`, for one tree."""
        self.add_whole([(tree, files)], link=link, keep_writable=keep_writable)

    def add_whole(
        self, trees: Sequence[tuple[Tree, Mapping[str, Content]]], *, link: bool = False, keep_writable: bool = False
    ) -> None:
        """Verifies and durably adds trees, which share their flushes. Each comes with its contents by object id, in
        memory or in local files. Objects that the store has may be left out. The tree relies on those that are lent.

        With `link` the files are hard-linked instead of copied, so they become read-only and must not change.
        `keep_writable` is for files that an overlay shows, since it takes its permissions from them.

        One tree's failure does not affect the others. The first BadPart, Missing or OSError is raised at the end, and
        `has` tells which trees were added.
        """
        errors: list[Exception] = []
        try:
            with self._sparing({id for tree, _ in trees for id in tree.object_sizes()}):
                errors = self._add_together(trees, link=link, keep_writable=keep_writable)
        finally:
            self._release_failed(tree.root for tree, _ in trees)
        for tree, _ in trees:
            arrival = self._arrivals.get(tree.root)
            if arrival is not None and self.has(tree.root):
                with suppress(Missing, OSError):  # it is abandoned later
                    arrival.finish_from_store()
        if errors:
            raise errors[0]

    def _release_failed(self, roots: Iterable[str]) -> None:
        """Gives up the loans and objects of those of these trees that were not added."""
        with self._lock:
            if failed := [root for root in roots if root not in self._held]:
                is_lent = any(map(self.loans.of, failed))
                self.loans.release(failed)
                if is_lent:
                    self.losses += 1  # another caller may be adding the same tree, and must check its loans again
                self._forgotten += 1

    @contextmanager
    def _sparing(self, ids: Collection[str]) -> Iterator[None]:
        """No sweep deletes these objects meanwhile."""
        caller = object()
        with self._lock:
            self._adding[caller] = ids
            if self._spared is not None:
                self._spared.update(ids)
        try:
            yield
        finally:
            with self._lock:
                del self._adding[caller]

    def _add_together(
        self, trees: Sequence[tuple[Tree, Mapping[str, Content]]], *, link: bool, keep_writable: bool
    ) -> list[Exception]:
        """Returns the errors of the trees that were not added."""
        try_adding = partial(self._try_adding, link=link, keep_writable=keep_writable)

        def add_alone(tree: Tree, contents: Mapping[str, Content]) -> list[Exception]:
            for _ in range(MOST_TRIES):
                if (errors := try_adding([(tree, contents)])) is not None:
                    return errors
            return [OSError(errno.EIO, "the node keeps losing stored files; check its disk")]

        if (errors := try_adding(trees)) is not None:
            return errors
        return [error for tree, contents in trees for error in add_alone(tree, contents)]

    def _try_adding(
        self, trees: Sequence[tuple[Tree, Mapping[str, Content]]], *, link: bool, keep_writable: bool
    ) -> list[Exception] | None:
        """Returns None if each tree must be tried again."""
        errors: list[Exception] = []
        drafts = TreeDrafts(self.downloads, link=link)
        losses = self.losses
        for tree, contents in trees:
            try:
                self._draft(drafts, tree, contents, link=link)
            except (BadPart, Missing, OSError) as error:
                errors.append(error)
        try:
            if not drafts.lists or self._publish(drafts.lists, drafts.objects, losses, keep_writable=keep_writable):
                return errors
        except OSError as error:
            if len(trees) == 1:
                drafts.discard()
                return [error]
        # An object was just found corrupt, or the disk has failed for some of the trees.
        drafts.discard()
        return None

    def _draft(self, drafts: TreeDrafts, tree: Tree, contents: Mapping[str, Content], *, link: bool) -> None:
        for entry in self._lent(tree):
            if (content := contents.get(entry.object)) is not None:
                self.own(entry, content if link and isinstance(content, Path) else None)
        self.touch(tree.root)
        if not self.check(tree.root) and tree.root not in drafts.roots:
            self.loans.rely(tree.root, (entry.object for entry in self._lent(tree)))
            sizes = tree.object_sizes()
            drafts.add(tree, {id: sizes[id] for id in self.lacking(sizes, tree.root)}, contents)

    def complete(self, arrival: IncomingTree, objects: Collection[str], losses: int) -> bool:
        """Publishes an arrival, with the `objects` that are files in its folder. Returns as `_publish`."""
        list_path = f"{arrival.folder}/tree"
        os.utime(list_path)
        files = {id: f"{arrival.folder}/{id}" for id in objects}
        try:
            return self._publish({list_path: arrival.tree}, files, losses, arrival)
        finally:
            self._finishing.pop(arrival.tree.root, None)

    def _publish(
        self,
        lists: Mapping[str, Tree],
        files: Mapping[str, str],
        losses: int,
        arrival: IncomingTree | None = None,
        *,
        keep_writable: bool = False,
    ) -> bool:
        """Durably moves the `files` of objects, and then the `lists` of their trees, to their final names.

        Returns False if an object was lost since `losses` was read. The caller must then check its objects again.
        """
        packs = arrival.packs.seal() if arrival is not None else {}
        sync_all([*files.values(), *packs, *lists], self.folder)
        entries = [entry for tree in lists.values() for entry in tree.entries if entry.size]
        sizes = {entry.object: entry.size for entry in entries}
        self._set_permissions(entries, files, write=0o200 if keep_writable else 0)
        if arrival is not None:
            arrival.release_packs()
        is_published = False
        try:
            self.content.add_packs(packs)
            self.content.add(files, sizes)
            is_published = self._name_trees(lists, losses, arrival)
        finally:
            if not is_published:
                self._references.note_suspects(sizes)
        return is_published

    def _set_permissions(self, entries: Iterable[Entry], files: Mapping[str, str], *, write: int) -> None:
        executable = {entry.object for entry in entries if entry.mode & 0o111}
        for id, path in files.items():
            os.chmod(path, (0o555 if id in executable else 0o444) | write)
        for id in executable.difference(files):
            with suppress(OSError):  # another tree stored it without that permission
                os.chmod(self.content.name(id), 0o555 | write)  # noqa: S103

    def _name_trees(self, lists: Mapping[str, Tree], losses: int, arrival: IncomingTree | None) -> bool:
        hole_bytes = {path: self.hole_bytes(tree) for path, tree in lists.items()}
        with self._lock:
            if self.losses != losses:
                return False
            for path, tree in lists.items():
                self._hold(tree, path, hole_bytes[path])
            if arrival is not None:
                self._finishing[arrival.tree.root] = arrival
                self._arrivals.pop(arrival.tree.root, None)
                leftover = self._throw_away(arrival.folder)
        sync_all([self._trees], self._trees)
        for tree in lists.values():
            self._unflushed.discard(tree.root)
            self._changed.add(tree.root)
        if arrival is not None:
            delete(Path(leftover))
        return True

    def _hold(self, tree: Tree, path: str, hole_bytes: int) -> None:
        earlier = self._held.get(tree.root)
        held = HeldTree(tree.root, tree.size, tree.files, time.time(), earlier.hole_bytes if earlier else hole_bytes)
        os.replace(path, self._file_of(held))
        if earlier is None:
            self._unflushed.add(tree.root)
            self._sparse.add(tree.root, hole_bytes)
        self._held[tree.root] = held
        self._references.note_added(tree.root)
        self.lost.discard(tree.root)
        self._damaged.pop(tree.root, None)
        self._decoded.keep(tree)

    # -- reading -------------------------------------------------------------------------------------------------------

    def read_object(self, id: str, length: int, offset: int = 0) -> bytes:
        """Bytes of an object of a complete tree, unverified. Raises OSError, which is Gone if the object is lost."""
        with suppress(FileNotFoundError):
            (data,) = self.content.read([(id, offset, length)])
            if len(data) == length or self.is_sound(id):
                return data
        self.lose([id])
        raise Gone(f"the content {id[:12]} is gone")

    def read_file(self, entry: Entry) -> bytes:
        """A file's verified content. Raises Missing, and drops its trees, if the object is lost."""
        return self._copier.read(entry)

    def read_part(self, part: FileChunk) -> bytes | None:
        """None if the part is damaged. Raises OSError."""
        (data,) = self.content.read([(part.object, part.offset, part.length)])
        return data if digest_of(data) == part.digest else None

    def object_path(self, id: str) -> Path:
        """The object's own file. A packed object gets one first, so `read_object` is much faster for small ones."""
        self.loosen(self.content.packs_of([id]))
        return Path(self.content.name(id))

    def copy_object(self, entry: Entry, target: Path) -> None:
        """Writes a file to the new path `target`, with the rights of the job for which the thread works (`behalf`).
        Raises Missing, and drops its trees, if the object is lost."""
        if not self.ready.give(entry, target):
            self._copier.write(entry, target)

    def clone_object(self, entry: Entry, target: Path) -> bool:
        return self._copier.clone(entry, target)

    def can_clone(self, entry: Entry, folder: Path) -> bool:
        return self._copier.can_clone(entry, folder)

    def shared_folder(self, tree: Tree, times: Times = NO_TIMES) -> Path:
        """The tree as a folder of hard links to the objects. Jobs must see it only through an overlay. Entries that
        have changed are made again. A new folder gets the `times` where that is possible. Raises Missing if an object
        is gone or damaged."""
        if (lent := self._lent(tree)) and not self.content.has_room(sum(map(self.data_bytes, lent)), len(lent)):
            raise OSError(errno.ENOSPC, "there is no room to copy the files of a running job")
        for entry in lent:
            self.own(entry)
        return self._folders.get(tree, times)

    def shared_times(self, tree: Tree) -> dict[bytes, int]:
        """The modification times of the files and links in a `shared_folder`, by their paths in the tree."""
        return self._folders.times(tree)

    # -- loans ---------------------------------------------------------------------------------------------------------

    def _lent(self, tree: Tree) -> list[Entry]:
        large = (entry for entry in tree.entries if entry.size >= LARGE_BYTES) if self.loans else ()
        return [entry for entry in large if entry.object in self.loans]

    def own(self, entry: Entry, hashed: Path | None = None) -> None:
        """Replaces a loan by a hard link to a file that was just `hashed`, or by a copy. Raises Missing and OSError."""
        id, draft = entry.object, self.downloads / secrets.token_hex(8)
        try:
            with self._sweeping:
                if self.content.size(id) == entry.size:
                    self.loans.end([id])
                    return
            if hashed is not None:
                os.link(hashed, draft)
            else:
                self._copier.write(entry, draft)
            draft.chmod(0o555 if entry.mode & 0o111 else 0o444)
            sync_all([draft], self.folder)
            with self._sweeping:
                self._references.note_suspects([id])
                self.content.add({id: str(draft)}, {id: entry.size})
                self.loans.end([id])
        finally:
            draft.unlink(missing_ok=True)

    def recall(self, ids: Collection[str]) -> None:
        """Ends these loans, and drops the trees that rely on them."""
        if not ids:
            return
        with self._lock:
            self.losses += 1
            self._forget({root for id, loan in self.loans.all().items() if id in ids for root in loan.roots})
            self.loans.end(ids)

    def _resume_loans(self) -> None:
        """Finds the trees that relied on loans before a restart."""
        lapsed, broken = {id for id in self.loans.lapsed if self.content.size(id) is None}, []
        for held in (held for held in self.held() if held.size >= LARGE_BYTES):
            with suppress(Missing):
                objects = _objects_of(self.tree(held.root))
                self.loans.rely(held.root, filter(self.content.is_lent, objects))
                broken += [held.root] if lapsed & objects else []
        self._forget(broken)
        self.loans.end(self.loans.lapsed)

    # -- packs ---------------------------------------------------------------------------------------------------------

    def flush_folders(self) -> None:
        """Makes the shared folders that were made from packs durable, so that they last beyond a restart."""
        self._folders.flush()

    def loosen(self, packs: Iterable[str]) -> None:
        """Gives the objects of these packs their own files. Damaged ones are lost. Raises OSError."""
        for pack in packs:
            self.lose(self.content.loosen(pack))

    def _loosen_garbage(self) -> None:
        """Replaces the packs that have deleted objects. Until then, a restart brings those objects back."""
        for pack in self.content.packs_with_garbage():
            try:
                self.loosen([pack])
            except OSError as error:
                log.warning("a pack with deleted files stays until the next sweep: %s", error)

    def _lose_unreadable_packs(self) -> None:
        named = set[str]()
        for root in list(self._held):
            with suppress(Missing):
                named |= _objects_of(self.tree(root))
        with suppress(OSError):  # on a full disk, the next start tries again
            self.lose([id for id in named if self.content.size(id) is None])
            for pack in self.content.unreadable:
                pack.unlink()

    # -- damage --------------------------------------------------------------------------------------------------------

    def check(self, root: str) -> bool:
        """As `has`, but looks on the disk for the list, and for each object with its size. Call it before relying on a
        tree without reading it. It deletes nothing, so a volume that fails for a moment loses nothing."""
        if self.has(root):
            with suppress(Missing):
                tree = self.tree(root)
                self._drop_if_lacking(tree, tree.object_sizes())
        return self.has(root)

    def check_all(self, roots: Iterable[str]) -> list[str]:
        """The roots that fail the `check`."""
        return [root for root in roots if not self.check(root)]

    def require(self, root: str, sizes: Mapping[str, int]) -> None:
        """Raises Missing, and drops the tree, unless these objects of it are here."""
        if self.lacking(sizes, root):
            self.check(root)
            raise Missing(f"some of the files {root[:12]} are gone from this node")

    def _drop_if_lacking(self, tree: Tree, sizes: Mapping[str, int]) -> None:
        if not (gone := self.lacking(sizes, tree.root)):
            return
        self.check_folders()
        self._folders.distrust(tree.root)
        with self._sparing(sizes):
            with self._lock:  # the tree may have been deleted or repaired meanwhile
                if tree.root not in self._held or not any(self.lacking({id: sizes[id]}, tree.root) for id in gone):
                    return
                self._forget([tree.root])
                self._is_measured = False
            log.warning("%d files of %s are absent or damaged on this disk", len(gone), tree.root[:12])
            self._keep_damaged([tree])

    def check_folders(self) -> None:
        """Creates the store's own folders again if they have vanished. Raises OSError if the folder above them has
        too, since its volume may be unmounted."""
        if absent := [name for name in _FOLDERS if not (self.folder / name).is_dir()]:
            log.warning("folders have vanished from %s: %s", self.folder, ", ".join(absent))
            for name in ("", *absent):
                (self.folder / name).mkdir(mode=0o700, exist_ok=True)
            sync_all([self.folder, self.folder.parent], self.folder)
            self.recheck()
            self.on_loss()

    def verify(self, root: str) -> bool:
        """Reads a whole tree, and drops it with its corrupt objects so that `receive` refetches those. Raises
        Missing."""
        with self.using(root) as tree:
            damaged = [id for id in _objects_of(tree) if not self.is_sound(id)]
        self.lose(damaged)
        return not damaged

    def is_sound(self, id: str) -> bool:
        return all(sound for _, sound in self.read(id))

    def read(self, id: str) -> Iterator[tuple[int, bool]]:
        """Yields (size, True) for each chunk of an object, and finally (0, whether the object is intact)."""
        digests = bytearray()
        try:
            for size, digest in self.content.chunks(id):
                digests += digest
                yield size, True
        except OSError as error:
            if error.errno not in (errno.EIO, errno.ENOENT):
                raise  # for example too many open files
            digests.clear()  # the disk cannot read it
        yield 0, object_id(bytes(digests)) == id

    def lose(self, ids: Collection[str]) -> None:
        """Deletes corrupt objects, and turns the trees that contain them back into arrivals."""
        self.recall(lent := list(filter(self.content.is_lent, ids)))  # the program has moved on
        if not (ids := [id for id in ids if id not in lent]):
            return
        self.check_folders()
        with ExitStack() as stack:
            hit = self._drop_with(ids, stack)
            log.warning("%d files are damaged on this disk, and %d trees have them", len(ids), len(hit))
            self._keep_damaged(hit)
        self._loosen_garbage()

    def _drop_with(self, ids: Collection[str], stack: ExitStack) -> list[Tree]:
        """Deletes objects, and returns the trees that had them. Their other objects stay while `stack` is open."""
        looked: dict[str, Tree | None] = {}
        while True:
            for root in self._held.keys() - looked.keys():
                looked[root] = None
                with suppress(Missing):
                    tree = self.tree(root)
                    if not _objects_of(tree).isdisjoint(ids):
                        looked[root] = tree
            for root, found in looked.items():
                if found is not None:
                    self._folders.distrust(root)
            with self._lock:
                if self._held.keys() - looked.keys():
                    continue  # another tree arrived meanwhile
                self.losses += 1
                hit = [tree for root, tree in looked.items() if tree is not None and root in self._held]
                stack.enter_context(self._sparing({id for tree in hit for id in tree.object_sizes()}))
                self._forget([tree.root for tree in hit])
                for id in ids:
                    self.content.remove(id, os.unlink)
                self._is_measured = False  # a damaged file may have changed its size
            return hit

    def _keep_damaged(self, trees: Collection[Tree]) -> None:
        for tree in trees:
            with suppress(OSError):  # on a full disk, the arrival exists only in memory
                (self.receive(tree).folder / _DAMAGED).touch()
            with self._lock:
                if tree.root in self._arrivals and tree.root not in self._held:
                    self._damaged[tree.root] = self._arrivals[tree.root]
        self._note_lost([tree.root for tree in trees])

    def _resume_damaged(self) -> None:
        for mark in list(self._incoming.glob(f"*/{_DAMAGED}")):
            with suppress(OSError, BadTree):
                tree = decode(_read(f"{mark.parent}/tree"))
                if tree.root == mark.parent.name and tree.root not in self._held:
                    self._keep_damaged([tree])

    def _note_lost(self, roots: Collection[str]) -> None:
        if roots:
            self.lost.update(roots)
            self.on_loss()

    def remains(self, root: str) -> Tree | None:
        """A damaged tree, whose other objects can still be read. Never blocks."""
        arrival = self._damaged.get(root)
        return None if arrival is None else arrival.tree

    def damaged(self, untouched_since: float = float("inf")) -> list[str]:
        return [root for root, arrival in self._damaged.copy().items() if arrival.touched_at <= untouched_since]

    def give_up(self, root: str) -> None:
        """Lets a sweep delete what remains of a damaged tree."""
        self._damaged.pop(root, None)
        (self._incoming / root / _DAMAGED).unlink(missing_ok=True)

    def restore(self, arrived: Iterable[Tree] | None = None) -> bool:
        """Completes the damaged trees whose lost objects are back, and returns whether there were any. No other node
        may have such a tree, so fetching it would fail. `arrived` limits it to those that share objects with these."""
        damaged = list(self._damaged.values())
        if damaged and arrived is not None:
            ids = {id for tree in arrived for id in tree.object_sizes()}
            damaged = [arrival for arrival in damaged if not ids.isdisjoint(arrival.sizes)]
        return sum(map(self._restore, damaged)) > 0

    def _restore(self, arrival: IncomingTree) -> bool:
        try:
            if not arrival.is_prepared or arrival.has_vanished:
                arrival = self.receive(arrival.tree)
            lacking = arrival.missing_objects()
            if self.lacking({id: arrival.sizes[id] for id in lacking}):
                return False
            self.lose([id for id in lacking if not self.is_sound(id)])
            arrival.finish_from_store()
        except (Missing, OSError) as error:
            log.warning("files %s: cannot restore them yet: %s", arrival.tree.root[:12], error)
            return False
        return True

    # -- deletion ------------------------------------------------------------------------------------------------------

    def drop(self, root: str, *, unused_since: float = float("inf")) -> bool:
        """Forgets a tree, unless it is cached, is being read or was used after that time. `sweep` frees its space."""
        with self._lock:
            held = self._held.get(root)
            if held is None or root in self._busy or held.used_at > unused_since or self.cached.has_root(root):
                return False
            self._forget([root])
            return True

    def drop_if(self, root: str, is_elsewhere: Callable[[], bool], unused_since: float = float("inf")) -> bool:
        """As `drop`, if another node `keeps` the tree. This node does not while it asks, so of two nodes that ask each
        other, at least one still has it afterwards."""
        with self._lock:
            self._leaving[root] += 1
        try:
            return is_elsewhere() and self.drop(root, unused_since=unused_since)
        finally:
            with self._lock:
                self._leaving -= Counter([root])

    def keeps(self, root: str) -> bool:
        """Whether other nodes may count on this node's copy of a tree. A yes marks the tree as used, which cancels a
        pending deletion of it as surplus."""
        with self._lock:
            if root in self._leaving or self.loans.of(root) or not self.has(root):
                return False
            self.touch(root)
            return True

    def _forget(self, roots: Collection[str]) -> None:
        with self._lock:
            for root in roots:
                held = self._held.pop(root, None)
                self._decoded.discard(root)
                if held is not None:
                    self._changed.add(root)
                    self._remove_list(held)
                    self._forgotten += 1
            sync_all([self._trees], self._trees)  # before any of their objects is deleted
            self.loans.release(roots)

    def _remove_list(self, held: HeldTree) -> None:
        self._sparse.remove(held.root, held.hole_bytes)
        try:
            self._references.note_dropped(held.root, self._throw_away(self._file_of(held)))
        except OSError:  # a full disk may have no room for another name in the trash
            self._references.require_recount()
            os.unlink(self._file_of(held))

    def withdraw(self, arrival: IncomingTree, *, untouched_since: float) -> None:
        """Forgets an arrival that was rejected before any data came, so that it keeps no objects of other trees."""
        with self._lock, suppress(FileNotFoundError):
            is_idle = not arrival.is_busy and arrival.touched_at <= untouched_since
            if is_idle and self.arriving(arrival.tree.root) is arrival and os.listdir(arrival.folder) == ["tree"]:  # noqa: PTH208
                del self._arrivals[arrival.tree.root]
                self._throw_away(arrival.folder)
                self._forgotten += 1

    @property
    def drops(self) -> int:
        """Increases whenever a tree is dropped or given up."""
        return self._forgotten

    @property
    def has_garbage(self) -> bool:
        """Whether trees may have been dropped whose objects no sweep has deleted yet."""
        return self._swept < self._forgotten or self._references.needs_recount

    def measure(self) -> None:
        """Finds `used_bytes` and empties the trash. Unlike the first `sweep`, it reads no tree."""
        with self._sweeping:
            self._measure()
            self._empty_trash()

    def _measure(self) -> None:
        if not self._is_measured:
            self.content.measure()
            self._is_measured = True

    def recheck(self) -> None:
        """Makes the next sweep read every tree and measure every object, to find what has changed on the disk."""
        self._is_measured = False
        self._references.require_recount()

    def objects_only_in(self, roots: Iterable[str]) -> set[str]:
        """The objects that a sweep would delete if these trees were dropped."""
        with self._sweeping:
            self._references.update()
            return self._references.only_in(roots).difference(*self._awaited())

    def sweep(self, *, abandoned_seconds: float = ABANDONED_SECONDS, keep: Iterable[str] = ()) -> int:
        """Deletes abandoned arrivals, and objects that no tree needs, other than those to `keep`. Returns the bytes of
        the remaining objects. It reads only the trees that were added or dropped since the last sweep."""
        with self._sweeping:
            self._measure()
            self._abandon(time.time() - abandoned_seconds)
            with self._lock:
                self._spared = set()
                awaited = self._awaited()
                forgotten = self._forgotten
            try:
                self._delete_unused(set(keep).union(*awaited, *self._interrupted()))
            except OSError:
                self._references.require_recount()
                raise
            finally:
                with self._lock:
                    self._spared = None
            self._folders.sweep(lambda root: root in self._held or root in self._arrivals)
            self._empty_trash()
            self._loosen_garbage()
            self._swept = forgotten
        return self.used_bytes

    def _awaited(self) -> list[Collection[str]]:
        """The objects of the trees that are on their way."""
        with self._lock:
            return [*self._adding.values(), *(arrival.sizes for arrival in self._arrivals.values())]

    def _interrupted(self) -> Iterator[set[str]]:
        """The objects of each arrival from before a restart."""
        for entry in os.scandir(self._incoming):
            if entry.name not in self._arrivals:
                with suppress(OSError, BadTree):
                    yield _objects_of(decode(_read(f"{entry.path}/tree")))

    def _abandon(self, before: float) -> None:
        for entry in list(os.scandir(self._incoming)):
            with suppress(FileNotFoundError):  # it has just become complete
                newest = max(child.stat().st_mtime for child in (entry, *os.scandir(entry.path)))
                with self._lock:
                    arrival = self._arrivals.get(entry.name)
                    if arrival is not None and (arrival.is_busy or entry.name in self._damaged):
                        continue
                    if (newest if arrival is None else arrival.touched_at) < before:
                        self._arrivals.pop(entry.name, None)
                        self._throw_away(Path(entry.path))

    def _delete_unused(self, kept: set[str]) -> None:
        self._references.update()
        left = iter(self._references.take_unused() | self._replaced_by_loans())
        while some := list(islice(left, _AT_ONCE)):
            with self._lock:
                assert self._spared is not None, "a sweep is under way"
                for id in some:
                    if id in kept or id in self._spared:
                        self._references.note_suspects([id])
                    else:
                        self.content.remove(id, self._throw_away)

    def _replaced_by_loans(self) -> set[str]:
        """The objects whose trees all rely on a loan instead."""
        by_roots: dict[frozenset[str], set[str]] = {}
        for id, loan in self.loans.all().items():
            if not self.content.is_lent(id):
                by_roots.setdefault(frozenset(loan.roots), set()).add(id)
        return {id for roots, ids in by_roots.items() for id in ids & self._references.only_in(roots)}

    def _throw_away(self, path: Path | str) -> str:
        """Moves a path to the trash, which is much faster than deleting it."""
        thrown = f"{self._trash}/{secrets.token_hex(8)}"
        with suppress(FileNotFoundError):
            os.rename(path, thrown)
        return thrown

    def _empty_trash(self) -> None:
        paths = [entry.path for entry in os.scandir(self._trash)]
        with self._lock:  # a list may have just been moved there
            paths = [path for path in paths if not self._references.needs(path)]
        for path in paths:
            delete(Path(path))


def _objects_of(tree: Tree) -> set[str]:
    return set(tree.object_sizes())


def _read(path: str) -> bytes:
    """Takes half the system calls of `Path.read_bytes`."""
    handle = os.open(path, os.O_RDONLY)
    try:
        return read_fully(handle, os.fstat(handle).st_size, 0)
    finally:
        os.close(handle)
