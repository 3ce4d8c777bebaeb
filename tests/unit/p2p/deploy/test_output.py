"""Separating a command's output from that of the login shell."""

from __future__ import annotations

import io
import subprocess

import pytest

from p2p.deploy.ssh.output import OutputMarkers, read


class Pieces:
    def __init__(self, content: bytes, size: int) -> None:
        self._content, self._size = io.BytesIO(content), size

    async def read(self, _: int) -> bytes:
        return self._content.read(self._size)


@pytest.mark.parametrize("size", [1, 7, 1000])
async def test_markers_are_found_however_the_stream_is_split(size: int) -> None:
    frame, text = OutputMarkers(), "first\n" + "no newline " * 5
    command = frame.around(f"printf '{text}'; (exit 3)")
    done = subprocess.run(["sh", "-c", f"printf hello; trap 'printf bye' EXIT; {command}"], capture_output=True)
    assert (await read(Pieces(done.stdout, size), None, frame.stdout), done.returncode) == (text, 3)
