"""Responses about file storage usage and the deletion of jobs' files."""

from __future__ import annotations

from typing import Annotated, NotRequired

from typing_extensions import TypedDict

from coordination.responses import AsOf, says

Bytes = Annotated[int, says("bytes of one copy")]


class JobUsage(TypedDict):
    """The files of a job, or of an array with its members."""

    id: str
    name: str | None
    user: str | None
    state: str
    pinned: Annotated[bool, says("for an array, also if only some members are pinned")]
    outputs: Annotated[int, says("bytes, of all attempts")]
    snapshots: Annotated[int, says("bytes of the latest snapshot, including checkpoints")]
    logs: Annotated[int, says("bytes of stored logs")]
    inputs: Annotated[int, says("bytes of its working directory and unnamed inputs, if they are among the large trees")]
    size: Annotated[int, says("total bytes")]


class UserUsage(TypedDict):
    """The files of one user's jobs."""

    user: str | None
    jobs: int
    size: Bytes


class JobNameUsage(TypedDict):
    """The files of the jobs that have the same name."""

    name: str
    jobs: int
    size: Bytes


class NameUsage(TypedDict):
    """Named files."""

    name: str
    versions: Annotated[int, says("number of versions with distinct content")]
    size: Bytes


class NodeUsage(TypedDict):
    """The space for files on one node."""

    node: str
    used_bytes: Annotated[int, says("shared content is counted once")]
    limit_bytes: Annotated[int, says("limit from the setting files.disk_share")]
    cache_bytes: NotRequired[Annotated[int, says("environments, URL inputs and packages; partly in `used_bytes`")]]
    cache_limit_bytes: NotRequired[Annotated[int, says("limit from the setting files.cache_disk_share")]]
    disk_free_bytes: Annotated[int, says("free space on the node's disk")]


class FileUsage(TypedDict):
    """File storage usage, largest first in each list. Shared content is counted for each owner."""

    jobs: list[JobUsage]
    users: list[UserUsage]
    job_names: list[JobNameUsage]
    names: list[NameUsage]
    counts: Annotated[dict[str, int], says("the length of each of these lists without `limit`")]
    size: Annotated[int, says("bytes of all jobs and names")]
    nodes: list[NodeUsage]
    silent: Annotated[list[str], says("nodes that did not respond")]
    as_of: AsOf


class DeletedJobFiles(TypedDict):
    """The result of deleting the files of jobs."""

    jobs: Annotated[int, says("number of jobs, counting each array member")]
    skipped: Annotated[list[str], says("jobs that were retried, pinned or pruned during the request")]
    freed_bytes: Annotated[int, says("total over all nodes")]
    nodes: Annotated[dict[str, int], says("bytes freed, by node")]
    later: Annotated[
        list[str], says("nodes that did not respond or still use some of the files, and delete them later")
    ]
