"""Parses the values of Slurm options: time limits, GPUs, dependencies and start times. Raises `InvalidValue`, to which
the caller adds the option's name."""

from __future__ import annotations

import math
import re
from datetime import datetime, timedelta
from typing import NamedTuple

from config.units import InvalidValue

NO_LIMIT = ("0", "unlimited", "infinite", "-1")
_MINUTES = re.compile(r"([0-9]+)(?::([0-9]{1,2}))?")
_HOURS = re.compile(r"([0-9]+):([0-9]{1,2}):([0-9]{1,2})")
_DAYS = re.compile(r"([0-9]+)-([0-9]{1,2})(?::([0-9]{1,2}))?(?::([0-9]{1,2}))?")
_GPUS = re.compile(r"(?:((?=[\w.-]*[A-Za-z])[\w.-]+)(?:[:=]|$))?([0-9]*)")
_SIGNAL = re.compile(r"(?:([RB]{1,2}):)?(?:SIG)?([A-Z]+[0-9]*|[0-9]{1,2})(?:@([0-9]{1,5}))?", re.IGNORECASE)
_LATER = re.compile(r"now(?:\+([0-9]+)([a-z]*))?")
_UNITS = {"": 1, "second": 1, "minute": 60, "hour": 3_600, "day": 86_400, "week": 604_800}
_HOURS_CALLED = {"midnight": 0, "elevenses": 11, "noon": 12, "fika": 15, "teatime": 16}
_DEPENDENCIES = {"afterok": "", "afterany": ":ended", "afternotok": ":failed"}
SINGLETON = "singleton"
# The numbers of Linux, where jobs run. Those of the client's system may differ.
SIGNALS = {
    "HUP": 1, "INT": 2, "QUIT": 3, "ABRT": 6, "KILL": 9, "USR1": 10, "USR2": 12, "PIPE": 13, "ALRM": 14, "TERM": 15,
    "CHLD": 17, "CONT": 18, "STOP": 19, "TSTP": 20, "TTIN": 21, "TTOU": 22, "URG": 23, "XCPU": 24, "WINCH": 28,
    "ILL": 4, "TRAP": 5, "BUS": 7, "FPE": 8, "SEGV": 11, "XFSZ": 25, "VTALRM": 26, "PROF": 27, "IO": 29, "PWR": 30,
    "SYS": 31, "RTMIN": 34, "RTMAX": 64,
}  # fmt: skip
MAX_SIGNAL = 64


def seconds(text: str) -> int | None:
    """A time limit in seconds, or None for no limit. A bare number is minutes. Accepts ``10``, ``10:30``, ``1:00:00``,
    ``1-12`` and ``1-12:30:00``."""
    word = text.strip().lower()
    if word in NO_LIMIT:
        return None
    if clock := _MINUTES.fullmatch(word):
        found = int(clock[1]) * 60 + int(clock[2] or 0)
    elif clock := _HOURS.fullmatch(word):
        found = int(clock[1]) * 3_600 + int(clock[2]) * 60 + int(clock[3])
    elif clock := _DAYS.fullmatch(word):
        days, hours, minutes, rest = (int(part or 0) for part in clock.groups())
        found = days * 86_400 + hours * 3_600 + minutes * 60 + rest
    else:
        raise InvalidValue(f"must be minutes, or a time such as 10:30, 1:00:00, 1-12 or 1-12:30:00, not {text[:40]!r}")
    return found or None


class GpuRequest(NamedTuple):
    many: int
    model: str | None


def gpus(text: str) -> GpuRequest:
    """``2``, ``a100``, ``a100:2`` of ``--gpus``."""
    match = _GPUS.fullmatch(text.strip())
    if match is None or not text.strip():
        if "," in text:
            raise InvalidValue("names several models, but a job can request only one")
        raise InvalidValue(f"must be a count with an optional model, such as 2 or a100:2, not {text[:40]!r}")
    return GpuRequest(int(match[2] or 1), match[1].replace("_", "-") if match[1] else None)


def gres(text: str) -> tuple[GpuRequest | None, list[str]]:
    """The GPUs of ``gpu:a100:2,lscratch:100``, and the names of the other resources."""
    found, others = None, []
    for part in filter(None, text.split(",")):
        name, _, rest = part.strip().removeprefix("gres/").removeprefix("gres:").partition(":")
        name, equals, count = name.partition("=")
        if name in ("gpu", "gpus"):
            found = gpus(count if equals else rest.partition("(")[0] or "1")
        elif name in ("shard", "mps"):
            raise InvalidValue(f"{name} is not supported; for a fraction of a GPU, use p2pctl submit --gpu-share")
        elif name != "none":
            others.append(name)
    return found, others


def whole(text: str, least: int = 1) -> int:
    """A whole number, or the start of a range such as ``2-4``."""
    first = text.strip().partition("-")[0]
    if not (first.isascii() and first.isdigit() and int(first) >= least):
        raise InvalidValue(f"must be a whole number of at least {least}, not {text[:40]!r}")
    return int(first)


class TimeLimitSignal(NamedTuple):
    """A signal that is sent `seconds` before the time limit, to the script or to its ``srun`` tasks."""

    name: str
    seconds: int
    to_script: bool


def signal(text: str) -> TimeLimitSignal:
    """``USR1@90``, ``B:TERM@300``."""
    match = _SIGNAL.fullmatch(text.strip())
    if match is None:
        raise InvalidValue(f"must be a signal such as USR1@90 or B:TERM@300, not {text[:40]!r}")
    return TimeLimitSignal(match[2].upper(), int(match[3] or 60), "B" in (match[1] or "").upper())


def dependencies(text: str) -> list[str]:
    """``afterok:12:13,afterany:14`` -> ``["12", "13", "14:ended"]``; `SINGLETON` stays as it is."""
    if "?" in text:
        raise InvalidValue("waiting for any one of several jobs (?) is not supported; a comma waits for all")
    found: list[str] = []
    for part in filter(None, text.split(",")):
        kind, *ids = part.strip().split(":")
        if kind.lower() == SINGLETON:
            found.append(SINGLETON)
            continue
        if kind.lower() not in _DEPENDENCIES:
            raise InvalidValue(f"{kind[:40]!r} is not supported; use {', '.join(_DEPENDENCIES)} or singleton")
        if not ids or "" in ids:
            raise InvalidValue(f"{kind} needs the number of a job: {kind}:JOB")
        found += [f"{id}{_DEPENDENCIES[kind.lower()]}" for id in ids]
    return found


def moment(text: str, now: datetime) -> float:
    """Unix seconds of ``now+2hours``, ``16:30``, ``tomorrow``, ``noon``, ``2031-01-31T08:00``. `now` is local time."""
    word = text.strip().lower()
    unit = _LATER.fullmatch(word)
    if unit and (unit[2] or "").removesuffix("s") in _UNITS:
        return now.timestamp() + int(unit[1] or 0) * _UNITS[(unit[2] or "").removesuffix("s")]
    today = now.replace(hour=0, minute=0, second=0, microsecond=0)
    if word in ("today", "tomorrow"):
        return (now if word == "today" else today + timedelta(days=1)).timestamp()
    if word in _HOURS_CALLED:
        return _next(today.replace(hour=_HOURS_CALLED[word]), now)
    try:
        if ":" in word and "-" not in word:
            clock = datetime.strptime(word, "%H:%M:%S" if word.count(":") > 1 else "%H:%M").time()  # noqa: DTZ007
            return _next(datetime.combine(today, clock, now.tzinfo), now)
        return datetime.fromisoformat(text.strip()).timestamp()
    except ValueError:
        form = "now+2hours, 16:30, tomorrow or 2031-01-31T08:00"
        raise InvalidValue(f"must be a time such as {form}, not {text[:40]!r}") from None


def _next(then: datetime, now: datetime) -> float:
    return (then if then > now else then + timedelta(days=1)).timestamp()


def share(total: int, nodes: int) -> int:
    """Each node's share of `total`, rounded up."""
    return math.ceil(total / nodes)
