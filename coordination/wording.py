"""Style rules and formatting helpers for messages: alerts, errors, pending reasons, and the output of `p2pctl` and the
dashboard. Assume that the reader is in a hurry and does not know this project.

- Name the subject, then the problem, then its consequence: ``node n3 is dead since 03:12``.
- Put the remedy last, as a command that can be pasted. It follows a colon and runs to a semicolon or the end of the
  sentence: ``Start it again: p2pctl …``. Introduce a command that only inspects with ``Look with …``.
- Use the field's usual term (docs/reference/glossary.md), and only one term per concept. Do not name classes, loops
  or modules.
- Use readable figures: ``10 min`` rather than ``600 s``, ``2 TB`` rather than ``2.09715e+06 MB``, and ``no time limit``
  rather than ``0.0 s``. `span` and `size` format them.
- A message that is embedded in another, or follows a name, starts in lower case and has no final full stop.
- Text from users, such as a name or an error, may be shortened but is never interpreted.

``scripts/test -s tests/unit/test_sentences.py`` prints all messages and checks the rules that can be automated.
"""

from __future__ import annotations

import re
import time
from collections.abc import Sequence

# Control characters (C0, DEL, C1), line and paragraph separators, and characters that change the writing direction.
_STEERING = re.compile("[\x00-\x1f\x7f-\x9f\u2028\u2029\u200e\u200f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")


def span(seconds: float) -> str:
    """A duration in the largest unit that fits: ``3.2 s``, ``45 min``, ``7 h``."""
    if seconds < 10:
        return f"{seconds:.1f} s"
    if seconds < 120:
        return f"{seconds:.0f} s"
    if seconds < 7_200:
        return f"{seconds / 60:.0f} min"
    return f"{seconds / 3_600:.0f} h" if seconds < 172_800 else f"{seconds / 86_400:.0f} days"


def size(mb: float) -> str:
    """Formats memory or disk space given in MiB: ``16000 MB``, or in TB from seven digits on."""
    return f"{mb:.0f} MB" if mb < 1_000_000 else f"{mb / (1 << 20):.4g} TB"


def count(number: int, noun: str) -> str:
    """``1 job``, ``2 jobs``."""
    return f"{number} {noun}{'s' * (number != 1)}"


def few(items: Sequence[object], most: int = 5, *, separator: str = ", ") -> str:
    """The first items, and how many more there are: ``a, b and 3 more``."""
    shown = separator.join(map(str, items[:most]))
    return shown if len(items) <= most else f"{shown} and {len(items) - most} more"


def size_of(size: float) -> str:
    """``1.3 GB``"""
    for unit in ("B", "kB", "MB", "GB"):
        if size < 999.5:
            return f"{size:.0f} {unit}" if unit == "B" or size >= 99.95 else f"{size:.3g} {unit}"
        size /= 1000
    return f"{size:.3g} TB"


def figure(value: float) -> str:
    """Format a number as ``12,345``, ``0.0123`` or ``3.1e-05``."""
    if 1e-3 <= abs(value) < 1_000:
        return f"{value:.4g}"
    if 1_000 <= abs(value) < 1e9:
        return f"{value:,.0f}"
    return f"{value:.3g}"


def files_of(count: int) -> str:
    """``1 file``, ``1,234 files``"""
    return f"{count:,} file{'s' * (count != 1)}"


def clock(unix: float) -> str:
    """Local time with its zone."""
    return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(unix))


def last_line(text: str) -> str:
    """In a traceback, this line has the exception."""
    return text.rstrip().rpartition("\n")[2].strip()


def plain(text: object) -> str:
    """Untrusted text on one line, with control characters escaped."""
    if isinstance(text, str) and text.isprintable():
        return str(text)
    return _STEERING.sub(lambda m: " " if m[0] in "\n\t" else repr(m[0])[1:-1], str(text))


def param_text(value: str | bool | int | float) -> str:
    """A param as it appears in a command."""
    return str(value).lower() if isinstance(value, bool) else str(value)
