"""Gets the files of an ``hf://`` URL into the store, and downloads only those that no earlier download has.

The input has exactly the files of one commit: the revision is resolved once, and a file is reused only if it has the
checksum that this commit lists. Only trees that were downloaded with the same `UrlAccess` are searched, because knowing
a checksum does not prove the right to read a file.

`remote` calls `HubDownload.run`. It has the subprocess `hub_fetch` list the commit, takes what it can from this node's
trees and then from those of other nodes, and has `hub_fetch` download the rest.

Until all files are there, they form a *partial tree* in the cache, in which each has its `HubFile.id` as its name. That
tree outlasts a failure or a restart, and other nodes can copy it. Trees share their objects, so no file is stored
twice.
"""

from __future__ import annotations

import asyncio
import stat
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from p2p.filestore.freeing.cleaner import size_text
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.remote_fetch import NO_ROOM, shown
from p2p.filestore.storing.cache_entries import CacheEntry
from p2p.filestore.storing.store import Missing, Store
from p2p.filestore.tree_cache import Cached, TreeCache, WantedTree
from p2p.system import disk_space
from p2p.system.tasks import cancel_all
from p2p.transfer.content import CHUNK_BYTES, digest_of
from p2p.transfer.download import Unavailable
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import BadTree, Entry, Tree, tree_of
from p2p.worker.inputs import hub_fetch
from p2p.worker.inputs.hub_listing import (
    ARRIVING,
    FINISHED,
    HUB_ORDER,
    HubFile,
    HubListing,
    checksum_of,
    have_same_files,
)
from p2p.worker.inputs.url_access import UrlAccess
from p2p.worker.inputs.url_download import POLL_SECONDS, DownloadFailed, run_fetcher, scratch_folder

STORE_SECONDS = 10.0  # how often finished files move into the store, where they outlast a crash of the node
USEFUL_SHARE = 0.5  # another node's tree can only be copied whole, so at least this much of it must be needed
MODE = stat.S_IFREG | 0o644


class HubRequest(NamedTuple):
    url: str
    key: str  # in the cache of trees
    shared: bool
    access: UrlAccess
    probe: bool  # see `url_download.download`
    previous_root: str  # of the URL's newest copy on any node, or ""
    related_roots: Sequence[str]  # of other inputs from this repository, on this node


class HubDownload:
    """Use on the event loop. `report` gets what the node is doing."""

    def __init__(self, files: NodeFiles, cache: TreeCache, request: HubRequest, report: Callable[[str], None]) -> None:
        self._files = files
        self._cache = cache
        self._request = request
        self._report = report
        self._name = shown(request.url)
        key = digest_of(f"partial {request.key}".encode()).hex()
        self._partial = WantedTree(key, f"part of input {self._name}", request.shared)

    async def run(self, mark: str) -> tuple[str | None, str]:
        """Returns and raises as `url_download.download` does."""
        async with scratch_folder(self._files) as folder:
            answer = await self._run_fetcher(folder, mark=mark, probe=self._request.probe)
        listing = await self._files.run(HubListing.from_json, answer["listing"])
        new_mark = await self._files.run(listing.mark)
        if have_same_files(new_mark, mark):
            return None, new_mark
        try:
            return await self._collect(listing, answer.get("unchanged_bytes")), new_mark
        except (BadTree, Missing) as error:
            raise DownloadFailed(f"{self._name}: {error}") from None
        except DownloadFailed:
            await self._files.cache_reports.send()  # the next node to try must find the partial tree
            raise

    async def _collect(self, listing: HubListing, unchanged_bytes: int | None) -> str:
        store = self._files.store
        collected = await self._files.run(_CollectedFiles, store, listing, self._partial)
        store.cached.hold(self._partial.key)
        try:
            partial_roots = [cached.root for cached in self._cache.entries(self._partial.key)]
            for root in (*partial_roots, self._request.previous_root, *self._request.related_roots):
                await self._files.run(collected.reuse, root)
            await self._files.run(collected.drop_earlier_partial_trees)
            await self._files.run(self._check_room, collected.missing_bytes())
            if self._request.shared:
                await self._reuse_partial_trees_of_others(collected)
                await self._reuse_previous_copy_of_others(collected, unchanged_bytes)
            if collected.missing():
                await self._download(listing, collected)
            return await self._files.run(collected.complete)
        finally:
            collected.stop.set()  # cancelling this task does not stop its thread
            store.cached.release(self._partial.key)

    def _check_room(self, size: int) -> None:
        """A download may exceed the store's share of the disk, but not the disk. Blocks."""
        with suppress(OSError):
            self._files.make_room(size)
        disk = disk_space.usage(self._files.store.folder)
        if size > disk.free:
            raise DownloadFailed(
                f"{self._name}: it needs {size_text(size)} of disk space, and node {self._files.node} has "
                f"{size_text(disk.free)} free{disk.caveat}. Free some space, or select fewer files, as in "
                "hf://ORG/MODEL/*.safetensors",
                NO_ROOM,
            )

    # -- other nodes ---------------------------------------------------------------------------------------------------

    async def _reuse_partial_trees_of_others(self, collected: _CollectedFiles) -> None:
        for root in await self._offered_partial_roots():
            if (tree := await self._tree_of_others(root)) is None:
                continue
            missing = collected.missing()
            if any(entry.path.decode() in missing for entry in tree.entries):
                useful = sum(entry.size for entry in tree.entries if entry.path.decode() in collected.ids)
                await self._copy_and_reuse(collected, tree, useful)
                await self._files.run(self._files.store.drop, root)

    async def _offered_partial_roots(self) -> list[str]:
        roots: list[str] = []

        def note(cached: Cached) -> bool:
            roots.append(cached.root)
            return False

        await self._cache.copy(self._partial._replace(accept=note), self._files.ensure, if_single=False)
        return roots

    async def _reuse_previous_copy_of_others(self, collected: _CollectedFiles, unchanged_bytes: int | None) -> None:
        if collected.missing() and (tree := await self._tree_of_others(self._request.previous_root)) is not None:
            await self._copy_and_reuse(collected, tree, tree.size if unchanged_bytes is None else unchanged_bytes)

    async def _tree_of_others(self, root: str) -> Tree | None:
        """None if this node has the tree, or if no live node has."""
        if root and not self._files.store.has(root) and await self._files.is_on_a_node(root):
            with suppress(Unavailable):
                return await self._files.listed_anywhere(root)
        return None

    async def _copy_and_reuse(self, collected: _CollectedFiles, tree: Tree, useful_bytes: int) -> None:
        """After a failure, the files come from the hub."""
        if useful_bytes < USEFUL_SHARE * tree.size:
            return
        with suppress(Unavailable, OSError):
            await self._files.run(self._check_room, collected.missing_bytes() + tree.size - useful_bytes)
            self._report(f"copying part of its input {self._name} from another node")
            await self._files.ensure(tree.root)
            self._report(f"checking its input {self._name}")
            await self._files.run(collected.reuse, tree.root)

    # -- the hub -------------------------------------------------------------------------------------------------------

    async def _download(self, listing: HubListing, collected: _CollectedFiles) -> None:
        rest = listing._replace(files=list(collected.missing().values()))
        async with scratch_folder(self._files) as folder:
            await self._files.run((folder / FINISHED).mkdir)
            fetching = asyncio.create_task(self._run_fetcher(folder, listing=rest), name="hub-download")
            try:
                await self._watch(fetching, folder, collected)
                self._report(f"storing its input {self._name}")
            finally:
                await cancel_all([fetching])
                await self._files.run(collected.take, folder / FINISHED)

    async def _watch(self, fetching: asyncio.Task[Any], folder: Path, collected: _CollectedFiles) -> None:
        size = size_text(collected.missing_bytes())
        stored_at = time.monotonic()
        while not fetching.done():
            if await self._files.run(_has_started, folder):
                self._report(f"downloading {self._name} ({size})")
            if time.monotonic() - stored_at >= STORE_SECONDS:
                await self._files.run(collected.take, folder / FINISHED)
                stored_at = time.monotonic()
            await asyncio.wait([fetching], timeout=POLL_SECONDS)
        fetching.result()

    async def _run_fetcher(self, folder: Path, **order: object) -> dict[str, Any]:
        request = self._request
        order["url"] = request.url
        return await run_fetcher(
            self._files, hub_fetch.__name__, folder / HUB_ORDER, order, request.url, request.access
        )


def _has_started(folder: Path) -> bool:
    """The library creates a file's folder when the hub has granted access to the file."""
    return (folder / ARRIVING).exists()


class _CollectedFiles:
    """Collects the files of one listing in the store, from earlier trees and from a download. `partial` describes the
    cache entry of the partial tree. Blocks; thread-safe."""

    def __init__(self, store: Store, listing: HubListing, partial: WantedTree) -> None:
        self._store = store
        self._listing = listing
        self._partial = partial
        self._missing = {file.id: file for file in listing.files}
        self.ids = frozenset(self._missing)
        self._entries: dict[str, Entry] = {}  # by id
        self._root = ""  # of the partial tree
        self._lock = threading.Lock()
        self.stop = threading.Event()  # ends `reuse` early

    def missing(self) -> dict[str, HubFile]:
        """By id. Does not block."""
        return self._missing.copy()

    def missing_bytes(self) -> int:
        return sum(file.size for file in self.missing().values())

    def reuse(self, root: str) -> None:
        """Takes the files of a tree in the store whose content has a checksum of the listing."""
        with self._lock, suppress(Missing), self._store.using(root) as tree:
            ids = {file.checksum: id for id, file in self._missing.items()}
            kinds = {(file.size, bool(file.sha256)) for file in self._missing.values()}
            found: dict[str, Entry] = {}
            for entry in tree.entries:
                checksums = [self._checksum(entry, is_lfs) for is_lfs in (True, False) if (entry.size, is_lfs) in kinds]
                if self.stop.is_set():
                    return
                matches = {ids[checksum]: entry for checksum in checksums if checksum in ids}
                if checksums and entry.size and not matches and not self._store.is_sound(entry.object):
                    self._store.lose([entry.object])  # otherwise the store would keep it in place of the download
                found |= matches
            self._keep(found, {})

    def take(self, folder: Path) -> None:
        """Moves the finished downloads from a folder into the store."""
        with self._lock:
            scanned = scan(folder)
            found = {entry.path.decode(): entry for entry in scanned.tree.entries}
            self._keep(found, scanned.files)
            for id in found:
                (folder / id).unlink()

    def complete(self) -> str:
        """Stores the input's tree in place of the partial one, and returns its root. Raises BadTree and Missing."""
        with self._lock:
            paths = {self._listing.path_in_input(file): self._entries[file.id] for file in self._listing.files}
            tree = self._add(paths, {})
            self._root = ""
        self.drop_earlier_partial_trees()
        return tree.root

    def drop_earlier_partial_trees(self) -> None:
        for entry in self._store.cached.of_key(self._partial.key):
            if entry.root != self._root:
                self._drop(entry)

    def _keep(self, found: Mapping[str, Entry], sources: Mapping[str, Path]) -> None:
        if not found:
            return
        previous = self._root
        self._root = self._add({**self._entries, **found}, sources).root
        self._store.cached.use(self._cache_entry(self._root))
        if previous not in ("", self._root):
            self._drop(self._cache_entry(previous))
        self._entries.update(found)
        self._missing = {id: file for id, file in self._missing.items() if id not in found}

    def _add(self, entries: Mapping[str, Entry], sources: Mapping[str, Path]) -> Tree:
        tree = tree_of(entry._replace(path=path.encode(), mode=MODE) for path, entry in entries.items())
        try:
            self._store.add(tree, sources, link=True)
        except KeyError:
            raise Missing("a file that was already stored is damaged on this disk") from None
        return tree

    def _cache_entry(self, root: str) -> CacheEntry:
        return CacheEntry(self._partial.key, root, b"", self._partial.label, self._partial.shared)

    def _drop(self, entry: CacheEntry) -> None:
        self._store.cached.remove(entry)
        self._store.drop(entry.root)

    def _checksum(self, entry: Entry, is_lfs: bool) -> str:
        """Empty if the content cannot be read."""
        try:
            return checksum_of(self._chunks(entry), entry.size, is_lfs=is_lfs)
        except OSError:
            return ""

    def _chunks(self, entry: Entry) -> Iterator[bytes]:
        for offset in range(0, entry.size, CHUNK_BYTES):
            if self.stop.is_set():
                return
            yield self._store.read_object(entry.object, min(CHUNK_BYTES, entry.size - offset), offset)
