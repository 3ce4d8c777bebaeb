"""The warnings about the ways in which a restored folder differs from the one that the job had. Blocks."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator, Sequence

from coordination.job_warnings import (
    FILES_INEXACT,
    FILES_LEFT_OUT,
    SNAPSHOT_RESTORED,
    JobWarning,
    WarningKind,
    first_of,
)
from p2p.worker.snapshots import omitted
from p2p.worker.snapshots.places import SnapshotPlaces, plain_path, user_path
from p2p.worker.snapshots.restore import Contents
from p2p.worker.snapshots.statuses import PRIVILEGES

_INSTEAD = {
    "absent": (FILES_LEFT_OUT, "without files that the snapshot could not capture"),
    "initial": (FILES_LEFT_OUT, "with the version from before the job, of files that the snapshot could not capture"),
    "earlier": (FILES_INEXACT, "with the version of an earlier snapshot, of files that this one could not capture"),
    "unproven": (FILES_INEXACT, "with copies that may be incomplete, or may not match the other files"),
}


def warnings_about(places: SnapshotPlaces, contents: Contents, tied: int) -> list[JobWarning]:
    """Call it on the job's behalf, after the restore. `tied` is the result of `Restore.set_statuses`."""
    return [*_about_files(places, contents), *_about_statuses(contents, tied)]


def _about_files(places: SnapshotPlaces, contents: Contents) -> Iterator[JobWarning]:
    def warning(kind: WarningKind, text: str, paths: Sequence[bytes]) -> JobWarning:
        return kind(text, paths=list(map(plain_path, paths)), attempt=places.job.attempt)

    by_outcome = defaultdict[str, list[bytes]](list)
    for path in sorted(contents.flaws):
        by_outcome[_outcome(places, contents, path)].append(path)
    for outcome, paths in by_outcome.items():
        kind, instead = _INSTEAD[outcome]
        named = first_of([f"{user_path(path)} {contents.flaws[path].phrase}" for path in paths])
        yield warning(kind, f"{instead}: {named}", paths)
    if paths := sorted(contents.left_out - contents.flaws.keys()):
        named = first_of(list(map(user_path, paths)))
        text = f"without what was unfinished, unreadable, not a regular file or not sent: {named}. "
        text += "Logs end where an unfinished save began"
        yield warning(FILES_LEFT_OUT, text, paths)
    if paths := sorted(contents.omitted):
        named = first_of(list(map(user_path, paths)))
        yield warning(FILES_LEFT_OUT, f"without its changes to {named}, because {omitted.WHY}", paths)


def _outcome(places: SnapshotPlaces, contents: Contents, path: bytes) -> str:
    if path in contents.entries:
        return "earlier" if contents.flaws[path].is_earlier else "unproven"
    if path in contents.directories:  # it was unreadable, and has the files of an earlier snapshot
        return "earlier"
    return "initial" if places.of(path) and os.path.lexists(places.locate(path)) else "absent"


def _about_statuses(contents: Contents, tied: int) -> Iterator[JobWarning]:
    privileged = (path for path, status in contents.statuses.items() if status.mode & PRIVILEGES)
    if paths := sorted(path for path in privileged if path in contents.entries):
        named = first_of(list(map(user_path, paths)))
        yield SNAPSHOT_RESTORED(f"without the set-user-ID and set-group-ID bits of {named}")
    if tied:
        yield SNAPSHOT_RESTORED(
            f"with equal change times (ctime) for {tied:,} or more older files, because the clock of the node's file "
            "system is too coarse to order them all. Modification times are exact"
        )
