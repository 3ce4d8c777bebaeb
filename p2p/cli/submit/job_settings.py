"""A partial job as one source describes it: flags (`job_flags`), a file (`job_keys`), or an earlier job."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from coordination.errors import InvalidInput
from p2p.cli.submit import submission
from p2p.system.errors import Usage

Body = dict[str, Any]
# The settings that are no fields of a job, with their types. They are turned into fields after the merge.
MODIFIERS: dict[str, type] = {"cluster": str, "torchrun": bool, "nproc-per-node": int, "best": str, "no-cwd": bool}
# The switches of ``run``, with their meanings. ``submit`` reads the same p2p.yaml, and has no use for them.
OF_RUN = {"continue": "For `p2pctl run`: upload the files of the program's earlier runs, as with --continue."}
NO_FIELDS = MODIFIERS | dict.fromkeys(OF_RUN, bool)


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
            from p2p.cli.submit import batch_scripts

            fields |= batch_scripts.after(self.fields, later.fields)
        replaced = set(later.paths())
        return JobSettings(
            fields, {path: key for path, key in self.spelled.items() if path not in replaced} | later.spelled
        )

    def with_flags(self, flags: JobSettings) -> JobSettings:
        """Like `changed_by`, for a job of a file or for one of its components. Raises Usage."""
        if "component" in self.fields and (name := next(iter(flags.fields.keys() & {"array", "grid"}), None)):
            raise Usage(f"{flags.spelled[name]}: is not possible for a job with components")
        if submission.is_other_component(self.fields):
            flags = JobSettings(submission.of_other_components(flags.fields), flags.spelled)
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
