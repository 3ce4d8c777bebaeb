"""How sentences for users are written: alerts, refusals, the reasons why a job waits or ended, what the doctor finds,
what `p2pctl` and the dashboard say. Whoever reads one is tired, may not know this project, and wants to go back to bed.

- The subject first, then what is wrong with it, then what that means: ``node n3 is dead since 03:12``.
- What to do comes last, as a command that works when it is pasted, after a colon, up to a semicolon or the end of the
  sentence: ``Start it again: p2pctl …``. A command that only shows more is no fix: say ``Look with …``.
- The field's usual word (docs/glossary.md), one word for one thing. No names of classes, loops or modules.
- Figures as people say them: ``10 min`` and not ``600 s``, ``2 TB`` and not ``2.09715e+06 MB``, ``no time limit`` and
  not ``0.0 s``. `span` and `size` do that.
- A clause that others build into a sentence begins small and has no full stop; so does a message that a name stands
  before. One that has a second sentence ends the first.
- What users gave, a name or an error, stays as it is and is shortened, never interpreted.

``scripts/test -s tests/unit/test_sentences.py`` prints all of them for reading, and holds what a machine can check.
"""

from __future__ import annotations

import re
import time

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
    """Memory or disk that is counted in MiB, as placement does: ``16000 MB``; what has seven digits is read in TB."""
    return f"{mb:.0f} MB" if mb < 1_000_000 else f"{mb / (1 << 20):.4g} TB"


def count(number: int, noun: str) -> str:
    """``1 job``, ``2 jobs``."""
    return f"{number} {noun}{'s' * (number != 1)}"


def size_of(size: float) -> str:
    """``1.3 GB``"""
    for unit in ("B", "kB", "MB", "GB"):
        if size < 999.5:
            return f"{size:.0f} {unit}" if unit == "B" or size >= 99.95 else f"{size:.3g} {unit}"
        size /= 1000
    return f"{size:.3g} TB"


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
    return _STEERING.sub(lambda m: " " if m[0] in "\n\t" else repr(m[0])[1:-1], str(text))
