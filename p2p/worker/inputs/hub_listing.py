"""The files that an ``hf://`` URL selects in one commit. The node and `hub_fetch` exchange this as JSON."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from typing import Any, NamedTuple

from p2p.filestore.remote_fetch import mark_of
from p2p.worker.inputs.hub_urls import Location

HUB_ORDER = "hub-order.json"
ARRIVING = "arriving"  # the folder in which the library writes
FINISHED = "finished"  # the folder of complete files, each named by its `HubFile.id`


class HubFile(NamedTuple):
    path: str  # in the repository
    size: int
    blob_id: str  # git's hash of the file, or of its pointer if it is in LFS
    sha256: str  # only of a file in LFS

    @property
    def id(self) -> str:
        """Identifies the content, and is safe as a file name."""
        return hashlib.sha256(f"{self.size} {self.blob_id}".encode()).hexdigest()

    @property
    def checksum(self) -> str:
        return self.sha256 or self.blob_id


def checksum_of(chunks: Iterable[bytes], size: int, *, is_lfs: bool) -> str:
    """The `HubFile.checksum` of this content."""
    digest = hashlib.sha256() if is_lfs else hashlib.sha1(b"blob %d\0" % size, usedforsecurity=False)
    for chunk in chunks:
        digest.update(chunk)
    return digest.hexdigest()


class HubListing(NamedTuple):
    location: Location
    commit: str
    inside: str  # the file or folder of the repository that becomes the input
    files: list[HubFile]

    @classmethod
    def from_json(cls, value: list[Any]) -> HubListing:
        location, commit, inside, files = value
        return cls(Location(*location), commit, inside, [HubFile(*file) for file in files])

    def path_in_input(self, file: HubFile) -> str:
        return file.path.removeprefix(self.inside).removeprefix("/")

    def mark(self) -> str:
        """A hash of the files, and a `remote_fetch.Revision`. Marks are stored, so the hash must never change."""
        top = self.location.top
        versions = {f"{top}/{file.path}": {"size": file.size, "blob_id": file.blob_id} for file in self.files}
        revision = [self.location.cache_folder, self.location.revision, self.commit, self.inside]
        return f"{mark_of(versions)} {json.dumps(revision)}"


def have_same_files(mark: str, other: str) -> bool:
    return mark.partition(" ")[0] == other.partition(" ")[0]


def commit_of(mark: str) -> str:
    """Empty for a mark that has only the hash."""
    revision = mark.partition(" ")[2]
    return str(json.loads(revision)[2]) if revision else ""
