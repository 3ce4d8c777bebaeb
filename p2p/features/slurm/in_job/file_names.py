"""Expands Slurm's file name patterns, such as ``logs/%x_%A_%3a.out``."""

from __future__ import annotations

import re
from collections.abc import Mapping

JOB, ARRAY = "slurm-%j.out", "slurm-%A_%a.out"  # the names without --output
NO_INDEX = 4294967294  # Slurm's value of %a outside an array
MOST_DIGITS = 10
_CODE = re.compile(r"%([0-9]*)([A-Za-z%])")


def expand(pattern: str, variables: Mapping[str, str]) -> str:
    """`variables` are Slurm's, of a batch script or of a task. As in Slurm, a backslash disables all codes."""
    if "\\" in pattern:
        return pattern.replace("\\", "")
    job, step = variables.get("SLURM_JOB_ID", ""), variables.get("SLURM_STEP_ID")
    index = int(variables.get("SLURM_ARRAY_TASK_ID", NO_INDEX))
    numbers = {
        "A": variables.get("SLURM_ARRAY_JOB_ID", job),
        "a": str(index),
        "b": str(index % 10),
        "j": job,
        "J": job,
        "n": variables.get("SLURM_NODEID", "0"),
        "t": variables.get("SLURM_PROCID", "0"),
    } | ({} if step is None else {"s": step})
    texts = {
        "%": "%",
        "N": variables.get("SLURMD_NODENAME", ""),
        "s": "batch",
        "u": variables.get("SLURM_JOB_USER", ""),
        "x": variables.get("SLURM_JOB_NAME", ""),
    }

    def value(match: re.Match[str]) -> str:
        width, code = match.groups()
        if code not in numbers:
            return texts.get(code, match[0])
        suffix = f".{step}" if code == "J" and step is not None else ""
        return numbers[code].zfill(min(int(width[:3] or 0), MOST_DIGITS)) + suffix

    return _CODE.sub(value, pattern)
