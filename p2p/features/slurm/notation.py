"""Slurm's notation for durations, dates, sizes and ranges."""

from __future__ import annotations

import itertools
import re
import time
from collections.abc import Iterable, Sequence

CLUSTER, PARTITION = "p2p", "default"
VERSION = "22.05.8"  # the release of Slurm whose output is reproduced
_NUMBERED = re.compile(r"(.*?)([0-9]{0,9})")


def clock(seconds: float, *, padded: bool = False) -> str:
    """``4:05``, ``1:04:05``, ``2-01:04:05``; `padded` gives ``00:04:05``."""
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days or padded:
        return f"{f'{days}-' if days else ''}{hours:02}:{minutes:02}:{rest:02}"
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}"


def date(at: float | None) -> str:
    """``2031-01-31T08:00:00`` in local time; empty for None."""
    return "" if at is None else time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(at))


def memory(mb: int) -> str:
    """``100M``, ``2G``, ``0``."""
    if not mb:
        return "0"
    return f"{mb}M" if mb % 1024 else f"{mb // 1024}G"


def ranges(numbers: Sequence[int], digits: int = 0) -> str:
    """``[1, 2, 3, 7]`` -> ``1-3,7``."""
    runs = ([n for _, n in run] for _, run in itertools.groupby(enumerate(numbers), lambda pair: pair[1] - pair[0]))
    return ",".join("-".join(str(n).zfill(digits) for n in dict.fromkeys((run[0], run[-1]))) for run in runs)


def host_list(hosts: Iterable[str]) -> str:
    """``n1 n2 n3 a`` -> ``n[1-3],a``, the inverse of `p2p.features.slurm.in_job.lists.hosts`."""
    parts = []
    split = ((match[1], match[2]) for host in hosts if (match := _NUMBERED.fullmatch(host)))
    for (stem, is_numbered), group in itertools.groupby(split, lambda pair: (pair[0], bool(pair[1]))):
        numbers = [number for _, number in group]
        if not is_numbered or len(numbers) == 1:
            parts += [stem + number for number in numbers]
            continue
        padded = {len(number) for number in numbers if len(number) > 1 and number.startswith("0")}
        widths = itertools.groupby(numbers, lambda number: len(number) if len(number) in padded else 0)  # noqa: B023
        parts.append(f"{stem}[{','.join(ranges([int(n) for n in same], width) for width, same in widths)}]")
    return ",".join(parts)


def natural(text: str) -> list[tuple[int, str]]:
    """A sort key that puts ``n2`` before ``n10``."""
    return [(len(part), part) if at % 2 else (0, part) for at, part in enumerate(re.split(r"([0-9]+)", text))]
