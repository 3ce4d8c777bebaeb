"""Converts Slurm filename patterns such as ``logs/%x_%A_%a.out`` to shell words.

The values are known only on the job's node, so each ``%`` code becomes a shell variable. Everything else is quoted.
"""

from __future__ import annotations

import re
import shlex

JOB, ARRAY = "slurm-%j.out", "slurm-%A_%a.out"  # without --output
NO_INDEX = "4294967294"  # which Slurm writes for %a outside of arrays
_PART = re.compile(r"%([0-9]{0,2})([A-Za-z%])")
_VALUES = {
    "A": "${SLURM_ARRAY_JOB_ID:-$SLURM_JOB_ID}",
    "a": f"${{SLURM_ARRAY_TASK_ID:-{NO_INDEX}}}",
    "b": f"$((${{SLURM_ARRAY_TASK_ID:-{NO_INDEX}}} % 10))",
    "j": "$SLURM_JOB_ID",
    "J": "$SLURM_JOB_ID",
    "N": "$SLURMD_NODENAME",
    "n": "$SLURM_NODEID",
    "s": "batch",
    "t": "$SLURM_PROCID",
    "u": "$SLURM_JOB_USER",
    "x": "$SLURM_JOB_NAME",
}
_NUMBERS = "AabjJnt"


def as_shell_word(pattern: str) -> str:
    """``%x_%3a.out`` -> ``"$SLURM_JOB_NAME"_"$(printf %03d …)".out``. As in Slurm, a backslash disables all codes."""
    if "\\" in pattern:
        return shlex.quote(pattern.replace("\\", ""))
    parts: list[str] = []
    at = 0
    for match in _PART.finditer(pattern):
        parts += [_quoted(pattern[at : match.start()]), _value(match)]
        at = match.end()
    return "".join([*parts, _quoted(pattern[at:])]) or "''"


def _quoted(text: str) -> str:
    return shlex.quote(text) if text else ""


def _value(match: re.Match[str]) -> str:
    width, letter = match.groups()
    value = _VALUES.get(letter)
    if value is None:
        return "%" if letter == "%" else _quoted(match[0])
    if int(width or 0) > 1 and letter in _NUMBERS:
        return f'"$(printf %0{int(width)}d "{value}")"'
    return f'"{value}"'
