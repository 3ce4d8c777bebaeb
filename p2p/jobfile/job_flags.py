"""Translates the flags of ``submit`` to a job's fields. Job files use the same table.

A flag that is not given sets no field, so that a file or the job's kind decides. The node validates the values.
"""

from __future__ import annotations

import operator
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from config.documents import Unreadable
from coordination.jobs.values import sources
from p2p.jobfile.job_settings import NO_FIELDS, JobSettings
from p2p.jobfile.job_start import Note
from p2p.system import units
from p2p.system.errors import Usage
from p2p.system.portable import with_slashes

OF_COMMAND = ("file", "wait", "within", "yes", "idempotency-key")  # flags that describe no job
_SWITCHES = ("stdin", "no-folder", "no-cwd", "torchrun")  # they are false if they are not given


def of_flags(flags: Mapping[str, Any], note: Note) -> JobSettings:
    """`flags` has values by the flag's name without dashes, and None if it is not given. Raises Usage."""
    settings = JobSettings()
    for flag, given in flags.items():
        if flag in OF_COMMAND or given in (None, [], ()) or (flag in _SWITCHES and given is False):
            continue
        path, parse = field_of(flag)
        outer, _, name = path.rpartition(".")
        into = settings.fields.setdefault(outer, {}) if outer else settings.fields
        try:
            value = given if parse is None else parse(given)
            into[name] = grid_rows(value, note) if flag == "grid-file" else value
        except ValueError as error:
            raise Usage(f"--{flag}: {error}") from None
        if flag != "command":
            settings.spelled[path] = f"--{flag}"
    return settings


def grid_rows(path: Path, note: Note) -> list[dict[str, str]]:
    """The runs of ``--grid-file``. Raises InvalidValue."""
    from p2p.jobfile import (
        grid_file,
        source_files,  # a plain `submit` starts faster without them
    )

    try:
        return source_files.remember(path, grid_file.read(path, lambda line: note(f"{path}: {line}")))
    except Unreadable as error:
        raise units.InvalidValue(error.at(path)) from None
    except OSError as error:
        raise units.InvalidValue(f"{path}: {error.strerror}") from None


def _grid_axes(words: Iterable[str]) -> dict[str, str]:
    """``["lr=1e-3,1e-2"]`` -> ``{"lr": "1e-3,1e-2"}``. The node splits the values."""
    found: dict[str, str] = {}
    for word in words:
        name, sign, values = word.partition("=")
        if not sign or not name:
            raise units.InvalidValue(f"must be NAME=VALUES, such as lr=1e-3,1e-2, not {word[:40]!r}")
        if name in found:
            raise units.InvalidValue(f"{name} is given twice; list all its values in one flag: {name}=A,B")
        found[name] = values
    return found


def _metrics(words: list[str]) -> Any:
    from coordination.jobs.experiments import metric_patterns

    return metric_patterns.by_name(words)


Target = tuple[str, Callable[[Any], Any] | None]  # the path of the field, and the parser of the value

# A flag takes one value and sets the field of the same name, unless it is listed here.
SINGLE: dict[str, Target] = {
    "grid-file": ("grid", Path),  # `grid_rows` then reads the file
    "cpus": ("requires.cpus", None),
    "memory": ("requires.memory_mb", units.mib),
    "disk": ("requires.disk_mb", units.mib),
    "gpus": ("requires.gpus", None),
    "gpu-memory": ("requires.gpu_memory_mb", units.mib),
    "gpu-model": ("requires.gpu_model", None),
    "gpu-share": ("requires.gpu_share", None),
    "min-compute-capability": ("requires.min_compute_capability", None),
    "anti-affinity": ("requires.anti_affinity", None),
    "routes": ("requires.routes", None),
    "node": ("requires.node", None),
    "time-limit": ("timeout_seconds", units.seconds),
    "grace": ("grace_seconds", units.seconds),
    "lost-after": ("lost_after_seconds", units.seconds),
    "retry-backoff": ("retry_backoff_seconds", units.seconds),
    "idle-timeout": ("idle_seconds", units.seconds),
    "not-before": ("not_before", lambda word: units.moment(word, time.time())),
    "no-folder": ("folder", operator.not_),
    "environment": ("environment", with_slashes),
}
REPEATABLE: dict[str, Target] = {
    "param": ("params", units.scalars),
    "grid": ("grid", _grid_axes),
    "label": ("requires.labels", units.pairs),
    "not-label": ("requires.not_labels", units.pairs),
    "not-node": ("requires.not_nodes", units.listed),
    "no-retry-on": ("no_retry_exit_codes", units.listed),
    "depends-on": ("depends_on", units.listed),
    "notify": ("notify", units.listed),
    "share": ("share", units.listed),
    "env": ("env", units.environment),
    "secret": ("secrets", units.secrets),
    "input": ("inputs", lambda words: units.inputs(map(with_slashes, words))),
    "from": ("from", lambda words: {path: {"job": job} for path, job in sources.by_path(words).items()}),
    "output": ("outputs", None),
    "resume-with": ("resume_with", lambda lines: units.arguments(map(with_slashes, lines))),
    "metric": ("metrics", _metrics),
}
FIELDS = SINGLE | REPEATABLE


def field_of(flag: str) -> Target:
    return FIELDS.get(flag, (flag if flag in NO_FIELDS else flag.replace("-", "_"), None))
