"""A snapshot's metadata: modification times, links that point outside their directory, its folder's paths, the
files that it leaves out, hard links, and the open files in folders that others follow.

Programs find their newest checkpoint by its modification time, so that must be restored.

The format is the msgpack array ``[1, times, links, paths, left_out, hard_links, open]``. Older releases write and read
only the first three to five items.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Self

import msgpack

from p2p.transfer.tree import BadTree
from p2p.worker.folders import folder_paths

PATH = b"manifest"  # in the tree of a snapshot
VERSION = 1


class Manifest(NamedTuple):
    """`times`, in nanoseconds, and `links` are keyed by the paths of a listing. For `paths`, see `folder_paths`."""

    times: dict[bytes, int]
    links: dict[bytes, bytes]
    paths: Sequence[str] = ()
    left_out: Sequence[bytes] = ()
    hard_links: Sequence[Sequence[bytes]] = ()  # the paths of each file that has several
    open: Mapping[bytes, bool] = {}  # each with whether only for appending

    def packed(self) -> bytes:
        paths = [*map(os.fsencode, self.paths)]
        items = [VERSION, sorted(self.times.items()), sorted(self.links.items()), paths, sorted(self.left_out)]
        return bytes(msgpack.packb([*items, self.hard_links, sorted(self.open.items())]))

    @classmethod
    def unpacked(cls, raw: bytes) -> Self:
        try:
            version, times, links, *later = msgpack.unpackb(raw)
            if version == VERSION:
                paths = later[0] if later else ()
                left_out = later[1] if len(later) > 1 else ()
                groups = later[2] if len(later) > 2 else ()
                hard_links = [[*map(os.fsencode, group)] for group in groups]
                open = dict(later[3]) if len(later) > 3 else {}
                left_out = [*map(os.fsencode, left_out)]
                return cls(dict(times), dict(links), folder_paths.valid(paths), left_out, hard_links, open)
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise BadTree(f"the manifest of the snapshot is corrupt: {type(error).__name__}") from None
        raise BadTree(f"the snapshot has version {version}; this build reads {VERSION}")
