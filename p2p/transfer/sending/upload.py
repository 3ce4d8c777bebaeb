"""Uploads the parts of a tree that a node lacks. Blocks."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from coordination.http.link import Link, LinkBroken, LinkRefused, Links
from p2p.system.portable import BINARY
from p2p.transfer.content import digest_of, read_sparse
from p2p.transfer.holes import data_bytes_at
from p2p.transfer.parts import Parts, batches, ranges
from p2p.transfer.sending.faster_node import measuring, move_if_slow
from p2p.transfer.sending.scan import Places, Scanned
from p2p.transfer.sparse_body import encode, shows_rate
from p2p.transfer.sparse_offer import SparseOffer
from p2p.transfer.tree import BadTree, Entry

BATCH_BYTES = 64 << 20
BATCH_SPANS = 300
STREAMS, QUICK_SECONDS = 4, 4.0  # connections after a first batch this quick; one fills a slower link
GROUP_BYTES = 256 << 10  # smaller parts are sent together
SMALL_BYTES = 1 << 20  # a node stores this much quickly enough to replicate it in the same request
TRIES, PAUSE_SECONDS = 6, 0.2  # a restarting node is back within about ten seconds
MOST_REFUSALS = 3  # consecutive, about eight seconds each


class Changed(BadTree):
    """A file changed after its folder was scanned."""


@dataclass
class Replication:
    """The `copies` that a small upload requests together with its parts. If the node has made them, `kept` is what
    `await_copies` would return."""

    copies: int
    kept: dict[str, Any] | None = None


def upload(
    link: Link,
    folder: Scanned,
    begin: Callable[[int], Callable[[int], None]] = lambda size: lambda n: None,
    replication: Replication | None = None,
) -> int:
    """Uploads a tree, resuming after broken connections, and returns the bytes sent.

    `begin` gets the total size and returns a progress callback. Raises LinkBroken, LinkRefused or Changed.
    """
    tree = folder.tree
    offer = SparseOffer(tree, lambda entry: _data_bytes(folder.files, entry))
    while (answer := offer.post(link.post, "/trees")).get("copying"):
        pass  # the node takes the unchanged parts from earlier versions
    if not answer["missing"]:
        return 0
    parts = Parts(tree)

    def lacks(answer: Mapping[str, str]) -> list[int]:
        return parts.parse(answer["missing"]) if answer["missing"] else []

    def send(link: Link, some: list[list[int]]) -> None:
        for batch in some:
            path = f"/trees/{tree.root}/parts?parts={ranges(batch)}{copies_query}"
            chunks, size = _read(folder.files, parts, batch), sum(parts.lengths[number] for number in batch)
            if offer.applies_to(parts, batch):
                path, chunks, size = f"{path}&sparse=1", iter([body := encode(chunks)]), len(body)
            answers.append(link.post(path, _grouped(chunks, done), size))
            sent.append(size)

    missing_here = lacks(answer)
    missing_bytes = offer.bytes_of(parts, missing_here)
    is_measured = shows_rate(missing_bytes, sum(parts.lengths[number] for number in missing_here))
    missing = move_if_slow(link, tree, parts, missing_here) if is_measured else missing_here
    if missing is not missing_here:
        if offer.has_holes:  # the new node has not been told the size of the data
            missing = lacks(offer.post(link.post, "/trees"))
        missing_bytes = offer.bytes_of(parts, missing)
    done = begin(missing_bytes)
    copies_query = ""
    if replication is not None and missing_bytes <= SMALL_BYTES:
        copies_query = f"&copies={replication.copies}"
    answers: list[dict[str, Any]] = []
    sent, failures = [0], 0
    while missing:
        before, problem = len(missing), None
        try:
            with measuring(link, parts, missing) if is_measured else nullcontext():
                _spread(link, send, list(batches(parts, missing, size=BATCH_BYTES, spans=BATCH_SPANS)))
            missing = lacks(answers[-1]) if all(reply["missing"] for reply in answers) else []
        except LinkBroken as error:
            problem = error
            time.sleep(PAUSE_SECONDS * 2**failures)
            with suppress(LinkBroken):
                missing = lacks(offer.post(link.post, "/trees"))
        failures = 0 if len(missing) < before else failures + 1
        if failures == TRIES:
            raise problem or LinkBroken(f"{link.address.node}: accepts these files, but still reports them missing")
    if replication is not None and answers and answers[-1].get("kept", {}).get("done"):
        replication.kept = answers[-1]["kept"]
    return sum(sent)


def new_bytes(link: Link, folder: Scanned, elsewhere: Collection[bytes]) -> int:
    """How much of a tree the node lacks, apart from the paths that are `elsewhere` in the cluster. Raises LinkBroken
    or LinkRefused."""
    offer = SparseOffer(folder.tree, lambda entry: _data_bytes(folder.files, entry))
    while (answer := offer.post(link.post, "/trees")).get("copying"):
        pass
    parts = Parts(folder.tree)
    known = {entry.object for entry in folder.tree.entries if entry.is_file and entry.path in elsewhere}
    missing = parts.parse(answer["missing"]) if answer["missing"] else []
    return offer.bytes_of(parts, [number for number in missing if parts[number].object not in known])


def _data_bytes(files: Mapping[str, Path], entry: Entry) -> int:
    try:
        return data_bytes_at(files[entry.object])
    except OSError:  # reported if the file must be sent
        return entry.size


def _spread(link: Link, send: Callable[[Link, list[list[int]]], None], found: list[list[int]]) -> None:
    """Sends the batches on several connections, because one does not fill a link with a long round trip."""
    began, links, rest = time.monotonic(), Links(), found[1:]
    send(link, found[:1])
    count = min(STREAMS, len(rest)) if rest and time.monotonic() - began < QUICK_SECONDS else 1
    with ExitStack() as stack:
        extra = [stack.enter_context(links.to(link.address)) for _ in range(1, count)]
        pool = stack.enter_context(ThreadPoolExecutor(STREAMS))
        stack.callback(links.end)
        others = pool.map(send, extra, [rest[at::count] for at in range(1, count)])
        send(link, rest[::count])
        with suppress(LinkRefused):  # a load balancer may have chosen another node; the next round sends those parts
            list(others)


def await_copies(link: Link, root: str, *, copies: int = 0) -> dict[str, Any]:
    """Waits for `copies` replicas (0: the setting), or for repeated refusals. Returns the last response."""
    refusals = 0
    while True:
        answer = link.post_again(f"/trees/{root}/keep?copies={copies}")
        refusals = refusals + 1 if answer["refused"] else 0
        if answer["done"] or refusals == MOST_REFUSALS:
            return answer


def _grouped(chunks: Iterable[bytes], done: Callable[[int], None]) -> Iterator[bytes]:
    group: list[bytes] = []
    size = 0
    for chunk in chunks:
        group.append(chunk)
        size += len(chunk)
        if size >= GROUP_BYTES:
            yield b"".join(group)
            done(size)
            group, size = [], 0
    if group:
        yield b"".join(group)
        done(size)


def _read(files: Mapping[str, Path], parts: Parts, batch: list[int]) -> Iterator[bytes]:
    path_of = files.name if isinstance(files, Places) else files.__getitem__
    id, handle = "", -1
    try:
        for number in batch:
            part = parts[number]
            if part.object != id:
                if handle >= 0:
                    os.close(handle)
                id, handle = part.object, -1
                handle = os.open(path_of(id), os.O_RDONLY | BINARY)
            data = read_sparse(handle, part.length, part.offset)
            if digest_of(data) != part.digest:
                raise Changed(f"{files[id]} has changed while it was sent; try again")
            yield data
    except OSError as error:
        raise Changed(f"{files[id]} cannot be read any more: {error.strerror}") from None
    finally:
        if handle >= 0:
            os.close(handle)
