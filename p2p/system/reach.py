"""The paths that a confined process may use."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import NamedTuple


class Reach(NamedTuple):
    """Each path is absolute, has no links in it, and stands for everything below it."""

    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()  # these can be read too

    def allows(self, resolved: str, *, writing: bool = False) -> bool:
        """`resolved` must be absolute, and have no links or ``..`` in it."""
        return is_within(resolved, self.write if writing else (*self.read, *self.write))

    def denial(self, path: str | os.PathLike[str], *, writing: bool = False) -> str:
        """Why a path is out of reach now, or "". This is for messages, because a job can change its links. Blocks."""
        real = os.path.realpath(path)
        return "" if self.allows(real, writing=writing) else outside(os.fspath(path), real, writing=writing)


def is_within(resolved: str, tops: Iterable[str]) -> bool:
    return any(resolved == top or resolved.startswith(top.rstrip("/") + "/") for top in tops)


def outside(path: str, real: str, *, writing: bool = False) -> str:
    subject = f"{path!r}" if real == path else f"{path!r} leads to {real!r}, which"
    return (
        f"{subject} is outside the folders that a confined job may {'write' if writing else 'read'} "
        f"(an admin can open one with work.shared_paths{', as PATH:rw,' * writing} in each node's settings, "
        "and a restart of the node)"
    )
