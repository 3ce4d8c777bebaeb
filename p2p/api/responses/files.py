"""Names of files, and what jobs have left."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired

from typing_extensions import TypedDict

from p2p.api.responses import AsOf, At, says
from p2p.api.responses.jobs import FileTree, LeftFiles, MissingTree


class FileVersion(TypedDict):
    """One version of a name."""

    name: str
    version: int
    root: Annotated[str, says("the digest of the list of its files")]
    size: Annotated[int, says("bytes")]
    files: int
    kind: str
    tags: list[str]
    copies: Annotated[int, says("on so many nodes; 0: as the settings say, -1: on every node")]
    created_at: At
    nodes: Annotated[list[str], says("that have it now")]
    missing: NotRequired[Annotated[str, says("only if no live node has it: why, such as: lost with node n2")]]


class FileList(TypedDict):
    """The newest version of each name, by name."""

    files: list[FileVersion]
    as_of: AsOf


class FileVersions(TypedDict):
    """The versions of a name, the newest first."""

    name: str
    versions: list[FileVersion]
    as_of: AsOf


class MissingFileList(TypedDict):
    """Needed files that no live node has."""

    missing: Annotated[list[MissingTree], says("lost ones first")]
    complete: Annotated[bool, says("false: the leader is new, and has not compared the files with their holders yet")]
    as_of: AsOf


class PutAnswer(TypedDict):
    """The version that a tree is now."""

    name: str
    version: int
    created: Annotated[bool, says("false: the newest version was this tree already")]


class DroppedFiles(TypedDict):
    name: str
    dropped: Annotated[int, says("how many versions are forgotten")]
    still_needed: Annotated[int, says("how many of them have content that a job or another name needs")]
    freed_bytes: Annotated[int, says("on all nodes together")]
    nodes: Annotated[dict[str, int], says("the bytes freed on each node that freed any")]
    later: Annotated[list[str], says("nodes that are down or busy, and delete their copies later")]


class LeftFilesThere(LeftFiles):
    """What an attempt has left, and where that is."""

    nodes: Annotated[list[str], says("that have it now; empty also if nobody leads")]


class ListedSnapshot(FileTree):
    """The snapshot whose files are listed. Its `root` changes when a newer snapshot replaces it."""

    at: At
    final: Annotated[bool, says("whether it was taken after the process had exited")]
    nodes: Annotated[list[str], says("the nodes that have it; empty if there is no leader")]


class FileOfJob(TypedDict):
    """A file, a link or an empty folder."""

    path: Annotated[str, says("in the output folder")]
    kind: Literal["file", "link", "folder"]
    size: Annotated[int, says("bytes")]
    permissions: Annotated[str, says("such as 644")]
    target: Annotated[str | None, says("of a link")]
    href: Annotated[str | None, says("of a file: the path by which this API gives it")]


class JobFiles(TypedDict):
    """What a job has left. The files are those of one attempt."""

    job: str
    left: Annotated[list[LeftFilesThere], says("the newest attempt first")]
    attempt: Annotated[int | None, says("whose files these are; null: nothing was left")]
    rank: int | None
    snapshot: Annotated[ListedSnapshot | None, says("null unless the listed files come from a snapshot")]
    files: Annotated[list[FileOfJob], says("by path")]
    more: Annotated[bool, says("there are files behind these, see `after`")]


class NodeFilesRoom(TypedDict):
    """How much room files take on a node."""

    node: str
    trees: Annotated[int, says("folders and files that it has, whole")]
    used_bytes: Annotated[int, says("of its disk; what several of them share is there once")]
    limit_bytes: Annotated[int, says("that they may take: the setting files.disk_share")]
    coming_bytes: Annotated[int, says("of what it is fetching now")]
