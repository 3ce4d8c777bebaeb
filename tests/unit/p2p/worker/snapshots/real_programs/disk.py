"""The file operations of a generated program. Each logs the states that it causes, and then happens."""

from __future__ import annotations

import ctypes
import mmap
import os
import sys
from contextlib import contextmanager
from pathlib import Path

from tests.unit.p2p.worker.snapshots.real_programs.contents import PAGE_BYTES, Content
from tests.unit.p2p.worker.snapshots.real_programs.states import (
    file_fingerprint,
    folder_fingerprint,
    link_fingerprint,
    mode_of,
)
from tests.unit.p2p.worker.snapshots.real_programs.times import times_of

# Python's own `mmap` always keeps a descriptor open.
LIBC = ctypes.CDLL(None)
LIBC.mmap.restype = ctypes.c_void_p
LIBC.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
LIBC.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
LIBC.fallocate.argtypes = [ctypes.c_int, ctypes.c_int, ctypes.c_long, ctypes.c_long]
PUNCH_HOLE = 3  # with FALLOC_FL_KEEP_SIZE
WRITABLE = os.O_RDWR | os.O_NOATIME


class Disk:
    """The files of one saver, by their paths from the current directory. `pause` is called after each operation. New
    files and folders get the permissions that `mask` lacks. Only `load` changes a file's access time."""

    def __init__(self, log, pause, mask):
        self._log = log
        self.pause = pause
        self._mask = mask
        self._contents = {}
        self._handles = {}
        self._addresses = {}

    @contextmanager
    def operation(self, *changes, has_times=True):
        with self._log.turn():
            self._log.write(changes)
            yield
            if has_times:
                self._log.write({name: times_of(name) for name in changes[-1]})
        self.pause()

    def _content(self, name):
        if name not in self._contents:
            self._contents[name] = Content.of_file(name)
        return self._contents[name]

    def _fingerprint(self, name, mode=None):
        path = Path(name)
        if path.is_symlink():
            return link_fingerprint(path.readlink())
        mode = mode or mode_of(name)
        return folder_fingerprint(mode) if path.is_dir() else file_fingerprint(self._content(name).summary, mode)

    # -- content -------------------------------------------------------------------------------------------------------

    def read(self, name):
        return self._content(name).data if Path(name).exists() else b""

    def load(self, name):
        """Reads a file as other programs do."""
        with self._log.turn():
            self._log.write({name: None})
            return Path(name).read_bytes()

    def open(self, name, flags=0):
        if name in self._handles:
            return
        exists = Path(name).exists()
        if exists and not flags & os.O_TRUNC:
            self._handles[name] = os.open(name, WRITABLE | flags)
            return
        mode = mode_of(name) if exists else 0o666 & ~self._mask
        self._contents[name] = Content()
        with self.operation({name: self._fingerprint(name, mode)}):
            self._handles[name] = os.open(name, WRITABLE | os.O_CREAT | flags, mode)

    def close(self, name):
        os.close(self._handles.pop(name))

    def write(self, name, offset, data):
        self._write(name, self._handles[name], offset, data)

    def edit(self, name, offset, data):
        """Writes through a second descriptor, which is open only meanwhile."""
        handle = os.open(name, WRITABLE)
        self._write(name, handle, offset, data)
        os.close(handle)

    def _write(self, name, handle, offset, data):
        mode = mode_of(name)
        changes = [{name: file_fingerprint(summary, mode)} for summary in self._content(name).write(offset, data)]
        with self.operation(*changes):
            assert os.pwrite(handle, data, offset) == len(data)

    def append(self, name, data):
        self.write(name, len(self.read(name)), data)

    def save(self, name, data):
        """Writes a file from its start, in two halves."""
        self.open(name, os.O_TRUNC)
        self.append(name, data[: len(data) // 2])
        self.append(name, data[len(data) // 2 :])
        self.close(name)

    def shorten(self, name, size):
        if len(self.read(name)) > size:
            self._truncate(name, Content.of_bytes(self.read(name)[:size]))

    def save_hole(self, name, size):
        self.open(name, os.O_TRUNC)
        self._truncate(name, Content(size))
        self.close(name)

    def _truncate(self, name, content):
        self._contents[name] = content
        with self.operation({name: self._fingerprint(name)}):
            os.truncate(name, len(content.data))

    def punch_hole(self, name, page):
        self._content(name).write(page * PAGE_BYTES, bytes(PAGE_BYTES))
        with self.operation({name: self._fingerprint(name)}):
            assert LIBC.fallocate(self._handles[name], PUNCH_HOLE, page * PAGE_BYTES, PAGE_BYTES) == 0

    def map(self, name):
        if name not in self._addresses:
            access = mmap.PROT_READ | mmap.PROT_WRITE
            size = len(self.read(name))
            self._addresses[name] = LIBC.mmap(None, size, access, mmap.MAP_SHARED, self._handles[name], 0)
            LIBC.madvise(ctypes.c_void_p(self._addresses[name]), ctypes.c_size_t(size), mmap.MADV_RANDOM)

    def unmap(self, name):
        LIBC.munmap(self._addresses.pop(name), len(self.read(name)))

    def store(self, name, offset, word):
        """Writes eight aligned bytes through the map, which a signal cannot split."""
        self._content(name).write(offset, word)
        with self.operation({name: self._fingerprint(name)}):
            ctypes.c_uint64.from_address(self._addresses[name] + offset).value = int.from_bytes(word, sys.byteorder)

    # -- names and metadata --------------------------------------------------------------------------------------------

    def make_folder(self, name):
        """Its times are not logged, because SQLite may change them."""
        if not Path(name).exists():
            self.make_folder(str(Path(name).parent))
            mode = 0o777 & ~self._mask
            with self.operation({name: folder_fingerprint(mode)}, has_times=False):
                Path(name).mkdir(mode)

    def chmod(self, name, mode):
        if Path(name).exists() and mode_of(name) != mode:
            with self.operation({name: self._fingerprint(name, mode)}):
                Path(name).chmod(mode)

    def set_mtime(self, name, mtime_ns):
        with self.operation({name: self._fingerprint(name)}):
            os.utime(name, ns=(Path(name).stat().st_atime_ns, mtime_ns))

    def symlink(self, name, target):
        with self.operation({name: link_fingerprint(target)}):
            Path(name).symlink_to(target)

    def hard_link(self, name, existing):
        with self.operation(dict.fromkeys([name, existing], self._fingerprint(existing))):
            os.link(existing, name)

    def rename(self, name, target):
        moves = {name: target}
        if Path(name).is_dir() and not Path(name).is_symlink():
            moves |= {str(path): f"{target}/{path.name}" for path in Path(name).iterdir()}
        change = {}
        for old, new in moves.items():
            change |= {old: None, new: self._fingerprint(old)}
            if old in self._contents:
                self._contents[new] = self._contents.pop(old)
        with self.operation(change):
            Path(name).replace(target)

    def delete(self, name):
        path = Path(name)
        if path.is_dir() and not path.is_symlink():
            for child in sorted(path.iterdir()):
                self.delete(str(child))
            with self.operation({name: None}):
                path.rmdir()
        elif os.path.lexists(path):
            self._contents.pop(name, None)
            with self.operation({name: None}):
                path.unlink()
