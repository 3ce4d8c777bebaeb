"""What ``p2pctl run`` and its job tell each other about a project beyond its tree (docs/internals/files.md). Pure.

A tree has no modification times, so that equal folders have equal roots. They are sent in this file instead. Its format
is the msgpack array ``[1, *fields]``, in the order of `ProjectManifest`. A reader ignores any further items.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple, Self

import msgpack

from p2p.transfer.tree import BadTree

VERSION = 1
USUAL_UMASK = 0o022  # also that of containers and of restricted jobs
PATH = b"project"  # of the manifest, in the tree of a result or of a snapshot
ABOVE = b"above"  # beside it: the project's files outside the directory where the job starts
OUTPUT_DIR = b"P2P_OUTPUT_DIR"  # the folder for the files of that directory, if one of their paths is taken
_ROOT = re.compile("[0-9a-f]{64}|")


class Continued(NamedTuple):
    """An earlier run of a component. The user has changed, added or deleted the `edited` paths since."""

    roots: Mapping[str, Sequence[str]]  # the project trees of its copies, by index and rank; "" for a rank without one
    edited: Sequence[bytes]


class ProjectManifest(NamedTuple):
    """Paths are relative to the top of the project. An upload has only the first four fields, `continued` and
    `only_times`."""

    times: Mapping[bytes, int]  # in nanoseconds; a job lists only those that differ from the upload's
    paths: Sequence[bytes] = ()  # absolute: where jobs have seen their attempt's folder, which their files may name
    folder_modes: Mapping[bytes, int] = {}  # permissions; a job lists only those that it has set
    brought: Sequence[bytes] = ()  # the uploaded files that earlier runs have written, the newest first
    start: bytes = b""  # the directory where the job started
    links: Mapping[bytes, bytes] = {}  # they stay in the project, but lead out of the tree that would hold them
    deleted: Sequence[bytes] = ()  # uploaded paths that no longer exist
    skipped: Sequence[bytes] = ()  # repositories and tagged caches that the job has created, which are not kept
    is_complete: bool = False  # the process has exited, and all its files could be read
    has_modes: bool = False  # the permissions in the trees are the job's own
    umask: int = USUAL_UMASK  # of the node
    clock_ns: int = 0  # the node's time at the last change
    continued: Sequence[Continued] = ()
    output_dir: Sequence[bytes] = ()  # the paths in the tree of the outputs that are from $P2P_OUTPUT_DIR
    ignores_chmod: bool = False  # of the node's file system
    ignores_case: bool = False  # likewise
    only_times: bool = False  # of an upload: no project waits for the job's changes, so it is not to describe them
    copied: Sequence[bytes] = ()  # the outputs that started as the node's copies of the submitter's ignored files

    def packed(self) -> bytes:
        return bytes(msgpack.packb([VERSION, *self]))

    @classmethod
    def unpacked(cls, raw: bytes) -> Self:
        """Raises BadTree. The paths are not checked."""
        try:
            version, *fields = msgpack.unpackb(raw)
            if version == VERSION:
                found = cls(*fields[: len(cls._fields)])
                times, modes, links = found.times, found.folder_modes, found.links
                _all_of(bytes, [*times, *found.paths, *modes, *found.brought, found.start, *found.deleted])
                _all_of(bytes, [*links, *links.values(), *found.skipped, *found.output_dir, *found.copied])
                _all_of(int, [*times.values(), *modes.values(), found.umask, found.clock_ns])
                for roots, edited in found.continued:
                    _all_of(bytes, edited)
                    if not all(_ROOT.fullmatch(root) for ranks in roots.values() for root in ranks):
                        raise ValueError
                return found
        except (ValueError, TypeError, AttributeError, msgpack.UnpackException) as error:
            raise BadTree(f"the manifest of the project is corrupt: {type(error).__name__}") from None
        raise BadTree(f"the manifest of the project has version {version}; this build reads {VERSION}")


def _all_of(kind: type, values: Iterable[Any]) -> None:
    if not all(type(value) is kind for value in values):
        raise TypeError
