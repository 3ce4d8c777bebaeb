"""The resource limits, umask and groups that jobs inherit from the runner, which may have been started before its node.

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

from p2p.runner.linux import tags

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
    limits: Limits
    umask: int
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
    return InheritedAttributes(_limits(), _umask(), _groups(os.getegid(), os.getgroups()))


def take_over(wanted: InheritedAttributes) -> None:
    """Brings this process's limits as close to these as is permitted and safe. Its running jobs keep theirs."""
    for name, (old_soft, old_hard) in _limits().items():
        soft, hard = wanted.limits.get(name, (old_soft, old_hard))
        with suppress(OSError, ValueError):  # `differences` reports the limit
            if (soft, hard) == (old_soft, old_hard) or (soft < old_soft and not _may_lower(name, soft)):
                continue
            _set_limit(name, min(soft, old_hard), min(hard, old_hard))
            if hard > old_hard:
                _set_limit(name, soft, hard)  # needs CAP_SYS_RESOURCE
    os.umask(wanted.umask)
    tags.enable()


def differences(actual: InheritedAttributes, wanted: InheritedAttributes) -> list[str]:
    """Phrases such as "umask 0022 instead of 0002"."""
    found = []
    for name, (soft, hard) in wanted.limits.items():
        actual_soft, actual_hard = actual.limits.get(name, (soft, hard))
        if actual_soft != soft:
            found.append(f"{name} limit {_shown(actual_soft)} instead of {_shown(soft)}")
        elif actual_hard != hard:
            found.append(f"hard {name} limit {_shown(actual_hard)} instead of {_shown(hard)}")
    if actual.umask != wanted.umask:
        found.append(f"umask {actual.umask:04o} instead of {wanted.umask:04o}")
    if actual.groups != wanted.groups:
        found.append(f"groups {','.join(map(str, actual.groups))} instead of {','.join(map(str, wanted.groups))}")
    return found


def _umask() -> int:
    with suppress(OSError):
        for line in Path("/proc/self/status").read_bytes().splitlines():
            if line.startswith(b"Umask:"):
                return int(line.split()[1], 8)
    umask = os.umask(0o077)  # only a fallback, because it briefly affects the other threads
    os.umask(umask)
    return umask


def _may_lower(name: str, soft: int) -> bool:
    if name == "nofile":
        return soft >= len(list(Path("/proc/self/fd").iterdir())) + SPARE_FILES
    return name not in _NEVER_LOWERED


def _limits() -> Limits:
    limits = {}
    for name, number in LIMITS.items():
        with suppress(OSError, ValueError):
            values = resource.getrlimit(number)
            limits[name] = tuple(value if 0 <= value < tags.LOWEST else UNLIMITED for value in values)  # a tag is none
    return limits


def _set_limit(name: str, soft: int, hard: int) -> None:
    soft, hard = (resource.RLIM_INFINITY if value == UNLIMITED else value for value in (soft, hard))
    resource.setrlimit(LIMITS[name], (soft, hard))


def _is_limit(pair: Any) -> bool:
    return type(pair) is list and [*map(type, pair)] == [int, int] and 0 <= pair[0] <= pair[1] <= UNLIMITED


def _groups(primary: int, others: Sequence[int]) -> list[int]:
    return [primary, *sorted(set(others) - {primary})]


def _shown(limit: int) -> str:
    return "unlimited" if limit == UNLIMITED else str(limit)
