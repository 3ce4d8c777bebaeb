"""Runs a command, and records which files and directories of its working directory any process opens meanwhile.

This file runs as a script in front of the command, inside its overlay mounts, so it imports only the standard library.
It uses inotify(7), which needs no privileges and also sees static programs and containers.

Usage: read_tracer.py FOLDERS REPORT COMMAND...

FOLDERS is a file with the directories to watch, separated by NUL. REPORT gets the opened paths in the same format, with
a slash after each directory. It is not written if any access may have been missed.
"""

from __future__ import annotations

import ctypes
import os
import select
import struct
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

IN_OPEN, IN_Q_OVERFLOW, IN_ONLYDIR, IN_DONT_FOLLOW, IN_ISDIR = 0x20, 0x4000, 0x1000000, 0x2000000, 0x40000000
POLL_SECONDS = 0.05
_EVENT = struct.Struct("iIII")  # watch, mask, cookie, length of the name

_libc = ctypes.CDLL(None, use_errno=True)


class ReadTracer:
    def __init__(self, folders: list[bytes]) -> None:
        self.opened: set[bytes] = set()
        self.handle: int = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        self._prefixes: dict[int, bytes] = {}
        self.is_complete = self.handle >= 0 and all(map(self._watch, folders)) and self._sees_opens()

    def _watch(self, folder: bytes) -> bool:
        watch = _libc.inotify_add_watch(self.handle, b"./" + folder, IN_OPEN | IN_ONLYDIR | IN_DONT_FOLLOW)
        self._prefixes[watch] = folder + b"/" if folder else b""
        return bool(watch >= 0)

    def _sees_opens(self) -> bool:
        """Some sandboxes and file systems accept watches but report nothing."""
        os.close(os.open(".", os.O_RDONLY))
        self.is_complete = True
        self.drain()
        seen, self.opened = self.opened, set()
        return b"/" in seen

    def drain(self) -> None:
        with suppress(BlockingIOError):
            while self.is_complete:
                events, at = os.read(self.handle, 1 << 16), 0
                while at < len(events):
                    watch, mask, _, length = _EVENT.unpack_from(events, at)
                    at += _EVENT.size + length
                    self._note(watch, mask, events[at - length : at].rstrip(b"\0"))

    def _note(self, watch: int, mask: int, name: bytes) -> None:
        if mask & IN_Q_OVERFLOW:
            self.is_complete = False
        elif mask & IN_OPEN:
            path = self._prefixes[watch] + name
            self.opened.add(path.rstrip(b"/") + b"/" if mask & IN_ISDIR else path)


def main(folders: str, report: str, *command: str) -> int:
    tracer = ReadTracer(Path(folders).read_bytes().split(b"\0"))
    child = subprocess.Popen(command)
    while tracer.is_complete and child.poll() is None:
        select.select([tracer.handle], [], [], POLL_SECONDS)
        tracer.drain()
    code = child.wait()
    tracer.drain()
    if tracer.is_complete:
        Path(report).unlink(missing_ok=True)  # a command in a container may have left a link to a file of the host
        with Path(report).open("xb") as file:
            file.write(b"\0".join(tracer.opened))
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
