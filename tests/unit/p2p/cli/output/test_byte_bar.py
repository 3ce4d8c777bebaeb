"""The progress display for file transfers."""

from __future__ import annotations

import io
import sys

import pytest

from coordination.wording import size_of
from p2p.cli.output import byte_bar
from tests.support.patience import HUNG


@pytest.mark.parametrize(
    ("size", "shown"),
    [
        (0, "0 B"),
        (999, "999 B"),
        (1_000, "1 kB"),
        (1_234, "1.23 kB"),
        (123_456, "123 kB"),
        (999_999, "1 MB"),
        (4e13, "40 TB"),
    ],
)
def test_sizes_are_short(size: float, shown: str) -> None:
    assert size_of(size) == shown


class Stream(io.StringIO):
    """A text stream with a configurable `isatty`."""

    def __init__(self, *, terminal: bool) -> None:
        super().__init__()
        self._terminal = terminal

    def isatty(self) -> bool:
        return self._terminal


@pytest.mark.parametrize("terminal", [True, False], ids=["terminal", "log"])
def test_a_transfer_that_takes_long_is_shown(terminal: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    import time

    monkeypatch.setattr(byte_bar, "SHOWN_AFTER_SECONDS", 0.0)
    monkeypatch.setattr(byte_bar, "LINE_SECONDS", 0.01)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys, "stderr", shown := Stream(terminal=terminal))
    with byte_bar.counting("fetching") as bar:
        bar.expect(4_000_000)
        bar.add(1_000_000)
        until = time.monotonic() + HUNG
        while ("1.0/4.0 MB" if terminal else "fetching: 1 MB of 4 MB") not in shown.getvalue():
            assert time.monotonic() < until, shown.getvalue()
            time.sleep(0.01)
    assert ("\x1b" in shown.getvalue()) == terminal


def test_short_or_quiet_transfer_shows_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", shown := Stream(terminal=True))
    monkeypatch.setattr(byte_bar, "SHOWN_AFTER_SECONDS", HUNG)
    with byte_bar.counting("fetching") as bar:
        bar.add(1)
    monkeypatch.setattr(byte_bar, "SHOWN_AFTER_SECONDS", 0.0)
    with byte_bar.counting("fetching", quiet=True) as bar:
        bar.add(1)
    assert shown.getvalue() == ""
