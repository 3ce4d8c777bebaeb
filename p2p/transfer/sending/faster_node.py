"""Moves a long upload to another node of the login before it starts, if earlier uploads suggest that this is faster.

A node reuses only the parts in its own store. Each candidate is therefore asked what it lacks, so that a client whose
own link is slow never sends a project again just to try another node.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from coordination.errors import CoordinationError
from coordination.http.link import Link, LinkBroken, LinkRefused
from p2p.transfer.parts import Parts
from p2p.transfer.tree import Tree


def move_if_slow(link: Link, tree: Tree, parts: Parts, missing: list[int]) -> list[int]:
    """`missing` are the parts that the link's node lacks. Returns that list, or the new node's."""
    login = link.address.login
    if login is None or link.node is None:
        return missing
    for node, most_bytes in login.observations.candidates(link.node, _size(parts, missing)):
        with suppress(CoordinationError, LinkBroken, LinkRefused):
            with closing(Link(login.address_of(node))) as other:
                missing_there = _offer(other, tree, parts)
            if _size(parts, missing_there) <= most_bytes:
                link.close()
                login.move_to(node)
                return missing_there
    return missing


@contextmanager
def measuring(link: Link, parts: Parts, numbers: list[int]) -> Iterator[None]:
    """Records the rate at which the block uploads these parts, unless it fails."""
    began = time.monotonic()
    yield
    if link.address.login is not None and link.node is not None:
        link.address.login.observations.observe_upload(link.node, _size(parts, numbers), time.monotonic() - began)


def _offer(link: Link, tree: Tree, parts: Parts) -> list[int]:
    with link.get("/files?limit=1") as response:  # fails on a node that cannot reach the leader
        response.read()
    while (answer := link.post("/trees", tree.raw)).get("copying"):
        pass
    return parts.parse(answer["missing"]) if answer["missing"] else []


def _size(parts: Parts, numbers: list[int]) -> int:
    return sum(parts.lengths[number] for number in numbers)
