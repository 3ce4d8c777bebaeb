"""The responses about backups and the archive."""

from __future__ import annotations

from typing import Annotated

from typing_extensions import TypedDict

from coordination.responses import At, says


class QueueBackup(TypedDict):
    """A consistent copy of the queue."""

    cluster: Annotated[str, says("the cluster's id")]
    applied: Annotated[int, says("the journal index of the copy")]
    taken_at: At
    root: Annotated[str, says("the tree that holds the copy, under /trees")]
    archive: Annotated[str | None, says("the location that the cluster archives to, if any")]


class ArchiveStatus(TypedDict):
    """The state of the continuous backup."""

    url: Annotated[str | None, says("the leader's archive.url; null if it has none")]
    behind_seconds: Annotated[
        float | None, says("time since the archive was last up to date; null until the leader has found a backup")
    ]
    missing: Annotated[int, says("trees that the newest backup lacks, because no node provided them")]
    error: Annotated[str | None, says("why the archive cannot be written")]
