"""What a snapshot holds beyond a tree of files: modification times, and links that lead out of their place.

Programs find their newest checkpoint by its time, so a restored file must have the time that it had.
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
        """Raises BadTree."""
        try:
            version, times, links, *_ = msgpack.unpackb(raw)
            if version == VERSION:
                return cls(dict(times), dict(links))
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise BadTree(f"the manifest of the snapshot is damaged: {type(error).__name__}") from None
        raise BadTree(f"the snapshot has version {version}; this build reads {VERSION}")
