"""The file operations of a generated program. Each logs the states that it causes, and then happens."""

from __future__ import annotations

import ctypes
import json
import mmap
import os
import sys
from contextlib import contextmanager
from pathlib import Path

from tests.unit.p2p.worker.snapshots.real_programs import states
from tests.unit.p2p.worker.snapshots.real_programs.states import FOLDER, PAGE_BYTES

# Python's own `mmap` always keeps a descriptor open.
LIBC = ctypes.CDLL(None)
LIBC.mmap.restype = ctypes.c_void_p
LIBC.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
LIBC.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]


class Log:
    """Writes a `History`. Threads and processes take turns by passing a byte through a pipe. Unlike a lock, that byte
    is lost when its holder is killed, so no operation follows one that was only logged."""

    def __init__(self, path):
        self._handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        self._take, self._give = os.pipe()
        os.write(self._give, b".")

    @contextmanager
    def operation(self, *changes):
        line = json.dumps(changes).encode() + b"\n"
        os.read(self._take, 1)
        os.write(self._handle, line)
        yield
        os.write(self._give, b".")


class _Content:
    """What a file holds after the operations that were logged."""

    def __init__(self, data=b""):
        self.data = bytearray(data)
        self._checksum = states.checksum_of(data)

    @property
    def fingerprint(self):
        return states.file_fingerprint(len(self.data), self._checksum)

    def write(self, offset, data):
        """Yields the fingerprint after each page, because a kill can end a write there."""
        assert offset <= len(self.data), "earlier records are missing"
        rest = memoryview(data)
        while rest:
            page = offset // PAGE_BYTES
            length = min(len(rest), PAGE_BYTES - offset % PAGE_BYTES)
            self._checksum -= states.page_checksum(self.data, page)
            self.data[offset : offset + length] = rest[:length]
            self._checksum += states.page_checksum(self.data, page)
            offset += length
            rest = rest[length:]
            yield self.fingerprint


class Disk:
    """The files of one saver, by their paths from the current directory. `pause` is called after each operation."""

    def __init__(self, log, pause):
        self._log = log
        self.pause = pause
        self._contents = {}
        self._handles = {}
        self._addresses = {}

    @contextmanager
    def operation(self, *changes):
        with self._log.operation(*changes):
            yield
        self.pause()

    def _content(self, name):
        if name not in self._contents:
            self._contents[name] = _Content(Path(name).read_bytes())
        return self._contents[name]

    def read(self, name):
        return self._content(name).data if Path(name).exists() else b""

    def open(self, name, flags=0):
        if name in self._handles:
            return
        if Path(name).exists() and not flags & os.O_TRUNC:
            self._handles[name] = os.open(name, os.O_RDWR | flags)
            return
        self._contents[name] = _Content()
        with self.operation({name: self._contents[name].fingerprint}):
            self._handles[name] = os.open(name, os.O_RDWR | os.O_CREAT | flags, 0o644)

    def close(self, name):
        os.close(self._handles.pop(name))

    def write(self, name, offset, data):
        changes = [{name: fingerprint} for fingerprint in self._content(name).write(offset, data)]
        with self.operation(*changes):
            assert os.pwrite(self._handles[name], data, offset) == len(data)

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
            self._contents[name] = _Content(self.read(name)[:size])
            with self.operation({name: self._contents[name].fingerprint}):
                os.truncate(name, size)

    def map(self, name):
        if name not in self._addresses:
            access = mmap.PROT_READ | mmap.PROT_WRITE
            size = len(self.read(name))
            self._addresses[name] = LIBC.mmap(None, size, access, mmap.MAP_SHARED, self._handles[name], 0)

    def unmap(self, name):
        LIBC.munmap(self._addresses.pop(name), len(self.read(name)))

    def store(self, name, offset, word):
        """Writes eight aligned bytes through the map, which a signal cannot split."""
        [fingerprint] = self._content(name).write(offset, word)
        with self.operation({name: fingerprint}):
            ctypes.c_uint64.from_address(self._addresses[name] + offset).value = int.from_bytes(word, sys.byteorder)

    def make_folder(self, name):
        if not Path(name).exists():
            with self.operation({name: FOLDER}):
                Path(name).mkdir()

    def rename(self, name, target):
        if Path(name).is_dir():
            change = {name: None, target: FOLDER}
            moves = {str(path): f"{target}/{path.name}" for path in Path(name).iterdir()}
        else:
            change = {}
            moves = {name: target}
        for old, new in moves.items():
            change |= {old: None, new: self._content(old).fingerprint}
            self._contents[new] = self._contents.pop(old)
        with self.operation(change):
            Path(name).replace(target)

    def delete(self, name):
        path = Path(name)
        if path.is_dir():
            for child in sorted(path.iterdir()):
                self.delete(str(child))
            with self.operation({name: None}):
                path.rmdir()
        elif path.exists():
            self._contents.pop(name, None)
            with self.operation({name: None}):
                path.unlink()
