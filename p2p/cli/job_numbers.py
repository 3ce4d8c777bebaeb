"""Numeric job ids for Slurm scripts, which derive ports from them or parse the digits that ``sbatch`` prints.

An id has nine characters for the submission time in milliseconds, and twelve random ones. The job number is the first
ten as a decimal: 14 digits until 2068. An array member has five more digits for its index, which still fits the shell's
64-bit arithmetic. A number thus converts back to an id prefix without any stored state. One in 32 pairs of jobs from
the same millisecond share a number, which commands report as ambiguous. ``injob.sh`` computes the same number.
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
    """Convert a job number to an id prefix. In an id, only a ``_`` before the index is replaced."""
    match = _NUMBER.fullmatch(text)
    if match is None:
        return _MEMBER.sub(r"\1.\2", text)
    number = int(match[1])
    id = "".join(_ALPHABET[number >> shift & 31] for shift in range(5 * (CHARS - 1), -1, -5))
    index = match[2] or match[3]
    return f"{id}.{int(index)}" if index else id
