"""Finds out whether the result for one item of a list is cut short, by comparing it with the others. Blocks."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from p2p.worker.folders.folder_scan import open_quietly
from p2p.worker.snapshots import formats, names

MOST_TEXT_BYTES = 1 << 20
MOST_COMPARED = 20
LEAST_ALIKE = 3  # fewer may agree by chance


class Extent(NamedTuple):
    """Each field can be smaller in a file that is cut short. `length` counts the lines of a text, and else bytes."""

    is_well_formed: bool
    ends_line: bool
    length: int


def is_cut_short(location: bytes, others: Mapping[bytes, bool]) -> bool:
    """Whether it lacks something in which all finished items agree. `others` says of each whether it is known to be
    finished."""
    own = _extent(location)
    compared = [(extent, others[other]) for other in sorted(others)[:MOST_COMPARED] if (extent := _extent(other))]
    for field, value in enumerate(own or ()):
        usual = [extent[field] for extent, is_finished in compared if is_finished or extent[field] > value]
        if len(usual) >= LEAST_ALIKE and len(set(usual)) == 1 and value < usual[0]:
            return True
    return False


def _extent(location: bytes) -> Extent | None:
    with suppress(OSError), open_quietly(location) as handle:
        size, start = os.fstat(handle).st_size, os.pread(handle, MOST_TEXT_BYTES, 0)
        return Extent(
            formats.is_whole(handle, size, names.suffix(location)) is not False,
            os.pread(handle, 1, max(size - 1, 0)) == b"\n",
            start.count(b"\n") if size <= MOST_TEXT_BYTES and b"\0" not in start else size,
        )
    return None
