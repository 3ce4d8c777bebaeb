"""A partial job as one source describes it: flags (`job_flags`), a file (`job_keys`), or an earlier job.

A source sets only the fields that it names, so that a later source changes no others, and the job's kind can still
decide the rest. `JobSettings.changed_by` combines two sources by the rules of `coordination.jobs.merging`, which the
leader uses too. Two kinds of job need more than these rules. A job's further components take only some of its changes,
and a Slurm batch script must see the changed job in its variables.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from coordination.errors import InvalidInput
from coordination.jobs.values.indexes import parse
from coordination.jobs.values.slurm import array_variables
from p2p.system.errors import Usage

Body = dict[str, Any]
# The settings that are no fields of a job, with their types. They are turned into fields after the merge.
MODIFIERS: dict[str, type] = {"cluster": str, "torchrun": bool, "nproc-per-node": int, "best": str, "no-cwd": bool}
# The switches of ``run``, with their meanings. ``submit`` reads the same p2p.yaml, and has no use for them.
OF_RUN = {"continue": "For `p2pctl run`: upload the files of the program's earlier runs, as with --continue."}
NO_FIELDS = MODIFIERS | dict.fromkeys(OF_RUN, bool)
MOST_SHARED_CHARS = 130  # of a job's name in those of its components, which have at most 200
OF_WHOLE_JOB = ("name", "stdin", "publish", "notify")  # only a job's first component inherits them


@dataclass(slots=True)
class JobSettings:
    """`fields` has the names of ``POST /jobs``, and those of `NO_FIELDS`. `spelled` has the key or flag that set a
    field, by the field's path, for error messages."""

    fields: Body = field(default_factory=dict)
    spelled: dict[str, str] = field(default_factory=dict)

    def changed_by(self, later: JobSettings) -> JobSettings:
        """Raises Usage."""
        from coordination.jobs.merging import merged  # a plain `submit` has one source, and starts faster without it

        try:
            fields = merged(self.fields, later.fields)
        except InvalidInput as error:
            raise Usage(f"{key_of(error.field, later.spelled)}: {error.detail}") from None
        if "slurm" in self.fields:
            fields |= _changed_batch_script(self.fields, later.fields)
        replaced = set(later.paths())
        return JobSettings(
            fields, {path: key for path, key in self.spelled.items() if path not in replaced} | later.spelled
        )

    def with_flags(self, flags: JobSettings) -> JobSettings:
        """Like `changed_by`, for a job of a file or for one of its components. Raises Usage."""
        if "component" in self.fields and (name := next(iter(flags.fields.keys() & {"array", "grid"}), None)):
            raise Usage(f"{flags.spelled[name]}: is not possible for a job with components")
        if is_other_component(self.fields):
            flags = JobSettings(of_other_components(flags.fields), flags.spelled)
        return self.changed_by(flags)

    def paths(self) -> Iterator[str]:
        """Those of the fields that are set, such as ``env`` and ``requires.gpus``."""
        for name, value in self.fields.items():
            yield from (f"{name}.{key}" for key in value) if name == "requires" else (name,)


def only_fields(settings: Mapping[str, Any]) -> Body:
    """The body of a request, without nulls."""
    return {name: value for name, value in settings.items() if value is not None and name not in NO_FIELDS}


def key_of(path: str, spelled: Mapping[str, str]) -> str:
    """A field's path in an error, such as ``requires.labels.zone``, in the user's spelling."""
    for name, key in spelled.items():
        if f"{path}.".startswith((f"{name}.", f"{name}[")):
            return key + path[len(name) :]
    return path


def about_array(value: object) -> str:
    """A note on a single number, as ``--array`` or as the key is written. Empty for any other value."""
    if not (str(value).isascii() and str(value).isdigit()) or str(value).lstrip("0") in ("", "1"):
        return ""
    if isinstance(value, int):
        return f"`array: {value}` is {value} runs, with the indexes 1-{value} (--array {value} would be one run)"
    return f'--array {value} (or `array: "{value}"`) is one run, with the index {value}; {value} runs are 1-{value}'


# -- jobs with components ----------------------------------------------------------------------------------------------


def is_other_component(body: Mapping[str, Any]) -> bool:
    """Whether this is a component other than the first, which stands for the job."""
    return "of" in body.get("component", ())


def of_other_components(changes: dict[str, Any]) -> dict[str, Any]:
    """Those of the changes to a job that also apply to its components after the first."""
    return {name: value for name, value in changes.items() if name not in (*OF_WHOLE_JOB, "command")}


def with_component_names(bodies: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """The components of one job, named ``JOB`` and ``JOB/COMPONENT``. `JOB` defaults to the first component's name."""
    first, *others = bodies
    name = first.get("name") or first["component"]["name"]
    named = [body | {"name": f"{name[:MOST_SHARED_CHARS]}/{body['component']['name']}"} for body in others]
    return [first | {"name": name}, *named]


# -- Slurm batch scripts -----------------------------------------------------------------------------------------------


def _changed_batch_script(job: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """The job's `slurm` after the changes, and its `command` if they give the script new arguments. Raises Usage."""
    batch, requires = job["slurm"] | {"start_by": 0}, changes.get("requires", {})
    variables = batch["variables"] = dict(batch.get("variables", {}))
    for name in ("nodes", "cpus", "gpus"):
        if name in changes or name in requires:
            raise Usage(
                f"--{name}: cannot change the layout of a Slurm script's tasks", "submit it with p2pctl slurm sbatch"
            )
    if "timeout_seconds" in changes:
        batch["time_limit"] = max(int(changes["timeout_seconds"]), 1)
    if "memory_mb" in requires:
        for name in ("SLURM_MEM_PER_CPU", "SLURM_MEM_PER_GPU"):
            variables.pop(name, None)
        variables["SLURM_MEM_PER_NODE"] = str(requires["memory_mb"])
    for key, name in (("name", "SLURM_JOB_NAME"), ("group", "SLURM_JOB_PARTITION")):
        variables |= {name: changes[key]} if key in changes else {}
    if "array" in changes:
        variables |= _array_variables(changes["array"])
    if "working_dir" in changes or ("cwd" in changes and "working_dir" in job):
        variables.pop("SLURM_SUBMIT_DIR", None)
        batch["into_outputs"] = True
    given = {*changes.get("env", ()), *changes.get("secrets", ())}  # an exported value would override the new one
    batch["environment"] = {name: value for name, value in batch.get("environment", {}).items() if name not in given}
    return {"slurm": batch} | ({"command": [*job["command"][:2], *changes["command"]]} if "command" in changes else {})


def _array_variables(text: str) -> dict[str, str]:
    try:
        return array_variables(parse(text))
    except ValueError as error:
        raise Usage(f"--array: {error}") from None
