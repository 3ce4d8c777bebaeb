"""Completes the beginning of a job's id to the full id.

An id has 21 characters, and a beginning is enough if only one job or array has it, as in Nomad and docker. The node is
asked which ids begin so (``GET /job_ids``). Names of jobs are not searched, so that a name cannot be taken for an id. A
full id needs no request. The array in ``ARRAY.INDEX`` may be shortened, the index may not: ``3f9a.1`` is member 1, not
12. The numbers that `p2pctl sbatch` prints are taken as well (`p2p.cli.job_numbers`).

All ids of an order are completed before anything is done to the first job.
"""

from __future__ import annotations

import re
import urllib.parse
from collections.abc import Callable, Iterable
from typing import Any

from p2p.cli.client import Client
from p2p.cli.job_numbers import id_of
from p2p.errors import CliError, Failed, Usage

ID_LENGTH = 21
MOST_NAMED = 5
NAME_LENGTH = 30
LISTING = "see what there is: p2pctl jobs"

_WHOLE = re.compile(r"[0-9a-hjkmnp-tv-z]{21}(\.[0-9]+)?")  # see `coordination.jobs.ids.new_ids`

JsonObject = dict[str, Any]
Ask = Callable[[str], JsonObject]


class Ambiguous(CliError):
    """Several ids have this beginning."""


def full_id(client: Client, text: str, *, ask: Ask | None = None) -> str:
    """The id of the one job or array (or ARRAY.INDEX) that begins with `text`. `ask` sends the request; by default
    `client` does. Raises Usage, Ambiguous, Failed (404), and what the request raises."""
    wanted = id_of(text)
    prefix, dot, index = wanted.partition(".")
    if not prefix.isprintable() or not prefix.strip():
        raise Usage(f"ID: {text!r} is none", LISTING)  # an empty text would be the beginning of every id
    if len(prefix) >= ID_LENGTH:
        return wanted
    query = urllib.parse.urlencode({"prefix": prefix, "limit": MOST_NAMED})
    response = (ask or client.get)(f"/job_ids?{query}")
    found = response["ids"]
    if not found:
        raise Failed(f"there is no job {text[:80]!r}, and none whose id begins so", LISTING, status=404, field="id")
    if len(found) > 1:
        named = ", ".join(_named(one) for one in found)
        raise Ambiguous(
            f"{text!r} is the beginning of {'more than ' * response['more']}{len(found)} ids: {named}",
            "give more of the one that you mean; the first nine characters are its time, the others tell jobs of one "
            "moment apart",
        )
    return f"{found[0]['id']}{dot}{index}"


def is_whole(text: str) -> bool:
    """Whether this is a whole id by its form, of a job that there is or is not."""
    return _WHOLE.fullmatch(text) is not None


def full_ids(client: Client, texts: Iterable[str]) -> list[str]:
    """`full_id` of each, in order."""
    return [full_id(client, text) for text in texts]


def dependency(client: Client, text: str) -> str:
    """The same for the forms ``ID:ended`` and ``ID:failed``."""
    id, colon, end = text.partition(":")
    return f"{full_id(client, id)}{colon}{end}"


def _named(one: JsonObject) -> str:
    name = f" {str(one['name'])[:NAME_LENGTH]!r}" if one.get("name") else ""
    return f"{one['id']} ({one['state']}{name})"
