"""Job numbers in Slurm's notation: ``123`` for a job or an array, and ``123_4`` for an array's member.

The queue numbers jobs in the order of submission. An array has a number of its own, and its members have the following
ones. `p2p.cli.ids.full_id` converts a number to an id.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from coordination.jobs.received import AnyRecord
from coordination.wording import last_line
from p2p.system.errors import CliError

MOST_LOOKUPS = 50  # by one `numbering`
CONTEXT_CHARS = 4  # before an id, by which a quotation is recognized even if it is shortened
_ALPHABET = "0123456789abcdefghjkmnpqrstvwxyz"  # of `coordination.jobs.ids.new_ids`
_MEMBER = re.compile(r"^([0-9a-z]+)_([0-9]+)$")
_IN_TEXT = re.compile(rf"(?<![^ (])([{_ALPHABET}]{{21}})(?=(?:\.[0-9]+)?(?:$|[ ,:;)]|\.(?: |$)))")
_NEEDS_NO_NOUN = re.compile(r"(?:job|array|p2pctl [^;,:]*) $")
_NUMBER = re.compile(r"([0-9]+)(?:[._]([0-9]+))?")


def number_of(record: AnyRecord) -> str:
    """``123``, or ``123_4`` for a member of an array."""
    index = record["id"].partition(".")[2]
    return f"{array_number_of(record)}{'_' * bool(index)}{index}"


def short_id(record: AnyRecord) -> str:
    """``123``, or ``123.4`` for a member of an array. The id, if the record lacks that number."""
    id = record["id"]
    _, dot, index = id.partition(".")
    holder = record.get("array") if dot else record
    number = holder.get("number") if isinstance(holder, Mapping) else None
    return f"{number}{dot}{index}" if isinstance(number, int) else id


def shown_id(record: AnyRecord) -> str:
    """`short_id` on a terminal. Scripts read ids from a pipe."""
    return short_id(record) if sys.stdout.isatty() else record["id"]


def numbering(get: Callable[[str], Mapping[str, Any]], *known: AnyRecord) -> Callable[[str], str]:
    """A function that replaces the ids in a message with ``job 123``, on a terminal. It looks up those that are not
    `known`, which needs no leader, and keeps an id whose number is unavailable, or that their programs printed."""
    if not sys.stdout.isatty():
        return str
    last_lines = (last_line(job.get("failure") or "") for job in known if job.get("exit_code"))
    printed = [line for line in last_lines if _IN_TEXT.search(line)]
    numbers = {job["id"].partition(".")[0]: short_id(job).partition(".")[0] for job in known}
    most = len(numbers) + MOST_LOOKUPS

    def replaced(match: re.Match[str]) -> str:
        with_context = match.string[max(match.start() - CONTEXT_CHARS, 0) : match.end()]
        if match.start() and any(with_context in line for line in printed):
            return match[1]
        if (id := match[1]) not in numbers and len(numbers) < most:
            numbers[id] = id
            with suppress(CliError, LookupError):
                numbers[id] = str(get(f"/job_ids?prefix={id}&consistency=stale")["ids"][0]["number"])
        if (number := numbers.get(id, id)) == id or _NEEDS_NO_NOUN.search(match.string, 0, match.start()):
            return number
        return f"job {number}"

    return lambda text: _IN_TEXT.sub(replaced, text)


def own_number_of(record: AnyRecord) -> int:
    """Slurm's ``SLURM_JOB_ID``, which differs for each member of an array."""
    return record["number"]


def array_number_of(record: AnyRecord) -> int:
    """Slurm's ``SLURM_ARRAY_JOB_ID`` for a member of an array, and otherwise the record's own number."""
    return int(record["array"]["number"] if "." in record["id"] else record["number"])


def split_number(text: str) -> tuple[str, str] | None:
    """``123_4`` -> ``("123", "4")``, ``123`` -> ``("123", "")``. None for any other text."""
    match = _NUMBER.fullmatch(text)
    return match and (_plain(match[1]), _plain(match[2]) if match[2] else "")


def id_of(text: str) -> str:
    """``ARRAY_INDEX`` -> ``ARRAY.INDEX``, where the array is an id or a prefix."""
    return _MEMBER.sub(r"\1.\2", text)


def _plain(digits: str) -> str:
    return digits.lstrip("0") or "0"
