"""A node's trees on disk. Blocks; thread-safe.

::

    objects/ab/cdef…         a file's immutable content, by id
    packs/NAME               thousands of small objects that have just arrived (`objects`)
    loans/ID                 the record of a job's own file that serves as an object (`loans`)
    trees/ROOT.BYTES.FILES   a tree whose objects are all present; its mtime is its last use
    incoming/ROOT/           an arriving tree, and its complete or partial objects
    folders/ROOT/            a tree as a folder, the lower layer of overlays (`shared_folder`)
    cache/ID                 an entry of the cache of trees (`cache_entries`), which keeps its tree here
    downloads/               URLs that are being downloaded (`remote_fetch`)
    staging/                 files of a snapshot that is being taken (`p2p.worker.snapshots.storing.capture`)
    ready/                   private copies of objects, for a job that may move here (`ready_copies`)
    trash/                   files that are being deleted

Files get their final names only once they are durable, so a crash leaves complete trees and resumable arrivals.
`keeper` decides which trees to delete.
"""

from __future__ import annotations

import errno
import logging
import os
import secrets
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from p2p.filestore.cache_entries import CacheEntries
from p2p.filestore.flush import sync_all
from p2p.filestore.loans import LARGE_BYTES
from p2p.filestore.objects import ObjectFiles
from p2p.filestore.ready_copies import ReadyCopies
from p2p.filestore.shared_folder import SharedFolders
from p2p.runner.confinement.behalf import by_node
from p2p.transfer.content import CHUNK_BYTES, chunk_length, digest_of, digests_of, object_id, read_fully
from p2p.transfer.durable import delete, write_behind
from p2p.transfer.incoming import BadPart, Incoming, Missing
from p2p.transfer.packs import Place
from p2p.transfer.parts import Part
from p2p.transfer.tree import ROOT, BadTree, Entry, Tree, decode

__all__ = ["BadPart", "Held", "Incoming", "Missing", "Store"]

log = logging.getLogger(__name__)

ABANDONED_SECONDS = 3600.0  # an arrival without progress for this long is deleted
DECODED_ENTRIES = range(1_000, 150_000)  # of the trees that stay decoded in memory, each and in total
_AT_ONCE = 200  # objects removed per lock acquisition
_FICLONE = 0x40049409  # ioctl: share the blocks of another file, on btrfs, XFS and others


class Held(NamedTuple):
    """A complete tree in the store."""

    root: str
    size: int  # bytes of its files
    files: int
    used_at: float  # unix seconds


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
        self.ready = ReadyCopies(folder / "ready", self._write_object)
        self._held: dict[str, Held] = {}
        self._decoded: dict[str, Tree] = {}  # large trees, least recently used first
        self._arrivals: dict[str, Incoming] = {}
        self._spared: set[str] | None = None  # objects of trees that have begun to arrive during a sweep
        self._busy: Counter[str] = Counter()  # roots that are being read
        self._leaving: Counter[str] = Counter()  # see `drop_if`
        self._clones = True  # whether this file system can share blocks, as far as is known
        self.losses = 0  # how often damaged objects were deleted
        self.lost: set[str] = set()  # trees that were dropped as corrupt
        self._damaged: set[Incoming] = set()  # their arrivals
        self._forgotten = self._swept = 0  # trees that were dropped, and how many of them a sweep has seen
        self.used_bytes = 0  # by objects; known from the first `sweep` on
        for entry in os.scandir(self._trees):
            root, _, rest = entry.name.partition(".")
            size, _, files = rest.partition(".")
            if ROOT.fullmatch(root) and size.isdigit() and files.isdigit():
                self._held[root] = Held(root, int(size), int(files), entry.stat().st_mtime)
        if self.content.unreadable:
            self._lose_unreadable_packs()
        if self.loans or self.loans.lapsed:
            self._resume_loans()

    # -- lookup --------------------------------------------------------------------------------------------------------

    def has(self, root: str) -> bool:
        return root in self._held

    def find(self, root: str) -> Held | None:
        return self._held.get(root)

    def held(self) -> list[Held]:
        return list(self._held.values())

    def tree(self, root: str) -> Tree:
        """A complete tree. Raises Missing, and OSError if it cannot be read now."""
        held = self._held.get(root)
        if held is None:
            raise Missing(f"this node has no files {root[:12]}")
        try:
            raw = self._file_of(held).read_bytes()
            if digest_of(raw).hex() != root:
                raise BadTree("it is damaged")
            return self._decoded.get(root) or decode(raw)
        except (OSError, BadTree) as error:
            if isinstance(error, OSError) and error.errno not in (errno.ENOENT, errno.EIO):
                raise  # for example too many open files, which does not mean corruption
            if self.has(root):
                log.warning("files %s: their list cannot be read: %s", root[:12], error)
                self._forget([root])
                self.lost.add(root)
            raise Missing(f"the list of the files {root[:12]} cannot be read here any more: {error}") from None

    @contextmanager
    def using(self, root: str) -> Iterator[Tree]:
        """Protects a tree from deletion, and marks it as used. Raises Missing."""
        with self._lock:
            self._busy[root] += 1
        try:
            tree = self.tree(root)
            self.touch(root)
            self._keep_decoded(tree)
            yield tree
        finally:
            with self._lock:
                self._busy[root] -= 1
                if not self._busy[root]:
                    del self._busy[root]

    def _keep_decoded(self, tree: Tree) -> None:
        """Every job with an environment uses its tree, and decoding 20,000 entries takes 0.1 s."""
        if len(tree.entries) in DECODED_ENTRIES:
            with self._lock:
                self._decoded.pop(tree.root, None)
                self._decoded[tree.root] = tree
                while sum(len(one.entries) for one in self._decoded.values()) not in DECODED_ENTRIES:
                    del self._decoded[next(iter(self._decoded))]

    def touch(self, root: str) -> None:
        """Marks the tree as used."""
        with self._lock, suppress(OSError, KeyError):
            held = self._held[root]
            os.utime(self._file_of(held))
            self._held[root] = held._replace(used_at=time.time())

    def _file_of(self, held: Held) -> Path:
        return self._trees / f"{held.root}.{held.size}.{held.files}"

    def has_object(self, id: str, size: int) -> bool:
        return self.content.size(id) == size or id in self.loans

    def lacking(self, sizes: Mapping[str, int], root: str = "") -> list[str]:
        """A loan counts only if the tree `root` relies on it."""
        lent = self.loans.of(root)
        return [id for id in self.content.lacking(sizes) if id not in lent]

    def objects(self, after: str = "") -> Iterator[tuple[str, int]]:
        """Yields (id, size) for the objects after `after`, in order of id."""
        return self.content.listing(after)

    # -- adding trees --------------------------------------------------------------------------------------------------

    def receive(self, tree: Tree) -> Incoming:
        """Starts or resumes a tree's arrival. Several callers may write its parts concurrently."""
        with self._lock:
            arrival = self._arrivals.get(tree.root)
            if arrival is None:
                arrival = self._arrivals[tree.root] = Incoming(self, tree, self._incoming / tree.root)
                if self._spared is not None:
                    self._spared.update(arrival.sizes)
            arrival.touched_at = time.time()
        arrival.prepare()
        return arrival

    def arriving(self, root: str) -> Incoming | None:
        return self._arrivals.get(root)

    def arrivals(self) -> list[Incoming]:
        return list(self._arrivals.values())

    def add(self, tree: Tree, files: Mapping[str, Path], *, link: bool, keep_writable: bool = False) -> None:
        """Adds a tree from local `files`, by object id. Raises BadPart if one has changed since it was hashed.

        With `link` the files are hard-linked instead of copied, so they become read-only and must not change. The tree
        relies on the loans of objects that are not among the `files`. `keep_writable` is for files that an overlay
        shows, since it takes its permissions from them.
        """
        for entry in self._lent(tree):
            if entry.object in files:
                self.own(entry, files[entry.object] if link else None)
        try:
            while not self.has(tree.root):
                self.loans.rely(tree.root, (entry.object for entry in self._lent(tree)))
                arrival = self.receive(tree)
                arrival.keeps_writable |= keep_writable
                for id in arrival.missing_objects():
                    arrival.take(id, files[id], link=link)
                with suppress(Missing):  # an object was just found corrupt
                    arrival.finish()
        finally:
            if not self.has(tree.root):
                self.loans.release([tree.root])
        self.touch(tree.root)

    def add_whole(self, trees: Sequence[tuple[Tree, Mapping[str, bytes | memoryview]]]) -> None:
        """Durably adds trees whose contents are in memory, by object id. Objects that the store has may be left out.

        One tree's failure does not affect the others. The first BadPart, Missing or OSError is raised at the end, and
        `has` tells which trees were added.
        """
        errors: list[Exception] = []
        for tree, contents in trees:
            try:
                if not self.has(tree.root):
                    arrival = self.receive(tree)
                    for id in contents.keys() & arrival.missing_objects():
                        arrival.write_all(list(arrival.parts.of_objects([id])), contents[id])
                    arrival.finish()
                self.touch(tree.root)
            except (BadPart, Missing, OSError) as error:
                errors.append(error)
        if errors:
            raise errors[0]

    def complete(self, arrivals: Mapping[Incoming, Collection[str]], losses: int) -> bool:
        """Moves each arrival's objects, and then its tree, to their final names.

        Returns False if an object was lost since `losses` was read. The caller must then check its objects again.
        """
        waiting = {id: arrival for arrival, objects in arrivals.items() for id in objects}
        files = {id: f"{arrival.folder}/{id}" for id, arrival in waiting.items()}
        packs = {pack: places for arrival in arrivals for pack, places in arrival.packs.seal().items()}
        sync_all([*files.values(), *packs, *(arrival.folder / "tree" for arrival in arrivals)], self.folder)
        entries = (entry for arrival in arrivals for entry in arrival.tree.entries)
        executable = {entry.object for entry in entries if entry.mode & 0o111 and entry.is_file}
        write = 0o200 if any(arrival.keeps_writable for arrival in arrivals) else 0
        for id, path in files.items():
            os.chmod(path, (0o555 if id in executable else 0o444) | write)  # noqa: PTH101
        for id in executable.difference(waiting):
            with suppress(OSError):  # another tree stored it without that permission
                os.chmod(self.content.name(id), 0o555 | write)  # noqa: PTH101, S103
        for arrival in arrivals:
            arrival.release_packs()
        self.content.add_packs(packs)
        self.content.add(files)
        self.used_bytes += sum(arrival.sizes[id] for id, arrival in waiting.items())
        self.used_bytes += sum(place.length for places in packs.values() for place in places.values())
        with self._lock:
            if self.losses != losses:
                return False
            leftovers = [self._publish(arrival) for arrival in arrivals]
        sync_all([self._trees], self._trees)
        for folder in leftovers:
            delete(folder)
        return True

    def _publish(self, arrival: Incoming) -> Path:
        """Makes an arrival a tree of the store, and returns its folder for deletion."""
        tree, folder = arrival.tree, arrival.folder
        held = Held(tree.root, tree.size, tree.files, time.time())
        os.utime(folder / "tree")
        (folder / "tree").replace(self._file_of(held))
        self._held[tree.root] = held
        self._arrivals.pop(tree.root, None)
        self.lost.discard(tree.root)
        self._keep_decoded(tree)
        return self._throw_away(folder)

    # -- reading -------------------------------------------------------------------------------------------------------

    def read_object(self, id: str, length: int, offset: int = 0) -> bytes:
        """Up to `length` bytes of an object, unverified. Raises OSError."""
        return self.content.read([(id, offset, length)])[0]

    def read_part(self, part: Part) -> bytes | None:
        """None if the part is damaged. Raises OSError."""
        data = self.read_object(part.object, part.length, part.offset)
        return data if digest_of(data) == part.digest else None

    def object_path(self, id: str) -> Path:
        """The object's own file. A packed object gets one first, so `read_object` is much faster for small ones."""
        self.loosen(self.content.packs_of([id]))
        return Path(self.content.name(id))

    def copy_object(self, entry: Entry, target: Path) -> None:
        """Writes a file to the new path `target`, with the rights of the job for which the thread works (`behalf`).
        Raises Missing, and drops its trees, if the object is lost."""
        if not self.ready.give(entry, target):
            self._write_object(entry, target)

    def _open_object(self, id: str) -> tuple[int, Place | None]:
        try:
            return self.content.open(id)
        except FileNotFoundError:
            self.lose([id])
            raise Missing(f"the content {id[:12]} is gone") from None

    def _write_object(self, entry: Entry, target: Path) -> None:
        source, place = by_node(self._open_object, entry.object) if entry.size else (-1, None)
        try:
            into = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            try:
                is_cloned = bool(entry.size) and place is None and self._clone(source, into)
                if not _copy(source, place.offset if place else 0, into, entry, cloned=is_cloned):
                    by_node(self.lose, [entry.object])
                    raise Missing(f"the content {entry.object[:12]} is damaged on this disk")
                os.fchmod(into, entry.mode & 0o777)
            finally:
                os.close(into)
        finally:
            if source >= 0:
                os.close(source)

    def clone_object(self, entry: Entry, target: Path) -> bool:
        """Creates `target` as a reflink of a file's content, without reading or verifying it. Returns False, and
        creates nothing, if that is not possible."""
        return not self.content.is_packed(entry.object) and self._clone_file_of(entry, target)

    def can_clone(self, entry: Entry, folder: Path) -> bool:
        """Whether files in `folder` can share blocks with the store. The test uses the content of `entry`."""
        test = folder / secrets.token_hex(8)
        try:
            return self._clone_file_of(entry, test)
        finally:
            test.unlink(missing_ok=True)

    def _clone_file_of(self, entry: Entry, target: Path) -> bool:
        if not self._clones or by_node(self.content.size, entry.object) != entry.size:
            return False
        source = os.fdopen(by_node(self.content.open, entry.object)[0], "rb")
        with source, target.open("xb") as into:
            if self._clone(source.fileno(), into.fileno()):
                os.fchmod(into.fileno(), entry.mode & 0o777)
                return True
        target.unlink()
        return False

    def _clone(self, source: int, into: int) -> bool:
        """Makes a reflink if the file system supports it."""
        if not self._clones:
            return False
        import fcntl

        try:
            fcntl.ioctl(into, _FICLONE, source)
        except OSError as error:
            if error.errno != errno.EXDEV:
                self._clones = False
            return False
        return True

    def shared_folder(self, tree: Tree) -> Path:
        """The tree as a folder of hard links to the objects. Jobs must see it only through an overlay. Entries that
        have changed are made again. Raises Missing if an object is gone or damaged."""
        if (lent := self._lent(tree)) and not self.content.has_room(sum(entry.size for entry in lent), len(lent)):
            raise OSError(errno.ENOSPC, "there is no room to copy the files of a running job")
        for entry in lent:
            self.own(entry)
        return self._folders.get(tree)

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
                self._write_object(entry, draft)
            draft.chmod(0o555 if entry.mode & 0o111 else 0o444)
            sync_all([draft], self.folder)
            with self._sweeping:
                self.content.add({id: str(draft)})
                self.used_bytes += entry.size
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

    # -- corruption ----------------------------------------------------------------------------------------------------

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
        digests = b""
        try:
            for size, digest in self.content.chunks(id):
                digests += digest
                yield size, True
        except OSError as error:
            if error.errno not in (errno.EIO, errno.ENOENT):
                raise  # for example too many open files
            digests = b""  # the disk cannot read it
        yield 0, object_id(digests) == id

    def lose(self, ids: Collection[str]) -> None:
        """Deletes corrupt objects, and turns the trees that contain them back into arrivals."""
        self.recall(lent := list(filter(self.content.is_lent, ids)))  # the program has moved on
        if not (ids := [id for id in ids if id not in lent]):
            return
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
                    self._folders.doubt(root)
            with self._lock:
                if self._held.keys() - looked.keys():
                    continue  # another tree arrived meanwhile
                self.losses += 1
                hit = [tree for root, tree in looked.items() if tree is not None and root in self._held]
                self._forget([tree.root for tree in hit])
                self.lost.update(tree.root for tree in hit)
                for id in ids:
                    self.content.forget(id)
                    Path(self.content.name(id)).unlink(missing_ok=True)
            break
        log.warning("%d files are damaged on this disk, and %d trees have them", len(ids), len(hit))
        for tree in hit:
            self._damaged.add(self.receive(tree))
        self._loosen_garbage()

    def restore(self) -> bool:
        """Completes the damaged trees whose lost objects have since arrived with other trees, and returns whether there
        were any. No other node may have such a tree, so fetching it would fail."""
        restored = False
        for arrival in list(self._damaged):
            root, lacking = arrival.tree.root, arrival.missing_objects()
            if self.arriving(root) is not arrival:  # it is complete, or was abandoned
                self._damaged.discard(arrival)
            elif not self.lacking({id: arrival.sizes[id] for id in lacking}):
                try:
                    for id in lacking:
                        arrival.take(id, self.object_path(id), link=True)
                    arrival.finish()
                    restored = True
                except (Missing, BadPart, OSError) as error:
                    log.warning("files %s: cannot restore them yet: %s", root[:12], error)
        return restored

    # -- deletion ------------------------------------------------------------------------------------------------------

    def drop(self, root: str, *, unused_since: float = float("inf")) -> bool:
        """Forgets a tree, unless it is cached, is being read or was used after that time. `sweep` frees its space."""
        with self._lock:
            held = self._held.get(root)
            if held is None or root in self._busy or held.used_at > unused_since or self.cached.has_root(root):
                return False
            self._forget([root])
            return True

    def drop_if(self, root: str, is_elsewhere: Callable[[], bool]) -> bool:
        """As `drop`, if another node `keeps` the tree. This node does not while it asks, so of two nodes that ask each
        other, at least one still has it afterwards."""
        with self._lock:
            self._leaving[root] += 1
        try:
            return is_elsewhere() and self.drop(root)
        finally:
            with self._lock:
                self._leaving -= Counter([root])

    def keeps(self, root: str) -> bool:
        """Whether other nodes may count on this node's copy of a tree."""
        return root not in self._leaving and not self.loans.of(root) and self.has(root)

    def _forget(self, roots: Collection[str]) -> None:
        with self._lock:
            for root in roots:
                held = self._held.pop(root, None)
                self._decoded.pop(root, None)
                if held is not None:
                    self._file_of(held).unlink(missing_ok=True)
                    self._forgotten += 1
            sync_all([self._trees], self._trees)  # before any of their objects is deleted
            self.loans.release(roots)

    def withdraw(self, arrival: Incoming, *, untouched_since: float) -> None:
        """Forgets an arrival that was rejected before any data came, so that it keeps no objects of other trees."""
        with self._lock, suppress(FileNotFoundError):
            is_idle = not arrival.is_busy and arrival.touched_at <= untouched_since
            if is_idle and self.arriving(arrival.tree.root) is arrival and os.listdir(arrival.folder) == ["tree"]:  # noqa: PTH208
                del self._arrivals[arrival.tree.root]
                self._throw_away(arrival.folder)
                self._forgotten += 1

    @property
    def drops(self) -> int:
        """Increases whenever a tree is dropped."""
        return self._forgotten

    @property
    def has_garbage(self) -> bool:
        """Whether trees were dropped whose objects no sweep has deleted yet."""
        return self._swept < self._forgotten

    def sweep(self, *, abandoned_seconds: float = ABANDONED_SECONDS, keep: Iterable[str] = ()) -> int:
        """Deletes abandoned arrivals, and objects that no tree needs, other than those to `keep`. Returns the bytes of
        the remaining objects."""
        with self._sweeping:
            self._abandon(time.time() - abandoned_seconds)
            with self._lock:
                self._spared = set()
                roots, arrivals, forgotten = list(self._held), dict(self._arrivals), self._forgotten
            try:
                named = set(keep)
                for root in roots:
                    with suppress(Missing):
                        named |= _objects_of(self.tree(root)) - self.loans.of(root)
                for arrival in arrivals.values():
                    named.update(arrival.sizes)
                for entry in os.scandir(self._incoming):
                    if entry.name not in arrivals:  # from before a restart
                        with suppress(OSError, BadTree):
                            named |= _objects_of(decode(Path(entry.path, "tree").read_bytes()))
                self.used_bytes = self._delete_but(named)
            finally:
                self._spared = None
            self._folders.sweep(lambda root: root in self._held or root in self._arrivals)
            for entry in os.scandir(self._trash):
                delete(Path(entry.path))
            self._loosen_garbage()
            self._swept = forgotten
        return self.used_bytes

    def _abandon(self, before: float) -> None:
        for entry in list(os.scandir(self._incoming)):
            with suppress(FileNotFoundError):  # it has just become complete
                newest = max(one.stat().st_mtime for one in (entry, *os.scandir(entry.path)))
                with self._lock:
                    arrival = self._arrivals.get(entry.name)
                    if arrival is not None and (arrival.is_busy or arrival.touched_at >= before):
                        continue
                    is_known = arrival is not None and arrival not in self._damaged  # then `touched_at` decides
                    if is_known or newest < (time.time() - ABANDONED_SECONDS if arrival else before):
                        self._arrivals.pop(entry.name, None)
                        self._throw_away(Path(entry.path))

    def _delete_but(self, named: set[str]) -> int:
        """Deletes all other objects; returns the bytes of what is left."""
        used = 0
        unnamed: list[tuple[str, int]] = []
        for id, size in self.objects():
            if id in named:
                used += size
            else:
                unnamed.append((id, size))
        left = iter(unnamed)
        while some := list(islice(left, _AT_ONCE)):
            with self._lock:
                assert self._spared is not None, "a sweep is under way"
                for id, size in some:
                    if id in self._spared:
                        used += size
                    else:
                        self.content.forget(id)
                        self._throw_away(Path(self.content.name(id)))
        return used

    def _throw_away(self, path: Path) -> Path:
        """Moves a path to the trash, which is much faster than deleting it."""
        thrown = self._trash / secrets.token_hex(8)
        with suppress(FileNotFoundError):
            path.rename(thrown)
        return thrown


def _objects_of(tree: Tree) -> set[str]:
    return {entry.object for entry in tree.entries if entry.is_file and entry.size}


def _copy(source: int, start: int, into: int, entry: Entry, *, cloned: bool) -> bool:
    """Verifies the object at `start`, and copies it unless it is `cloned`. Returns whether it is intact."""
    for number, digest in enumerate(digests_of(entry.content)):
        data = read_fully(source, chunk_length(entry.size, number), start + number * CHUNK_BYTES)
        if digest_of(data) != digest:
            return False
        while data and not cloned:
            data = data[os.write(into, data) :]
        if not cloned:
            write_behind(into, number * CHUNK_BYTES, chunk_length(entry.size, number))
    return True
