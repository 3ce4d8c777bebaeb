"""Translates the flags of ``submit`` to a job's fields. Job files use the same table.

A flag that is not given sets no field, so that a file or the job's kind decides. The node validates the values.
"""

from __future__ import annotations

import operator
import time
from collections.abc import Callable, Mapping
from typing import Any

from coordination.jobs.values import sources
from p2p.cli import units
from p2p.cli.output.terminal import say
from p2p.cli.submit import grid_options
from p2p.cli.submit.job_settings import NO_FIELDS, JobSettings, about_array
from p2p.system.errors import Usage
from p2p.system.portable import with_slashes

OF_COMMAND = ("file", "wait", "within", "yes", "idempotency-key")  # flags that describe no job
_SWITCHES = ("stdin", "no-folder", "no-cwd", "torchrun")  # they are false if they are not given


def of_options(options: Mapping[str, Any]) -> JobSettings:
    """The settings in the arguments of the function `submit`. Raises Usage."""
    flags = {flag_of(name): value for name, value in options.items() if name != "call"}
    if note := about_array(flags.get("array")):
        say(note)
    if flags.get("grid") and flags.get("grid-file"):
        raise Usage("--grid: cannot be combined with --grid-file", "add a column to the file")
    return of_flags(flags)


def of_flags(flags: Mapping[str, Any]) -> JobSettings:
    """`flags` has values by the flag's name without dashes, and None if it is not given. Raises Usage."""
    settings = JobSettings()
    for flag, given in flags.items():
        if flag in OF_COMMAND or given in (None, [], ()) or (flag in _SWITCHES and given is False):
            continue
        path, parse = field_of(flag)
        outer, _, name = path.rpartition(".")
        into = settings.fields.setdefault(outer, {}) if outer else settings.fields
        try:
            into[name] = given if parse is None else parse(given)
        except ValueError as error:
            raise Usage(f"--{flag}: {error}") from None
        if flag != "command":
            settings.spelled[path] = f"--{flag}"
    return settings


def flag_of(parameter: str) -> str:
    return parameter.rstrip("_").replace("_", "-")


def _metrics(words: list[str]) -> Any:
    from coordination.jobs.experiments import metric_patterns

    return metric_patterns.by_name(words)


Target = tuple[str, Callable[[Any], Any] | None]  # the path of the field, and the parser of the value

# A flag takes one value and sets the field of the same name, unless it is listed here.
SINGLE: dict[str, Target] = {
    "grid-file": ("grid", grid_options.rows),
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
    "grid": ("grid", grid_options.axes),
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
