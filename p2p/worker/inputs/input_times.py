"""Finds the modification times that the files of an input or a source had when they were stored.

Times never keep a job from starting. Files whose times are invalid or unavailable get the time of their copy, and the
job gets a warning.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Iterable
from contextlib import suppress

from coordination.jobs.values import file_times
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Missing, Store
from p2p.transfer import times
from p2p.transfer.download import Unavailable
from p2p.transfer.times import Times
from p2p.transfer.tree import Tree
from p2p.worker.attempt.job_spec import InputSpec
from p2p.worker.inputs import source_trees

log = logging.getLogger(__name__)


async def download(files: NodeFiles, inputs: Iterable[InputSpec]) -> None:
    """Downloads the times that are in trees of their own."""
    if roots := list(file_times.roots_of(inputs)):
        roots = await files.run(files.store.check_all, roots)
    for at in range(0, len(roots), source_trees.AT_ONCE):
        await asyncio.gather(*(_download(files, root) for root in roots[at : at + source_trees.AT_ONCE]))


async def _download(files: NodeFiles, root: str) -> None:
    try:
        if times.may_hold_times(await files.listed_anywhere(root)):
            await files.ensure(root)
    except (Unavailable, OSError) as error:
        log.warning("cannot download the modification times %s: %s", root[:12], error)


class TimesReader:
    """Reads the times of one input after `download`. Blocks. `has_failed` tells whether any of them were unusable."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.has_failed = False

    def of_input(self, given: InputSpec, tree: Tree) -> Times:
        """`tree` is that of the whole input. A source that combines several trees may have times for only some."""
        texts = given.get("times_of_trees")
        if not texts:
            return self.of_tree(tree, given.get("times"))
        if source_trees.only_root(given):
            return self.of_tree(tree, next(iter(texts.get("", {}).values()), None))
        found = {}
        for folder, roots in given["trees"].items():
            trees = {rank: self._store.tree(root) for rank, root in roots.items()}
            by_rank = {int(rank): self.of_tree(trees[rank], texts.get(folder, {}).get(rank)) for rank in trees}
            for path, placed in source_trees.laid_out(folder, trees, given.get("rank_folders", False)):
                if (time := by_rank[placed.rank].get(placed.entry.path)) is not None:
                    found[path] = time
        return found

    def of_tree(self, tree: Tree, text: str | None) -> Times:
        if not text or not tree.entries:
            return {}
        text = file_times.valid(text)
        root = file_times.root_of(text)
        found = times.from_text(tree, text) if root is None else times.unpack(tree, self._read(root))
        self.has_failed |= not found
        return found

    def _read(self, root: str) -> bytes:
        with suppress(Missing, OSError), self._store.using(root) as holder:
            if times.may_hold_times(holder):
                raw = self._store.read_object(holder.entries[0].object, holder.size)
                return raw if times.as_tree(raw).entries[0].content == holder.entries[0].content else b""
        return b""


def warning(path: str) -> str:
    return f"files of {path!r} have the time of their copy, because their own times are unavailable or corrupt"


def set_time(path: bytes, time_ns: int) -> None:
    """For a link or a folder. Some file systems cannot set the time of a link."""
    with suppress(OSError):
        os.utime(path, ns=(time_ns, time_ns), follow_symlinks=False)
