"""Decides what a download tells the leader. The files of a job that counts as fetched may be deleted for space.

A job's results are its outputs and its checkpoints. One download gets one of these parts, and covers the other only if
that is empty or has no other content.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from coordination.http.link import Address
from coordination.jobs.received import AnyRecord
from p2p.transfer.download import Unavailable, fetch_tree
from p2p.transfer.fetching.results import AttemptChoice, AttemptDownload, JsonObject, left_by, record_batches
from p2p.transfer.fetching.selection import PathSelection


class FinalResult(NamedTuple):
    """One part of a finished job's results, and the other part if the job has both."""

    left: AttemptDownload
    other: AttemptDownload | None

    def part(self, address: Callable[[], Address]) -> str:
        """What a complete download of `left` covers: "all", "outputs" or "checkpoints"."""
        have = {part.rank: part.root for part in self.left.parts}
        if self.other is None or all(is_among(part.root, have.get(part.rank), address) for part in self.other.parts):
            return "all"
        return "checkpoints" if self.left.checkpoints else "outputs"


def final_result(
    record: AnyRecord, left: AttemptDownload, selection: PathSelection, *, with_project: bool = False
) -> FinalResult | None:
    """None unless the job has finished and the download is a whole part of its last attempt's results.
    `with_project`: the download includes the files above the folder where the job started."""
    is_last = record.get("finished_at") is not None and left.attempt == record["attempt"] and not left.is_partial
    if not is_last or not selection.is_everything or (left.has_files_above and not with_project):
        return None
    return FinalResult(left, left_by(record, left.into, AttemptChoice(left.attempt, checkpoints=not left.checkpoints)))


def request_bodies(results: Iterable[FinalResult], address: Callable[[], Address]) -> Iterator[JsonObject]:
    """The requests to ``/retention/fetched`` that record these downloads."""
    by_part: dict[str, list[str]] = {}
    for result in results:
        by_part.setdefault(result.part(address), []).append(result.left.job)
    for part, ids in by_part.items():
        for batch in record_batches(ids):
            yield {"ids": batch, "part": part}


def is_among(root: str, other: str | None, address: Callable[[], Address]) -> bool:
    """Whether the tree `other` has the content of every file of the tree `root`. False if that cannot be read."""
    if root == other:
        return True
    with suppress(Unavailable):
        have = {entry.content for entry in fetch_tree(other, [address()]).entries} if other else set()
        return all(entry.content in have for entry in fetch_tree(root, [address()]).entries if entry.size)
    return False
