"""Warns at submission about files that are already in a job's declared outputs.

A program that resumes from its output directory would continue an earlier run, such as a local trial. Blocks.
"""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any

from coordination.job_warnings import MOST_NAMED, first_of
from coordination.jobs.grids import Grid, fill, names_in
from coordination.jobs.values import grid_syntax, indexes, output_paths
from coordination.jobs.values.image_paths import follows_docker
from coordination.wording import param_text
from p2p.transfer.sending.choose import OWN, Chosen, folders_above
from p2p.transfer.sending.omitted import as_line

MOST_RUNS = 1_000  # of an array or a grid, whose outputs are checked
MOST_ENTRIES = 1_000  # that are read in each output on the disk
_NO_STATE = re.compile(r"\.(?:gitkeep|keep|gitignore|gitattributes|DS_Store)|README(?:\.\w+)?", re.IGNORECASE)
Job = Mapping[str, Any]


def in_upload(chosen: Chosen, jobs: Iterable[Job]) -> str | None:
    """The warning for jobs that run in a copy of these files."""
    outputs = _outputs_of(jobs := list(jobs))
    found: dict[str, list[str]] = {}
    for path in (os.fsdecode(path) for path, size in chosen.sizes.items() if size) if outputs else ():
        for output in outputs.keys() & {path, *folders_above([path])} if _is_state(path) else ():
            found.setdefault(output, []).append(path)
    if not found:
        return None
    output, paths = min(found.items())
    is_included = os.fsencode(paths[0]) in chosen.included | chosen.included_by_folder
    line = as_line(output + "/" * (paths != [output])).removeprefix("!")
    advice = f"remove the ! line that includes them from {OWN}" if is_included else f"add {line} to {OWN}"
    return _warning(found, jobs, f"to leave them out, {advice}")


def on_host(jobs: Iterable[Job]) -> str | None:
    """The warning for jobs that run in a directory of the host, as far as this machine has that directory."""
    jobs = [job for job in jobs if job.get("outputs") and not follows_docker(job.get("image_mode"))]
    jobs = [job for job in jobs if output_paths.is_on_host(job.get("cwd") or "")]
    found = {output: files for output in _outputs_of(jobs) if (files := _files_in(output))}
    return _warning(found, jobs, "to start without them, move them away or use another output") if found else None


def _warning(found: Mapping[str, Collection[str]], jobs: Collection[Job], advice: str) -> str:
    outputs = first_of(sorted(found))
    subject = f"output {outputs} already has" if len(found) == 1 else f"outputs {outputs} already have"
    files = sorted(path for paths in found.values() for path in paths)
    named = ", ".join(map(posixpath.basename, files[:MOST_NAMED])) + ", …" * (len(files) > MOST_NAMED)
    is_one = len(jobs) == 1 and not any(job.get("array") or job.get("grid") for job in jobs)
    starts = "the job starts" if is_one else "every run with that output starts"
    ignored = " (--resume-with ignores them)" * any(job.get("resume_with") for job in jobs)
    return f"the declared {subject} files ({named}); {starts} with them and may resume from them{ignored}; {advice}"


def _outputs_of(jobs: Iterable[Job]) -> dict[str, None]:
    """The outputs of all runs, joined to their `cwd`. An output that is the whole directory has the code too, and is
    left out."""
    found: dict[str, None] = {}
    for job in jobs:
        for output in job.get("outputs") or ():
            if posixpath.normpath(output) != output_paths.WHOLE_DIRECTORY:
                path = posixpath.join(job.get("cwd") or "", output)
                with suppress(ValueError, TypeError):  # the leader reports an invalid grid or array
                    found |= {posixpath.normpath(fill(path, values)): None for values in _runs(job, path)}
    return found


def _runs(job: Job, path: str) -> Iterator[Mapping[str, str]]:
    """The values of the placeholders in the job's first runs."""
    params = {name: param_text(value) for name, value in (job.get("params") or {}).items()}
    row: Callable[[int], Mapping[str, str]] = lambda index: {}  # noqa: E731
    if names_in(path) <= params.keys():
        members: Iterable[int] = [0]
    elif job.get("grid"):
        grid = Grid(grid_syntax.normalize(job["grid"]), job.get("samples"), job.get("seed"))
        members, row = range(1, grid.size + 1), grid.row
    else:
        members = (index for span in indexes.parse(str(job.get("array", 0))).spans for index in span)
    return ({**params, **row(index), "array_index": str(index)} for index in islice(members, MOST_RUNS))


def _files_in(output: str) -> list[str]:
    found: list[str] = []
    with suppress(OSError, RuntimeError, ValueError):  # this machine may not have the directory, or its ~
        top = Path(output).expanduser()
        paths = islice(top.rglob("*"), MOST_ENTRIES) if top.is_dir() else [top]
        found.extend(str(path) for path in paths if _is_state(path.name) and path.is_file() and path.stat().st_size)
    return found


def _is_state(path: str) -> bool:
    return not _NO_STATE.fullmatch(posixpath.basename(path))
