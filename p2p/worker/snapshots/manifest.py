"""A snapshot's metadata: modification times, and links that point outside their directory.

Programs find their newest checkpoint by its modification time, so that must be restored.
"""

from __future__ import annotations

from typing import NamedTuple, Self

import msgpack

from p2p.files.tree import BadTree

PATH = b"manifest"  # in the tree of a snapshot
VERSION = 1


class Manifest(NamedTuple):
    """Both are keyed by the paths of a listing. `times` are in nanoseconds."""

    times: dict[bytes, int]
    links: dict[bytes, bytes]

    def packed(self) -> bytes:
        return bytes(msgpack.packb([VERSION, sorted(self.times.items()), sorted(self.links.items())]))

    @classmethod
    def unpacked(cls, raw: bytes) -> Self:
        try:
            version, times, links, *_ = msgpack.unpackb(raw)
            if version == VERSION:
                return cls(dict(times), dict(links))
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise BadTree(f"the manifest of the snapshot is corrupt: {type(error).__name__}") from None
        raise BadTree(f"the snapshot has version {version}; this build reads {VERSION}")
