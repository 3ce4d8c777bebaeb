"""Builds one tree of the outputs that a job receives from a source, in the layout that ``p2pctl fetch`` gives them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import ExitStack

from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Store
from p2p.transfer.download import Unavailable
from p2p.transfer.fetching.layout import FetchLayout, PlacedEntry, lay_out, parents
from p2p.transfer.tree import BadTree, Tree, shown, tree_of
from p2p.worker.attempt.job_spec import InputSpec

AT_ONCE = 8  # downloads


async def root_of(files: NodeFiles, source: InputSpec) -> str:
    """The root of a bound source's tree. If that combines several trees, they are downloaded and it is added to this
    node's store. Raises Unavailable."""
    trees, rank_folders = source["trees"], source.get("rank_folders", False)
    if root := only_root(source):
        return root
    roots = list({root for ranks in trees.values() for root in ranks.values()})
    await files.run(files.store.check_all, roots)
    for at in range(0, len(roots), AT_ONCE):
        for result in await asyncio.gather(*map(files.ensure, roots[at : at + AT_ONCE]), return_exceptions=True):
            if result is not None:
                raise result
    try:
        return await files.run(combine, files.store, trees, rank_folders)
    except BadTree as error:
        raise Unavailable(f"the folder with the outputs of {source['job']} {error}") from None


def only_root(source: InputSpec) -> str | None:
    """The root of a source that needs no combining."""
    roots = set(source["trees"].get("", {}).values())
    return roots.pop() if len(roots) == 1 and not source.get("rank_folders") else None


def combine(store: Store, trees: Mapping[str, Mapping[str, str]], rank_folders: bool) -> str:
    """Blocks. The store already has the content of every file."""
    entries = []
    with ExitStack() as using:
        for folder, roots in trees.items():
            ranks = {rank: using.enter_context(store.using(root)) for rank, root in roots.items()}
            entries += [placed.entry._replace(path=path) for path, placed in laid_out(folder, ranks, rank_folders)]
        tree = tree_of(entries)
        store.add(tree, {}, link=False)
    return tree.root


def laid_out(folder: str, ranks: Mapping[str, Tree], rank_folders: bool) -> Iterator[tuple[bytes, PlacedEntry]]:
    """The entries of one job, each with its path in the combined tree."""
    prefix = f"{folder}/".encode() if folder else b""
    layout = lay_out({int(rank): list(tree.entries) for rank, tree in ranks.items()}, rank_folders=rank_folders)
    above = {path.rpartition(b"/")[0] for path in (*layout.placed, *layout.folders)}  # a tree lists only empty folders
    return ((prefix + path, placed) for path, placed in layout.placed.items() if path not in above)


def collision(trees: Mapping[str, Tree]) -> str:
    """Why the outputs of these jobs cannot share a directory, or "". Equal files do not collide."""
    layout, jobs = FetchLayout(), list(trees)
    for n, tree in enumerate(trees.values() if len(trees) > 1 else ()):
        for entry in tree.entries:
            if not layout.fits(entry.path, entry):
                path = next(
                    (
                        parent
                        for parent in parents(entry.path)
                        if parent not in layout.folders and parent in layout.placed
                    ),
                    entry.path,
                )
                other = next(placed.rank for at, placed in layout.placed.items() if path in (at, *parents(at)))
                return (
                    f"{jobs[other]} and {jobs[n]} have different outputs at {shown(path)}; "
                    "give one of them a path other than '.' in `from`"
                )
            layout.add(entry.path, PlacedEntry(entry, n))
    return ""
