"""The parameters `user` and `mine`, with which a request selects one person's jobs."""

from __future__ import annotations

from aiohttp import web

from coordination.access.callers import CALLER
from coordination.errors import InvalidInput
from p2p.api.server.operation import flag, string

USER = string("user", "only jobs of this user")
MINE = flag("mine", "only the caller's jobs")
QUERY = (USER, MINE)
CHECKED = {"mine": "it is not combined with `user`, and the caller has a name"}


def chosen(user: str | None, *, mine: bool) -> str | None:
    """The selected user, or None for all users. Raises InvalidInput."""
    if not mine:
        return user
    if user is not None:
        raise InvalidInput("mine", "cannot be combined with user")
    if (name := CALLER.get().name) is None:
        raise InvalidInput("mine", "the caller has no name; log in, or select a user by name")
    return name


def of(request: web.Request) -> str | None:
    """`chosen`, from the query."""
    return chosen(USER.of(request), mine=MINE.of(request))
