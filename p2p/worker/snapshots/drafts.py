"""Finds the state that a job's folder had before a draft was created, if the disk still has that state. Blocks.

Some programs fail on the leftover of an interrupted save. Simply leaving it out could invent a state, such as a counter
without the rows that it counts. So `doubts` only proposes drafts, and this module needs one of two proofs:

- An earlier scan found the same files without the draft. Logs may have grown since, and are cut back.
- The file system records that the draft was created after every other change.
"""

from __future__ import annotations

import time
from collections.abc import Set

from p2p.system.syscalls import birth_time_ns
from p2p.worker.folders.folder_scan import Stamp
from p2p.worker.snapshots import timing
from p2p.worker.snapshots.growth import Growth
from p2p.worker.snapshots.names import parent_of
from p2p.worker.snapshots.places import Listing, Places

SECOND_NS = 1_000_000_000


def tick_ns(timestamp_ns: int) -> int:
    """For how long a file may get this same timestamp. Lustre and some others record whole seconds."""
    rounding_ns = 0 if timestamp_ns % SECOND_NS else SECOND_NS
    return rounding_ns + round(2 * timing.TICK_SECONDS * SECOND_NS)


class EarlierState:
    """The last state without a new draft that one attempt's folder is known to have had."""

    def __init__(self, places: Places, growth: Growth) -> None:
        self._places, self._growth = places, growth
        self._listing: Listing | None = None

    def remember(self, listing: Listing) -> None:
        """The `listing` is known to be a real state."""
        self._listing = listing
        self._growth.overwritten.clear()

    def note_scan(self, listing: Listing, tops: Listing, began_ns: int) -> None:
        """A scan shows a real state if nothing has changed since shortly before it began."""
        if listing != self._listing:
            newest_ns = max((stamp.ctime_ns for stamp in (*listing.values(), *tops.values())), default=0)
            if newest_ns + tick_ns(newest_ns) < began_ns:
                self.remember(listing)

    def before(self, drafts: Set[bytes], listing: Listing, tops: Listing) -> Listing | None:
        """The state before the `drafts` were created, or None if the present files do not provably hold it."""
        rest = {path: stamp for path, stamp in listing.items() if path not in drafts}
        earlier = self._listing or {}
        if not earlier.keys() <= rest.keys() or any(parent_of(path) in drafts for path in rest):
            return None
        if self._is_created_last(drafts, tops | rest):
            return rest
        if self._listing is not None and all(self._is_kept(path, earlier.get(path), rest[path]) for path in rest):
            return earlier
        return None

    def _is_kept(self, path: bytes, before: Stamp | None, now: Stamp) -> bool:
        """Whether the earlier version can be recovered, and only lines of a log are lost by that."""
        if before is None:
            return now.is_directory or self._growth.is_log(path)
        if before == now or (before.is_directory and now.is_directory):
            return True
        return now.is_file and self._growth.is_log(path) and path not in self._growth.overwritten

    def _is_created_last(self, drafts: Set[bytes], others: Listing) -> bool:
        """Equal times prove no order. One exception is a draft's directory, which its creation has changed. The other
        is ``X`` beside ``X.tmp``, with any new directories, because programs of release 0.4.0 rely on that."""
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
        return is_recent and all(is_earlier(path, stamp) for path, stamp in others.items())
