"""The resource limits, umask and groups that jobs inherit from the runner, which may be older than its node.

The runner takes over the node's limits and umask when the node connects, so the start of a job does no extra work.
`differences` describes the rest, which needs a new runner.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

UNLIMITED = 2**63 - 1  # in place of -1, so that limits can be compared
SPARE_FILES = 128  # a lowered limit must leave the runner this many
# The names are those of limits.conf. The limit of file locks is absent, because it marks confined processes.
LIMITS: dict[str, int] = {
    name: getattr(resource, f"RLIMIT_{name.upper()}")
    for name in (
        "nofile", "nproc", "memlock", "stack", "core", "as", "data", "rss", "fsize", "cpu", "sigpending", "msgqueue",
        "nice", "rtprio", "rttime",
    )
    if hasattr(resource, f"RLIMIT_{name.upper()}")
}  # fmt: skip
_NEVER_LOWERED = ("cpu", "as", "data", "fsize")  # the runner may have used more already, and its jobs would die with it

Limits = Mapping[str, Sequence[int]]  # soft and hard, by name


class InheritedAttributes(NamedTuple):
    """A value that the kernel does not show is empty or None."""

    limits: Limits
    umask: int | None
    groups: Sequence[int]  # the primary group, and then the others in order

    @classmethod
    def from_wire(cls, item: Any) -> InheritedAttributes:
        """Raises ValueError."""
        match item:
            case {"limits": dict(limits), "umask": int(umask), "groups": list(groups)}:
                if 0 <= umask <= 0o777 and all(map(_is_limit, limits.values())):
                    return cls({name: tuple(limits[name]) for name in LIMITS if name in limits}, umask, groups)
        raise ValueError("inherited: limits, a umask and groups")


def own() -> InheritedAttributes:
    umask = of_process(os.getpid()).umask
    if umask is None:  # only a fallback, because it briefly affects the other threads
        umask = os.umask(0o077)
        os.umask(umask)
    return InheritedAttributes(_limits_of(0), umask, _groups(os.getegid(), os.getgroups()))


def of_process(pid: int) -> InheritedAttributes:
    status = {}
    with suppress(OSError):
        for line in Path(f"/proc/{pid}/status").read_bytes().splitlines():
            name, _, values = line.partition(b":")
            status[name] = values.split()
    umask = int(status[b"Umask"][0], 8) if b"Umask" in status else None
    groups = _groups(int(status[b"Gid"][1]), [*map(int, status[b"Groups"])]) if b"Groups" in status else []
    return InheritedAttributes(_limits_of(pid), umask, groups)


def take_over(wanted: InheritedAttributes) -> None:
    set_limits(os.getpid(), wanted.limits)
    if wanted.umask is not None:
        os.umask(wanted.umask)


def set_limits(pid: int, wanted: Limits) -> None:
    """Brings a runner's limits as close to these as is permitted and safe. Its running jobs keep theirs."""
    for name, (old_soft, old_hard) in _limits_of(pid).items():
        soft, hard = wanted.get(name, (old_soft, old_hard))
        with suppress(OSError, ValueError):  # `differences` reports the limit
            if (soft, hard) == (old_soft, old_hard) or (soft < old_soft and not _may_lower(pid, name, soft)):
                continue
            _set_limit(pid, name, min(soft, old_hard), min(hard, old_hard))
            if hard > old_hard:
                _set_limit(pid, name, soft, hard)  # needs CAP_SYS_RESOURCE


def differences(actual: InheritedAttributes, wanted: InheritedAttributes) -> list[str]:
    """Phrases such as "umask 0022 instead of 0002"."""
    found = []
    for name, (soft, hard) in wanted.limits.items():
        actual_soft, actual_hard = actual.limits.get(name, (soft, hard))
        if actual_soft != soft:
            found.append(f"{name} limit {_shown(actual_soft)} instead of {_shown(soft)}")
        elif actual_hard != hard:
            found.append(f"hard {name} limit {_shown(actual_hard)} instead of {_shown(hard)}")
    if actual.umask not in (None, wanted.umask):
        found.append(f"umask {actual.umask:04o} instead of {wanted.umask:04o}")
    if actual.groups and actual.groups != wanted.groups:
        found.append(f"groups {','.join(map(str, actual.groups))} instead of {','.join(map(str, wanted.groups))}")
    return found


def _may_lower(pid: int, name: str, soft: int) -> bool:
    if name == "nofile":
        return soft >= len(list(Path(f"/proc/{pid}/fd").iterdir())) + SPARE_FILES
    return name not in _NEVER_LOWERED


def _limits_of(pid: int) -> Limits:
    limits = {}
    for name, number in LIMITS.items():
        with suppress(OSError, ValueError):
            limits[name] = tuple(
                value if 0 <= value < UNLIMITED else UNLIMITED for value in resource.prlimit(pid, number)
            )
    return limits


def _set_limit(pid: int, name: str, soft: int, hard: int) -> None:
    soft, hard = (resource.RLIM_INFINITY if value == UNLIMITED else value for value in (soft, hard))
    resource.prlimit(pid, LIMITS[name], (soft, hard))


def _is_limit(pair: Any) -> bool:
    return type(pair) is list and [*map(type, pair)] == [int, int] and 0 <= pair[0] <= pair[1] <= UNLIMITED


def _groups(primary: int, others: Sequence[int]) -> list[int]:
    return [primary, *sorted(set(others) - {primary})]


def _shown(limit: int) -> str:
    return "unlimited" if limit == UNLIMITED else str(limit)
