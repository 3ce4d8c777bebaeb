"""The options ``--user`` and ``--mine``, and the decision whether a list of jobs needs a column for users."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Annotated, Any

from config import submitter
from p2p.cli.call import flag, option
from p2p.system.errors import Usage

User = Annotated[str | None, option("--user -u", "NAME", "Only jobs of this user.")]
Mine = Annotated[bool, flag("--mine", "Only your own jobs.")]


def as_fields(user: str | None, mine: bool) -> dict[str, Any]:
    """The options as fields of a request body. The node determines whom ``--mine`` stands for. Raises Usage."""
    if mine and user is not None:
        raise Usage("--mine: cannot be combined with --user")
    if user == "":
        raise Usage("--user: must not be empty")
    return {"mine": True} if mine else {} if user is None else {"user": user}


def as_query(user: str | None, mine: bool) -> dict[str, str]:
    """The options as query parameters. Raises Usage."""
    fields = as_fields(user, mine)
    return {"mine": "1"} if mine else fields


def login_name() -> str | None:
    """The name that this client reports. A node uses it unless the client has a user's token."""
    return submitter.name_in(submitter.header_of(os.environ).get(submitter.HEADER))


def names_others(users: Iterable[str | None]) -> bool:
    """Whether any of these owners differs from the login name."""
    return not set(users) <= {None, "", login_name()}
