"""Gets the modification times that the files of a tree had when they were stored. Blocks."""

from __future__ import annotations

import tempfile
from pathlib import Path

from coordination.http.link import Address, Links
from coordination.jobs.values import file_times
from p2p.transfer import times
from p2p.transfer.download import Unavailable, fetch_listing
from p2p.transfer.fetching.staging import Staging
from p2p.transfer.times import Times
from p2p.transfer.tree import Tree

WARNING = "the modification times of the files are unavailable or corrupt, so they got the time of their storage"


def fetch(tree: Tree, text: str, address: Address) -> Times:
    """Returns no times if they are invalid or unavailable. Raises OSError."""
    text = file_times.valid(text)
    if (root := file_times.root_of(text)) is None:
        return times.from_text(tree, text)
    try:
        return times.unpack(tree, _download(root, address))
    except Unavailable:
        return {}


def _download(root: str, address: Address) -> bytes:
    holder, content, _ = fetch_listing(root, [address], Links(), with_content=True)
    if not times.may_hold_times(holder):
        return b""
    with tempfile.TemporaryDirectory(prefix="p2p-") as folder:
        staging = Staging(Path(folder), holder.entries)
        staging.download(holder, address, {}, lambda size: lambda done: None, content)
        return staging.take(holder.entries[0]).read_bytes()
