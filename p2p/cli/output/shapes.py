"""Reads values from untrusted JSON. A value of an unexpected type counts as missing, and text is escaped
and shortened. Pass such text to `rich` as `Text` objects, never as markup."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from coordination.troubles import lasting
from p2p.cli.output import terminal

MAX_ITEMS = 2_000  # of each list (members, jobs, alerts); the rest is ignored


def number(value: Any) -> float | None:
    """A finite number, or None."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not -1e18 < value < 1e18:
        return None
    return value


def whole(value: Any, otherwise: int = 0) -> int:
    parsed = number(value)
    return otherwise if parsed is None else int(parsed)


def whole_or_none(value: Any) -> int | None:
    return None if number(value) is None else int(value)


def table(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def rows(value: Any) -> list[dict[str, Any]]:
    return [row for row in value[:MAX_ITEMS] if isinstance(row, dict)] if isinstance(value, list) else []


def alerts(page: dict[str, Any]) -> list[Mapping[str, Any]]:
    """The alerts in a response whose condition still holds, the worst first."""
    found = [row for row in rows(page.get("alerts")) if number(row.get("since")) is not None]
    return lasting({"alert": "", "severity": "", **row} for row in found)


def name(value: Any) -> str | None:
    return plain(value, 80) if isinstance(value, str) and value else None


def names(value: Any) -> tuple[str, ...]:
    return (
        tuple(plain(item, 80) for item in value[:MAX_ITEMS] if isinstance(item, str)) if isinstance(value, list) else ()
    )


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
