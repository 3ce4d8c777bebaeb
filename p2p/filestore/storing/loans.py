"""Large files of running jobs that serve as objects of the store, without a copy. Blocks; thread-safe.

A *loan* is an open descriptor of the job's own file. It survives a rename or a deletion, but not a write. Unlike a hard
link, it changes nothing that the program can see, such as the ctime by which many find their newest checkpoint.
On a network volume, a loan is only the file's path, so a rename or a deletion ends it too.

Only the trees that were added with a loan rely on it, and the store drops them when it ends. A record of each loan lets
a restarted node open the file again.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Collection, Iterable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgpack

from config.atomic_files import write_private
from p2p.system import disk_space, syscalls
from p2p.system.disk import open_unnoticed
from p2p.system.file_systems import LOCAL_DISKS, TMPFS
from p2p.transfer.content import CHUNK_BYTES, DIGEST_BYTES, count_chunks, digest_of, read_sparse
from p2p.transfer.tree import Entry

LARGE_BYTES = 8 << 20  # smaller files are copied
MOST = 256  # a process may usually have 1,024 descriptors
_UNREACHABLE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EACCES)  # other errors of a volume may pass
BY_PATH = -1  # in place of a loan's descriptor


def can_lend(handle: int) -> bool:
    """On tmpfs, an open file would count towards the job's memory."""
    return syscalls.file_system_type(handle) != TMPFS


def can_stay_open(handle: int) -> bool:
    """On NFS and FUSE, an open file keeps its directory from being deleted."""
    return syscalls.file_system_type(handle) in LOCAL_DISKS


@dataclass(eq=False)
class Loan:
    """`entry` describes the content that the file at `location` had at `mtime_ns`. `lender` is the attempt's folder."""

    entry: Entry
    location: bytes
    inode: int
    mtime_ns: int
    lender: str
    handle: int = BY_PATH
    roots: set[str] = field(default_factory=set)  # of the trees that rely on it

    def record(self) -> bytes:
        return bytes(msgpack.packb([self.entry, self.location, self.inode, self.mtime_ns, os.fsencode(self.lender)]))

    def matches(self, handle: int) -> bool:
        return self._describes(os.fstat(handle))

    def is_unchanged(self) -> bool:
        if self.handle != BY_PATH:
            return self.matches(self.handle)
        try:
            return self._describes(os.lstat(self.location))
        except OSError as error:
            return error.errno not in _UNREACHABLE

    def _describes(self, now: os.stat_result) -> bool:
        return (now.st_ino, now.st_size, now.st_mtime_ns) == (self.inode, self.entry.size, self.mtime_ns)

    def open_unchanged(self) -> int:
        """Raises FileNotFoundError if the file has changed or cannot be reached, and OSError if its volume fails."""
        with ExitStack() as opened:
            try:
                handle = self._open()
                opened.callback(os.close, handle)
                if self.matches(handle):
                    opened.pop_all()
                    return handle
            except OSError as error:
                if error.errno not in _UNREACHABLE:
                    raise
                self.mtime_ns = -1  # so that it counts as changed
        raise FileNotFoundError(f"the content {self.entry.object[:12]} is gone")

    def _open(self) -> int:
        """A new descriptor of whatever the file is now. Raises OSError."""
        return open_unnoticed(self.location) if self.handle == BY_PATH else os.dup(self.handle)

    def kept(self, roots: set[str]) -> Loan:
        """A copy with its own descriptor, if the file may stay open."""
        handle = self._open()
        if not can_stay_open(handle):
            os.close(handle)
            handle = BY_PATH
        return replace(self, handle=handle, roots=roots)

    def close(self) -> None:
        if self.handle != BY_PATH:
            os.close(self.handle)  # which takes a while if it frees gigabytes


class Loans:
    """The loans that are recorded in `folder`. `lapsed` has the ids of those that did not survive a restart."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._lock = folder, threading.RLock()  # no descriptor is closed while the lock is held
        self._by_id: dict[str, Loan] = {}
        self.lapsed: list[str] = []
        folder.mkdir(mode=0o700, exist_ok=True)
        for record in folder.iterdir():
            with suppress(OSError, ValueError, TypeError):
                entry, location, inode, mtime_ns, lender = msgpack.unpackb(record.read_bytes())
                loan = Loan(Entry(*entry), location, inode, mtime_ns, os.fsdecode(lender))
                self._by_id[record.name] = loan.kept(set())
            if record.name not in self._by_id:
                self.lapsed.append(record.name)
        self.lapsed += self.changed()

    def __contains__(self, id: str) -> bool:
        return id in self._by_id

    def __len__(self) -> int:
        return len(self._by_id)

    def all(self) -> dict[str, Loan]:
        return self._by_id.copy()

    def add(self, loan: Loan, root: str) -> bool:
        """Keeps a duplicate of the loan's descriptor for the tree `root`. Returns False if another attempt has lent the
        same content, because no job may depend on what another does with its files."""
        id = loan.entry.object
        with self._lock:
            if (known := self._by_id.get(id)) is not None and known.lender != loan.lender:
                return False
            if known is not None and known.record() == loan.record():
                known.roots.add(root)
                return True
        if not can_stay_open(loan.handle):
            os.close(open_unnoticed(loan.location))  # the volume may deny the node what it allows the job's user
        os.fsync(loan.handle)
        write_private(self._folder / id, loan.record())
        with self._lock:
            known = self._by_id.get(id)
            roots = {root, *(known.roots if known is not None else ())}
            self._by_id[id] = loan.kept(roots)
        if known is not None:
            known.close()
        return True

    def rely(self, root: str, ids: Iterable[str]) -> None:
        """Lets a tree rely on those of these objects that are lent."""
        with self._lock:
            for id in self._by_id.keys() & ids if self._by_id else ():
                self._by_id[id].roots.add(root)

    def of(self, root: str) -> set[str]:
        return {id for id, loan in self.all().items() if root in loan.roots}

    def open(self, id: str) -> int:
        """A new descriptor, for use with explicit offsets. Raises FileNotFoundError."""
        found = self._open(id)
        if found is None:
            raise FileNotFoundError(f"the content {id[:12]} is gone")
        return found[1]

    def _open(self, id: str) -> tuple[Loan, int] | None:
        """A path is opened outside the lock, because its volume may hang."""
        with self._lock:
            if (loan := self._by_id.get(id)) is None:
                return None
            if loan.handle != BY_PATH:
                return loan, loan.open_unchanged()
        return loan, loan.open_unchanged()

    def read(self, id: str, offset: int, length: int) -> bytes | None:
        """Verified bytes, since a program can write without changing a time. None if the loan has ended. Raises
        FileNotFoundError if the file has changed."""
        if (found := self._open(id)) is None:
            return None
        loan, handle = found
        first, end, chunks = offset // CHUNK_BYTES, min(offset + length, loan.entry.size), []
        try:
            for number in range(first, count_chunks(end)):
                chunks.append(read_sparse(handle, CHUNK_BYTES, number * CHUNK_BYTES))
                if digest_of(chunks[-1]) != loan.entry.content[number * DIGEST_BYTES : (number + 1) * DIGEST_BYTES]:
                    loan.mtime_ns = -1  # so that it counts as `changed`
                    raise FileNotFoundError(f"the content {id[:12]} has changed")
        finally:
            os.close(handle)
        return b"".join(chunks)[offset - first * CHUNK_BYTES : end - first * CHUNK_BYTES]

    def changed(self) -> list[str]:
        """The loans whose files the program has written to, or has taken from their path."""
        with self._lock:
            changed = [id for id in self._handles() if not self._by_id[id].is_unchanged()]
        return changed + [id for id, loan in self.all().items() if loan.handle == BY_PATH and not loan.is_unchanged()]

    def deleted(self) -> dict[str, int]:
        """The loans that alone keep their files on a disk, each with the bytes that are free on that disk."""
        with self._lock:
            gone = {id: handle for id, handle in self._handles().items() if not os.fstat(handle).st_nlink}
            return {id: disk_space.free_beside(handle) for id, handle in gone.items()}

    def unlinked_bytes(self, device: int) -> int:
        """The space that those files take on one disk."""
        with self._lock:
            files = [os.fstat(handle) for handle in self._handles().values()]
        return sum(file.st_blocks * 512 for file in files if not file.st_nlink and file.st_dev == device)

    def _handles(self) -> dict[str, int]:
        return {id: loan.handle for id, loan in self._by_id.items() if loan.handle != BY_PATH}

    def needed_folders(self) -> set[str]:
        """The attempts' folders whose deletion would end a loan."""
        return {loan.lender for loan in self.all().values() if loan.handle == BY_PATH}

    def release(self, roots: Collection[str]) -> None:
        """Ends the loans that only these trees rely on."""
        with self._lock:
            for loan in self._by_id.values():
                loan.roots.difference_update(roots)
            unused = [id for id, loan in self._by_id.items() if not loan.roots]
            ended = [self._by_id.pop(id) for id in unused]
        self._close(unused, ended)

    def end(self, ids: Collection[str]) -> None:
        with self._lock:
            ended = [self._by_id.pop(id) for id in ids if id in self._by_id]
        self._close(ids, ended)

    def _close(self, ids: Iterable[str], loans: Iterable[Loan]) -> None:
        for id in ids:
            (self._folder / id).unlink(missing_ok=True)
        for loan in loans:
            loan.close()
