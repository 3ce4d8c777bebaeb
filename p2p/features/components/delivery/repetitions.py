"""Decides what a follower's node does about work that a resumed source repeats. Pure.

A source seldom goes back behind its delivered games, because they wait for its snapshot (`releases`). It does so if it
has had no snapshots, has resumed from an older one, or ignores its files. A file that it writes again under the
same name is then skipped. Repetitions under other names, and other lines or rows, look like new work, so
the follower fails before it gets them.
"""

from __future__ import annotations

from collections.abc import Collection

from coordination.job_warnings import first_of
from p2p.features.components.delivery import roles
from p2p.features.components.delivery.roles import FollowedRole
from p2p.snapshots import names
from p2p.transfer.tree import shown


class SourceWentBack(Exception):
    """A delivery could make work count twice. The message is for the job's author."""

    def __init__(self, folder: str, source: str, lost: Collection[bytes]) -> None:
        named = first_of([*map(shown, sorted(lost))])
        super().__init__(
            f"the source of {folder!r} ({source}) has resumed from before it wrote {named}, which this job has already "
            "received, so its repeated work would count twice. Run p2pctl job on the source to see why it lacked a "
            "recent snapshot, or have it continue from its files when it is restarted"
        )


def is_one_of_many(path: bytes) -> bool:
    """Whether the name seems to stand for one piece of work, and not for the newest state of something."""
    return roles.is_numbered(path) or roles.role_by_word(path) is FollowedRole.GAME


def is_only_a_record(path: bytes) -> bool:
    """Whether its lines or rows describe a training, so that repeating some of them changes no result."""
    role = roles.role_by_word(path)
    return role is FollowedRole.MODEL or (role is None and names.is_monitoring(path))
