"""Stores a copy of the queue and the trees that it names in a backup. Blocks."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import compress
from typing import Protocol

from coordination.http.link import Address, LinkBroken, LinkRefused, Links
from coordination.retries import BACKOFF
from p2p.filestore.backup.archive import BackupArchive, BadObject, chunk_key, tree_key
from p2p.filestore.backup.parallel import in_parallel
from p2p.transfer.content import digest_of, digests_of
from p2p.transfer.download import BATCH_SPANS, MOST_BATCH_BYTES, TRIES, Stopped, Unavailable, fetch_tree
from p2p.transfer.parts import FileChunk, Parts, batches, ranges
from p2p.transfer.sending.scan import Scanned
from p2p.transfer.sparse_body import SPARSE, PartsResponse
from p2p.transfer.tree import Tree

STATE, TREE_LIST = "state.db", "trees.txt"  # the files in a copy of the queue
PARALLEL_TREES = 4
BATCH_BYTES = MOST_BATCH_BYTES // 2  # held in memory for each tree
SMALL_BYTES, SAMPLE = 64 << 10, 16  # see `Saver._probably_new`


class BackupSource(Protocol):
    """Where trees are read from. Both methods raise Unavailable."""

    def tree(self, root: str) -> Tree: ...

    def read(self, root: str, parts: Parts, numbers: list[int]) -> list[bytes]:
        """Return the verified content of these parts."""


class _Corrupt(LinkBroken):
    """A part does not have its digest."""


class NodeSource:
    """The trees of a cluster, through one node. That node relays requests for trees that it does not have."""

    def __init__(self, node: Address, links: Links) -> None:
        self._node, self._links = node, links

    def tree(self, root: str) -> Tree:
        return fetch_tree(root, [self._node], self._links)

    def read(self, root: str, parts: Parts, numbers: list[int]) -> list[bytes]:
        def is_transient(error: Exception) -> bool:
            return error.status >= 500 if isinstance(error, LinkRefused) else isinstance(error, LinkBroken)

        def read() -> list[bytes]:
            try:
                return self._read(root, parts, numbers)
            except _Corrupt:
                with suppress(LinkBroken, LinkRefused), self._links.to(self._node) as link:
                    link.post(f"/trees/{root}/verify")  # the node drops its copy, and relays the next request
                raise

        try:
            return BACKOFF.retry(read, on=is_transient, tries=TRIES, sleep=self._links.wait)
        except (LinkBroken, LinkRefused) as error:
            raise Unavailable(str(error)) from None

    def _read(self, root: str, parts: Parts, numbers: list[int]) -> list[bytes]:
        chunks = []
        node = replace(self._node, headers={**self._node.headers, SPARSE: "1"})
        with self._links.to(node) as link, link.get(f"/trees/{root}/parts?parts={ranges(numbers)}") as response:
            body = PartsResponse(response, sum(parts.lengths[number] for number in numbers))
            for number in numbers:
                chunk = body.read(parts.lengths[number])
                if digest_of(chunk) != parts[number].digest:
                    raise _Corrupt(f"a node's copy is corrupt; check it with POST /trees/{root}/verify?node=NODE")
                chunks.append(chunk)
        return chunks


class FolderSource:
    """One tree in a local folder."""

    def __init__(self, folder: Scanned) -> None:
        self._folder = folder

    def tree(self, root: str) -> Tree:
        return self._folder.tree

    def read(self, root: str, parts: Parts, numbers: list[int]) -> list[bytes]:
        return [self._read(parts[number]) for number in numbers]

    def _read(self, part: FileChunk) -> bytes:
        path = self._folder.files[part.object]
        if (data := part.read_from(path)) is None:
            raise Unavailable(f"{path} changed while it was read")
        return data


class Saver:
    """Uploads what the backup lacks. With `verify`, objects that exist are read too, and replaced if they are corrupt.
    Methods raise BucketError, and Stopped after `links` were ended."""

    def __init__(
        self,
        archive: BackupArchive,
        links: Links,
        *,
        verify: bool = False,
        on_bytes: Callable[[int], None] = lambda size: None,
    ) -> None:
        self._archive, self._links, self._verify, self._on_bytes = archive, links, verify, on_bytes
        self._lock = threading.Lock()
        self.uploaded_bytes = 0
        self.repaired: list[str] = []  # what was wrong with each object that was replaced

    def save_all(self, source: BackupSource, roots: Iterable[str], saved: set[str]) -> Iterator[tuple[str, str]]:
        """Save trees. `saved` has the roots that the backup already lists. Yield the root of each tree that needed
        work, with the reason why it could not be saved, or ""."""

        def save(root: str) -> tuple[str, str]:
            try:
                self.save(source, root, listed=root in saved)
            except Unavailable as error:
                return root, str(error)
            return root, ""

        return in_parallel(save, (root for root in roots if self._verify or root not in saved), PARALLEL_TREES)

    def save(self, source: BackupSource, root: str, *, listed: bool = False) -> None:
        """Save one tree. `listed`: the backup should have all of it already. Raises Unavailable."""
        self._check_stopped()
        tree, problems = None, list[str]()
        if listed:
            try:
                tree = self._archive.tree(root)
            except BadObject as error:
                problems.append(str(error))
        needs_list = tree is None
        try:
            tree = tree or source.tree(root)
            parts = Parts(tree)
            distinct = _distinct(parts)
            new = set() if listed or self._verify else self._probably_new(parts, distinct)
            others = [number for number in distinct if number not in new]
            checked = list(in_parallel(self._problem_with, (parts[number] for number in others)))
            problems += filter(None, checked) if listed else ()
            lacking = sorted(new.union(compress(others, checked)))
            for batch in batches(parts, lacking, size=BATCH_BYTES, spans=BATCH_SPANS):
                keys = [chunk_key(parts[number].digest) for number in batch]
                list(in_parallel(self._put, zip(keys, source.read(root, parts, batch), strict=True)))
        except Unavailable as error:
            raise Unavailable("; ".join([*problems[:3], str(error)])) from None
        if needs_list:
            self._put((tree_key(root), tree.raw))
        self.repaired += problems

    def _probably_new(self, parts: Parts, numbers: list[int]) -> set[int]:
        """Return the small parts if the backup has none of a sample of them. Checking for a small part costs as much as
        uploading it, so they are uploaded unchecked."""
        small = [number for number in numbers if parts.lengths[number] <= SMALL_BYTES]
        if len(small) < 2 * SAMPLE:
            return set()
        sample = (parts[small[n * len(small) // SAMPLE]] for n in range(SAMPLE))
        return set(small) if all(list(in_parallel(self._problem_with, sample))) else set()

    def _problem_with(self, part: FileChunk) -> str:
        self._check_stopped()
        if not self._verify:
            key = chunk_key(part.digest)
            return "" if self._archive.bucket.has(key) else f"{key} is missing"
        try:
            self._archive.chunk(part.digest)
        except BadObject as error:
            return str(error)
        return ""

    def _put(self, item: tuple[str, bytes]) -> None:
        self._check_stopped()
        self._archive.bucket.put(*item)
        with self._lock:
            self.uploaded_bytes += len(item[1])
            self._on_bytes(len(item[1]))

    def _check_stopped(self) -> None:
        if self._links.ended:
            raise Stopped


def _distinct(parts: Parts) -> list[int]:
    """The first part with each digest. The chunk of zeros is among them, because `restore` reads it for the queue."""
    numbers = list(parts.to_copy())
    if len(numbers) < len(parts):
        first_zeros = next(position for position, number in enumerate(numbers) if number != position)
        numbers.insert(first_zeros, first_zeros)
    return sorted({parts[number].digest: number for number in reversed(numbers)}.values())


def named_trees(archive: BackupArchive, queue: str) -> dict[str, str]:
    """Return the description of each tree that a saved copy of the queue names, by root. Raises BadObject."""
    (entry,) = (entry for entry in archive.tree(queue).entries if entry.path == TREE_LIST.encode())
    text = b"".join(map(archive.chunk, digests_of(entry.content))).decode()
    return {line[:64]: line[65:] for line in text.split("\n") if line}
