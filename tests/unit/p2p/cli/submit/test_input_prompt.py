"""``--stdin`` on a terminal."""

from __future__ import annotations

import io

import pytest

from p2p.cli.submit.submission import standard_input


@pytest.mark.parametrize("is_terminal", [True, False])
def test_only_a_terminal_is_prompted_before_it_is_read(capsys: pytest.CaptureFixture[str], is_terminal: bool) -> None:
    class Source(io.BytesIO):
        def isatty(self) -> bool:
            return is_terminal

        def read(self, size: int | None = -1) -> bytes:
            prompt = capsys.readouterr().err
            assert ("Ctrl-D" in prompt and "p2pctl jobs shell" in prompt) if is_terminal else not prompt
            return super().read(size)

    assert standard_input(["cat"], wanted=True, source=Source(b"typed\n")) == "typed\n"
