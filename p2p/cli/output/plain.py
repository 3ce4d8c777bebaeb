"""Shortens untrusted text (names, errors, alerts), and escapes it with `terminal.plain`.

Pass the result to `rich` as `Text` objects, never as markup.
"""

from __future__ import annotations

from typing import Any

from p2p.cli.output import terminal


def plain(value: Any, most: int = 200) -> str:
    """One line, without runs of blanks, of at most `most` characters; empty for None."""
    if value is None:
        return ""
    text = " ".join(terminal.plain(str(value)[: most * 4]).split())
    return text if len(text) <= most else f"{text[: most - 1]}…"


def plain_lines(text: str, most: int = 200, width: int = 500) -> list[str]:
    """The last `most` lines. Indentation is kept, because tracebacks need it."""
    return [_indented(line.expandtabs(2), width) for line in text.splitlines()[-most:]]


def _indented(line: str, width: int) -> str:
    begin = len(line) - len(line.lstrip(" "))
    return (" " * min(begin, width // 2) + plain(line, width))[:width]
