"""Establishes that a listing shows a job's files as they were at one instant. Blocks.

A scan takes time, so it can find one file before a change and another after a later one. If a second scan finds the
same versions, all of them existed between the two. Only logs may grow meanwhile, and are cut at the lengths that they
had together. A job whose files do not hold still for that long is paused instead (`writers`).
"""

from __future__ import annotations

import os
from collections.abc import Collection
from time import sleep, time_ns

from p2p.worker.folders.folder_scan import UNKNOWN, Stamp
from p2p.worker.snapshots import timing
from p2p.worker.snapshots.activity import Activity
from p2p.worker.snapshots.drafts import tick_ns
from p2p.worker.snapshots.places import Listing, Places, user_path
from p2p.worker.snapshots.storing.files import Changed

LOG_TRIES = 10  # to find the same lengths twice in a row


def confirmed(activity: Activity, listing: Listing, logs: Collection[bytes], drafts: Collection[bytes]) -> Listing:
    """The `listing` of a running job, with the present lengths of its `logs`. Raises Changed."""
    outlast_tick(listing, logs)
    lengths = activity.places.job.act(_together, activity.places, logs) if logs else {}
    again = activity.list_files()
    for path in listing.keys() | again.keys():
        before, now = listing.get(path, UNKNOWN), lengths.get(path) or again.get(path, UNKNOWN)
        has_grown = path in lengths and now.inode == before.inode and now.size > before.size
        if now != before and not has_grown and path not in drafts:
            raise Changed(f"{user_path(path)} keeps changing")
    return listing | lengths


def outlast_tick(listing: Listing, logs: Collection[bytes]) -> None:
    """Waits until another write would give a file another timestamp. A log's length shows that anyway."""
    newest_ns = max((stamp.ctime_ns for path, stamp in listing.items() if path not in logs), default=0)
    left_ns = tick_ns(newest_ns) - max(time_ns() - newest_ns, 0)
    sleep(max(left_ns / 1e9, timing.TICK_SECONDS))  # a file server has a clock of its own


def _together(places: Places, logs: Collection[bytes]) -> Listing:
    before: Listing = {}
    for _ in range(LOG_TRIES):
        try:
            stamps = {path: Stamp.of(os.lstat(places.locate(path))) for path in logs}
        except OSError:
            break
        if stamps == before or len(stamps) == 1:
            return stamps
        before = stamps
    raise Changed("its logs keep changing")
