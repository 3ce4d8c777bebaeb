"""The checks of a request that names other users."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from difflib import get_close_matches
from typing import NamedTuple

from coordination.errors import InvalidInput, Refused
from coordination.jobs.values.services import MEMBERS
from coordination.queue.tables.access import USER
from coordination.reads.reader import QueueReader

# Servers whose purpose is to run their clients' code.
_RUNS_CODE = re.compile(r"\b(jupyter|code-server|openvscode|marimo|rserver|sshd|ttyd|gotty|ray start|dask.scheduler)")


class SharedService(NamedTuple):
    """A shared service of a submission. `field` is the place of its `share` in the request."""

    field: str
    users: Sequence[str]
    command: Sequence[str]


def check_shares(shares: Sequence[SharedService], reader: QueueReader) -> list[str]:
    """Returns warnings. Raises InvalidInput for a name that is not a user's."""
    roles = {name: json.loads(body)["role"] for name, body in reader.access.of_kind(USER).items()}
    warnings = []
    for field, users, command in shares:
        for user in users:
            _check_user(user, roles, field)
            if roles.get(user) == "viewer":
                warnings.append(f"{field}: {user} is a viewer, and needs the role member to connect")
        if found := _RUNS_CODE.search(" ".join(command)):
            risk = "runs any code as the service's owner, and can read the owner's secrets"
            warnings.append(f"{field}: a user who can use {found[1]} {risk}")
    return warnings


def _check_user(user: str, roles: dict[str, str], field: str) -> None:
    if user == MEMBERS and user in roles:
        raise InvalidInput(field, f"{MEMBERS} means all members, but is also the name of a user; name the other users")
    if user != MEMBERS and user not in roles:
        close = get_close_matches(user.lower(), [*roles, MEMBERS], 1)
        advice = f"did you mean {close[0]}?" if close else f"name users, or write {MEMBERS} for all members"
        raise InvalidInput(field, f"there is no user {user!r}; {advice}")


def check_prefix(reader: QueueReader, name: str, user: str | None, *, field: str) -> None:
    """Raises Refused (403) if the member `user` may not create a file or a schedule with this name. Otherwise anyone
    could take a name before its user does, because it belongs to its first user."""
    prefix, slash, rest = name.partition("/")
    if slash and prefix != user and reader.access.body(USER, prefix):
        advice = f"; use {user}/{rest}" if user else ""
        raise Refused(403, f"new names that start with {prefix}/ are reserved for that user{advice}", field=field)
