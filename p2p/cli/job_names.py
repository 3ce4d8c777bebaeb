"""Finds the caller's job by its name or as ``last``, once `p2p.cli.ids` has tried the other forms."""

from __future__ import annotations

import os
import re
import shlex
import time
from collections.abc import Callable
from urllib.parse import urlencode

from coordination.http.endpoint import JsonObject
from coordination.jobs import outcome
from coordination.wording import span
from p2p.cli.output.terminal import say
from p2p.cli.owner_options import login_name
from p2p.system.errors import CliError, CommandFailed

LAST = "last"
MOST_NAMED = 5
MAX_CHARS = 200  # of a job's name
_MEMBER = re.compile(r"(.+)[._]([0-9]{1,8})")

Ask = Callable[[str], JsonObject]


class Ambiguous(CliError):
    """The text could mean several jobs."""


class NamesUnavailable(Exception):
    """Names cannot be looked up. The argument says why."""


def find(ask: Ask, text: str, *, changes: bool) -> str | None:
    """The id for ``NAME``, ``last``, or either with ``.INDEX``. A name that ends like an index wins over a member. With
    `changes`, the newest job of a name is taken only if no other is unfinished. Raises Unavailable or CliError."""
    member = _MEMBER.fullmatch(text)
    name, index = text, None
    found = _search(ask, name)
    if not found["jobs"] and member:
        name, index = member[1], int(member[2])
        found = _search(ask, name)
    if not found["jobs"]:
        return None
    newest, *older = found["jobs"]
    if index is not None and newest["array"] is None:
        return None
    if changes and name != LAST:
        _check_is_only_one(name, found, "" if index is None else f".{index}")
    if name == LAST or older:
        which = "your last job" if name == LAST else f"your newest job named {name!r}"
        say(f"{which} is {_described(newest, with_name=name == LAST)}")
    return str(newest["id"]) if index is None else f"{newest['id']}.{index}"


def paths_of(text: str) -> list[str]:
    """The paths that `find` is likely to request."""
    names = [text]
    if member := _MEMBER.fullmatch(text):
        names.append(member[1])
    return [_path(_query(name, mine=True)) for name in names if _is_name(name)]


def _is_name(text: str) -> bool:
    return text.isprintable() and 0 < len(text) <= MAX_CHARS


def _query(name: str, *, mine: bool) -> dict[str, str]:
    return ({"last": "1"} if name == LAST else {"name": name}) | ({"mine": "1"} if mine else {})


def _path(query: dict[str, str]) -> str:
    return f"/job_names?{urlencode(query)}"


def _search(ask: Ask, name: str, *, mine: bool = True) -> JsonObject:
    if not _is_name(name):
        return {"jobs": [], "complete": True}
    if name == LAST and os.environ.get("P2P_JOB_ID"):  # it could be the calling job itself
        raise NamesUnavailable("`last` does not work inside a job; use a name, or the id that submit prints")
    return _ask(ask, _query(name, mine=mine))


def _ask(ask: Ask, query: dict[str, str]) -> JsonObject:
    try:
        return ask(_path(query))
    except CommandFailed as error:
        if error.field != "mine":
            raise
    if (user := login_name()) is None:
        raise NamesUnavailable("names and `last` need a user name, which P2P_USER can supply")
    # A node knows no name for a caller that reads without a token.
    return _ask(ask, {key: value for key, value in query.items() if key != "mine"} | {"user": user})


def recent(ask: Ask) -> list[JsonObject]:
    """The caller's newest job of each recent name. Raises Unavailable or the request's error."""
    return list(_ask(ask, {"mine": "1"})["jobs"])


def _check_is_only_one(name: str, found: JsonObject, suffix: str) -> None:
    newest, *older = found["jobs"]
    others = [job for job in older if not outcome.is_over(job)]
    hint = f"nothing was done; give a number, such as {newest['number']}{suffix} for the newest"
    if others:
        listed = ", ".join(map(_described, [newest, *others][:MOST_NAMED])) + ", …" * (len(others) >= MOST_NAMED)
        raise Ambiguous(f"several of your jobs are named {name!r}: {listed}", hint)
    if not found["complete"]:
        raise Ambiguous(f"the queue is too long to rule out another unfinished job named {name!r}", hint)


def suggestion(ask: Ask, text: str, *, is_number: bool) -> str:
    """What the user may have meant by a text that is no job. May be empty. Raises Unavailable or CliError."""
    member = _MEMBER.fullmatch(text)
    if LAST in (text, member and member[1]):
        last = _search(ask, LAST)["jobs"]
        return f"your last job, {last[0]['number']}, is not an array" if last else "you have no recent job"
    if is_number:
        own = _search(ask, text)["jobs"]
        return f"digits are always a number; did you mean {_described(own[0], with_name=True)}?" if own else ""
    anyones = _search(ask, text, mine=False)
    if anyones["jobs"]:
        job = anyones["jobs"][0]
        whose = f"belongs to {job['user']}" if job["user"] else "has no user"
        return f"a name selects only your own jobs; did you mean {_described(job)}, which {whose}?"
    from difflib import get_close_matches  # slow to import

    names = [LAST, *(job["name"] for job in recent(ask))]
    begun = [name for name in names if text and name.casefold().startswith(text.casefold())]
    if close := list(dict.fromkeys([*get_close_matches(text, names, cutoff=0.7), *begun]))[:3]:
        return f"did you mean {' or '.join(map(shlex.quote, close))}?"
    return "" if anyones["complete"] else "only the newest jobs were searched for this name"


def _described(job: JsonObject, *, with_name: bool = False) -> str:
    name = f"{job['name']!r}, " if with_name and job["name"] else ""
    return f"{job['number']} ({name}{job['state']}, submitted {span(max(time.time() - job['created_at'], 0))} ago)"
