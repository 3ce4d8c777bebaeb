"""Reads a project's ``p2p.yaml``, a job file with one job, as if its settings had been given as flags."""

from __future__ import annotations

import inspect
import shlex
from collections.abc import Callable, Mapping
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from config.documents import Unreadable
from p2p.cli import units
from p2p.cli.output.terminal import say
from p2p.cli.submit import file_or_flag, grid_options
from p2p.cli.submit.command import submit as submit_command
from p2p.cli.submit.flag_fields import FIELDS, REPEATABLE, field_of
from p2p.system.errors import Usage

if TYPE_CHECKING:
    from p2p.cli.submit.job_keys import JobSettings
    from p2p.cli.submit.jobs_file import FileJob

NAME = "p2p.yaml"
_FLAG_OF = {path: flag for flag, (path, _) in FIELDS.items()}
_ADDED_TO = ("output", "not_node", "depends_on", "from_")


def flags_in(folder: Path, note: Callable[[str], None] = say) -> dict[str, Any]:
    """The settings in the folder's ``p2p.yaml``, or {} if there is none. Raises Usage naming file and line.

    The keys are the parameters of the function `submit` (``time_limit``, ``from_``, ``command``), and the values are
    what the command line would give: a list of strings for ``command`` and for a repeatable flag. Keys such as
    ``requires`` and ``timeout_seconds`` are converted, so the caller never sees them. ``working_dir`` is absolute.
    Two values have no such form, and ``submit`` accepts them as they are: ``grid_file`` is a list of rows, and
    ``stdin`` is the text. ``continue`` is the option of ``run``. `with_flags` adds the command line.

    A file with several jobs is a pipeline, whose settings belong to no single command. The result is then {}, and a
    `note` says how to submit it. Of a job with components, the result is the first, with its field as ``component``
    and those of the others as ``others``.
    """
    path = folder / NAME
    if not path.exists():
        if path.with_suffix(".yml").exists():
            note(f"p2p.yml is not read; rename it to {NAME}")
        return {}
    try:
        return _read(path, note)
    except Unreadable as error:
        raise Usage(error.at(path)) from None
    except OSError as error:
        raise Usage(f"{path}: {error.strerror}") from None


def with_flags(from_file: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """The `options` of the command line, completed by the result of `flags_in`. As with ``submit --file``, a flag such
    as ``--env`` or ``--output`` adds to the file's values and replaces those of the same name."""
    given = {key: value for key, value in options.items() if value or not _is_absent(key, value)}
    kept = {key: value for key, value in from_file.items() if not given.keys() & _REPLACED_BY.get(key, ())}
    for key, rival in (("env", "secret"), ("secret", "env"), ("param", "grid"), ("grid", "param")):
        if key in kept:
            kept[key] = _without(key, kept[key], _names(rival, given.get(rival, [])))
    for key in kept.keys() & given.keys():
        if key in _NAMES:
            given[key] = [*_without(key, kept[key], _names(key, given[key])), *given[key]]
        elif key in _ADDED_TO:
            given[key] = list(dict.fromkeys([*kept[key], *given[key]]))
    return {**options, **kept, **given}


def _is_absent(key: str, value: Any) -> bool:
    """Only ``--not-preemptible`` and ``--no-continue`` give False. For the other switches it is the default."""
    return value is None or value in ([], ()) or (value is False and key not in ("preemptible", "continue"))


_REPLACED_BY = {
    "cwd": {"no_cwd"},
    "no_cwd": {"cwd"},
    "cluster": {"torchrun"},
    "torchrun": {"cluster"},
    "nproc_per_node": {"cluster"},
    "array": {"grid", "grid_file"},
    "grid": {"array", "grid_file"},
    "grid_file": {"array", "grid"},
    "samples": {"array", "grid_file"},
    "seed": {"array", "grid_file"},
    "at_once": {"array"},
}
_NAMES: dict[str, Callable[[list[str]], Mapping[str, Any]]] = {
    **dict.fromkeys(("param", "label", "not_label", "metric"), units.pairs),
    "grid": grid_options.axes,
    "env": units.environment,
    "secret": units.secrets,
    "input": units.inputs,
}


def _names(key: str, words: list[str]) -> set[str]:
    try:
        return set(_NAMES[key](words))
    except units.InvalidValue:  # `submit` reports it
        return set()


def _without(key: str, words: list[str], names: set[str]) -> list[str]:
    return [word for word in words if not _names(key, [word]) & names]


def _read(path: Path, note: Callable[[str], None]) -> dict[str, Any]:
    from p2p.cli.submit import components, jobs_file

    jobs = jobs_file.as_written(path)
    if len(jobs) > 1:
        submit = f"p2pctl submit --wait --file {shlex.quote(str(path))}"
        note(f"{NAME} is not used, because it has {len(jobs)} jobs; to run them: {submit}")
    if len(jobs) != 1:
        return {}
    found = jobs_file.settings_of(jobs[0], 0, 1, path.parent)
    if isinstance(count := jobs[0].body.get("array"), int) and (text := file_or_flag.about_array(count)):
        note(text)  # a text is explained with the flags
    if components.KEY not in jobs[0].body:
        return _of_job(jobs[0], found[0], path)
    first, *others = (_of_job(jobs_file.as_component(jobs[0], component), component, path) for component in found)
    return first | {"others": others}


def _of_job(job: FileJob, settings: JobSettings, path: Path) -> dict[str, Any]:
    from p2p.cli.submit import job_keys, jobs_file

    try:
        fields = job_keys.normalized(settings.fields)
        role = {"component": fields.pop("component")} if "component" in fields else {}
        if name := next((name for name in _without_flag() if fields.get(name)), None):
            raise job_keys.BadKey(name, "works only with `p2pctl submit --file`")
    except job_keys.BadKey as error:
        raise jobs_file.problem_of(job._replace(spelled=settings.spelled), 0, 1, *error.args) from None
    if "working_dir" in fields:
        fields["working_dir"] = str(path.parent.absolute() / Path(fields["working_dir"]).expanduser())
    metrics = {source.get("best") for source in fields.get("from", {}).values()} - {None}
    if len(metrics) > 1:
        raise Unreadable("from: several `best` metrics work only with `p2pctl submit --file`", job.line_of("from"))
    flags = _as_flags(fields) | dict.fromkeys(["best"] * len(metrics), *metrics) | settings.modifiers
    flags |= settings.of_run | role
    return {"from_" if flag == "from" else flag.replace("-", "_"): value for flag, value in flags.items()}


@cache
def _without_flag() -> list[str]:
    """The fields that no flag of ``submit`` sets."""
    from coordination.jobs.job import JobSpec

    flags = (name.rstrip("_").replace("_", "-") for name in inspect.signature(submit_command).parameters)
    with_flag = {field_of(flag)[0].partition(".")[0] for flag in flags}
    return [name for name in JobSpec.model_fields if name not in with_flag]


def _as_flags(fields: dict[str, Any]) -> dict[str, Any]:
    """The flags that set these normalized fields."""
    paths = {f"requires.{name}": value for name, value in fields.pop("requires", {}).items() if value is not None}
    flags: dict[str, Any] = {}
    for path, value in (fields | paths).items():
        flag = "grid-file" if path == "grid" and isinstance(value, list) else _FLAG_OF.get(path, path)
        if flag == "no-folder":
            flags[flag] = not value
        elif flag == "resume-with":
            flags[flag] = [shlex.join(value)]
        elif isinstance(value, dict):
            flags[flag] = [_word(flag, name, item) for name, item in value.items()]
        elif flag in REPEATABLE:
            flags[flag] = list(map(str, value))
        elif path not in _without_flag():
            is_parsed = flag in FIELDS and FIELDS[flag][1] is not None and flag != "grid-file"
            flags[flag] = str(value) if is_parsed else value
    return {flag: value for flag, value in flags.items() if value != []}


def _word(flag: str, name: str, value: Any) -> str:
    """One entry of a mapping, as the value of a repeatable flag."""
    if flag == "from":
        return f"{value['job']}:{name}"
    if flag == "input" and "://" not in value:
        return f"{value}:{name}"
    if isinstance(value, list):
        value = ",".join('"' + element.replace('"', '""') + '"' for element in value)
    return f"{name}={str(value).lower() if isinstance(value, bool) else value}"
