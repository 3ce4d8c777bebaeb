"""Runs ``p2pctl fleet`` as a fork of a process that has already imported the ssh library, because that import takes
longer than most commands. See `tests.support.forked`."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path
from typing import IO

from tests.support import forked
from tests.support.nodes import wait_until
from tests.support.patience import HUNG

ENDS_SECONDS = 1_200.0  # longer than the sum of a command's own timeouts


class FleetCommand:
    """A command running in the background. It is terminated when its ``with`` block exits."""

    def __init__(self, words: list[str]) -> None:
        env = {k: v for k, v in os.environ.items() if not k.startswith(("P2P_", "RINGRIFT_", "SSH_"))}
        self.words = words
        self._out, self._err = (tempfile.TemporaryFile() for _ in range(2))  # noqa: SIM115 - until it is left
        with Path(os.devnull).open("rb") as nothing:
            streams = [nothing.fileno(), self._out.fileno(), self._err.fileno()]
            self.process = forked.fleet.begin(["fleet", *words], streams, env=env, cwd=forked.ROOT)

    @property
    def out(self) -> str:
        return _text(self._out)

    @property
    def err(self) -> str:
        return _text(self._err)

    def says(self, words: str) -> None:
        """Wait until the command has printed `words` to stderr."""
        wait_until(lambda: words in self.err or self.process.poll() is not None)
        assert words in self.err, self.err

    def end(self, code: int = 0) -> str:
        """Wait for the command and return both output streams. Fails the test unless it exits with `code`."""
        ended = self.process.wait(ENDS_SECONDS)
        assert ended == code, f"{self.words} exited with {ended}:\n{self.out}\n{self.err}"
        return self.out + self.err

    def __enter__(self) -> FleetCommand:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.terminate()
        self.process.wait(HUNG)
        self._out.close()
        self._err.close()


def _text(file: IO[bytes]) -> str:
    """Read the whole file without moving its offset, which the writing process shares."""
    return os.pread(file.fileno(), 1 << 24, 0).decode()
