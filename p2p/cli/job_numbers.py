"""The number of a job, for programs that know Slurm's: they calculate a port from it, or search for digits in what
``sbatch`` prints.

An id begins with nine characters for the millisecond in which the job was submitted, and twelve random ones. The first
ten, written as a decimal number, are its number: 14 digits until the year 2068. A member of an array has five more for
its index, which is what 64 bits have room for, as shells calculate with them. So a number leads back to the id, and no
queue needs to know of it. One in 32 pairs of jobs from the same millisecond share a number: an order that is given it
says so, and names both.

``injob.sh`` calculates the same on the job's node.
"""

from __future__ import annotations

import re

CHARS = 10
_ALPHABET = "0123456789abcdefghjkmnpqrstvwxyz"  # of `coordination.jobs.ids.new_ids`
_MEMBER = re.compile(r"^([0-9a-z]+)_([0-9]+)$")
_NUMBER = re.compile(r"([1-9][0-9]{13})(?:([0-9]{5,7})|[._]([0-9]+))?")


def number_of(id: str) -> str:
    """``1mad7476ca…`` -> ``57532399982986``, ``1mad7476ca….3`` -> ``57532399982986_3``, as Slurm writes members."""
    array, _, index = id.partition(".")
    number = 0
    for char in array[:CHARS]:
        number = number * 32 + _ALPHABET.index(char)
    return f"{number}_{index}" if index else str(number)


def id_of(text: str) -> str:
    """The beginning of the id that has this number; an id stays, but for a ``_`` before its index."""
    match = _NUMBER.fullmatch(text)
    if match is None:
        return _MEMBER.sub(r"\1.\2", text)
    number = int(match[1])
    id = "".join(_ALPHABET[number >> shift & 31] for shift in range(5 * (CHARS - 1), -1, -5))
    index = match[2] or match[3]
    return f"{id}.{int(index)}" if index else id
