"""Writes the files of ``--output`` and ``--error``, for batch scripts and for steps."""

from __future__ import annotations

import os
import select
from collections.abc import Mapping, Sequence
from pathlib import Path

from p2p.runner.masking import MaskedStream, mask_of_job


class LogFile:
    """An output file. The job's secrets are masked in it."""

    def __init__(self, path: str, *, append: bool, protected: Sequence[str], env: Mapping[str, str]) -> None:
        """Creates the file and its directory. `protected` are the node's folders, in which a job may write only to its
        own. Raises OSError, whose `strerror` is the complete message."""
        self.path, real = path, Path(os.path.realpath(path))
        own = real.is_relative_to(os.path.realpath(env["P2P_JOB_DIR"]))
        if not own and any(map(real.is_relative_to, protected)):
            raise PermissionError(0, f"cannot write {path}: it is inside the node's data folder")
        try:
            Path(path).parent.mkdir(parents=True, exist_ok=True)
            self._handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o666)
            if not append and not path.startswith("/dev/") and real.is_file():
                os.ftruncate(self._handle, 0)
        except OSError as error:
            raise OSError(error.errno, f"cannot write {path}: {error.strerror}") from None
        self._masked = MaskedStream(mask_of_job(env))
        self._failed = False

    def write(self, data: bytes) -> None:
        """A failure, such as a full disk, is reported on stderr once, and does not stop the job."""
        self._write(self._masked.feed(data))

    def close(self) -> None:
        self._write(self._masked.end(cut=True))
        os.close(self._handle)

    def _write(self, data: bytes) -> None:
        try:
            write_all(self._handle, data)
        except OSError as error:
            if not self._failed:
                self._failed = True
                write_all(2, os.fsencode(f"error: output is missing from {self.path}: {error.strerror}\n"))


def write_all(handle: int, data: bytes) -> None:
    """Blocks, even if another process has made the descriptor non-blocking. Raises OSError."""
    while data:
        try:
            data = data[os.write(handle, data) :]
        except BlockingIOError:
            select.select([], [handle], [])
