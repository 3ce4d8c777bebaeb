"""Downloads the list of a tree's files. Blocks.

A request with the header `WITH_CONTENT` gets a small tree whole, which saves the request for its parts. The response
then has the type `WHOLE_TREE`, and is a msgpack list of the tree's list and its parts in order. The response for a
tree with holes has the header `DATA_BYTES`.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import msgpack

from coordination.http.link import Address, Link, LinkBroken, LinkLate, LinkRefused, Links
from p2p.transfer.content import digest_of
from p2p.transfer.tree import MAX_BYTES, BadTree, Tree, decode

WITH_CONTENT = "X-P2P-With-Content"
DATA_BYTES = "X-P2P-Data-Bytes"
WHOLE_TREE = "application/x-p2p-whole-tree"
WHOLE_BYTES = 64 << 10  # the receiver may have most of a larger tree
LATE_SECONDS = 3.0  # a node that has not begun to respond is asked again after the others
_NUMBER = re.compile(r"[0-9]{1,19}")


class TreeListing(NamedTuple):
    """`content` is empty unless the node has sent the whole tree. Neither it nor `hole_bytes` is verified."""

    tree: Tree
    content: bytes = b""
    hole_bytes: int = 0

    @property
    def data_bytes(self) -> int:
        return min(self.tree.size - self.hole_bytes, self.tree.most_data_bytes)


class NotListed(Exception):
    def __init__(self, failures: list[tuple[Address, Exception]]) -> None:
        super().__init__()
        self.failures = failures


def from_any(root: str, sources: Sequence[Address], links: Links, *, with_content: bool) -> TreeListing:
    """Asks the sources in turn. Raises NotListed."""
    failures: list[tuple[Address, Exception]] = []
    queue = deque((source, False) for source in sources)
    while queue:
        source, was_late = queue.popleft()
        if with_content:
            source = replace(source, headers={**source.headers, WITH_CONTENT: "1"})
        try:
            with links.to(source) as link:
                return _request(root, link, is_patient=was_late or not queue)
        except LinkLate:  # the node may have lost power, which an open connection does not show
            queue.append((source, True))
        except (LinkBroken, LinkRefused, BadTree) as error:
            failures.append((source, error))
    raise NotListed(failures)


def _request(root: str, link: Link, *, is_patient: bool) -> TreeListing:
    with link.get(f"/trees/{root}", late_seconds=None if is_patient else LATE_SECONDS) as response:
        body = response.read(MAX_BYTES + 1)
    found = _decode(root, body, is_whole=response.headers.get_content_type() == WHOLE_TREE)
    if _NUMBER.fullmatch(data_bytes := response.headers.get(DATA_BYTES, "")):
        return found._replace(hole_bytes=max(found.tree.size - int(data_bytes), 0))
    return found


def _decode(root: str, body: bytes, *, is_whole: bool) -> TreeListing:
    try:
        raw, content = msgpack.unpackb(body) if is_whole else (body, b"")
    except (ValueError, TypeError, msgpack.UnpackException):
        raise BadTree("its list is damaged") from None
    if not isinstance(raw, bytes) or not isinstance(content, bytes) or digest_of(raw).hex() != root:
        raise BadTree("its list is damaged")
    return TreeListing(decode(raw), content)
