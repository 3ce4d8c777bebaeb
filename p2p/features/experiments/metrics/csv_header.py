"""Recognizes the header of a table of metrics: its delimiter, its names and its step column. Pure."""

from __future__ import annotations

import csv
import re
from typing import NamedTuple

from coordination.reads.experiments.curves import STEPS, step_name

DELIMITERS = ",;\t|"
# Other names of a step column, in lower case and without separators. The first one that a table has is its step.
_SPELLINGS = {name.replace("_", ""): name for name in STEPS} | {
    spelling: name
    for name, spellings in (
        ("step", "steps globalsteps trainstep trainingstep numsteps totalsteps"),
        ("step", "timestep timesteps totaltimesteps numtimesteps envstep envsteps"),
        ("epoch", "epochs ep epochnum epochidx currentepoch"),
        ("iteration", "iter iters iterations it itr iternum niter trainingiteration"),
        ("step", "update updates numupdates episode episodes round generation batch batchidx"),
    )
    for spelling in spellings.split()
}
_INDEX = ("", "Unnamed: 0")  # the first column, as pandas writes it


class Header(NamedTuple):
    names: list[str]  # empty for a column that is not read
    delimiter: str
    step: str  # one of `STEPS`
    is_indexed: bool  # the steps are only the numbers of the rows


def header_in(line: str) -> Header | None:
    """None unless the line names a step column and another one."""
    for delimiter in sorted(DELIMITERS, key=line.count, reverse=True):
        names = [cell.strip(" \t'\"") for cell in cells_of(line.lstrip("# "), delimiter)]
        if len(names) < 2 or not any(names):
            continue
        step, is_indexed = step_name(names), False
        if step is None:
            spelled = {re.sub(r"[\W_]", "", name.rpartition("/")[2].lower()): at for at, name in enumerate(names)}
            if spelling := next((one for one in _SPELLINGS if one in spelled), None):
                step = names[spelled[spelling]] = _SPELLINGS[spelling]
            elif names[0] in _INDEX and names[1]:
                step, names[0], is_indexed = "step", "step", True
        if step is not None:
            return Header(["" if name in _INDEX else name for name in names], delimiter, step, is_indexed)
    return None


def cells_of(line: str, delimiter: str) -> list[str]:
    if '"' in line:
        try:
            return next(csv.reader([line], delimiter=delimiter, skipinitialspace=True), [])
        except csv.Error:
            pass
    return line.split(delimiter)
