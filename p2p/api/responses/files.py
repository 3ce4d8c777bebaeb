"""Responses about named files and job outputs."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired

from typing_extensions import TypedDict

from coordination.jobs.records import FileTree, LeftFiles, MissingTree
from coordination.responses import AsOf, At, says


class FileVersion(TypedDict):
    """One version of named files."""

    name: str
    version: int
    root: Annotated[str, says("digest of the file listing")]
    size: Annotated[int, says("bytes")]
    files: int
    kind: str
    tags: list[str]
    copies: Annotated[int, says("requested number of replicas; 0: the setting files.copies; -1: every node")]
    created_at: At
    user: Annotated[str | None, says("owner of the name; if null, only admins can change it")]
    nodes: Annotated[list[str], says("nodes that store this version")]
    missing: NotRequired[Annotated[str, says("why no live node stores it, such as `lost with node n2`")]]


class FileList(TypedDict):
    """The newest version of each name, sorted by name."""

    files: list[FileVersion]
    as_of: AsOf


class FileVersions(TypedDict):
    """The versions of a name, newest first."""

    name: str
    versions: list[FileVersion]
    as_of: AsOf


class MissingFileList(TypedDict):
    """Needed files that no live node has."""

    missing: Annotated[list[MissingTree], says("lost ones first")]
    complete: Annotated[bool, says("false: the leader is new, and has not compared the files with their holders yet")]
    as_of: AsOf


class PutAnswer(TypedDict):
    """The version under which a tree was registered."""

    name: str
    version: int
    created: Annotated[bool, says("false if the newest version already was this tree")]


class DroppedFiles(TypedDict):
    name: str
    dropped: Annotated[int, says("number of versions deleted")]
    still_needed: Annotated[int, says("number of deleted versions whose content a job or another name still needs")]
    freed_bytes: Annotated[int, says("total over all nodes")]
    nodes: Annotated[dict[str, int], says("bytes freed, by node")]
    later: Annotated[list[str], says("nodes that are down or busy, and delete their copies later")]


class LeftFilesThere(LeftFiles):
    """An attempt's outputs, and the nodes that store them."""

    nodes: Annotated[list[str], says("nodes that store the outputs; empty if there is no leader")]


class ListedSnapshot(FileTree):
    """The snapshot whose files are listed. Its `root` changes when a newer snapshot replaces it."""

    at: At
    final: Annotated[bool, says("whether it was taken after the process had exited")]
    nodes: Annotated[list[str], says("the nodes that have it; empty if there is no leader")]


class FileOfJob(TypedDict):
    """A file, a link or an empty folder."""

    path: Annotated[str, says("path relative to the output folder")]
    kind: Literal["file", "link", "folder"]
    size: Annotated[int, says("bytes")]
    permissions: Annotated[str, says("octal mode, such as 644")]
    target: Annotated[str | None, says("target of a link")]
    href: Annotated[str | None, says("URL path from which a file can be downloaded")]


class JobFiles(TypedDict):
    """A job's outputs, with the file listing of one attempt."""

    job: str
    left: Annotated[list[LeftFilesThere], says("outputs of each attempt, newest first")]
    attempt: Annotated[int | None, says("the attempt whose files are listed; null if there are no outputs")]
    rank: int | None
    snapshot: Annotated[ListedSnapshot | None, says("null unless the listed files come from a snapshot")]
    files: Annotated[list[FileOfJob], says("sorted by path")]
    more: Annotated[bool, says("whether more files follow; see the parameter `after`")]


class NodeFilesRoom(TypedDict):
    """The disk usage of a node's file store."""

    node: str
    trees: Annotated[int, says("number of complete trees stored")]
    used_bytes: Annotated[int, says("disk space in use; shared content is counted once")]
    limit_bytes: Annotated[int, says("limit from the setting files.disk_share")]
    coming_bytes: Annotated[int, says("size of the downloads in progress")]
