"""Downloads some files of a tree into a hidden folder on the user's disk, from which they move into place. Blocks.

The folder stays if a download is interrupted, and the next one continues with it, even for a newer tree. Chunks that
are in local files already are copied from there.
"""

from __future__ import annotations

import errno
import os
import shutil
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property
from pathlib import Path

from coordination.http.link import Address
from p2p.system.portable import lock_folder
from p2p.transfer.content import read_sparse
from p2p.transfer.download import Download
from p2p.transfer.durable import delete
from p2p.transfer.holes import copy_file
from p2p.transfer.incoming import BadPart, IncomingTree
from p2p.transfer.tree import Entry, Tree

AGAIN_SECONDS = 0.1
Begin = Callable[[int], Callable[[int], None]]
Chunks = Mapping[bytes, tuple[Path, int]]  # digest -> a local file that has this chunk, and the offset in it


@contextmanager
def locked(folder: Path, *, waits: bool = False) -> Iterator[None]:
    """Raises BlockingIOError if another process is fetching to the same place, unless it `waits` for that."""
    with ExitStack() as stack:
        while True:
            with suppress(BlockingIOError):
                stack.enter_context(lock_folder(folder))
                break
            if not waits:
                raise BlockingIOError(errno.EWOULDBLOCK, "another fetch is writing to this folder", str(folder))
            time.sleep(AGAIN_SECONDS)
        yield


class _Progress:
    """Reports the share of the missing parts that has arrived as a share of `data_bytes`, which is an estimate."""

    def __init__(self, arrival: IncomingTree, begin: Begin, data_bytes: int) -> None:
        self._arrival = arrival
        self._missing_bytes = arrival.missing_bytes
        self._data_bytes = self._left_bytes = data_bytes
        self._done = begin(data_bytes)

    def report(self) -> None:
        left_bytes = self._arrival.missing_bytes * self._data_bytes // self._missing_bytes
        self._done(self._left_bytes - left_bytes)
        self._left_bytes = left_bytes


class Staging:
    """The content of `entries`, in `folder`. Call `download` for each tree, then `take` for each entry."""

    def __init__(self, folder: Path, entries: Iterable[Entry], *, keeps_modes: bool = False) -> None:
        """With `keeps_modes`, the umask only takes permissions away."""
        self._folder, self._keeps_modes, self.losses = folder, keeps_modes, 0
        self._uses = Counter(entry.object for entry in entries if entry.is_file)
        self._downloaded: set[str] = set()
        folder.mkdir(mode=0o700, exist_ok=True)
        for path in folder.iterdir():
            if path.name not in self._uses:
                delete(path)

    def lacking(self, sizes: Mapping[str, int], root: str = "") -> list[str]:
        """For `IncomingTree`, which downloads these objects."""
        return [id for id in sizes if id in self._uses and id not in self._downloaded]

    def complete(self, arrival: IncomingTree, objects: Collection[str], losses: int) -> bool:
        return True

    def download(
        self, tree: Tree, address: Address, local: Chunks, begin: Begin, content: bytes = b"", hole_bytes: int = 0
    ) -> None:
        """`begin` is called with the number of bytes to download, and returns a callback for the progress. `content`
        has all parts of a small tree, if they came with its listing, and `hole_bytes` is from there too. Raises
        Unavailable and OSError."""
        arrival = IncomingTree(self, tree, self._folder, in_place=True)
        arrival.prepare()
        for number in arrival.missing() if local else ():
            part = arrival.parts[number]
            if part.digest in local:
                path, offset = local[part.digest]
                with suppress(OSError, BadPart), path.open("rb") as file:
                    arrival.write(number, read_sparse(file.fileno(), part.length, offset))
        if missing := arrival.missing_bytes:
            report = _Progress(arrival, begin, min(missing, tree.size - hole_bytes)).report
            if content:
                with suppress(BadPart):  # the download requests that part again, and reports the damage
                    arrival.write_all(range(len(arrival.parts)), content)
                report()
            Download(arrival, done=lambda size: report()).run([address])
        self._downloaded.update(arrival.sizes)

    def take(self, entry: Entry) -> Path:
        """A file or link with the entry's content, to be renamed before the next call."""
        draft = self._folder / "draft"
        draft.unlink(missing_ok=True)
        if entry.is_link:
            draft.symlink_to(os.fsdecode(entry.content))
            return draft
        self._uses[entry.object] -= 1
        if not entry.size:
            draft.touch()
        elif self._uses[entry.object]:
            copy_file(self._folder / entry.object, draft)
        else:
            draft = self._folder / entry.object
        mode = entry.mode | 0o600 if self._keeps_modes else 0o777 if entry.mode & 0o100 else 0o666
        try:
            draft.chmod(self._allowed_mode & mode)
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS):  # of volumes without permissions
                raise
        return draft

    def link_to(self, path: Path) -> Path:
        """As `take`, but a hard link to a file, or a copy on a file system without hard links."""
        draft = self._folder / "draft"
        draft.unlink(missing_ok=True)
        try:
            draft.hardlink_to(path)
        except OSError:
            copy_file(path, draft)
            shutil.copymode(path, draft)
        return draft

    @cached_property
    def _allowed_mode(self) -> int:
        """The permissions that the umask allows. `os.umask` cannot read it without changing it for all threads."""
        probe = self._folder / "umask"
        probe.touch(0o777)
        return probe.stat().st_mode & 0o777
