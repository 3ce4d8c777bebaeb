"""The layout of a backup, which is also that of the cluster's archive (docs/operating/backup.md). Blocks; thread-safe.

::

    backup.json                 the format version, and the cluster that may write here
    chunks/ab/DIGEST            at most 4 MiB of a file, by its digest
    trees/ROOT                  the file list of a tree; written after all of its chunks
    manifests/NUMBER-TIME.json  one point in time; written after all of its trees

Everything that is read is verified against its digest.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from p2p.filestore.backup.bucket import Bucket, BucketError
from p2p.filestore.backup.parallel import in_parallel
from p2p.transfer.content import digest_of
from p2p.transfer.incoming import IncomingTree
from p2p.transfer.tree import ROOT, BadTree, Tree, decode

FORMAT = 1
OWNER, CHUNKS, TREES, MANIFESTS = "backup.json", "chunks", "trees", "manifests"
_MANIFEST = re.compile(r"manifests/([0-9]{10})-([0-9]{1,12})\.json")


class BadObject(Exception):
    """An object is missing or corrupt. The message names its key."""


class NotOwner(BucketError):
    """The backup belongs to another cluster."""


class BackupManifest(NamedTuple):
    """One point in time. `queue` is the root of the tree with the queue's copy (`p2p.filestore.backup.queue_copy`).
    `missing` has the roots that this copy names and that could not be saved."""

    cluster: str
    applied: int
    taken_at: float
    queue: str
    missing: list[str]


class ManifestKey(NamedTuple):
    number: int
    taken_at: int
    key: str


def chunk_key(digest: bytes) -> str:
    return f"{CHUNKS}/{digest[:1].hex()}/{digest.hex()}"


def tree_key(root: str) -> str:
    return f"{TREES}/{root}"


class BackupArchive:
    """All methods raise BucketError, and those that read raise BadObject."""

    def __init__(self, bucket: Bucket) -> None:
        self.bucket, self.name = bucket, bucket.name
        self._found: Tree | None = None

    def owner(self) -> str | None:
        """Return the id of the cluster that may write here, or None if there is no backup."""
        raw = self.bucket.get(OWNER)
        if raw is None:
            return None
        try:
            found = json.loads(raw)
            version, cluster = found["format"], str(found["cluster"])
        except (ValueError, KeyError, TypeError):
            raise BadObject(f"{OWNER} is corrupt") from None
        self._check_format(version)
        return cluster

    def _check_format(self, version: object) -> None:
        if version != FORMAT:
            raise BucketError(f"{self.name} has backup format {version}, and this release reads format {FORMAT}")

    def claim(self, cluster: str, *, take_over: bool = False) -> None:
        """Make an empty location this cluster's. Raises NotOwner if it is another's, unless `take_over` is set."""
        try:
            owner = self.owner()
        except BadObject:
            owner = "(unknown)"
        if owner == cluster:
            return
        if owner is None and not self.bucket.is_empty() and not (take_over and self.manifests()):
            raise BucketError(f"{self.name} is not empty and is not a backup; use an empty folder or prefix")
        if owner is not None and not take_over:
            raise NotOwner(
                f"{self.name} belongs to cluster {owner}, and this is cluster {cluster}. Use another location or, "
                f"if this cluster replaces that one: p2pctl cluster backup {self.name} --take-over"
            )
        self.bucket.put(OWNER, json.dumps({"format": FORMAT, "cluster": cluster}).encode())

    def manifests(self) -> list[ManifestKey]:
        """Return the keys of all manifests, newest first."""
        matches = filter(None, map(_MANIFEST.fullmatch, self.bucket.keys(MANIFESTS)))
        return sorted((ManifestKey(int(match[1]), int(match[2]), match[0]) for match in matches), reverse=True)

    def manifest(self, key: str) -> BackupManifest:
        try:
            found = json.loads(self._get(key))
            if found.pop("digest") != _digest_of_fields(found):
                raise BadObject(f"{key} is corrupt")
            self._check_format(found["format"])
            return BackupManifest(*(found[field] for field in BackupManifest._fields))
        except (ValueError, KeyError, TypeError, AttributeError):
            raise BadObject(f"{key} is corrupt") from None

    def publish(self, manifest: BackupManifest) -> int:
        """Write a manifest as the newest one, and return its number."""
        self.claim(manifest.cluster)
        existing = self.manifests()
        if existing:
            with suppress(BadObject):
                newest = self.manifest(existing[0].key)
                if newest.cluster == manifest.cluster and newest.applied > manifest.applied:
                    raise BucketError(f"{self.name} already has a newer copy of this cluster's queue")
        number = existing[0].number + 1 if existing else 1
        fields = {"format": FORMAT, **manifest._asdict()}
        raw = json.dumps({**fields, "digest": _digest_of_fields(fields)}, indent=1).encode()
        self.bucket.flush()
        self.bucket.put(f"{MANIFESTS}/{number:010d}-{int(manifest.taken_at)}.json", raw)
        self.bucket.flush()
        return number

    def roots(self) -> set[str]:
        """Return the roots of all complete trees."""
        names = (key.rpartition("/")[2] for key in self.bucket.keys(TREES))
        return set(filter(ROOT.fullmatch, names))

    def tree(self, root: str) -> Tree:
        try:
            return decode(self._verified(tree_key(root), bytes.fromhex(root)))
        except BadTree as error:
            raise BadObject(f"{tree_key(root)} {error}") from None

    def find(self, root: str) -> Tree | None:
        """Like `tree`, but return None if the archive does not have it. The last tree that was found is cached, because
        a download asks for it with every request."""
        if (tree := self._found) is None or tree.root != root:
            if not self.bucket.has(tree_key(root)):
                return None
            tree = self._found = self.tree(root)
        return tree

    def chunk(self, digest: bytes) -> bytes:
        return self._verified(chunk_key(digest), digest)

    def fill(self, arrival: IncomingTree, done: Callable[[int], None] = lambda size: None) -> list[str]:
        """Write the missing parts of an arriving tree. Return a message for each missing or corrupt object."""

        def copy(number: int) -> int | str:
            try:
                data = self.chunk(arrival.parts[number].digest)
            except BadObject as error:
                return str(error)
            arrival.write(number, data)
            return len(data)

        problems = []
        for result in in_parallel(copy, arrival.missing()):
            if isinstance(result, str):
                problems.append(result)
            else:
                done(result)
        return problems

    def _get(self, key: str) -> bytes:
        data = self.bucket.get(key)
        if data is None:
            raise BadObject(f"{key} is missing")
        return data

    def _verified(self, key: str, digest: bytes) -> bytes:
        data = self._get(key)
        if digest_of(data) != digest:
            raise BadObject(f"{key} is corrupt")
        return data


def _digest_of_fields(fields: dict[str, Any]) -> str:
    return digest_of(json.dumps(fields, sort_keys=True).encode()).hex()
