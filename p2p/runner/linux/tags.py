"""Tags the processes of an attempt with a number that a daemon keeps when it changes its session, title and variables.

The tag is the soft limit RLIMIT_RTTIME. Every descendant inherits it, and any user can read it in /proc. It limits only
real-time threads, and the lowest tag allows them 146,000 years.

``posix_spawn`` cannot set a limit, and a lock around it would slow short jobs. A start therefore takes two steps. The
runner first gives itself an *early* tag for the child to inherit, and then gives the child its final tag. Concurrent
starts may inherit the same early tag, so that tag identifies a process only together with `ProcessTag.may_have`.
"""

from __future__ import annotations

import resource
import zlib
from contextlib import suppress
from pathlib import Path

LOWEST = 1 << 62
FOREIGN = LOWEST  # of programs whose orphans belong to no job, such as a container engine
_EARLY = 1  # the bit that distinguishes an early tag
_ANY = -1
_LIMIT, _UNLIMITED = 15, resource.RLIM_INFINITY  # RLIMIT_RTTIME, which some builds of Python do not name

_is_enabled = False


class ProcessTag:
    """The tag of one attempt. Any runner computes the same `value` for it."""

    __slots__ = ("_inherited", "value")

    def __init__(self, job: str, attempt: int, directory: str) -> None:
        name = f"{job} {attempt} {directory}".encode(errors="surrogateescape")
        self.value = LOWEST | zlib.crc32(name) << 30 | zlib.crc32(name[::-1]) >> 3 << 1
        self._inherited = 0  # the early tag of its main process, or `_ANY` if that is not known

    @property
    def early(self) -> int:
        return self.value | _EARLY

    def before_start(self) -> None:
        if _is_enabled:
            self._inherited = _ANY
            _replace(0, self.early)

    def after_start(self, pid: int) -> None:
        if _is_enabled:
            self._inherited = _replace(pid, self.value)

    def may_have(self, tag: int | None) -> bool:
        """Whether a descendant of the attempt can have this tag. None stands for a limit that a program has changed."""
        if self._inherited == 0:  # no process was started with this tag
            return False
        return tag in (None, self.value, self._inherited) or (self._inherited == _ANY and is_early(tag))


def enable() -> None:
    """Jobs get tags from now on, unless that would lift a real limit, or the kernel rejects them. Call it again after
    this process's limits have changed."""
    global _is_enabled  # noqa: PLW0603 - the limit belongs to the whole process too
    _is_enabled = False
    with suppress(OSError, ValueError):
        soft, hard = resource.getrlimit(_LIMIT)
        if hard == _UNLIMITED and (soft == _UNLIMITED or soft >= LOWEST):
            resource.prlimit(0, _LIMIT, (soft, hard))
            _is_enabled = True


def give(pid: int, tag: int) -> None:
    """Tags a child that has not started other processes yet."""
    if _is_enabled:
        _replace(pid, tag)


def of(pid: int) -> int | None:
    """None if the process is gone, or has no tag."""
    with suppress(OSError, IndexError, ValueError):
        soft = int(Path(f"/proc/{pid}/limits").read_bytes().partition(b"Max realtime timeout")[2].split()[0])
        return soft if soft >= LOWEST else None
    return None


def is_early(tag: int | None) -> bool:
    return tag is not None and bool(tag & _EARLY)


def _replace(pid: int, tag: int) -> int:
    """Returns the previous tag."""
    try:
        return resource.prlimit(pid, _LIMIT, (tag, _UNLIMITED))[0]
    except (OSError, ValueError):  # it has been reaped, or it is set-user-id
        return _ANY
