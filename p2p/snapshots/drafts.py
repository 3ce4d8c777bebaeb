"""Finds the state that a job's folder had before a draft was created, if the disk still has that state. Blocks.

Some programs fail on the leftover of an interrupted save. Simply leaving it out could invent a state, such as a counter
without the rows that it counts. So `doubts` only proposes drafts, and this module needs one of two proofs:

- An earlier scan found the same files without the draft. Logs may have grown since. They are cut back, and must then
  have the digests that they had at that scan.
- The file system records that the draft was created after every other change.
"""

from __future__ import annotations

import os
import time
from collections.abc import Mapping, Set
from contextlib import suppress
from typing import NamedTuple

from p2p.job_folder.folder_scan import Stamp, open_quietly
from p2p.snapshots import timing
from p2p.snapshots.growth import Growth
from p2p.snapshots.listing.places import Listing, SnapshotPlaces
from p2p.snapshots.names import parent_of
from p2p.system.syscalls import birth_time_ns
from p2p.transfer.content import CHUNK_BYTES, DIGEST_BYTES, digest_of, read_fully
from p2p.transfer.tree import Entry

SECOND_NS = 1_000_000_000
MOST_READ_BYTES = 16 << 20  # of all logs, by one scan


def tick_ns(timestamp_ns: int) -> int:
    """For how long a file may get this same timestamp. Lustre and some others record whole seconds."""
    rounding_ns = 0 if timestamp_ns % SECOND_NS else SECOND_NS
    return rounding_ns + round(2 * timing.TICK_SECONDS * SECOND_NS)


class StateVersion(NamedTuple):
    """A real state. `contents` has the chunk digests of the files that may be cut back to it. A scan that
    began at `seen_ns` has found it."""

    listing: Listing
    contents: Mapping[bytes, bytes] = {}
    seen_ns: int = 0


class EarlierState:
    """The last state without a new draft that one attempt's folder is known to have had."""

    def __init__(self, places: SnapshotPlaces, growth: Growth) -> None:
        self._places, self._growth = places, growth
        self._state: StateVersion | None = None
        self._deletion_ns = 0  # when a scan last found that a file had been deleted

    def remember(self, listing: Listing, entries: Mapping[bytes, Entry]) -> None:
        """The `listing` is known to be a real state, in which some files had these `entries`."""
        self._state = StateVersion(listing, {path: entry.content for path, entry in entries.items() if entry.is_file})

    def forget(self) -> None:
        self._state = None

    def note_deletions(self, before: Listing, now: Listing) -> None:
        """Takes two successive scans. A file that was renamed is not deleted."""
        gone = {before[path].inode for path in before.keys() - now.keys()}
        if gone and not gone <= {stamp.inode for stamp in now.values()}:
            self._deletion_ns = time.time_ns()

    def note_scan(self, listing: Listing, tops: Listing, began_ns: int) -> None:
        """A scan shows a real state if nothing has changed since shortly before it began."""
        before = self._state or StateVersion({})
        if self._state is not None and listing == before.listing:
            return
        newest_ns = max((stamp.ctime_ns for stamp in (*listing.values(), *tops.values())), default=0)
        if newest_ns + tick_ns(newest_ns) >= began_ns:
            return
        contents = {path: old for path, old in before.contents.items() if listing.get(path) == before.listing.get(path)}
        changed = ((path, stamp) for path, stamp in listing.items() if stamp != before.listing.get(path))
        if logs := {path: stamp for path, stamp in changed if stamp.is_file and self._growth.is_log(path)}:
            contents |= self._places.job.act(self._contents_of, logs, before)
        self._state = StateVersion(listing, contents, began_ns)

    def _contents_of(self, logs: Listing, before: StateVersion) -> dict[bytes, bytes]:
        """Assumes that each log has only grown. If it has not, its digests are wrong, and no copy will match them."""
        contents, left_bytes = {}, MOST_READ_BYTES
        for path, stamp in sorted(logs.items(), key=lambda item: item[1].size):
            old = before.listing.get(path)
            has_grown = old is not None and path in before.contents and old.size < stamp.size
            chunks = old.size // CHUNK_BYTES if old is not None and has_grown else 0
            if stamp.size - chunks * CHUNK_BYTES > left_bytes:
                continue
            left_bytes -= stamp.size - chunks * CHUNK_BYTES
            with suppress(OSError), open_quietly(self._places.locate(path)) as handle:
                offsets = range(chunks * CHUNK_BYTES, stamp.size, CHUNK_BYTES)
                new = b"".join(digest_of(read_fully(handle, min(CHUNK_BYTES, stamp.size - at), at)) for at in offsets)
                if Stamp.of(os.fstat(handle)) == stamp:
                    contents[path] = before.contents.get(path, b"")[: chunks * DIGEST_BYTES] + new
        return contents

    def before(self, drafts: Set[bytes], listing: Listing, tops: Listing) -> StateVersion | None:
        """The state before the `drafts` were created, or None if the present files cannot hold it."""
        rest = {path: stamp for path, stamp in listing.items() if path not in drafts}
        earlier = self._state or StateVersion({})
        if not earlier.listing.keys() <= rest.keys() or any(parent_of(path) in drafts for path in rest):
            return None
        if self._is_created_last(drafts, tops | rest):
            return StateVersion(rest)
        if self._state is not None and all(self._is_kept(path, earlier, rest[path]) for path in rest):
            return earlier
        return None

    def _is_kept(self, path: bytes, earlier: StateVersion, now: Stamp) -> bool:
        """Whether the earlier version may be recovered, and only lines of a log are lost by that."""
        before = earlier.listing.get(path)
        if before is None:
            return now.is_directory or self._growth.is_log(path)
        if before == now or (before.is_directory and now.is_directory):
            return True
        has_grown = now.is_file and now.size > before.size
        return has_grown and self._growth.is_log(path) and path in earlier.contents

    def _is_created_last(self, drafts: Set[bytes], others: Listing) -> bool:
        """Equal times prove no order. One exception is a draft's directory, which its creation has changed. The other
        is ``X`` beside ``X.tmp``, with any new directories, because a program writes ``X`` before its next draft."""
        births: list[int] = self._places.job.act(list, map(birth_time_ns, map(self._places.locate, drafts)))
        born_ns = min(births)
        parents = set(map(parent_of, drafts))
        finished = {path.removesuffix(b".tmp") for path in drafts} & others.keys()

        def is_earlier(path: bytes, stamp: Stamp) -> bool:
            if path in parents:
                return stamp.ctime_ns < born_ns + tick_ns(born_ns)
            if path in finished or (finished and stamp.is_directory):
                return stamp.ctime_ns <= born_ns
            return stamp.ctime_ns < born_ns

        is_recent = time.time_ns() - born_ns < timing.DEADLINE_SECONDS * SECOND_NS
        is_after_deletions = self._deletion_ns < born_ns  # which leave no trace but the directory's time
        return is_recent and is_after_deletions and all(is_earlier(path, stamp) for path, stamp in others.items())
