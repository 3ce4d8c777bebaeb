"""Lends a job's large files to the node's store (`p2p.filestore.storing.loans`), instead of copying them. Blocks."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

from p2p.filestore.storing.loans import LARGE_BYTES, MOST, Loan, Loans, can_lend, can_stay_open
from p2p.filestore.storing.store import Missing, Store
from p2p.job_folder.folder_scan import Stamp, open_quietly
from p2p.runner.confinement.behalf import by_node
from p2p.snapshots.listing.places import Listing, SnapshotPlaces
from p2p.transfer.content import read_chunks
from p2p.transfer.durable import write_behind
from p2p.transfer.tree import Entry


def lendable(places: SnapshotPlaces, listing: Listing, loans: Loans, is_busy: Callable[[bytes], bool]) -> set[bytes]:
    """The largest files outside tmpfs that the store has descriptors left for. A file `is_busy` if it will change."""
    large = [path for path, stamp in listing.items() if stamp.is_file and stamp.size >= LARGE_BYTES]
    large = sorted((path for path in large if not is_busy(path)), key=lambda path: -listing[path].size)
    return _passing(places, large[: max(MOST - len(loans), 0)], can_lend)


def on_local_disks(places: SnapshotPlaces, paths: Collection[bytes]) -> set[bytes]:
    """The files whose loans outlast their deletion."""
    return _passing(places, paths, can_stay_open)


def _passing(places: SnapshotPlaces, paths: Collection[bytes], test: Callable[[int], bool]) -> set[bytes]:
    if not paths:
        return set()
    return places.job.act(set[bytes], (path for path in paths if _passes(places.locate(path), test)))


def _passes(location: bytes, test: Callable[[int], bool]) -> bool:
    with suppress(OSError), open_quietly(location) as handle:
        return test(handle)
    return False


def loan_of(places: SnapshotPlaces, entry: Entry, stamp: Stamp, handle: int) -> Loan:
    return Loan(entry, places.locate(entry.path), stamp.inode, stamp.mtime_ns, places.job.directory, handle)


def lend(
    places: SnapshotPlaces,
    store: Store,
    files: Iterable[tuple[Stamp, Entry]],
    roots: Collection[str],
    by_path: bool = True,
) -> bool:
    """Lets these trees rely on those of the `files` that are unchanged, so that a sweep deletes the store's copies.
    Returns whether any did not before. `by_path` includes network volumes. Call it on the job's behalf."""
    suits = can_lend if by_path else can_stay_open
    has_lent, objects = False, by_node(_objects_by_root, store, roots)
    for stamp, entry in files:
        users = [root for root, ids in objects.items() if entry.object in ids - store.loans.of(root)]
        with suppress(OSError), open_quietly(places.locate(entry.path)) as handle:
            loan = loan_of(places, entry, stamp, handle)
            if not (loan.matches(handle) and suits(handle) and len(store.loans) < MOST):
                continue
            for root in users:
                has_lent |= by_node(store.loans.add, loan, root)
    return has_lent


def _objects_by_root(store: Store, roots: Iterable[str]) -> dict[str, set[str]]:
    """The large objects of the trees that no job has mounted."""
    found = {}
    for root in roots:
        with suppress(Missing):
            if not (store.folders / root).exists():
                found[root] = {entry.object for entry in store.tree(root).entries if entry.size >= LARGE_BYTES}
    return found


def hash_lent(handle: int, is_aborted: Callable[[], bool]) -> tuple[int, bytes]:
    """As `hash_file`. It also writes the file to the disk, in steps that do not delay the journal."""
    size, digests = 0, []
    for length, digest in read_chunks(handle):
        if is_aborted():
            break
        write_behind(handle, size, length)
        size += length
        digests.append(digest)
    return size, b"".join(digests)
