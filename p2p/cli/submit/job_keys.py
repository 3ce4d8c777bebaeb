"""The keys of a job in a file: the fields of ``POST /jobs``, and the flags of ``submit`` without their dashes.

A flag's value is parsed as on the command line (`flag_fields`). Where a key is both a field and a flag, every value
that the field accepts keeps the field's meaning.
"""

from __future__ import annotations

import difflib
import functools
import re
import shlex
import time
from collections.abc import Container, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from pydantic import BaseModel, TypeAdapter, ValidationError, create_model

from coordination.jobs.compound_fields import SlurmBatch
from coordination.jobs.field_types import StrictModel, as_written
from coordination.jobs.job import JobSpec
from coordination.jobs.validation import first_problem
from p2p.cli.submit import spec_changes, submission
from p2p.cli.submit.flag_fields import FIELDS, REPEATABLE, field_of
from p2p.system.errors import Usage

Body = dict[str, Any]
FREE = "x-"  # keys with this prefix are ignored; authors use them for anchors and notes
# Flags that change other fields, with their types.
MODIFIERS: dict[str, type] = {"cluster": str, "torchrun": bool, "nproc-per-node": int, "best": str, "no-cwd": bool}
NEGATED = {"no-folder": "folder", "not-preemptible": "preemptible"}
# The switches of ``run``, with their meanings. ``submit`` reads the same p2p.yaml, and has no use for them.
OF_RUN = {"continue": "For `p2pctl run`: upload the files of the program's earlier runs, as with --continue."}
OF_COMMAND = ("file", "wait", "within", "yes", "idempotency-key")  # flags that describe no job
# The keys that only a component has, each with what a job without components has instead.
OF_COMPONENT = {"count": "array", "ports": "port", "needs": "depends_on", "follow": "from", "reconnects": ""}
_FIELD_NAMES = frozenset(JobSpec.model_fields) - {"component"}  # a file has `components` instead
_SHELL = re.compile(
    r"[|&;<>()$`*?\[~]|^\w+=|(?:^|\s)#|^(?:cd|exec|exit|export|set|source|ulimit|umask|unset|eval|[.!:])(?:\s|$)"
)
_TOKEN = re.compile(r"""'[^']*'|"(?:\\.|[^"\\])*"|\\.|(?<!\S)#[^\n]*""", re.DOTALL)
_PROCESSED = re.compile("\u00a0|(?:^|[\\s=])[\u201c\u201d\u201e\u2018\u2019]")  # by a word processor or a web page


class BadKey(Exception):
    """The arguments are a key or a field, and what is wrong with it."""


@dataclass(slots=True)
class JobSettings:
    """One job: its `fields`, its `modifiers`, and the key or flag that set each field whose name differs."""

    fields: Body = field(default_factory=dict)
    modifiers: Body = field(default_factory=dict)
    of_run: dict[str, bool] = field(default_factory=dict)
    spelled: dict[str, str] = field(default_factory=dict)

    def read(self, written: Mapping[str, Any], beside: Path) -> None:
        """Takes the keys of a job in a file, whose paths are relative to `beside`. Raises BadKey."""
        if "requires" in written:  # first, because flags add to it; an anchor may share the mapping with other jobs
            given = written["requires"]
            self.fields["requires"] = dict(given) if isinstance(given, dict) else given
        for key, value in written.items():
            try:
                if key in MODIFIERS:
                    self.modifiers[key] = _typed(MODIFIERS[key], value)
                elif key in OF_RUN:
                    self.of_run[key] = _typed(bool, value)
                elif key != "requires" and (value is not None or key not in REPEATABLE or key in _FIELD_NAMES):
                    self._set(key, _path_of(key), _parsed(key, value, beside))
            except ValueError as error:
                raise BadKey(key, str(error)) from None
        if "env" in self.fields and not isinstance(written["env"], dict):
            self.fields = normalized(self.fields)
            submission.pass_own_secrets_by_name(self.fields)

    def _set(self, key: str, path: str, value: Any) -> None:
        outer, _, name = path.rpartition(".")
        if outer and self.fields.get(outer) is None:
            self.fields[outer] = {}
        into = self.fields[outer] if outer else self.fields
        if not isinstance(into, dict):
            return  # validation reports it
        if name in into:
            other = self.spelled.pop(path, path)
            raise ValueError(f"sets the same as `{other}`; remove one of the two")
        into[name] = value
        if key != path:
            self.spelled[path] = key

    def change(self, changes: Body, modifiers: Body) -> None:
        """Applies normalized fields and modifiers that take precedence. Raises BadKey and Usage."""
        old, changes = normalized(self.fields), dict(changes)
        if "slurm" in old:
            old["slurm"] = SlurmBatch(**old["slurm"]).model_dump()
        if "depends_on" in changes:  # the steps of the file keep their order
            changes["depends_on"] = list(dict.fromkeys([*old.get("depends_on", ()), *changes["depends_on"]]))
        if "cwd" in changes:
            self.modifiers.pop("no-cwd", None)
        elif modifiers.get("no-cwd"):
            old.pop("cwd", None)
        elif "working_dir" in changes and not old.get("cwd", "/").startswith(("/", "~")):
            changes["cwd"] = old["cwd"]
        if "cluster" in modifiers or "torchrun" in modifiers:
            for key in ("cluster",) if modifiers.get("torchrun") else ("torchrun", "nproc-per-node"):
                self.modifiers.pop(key, None)
        self.fields = spec_changes.changed(old, changes)
        self.modifiers |= modifiers

    def body(self, beside: Path, single: Container[str]) -> Body:
        """The fields with the modifiers applied. `single` has the jobs that are known not to be arrays. Raises
        BadKey."""
        body, modifiers = self.fields, self.modifiers
        if modifiers:
            body = normalized(body)
            if modifiers.get("no-cwd") and body.get("cwd"):
                raise BadKey("no-cwd", "cannot be combined with `cwd`")
            if "best" in modifiers:
                body["from"] = _with_best(body.get("from", {}), modifiers["best"], single)
            if command := _under_engine(body.get("command", []), modifiers):
                body["command"] = command
        cwd = body.get("cwd")
        if isinstance(cwd, str) and cwd and not cwd.startswith(("/", "~")) and body.get("working_dir") is None:
            body["cwd"] = submission.folder_of(str(beside / cwd), no_cwd=False, has_command=True)
        return body


def normalized(fields: Body) -> Body:
    """Each field in its normal form, and without nulls. The job may still be incomplete. Raises BadKey."""
    try:
        found = _partial_job().model_validate(fields, strict=False, context={"now": time.time(), "local": True})
    except ValidationError as error:
        raise BadKey(*first_problem(error, JobSpec)) from None
    return {name: value for name, value in found.model_dump(exclude_unset=True).items() if value is not None}


@functools.cache
def _partial_job() -> type[BaseModel]:
    """`JobSpec` without the rules between its fields, and with a local folder as `working_dir`."""
    fields: Body = {name: (info.annotation, info) for name, info in JobSpec.model_fields.items()}
    fields["working_dir"] = (str | None, None)
    model: type[BaseModel] = create_model("PartialJob", __base__=StrictModel, **fields)
    return model


def key_of(path: str, spelled: Mapping[str, str]) -> str:
    """A field's path in an error, such as ``requires.labels.zone``, in the user's spelling."""
    for name, key in spelled.items():
        if f"{path}.".startswith((f"{name}.", f"{name}[")):
            return key + path[len(name) :]
    return path


def _path_of(key: str) -> str:
    path = NEGATED.get(key) or field_of(key)[0]
    if key in FIELDS or path in _FIELD_NAMES:
        return path
    if key in OF_COMMAND:
        raise ValueError(f"is not a setting of a job; give --{key} on the command line")
    if key in OF_COMPONENT:
        instead = f"; a job without components has `{OF_COMPONENT[key]}`" * bool(OF_COMPONENT[key])
        raise ValueError(f"belongs to one component under `components`{instead}")
    if key == "components":
        raise ValueError("a component cannot have components of its own")
    known = {name: name for name in (*_FIELD_NAMES, *MODIFIERS, *NEGATED, *OF_RUN, *OF_COMPONENT, "components")}
    for flag, (target, _) in FIELDS.items():
        known |= {target.rpartition(".")[2].replace("_", "-"): flag, flag: flag}
    near = difflib.get_close_matches(key.lower().lstrip("-").replace("_", "-"), known, 1)
    hint = f"did you mean `{known[near[0]]}`?" if near else f"keys for anchors and notes must start with {FREE}"
    raise ValueError(f"unknown key `{key[:80]}`; {hint}")


def _parsed(key: str, value: Any, beside: Path) -> Any:
    """The value for the field. Single values are left to the field, which reads them as the flag does."""
    parse = field_of(key)[1]
    if key in NEGATED:
        return not _typed(bool, value)
    if key == "command" and isinstance(value, str | int | float):
        return arguments_of(as_written(value))
    if key == "stdin" and isinstance(value, bool):
        raise ValueError("takes the text itself; to pass your standard input, give --stdin on the command line")
    if key == "grid-file" and parse is not None:
        return parse(beside / Path(_typed(str, value)).expanduser())
    words = value if isinstance(value, list) else [value]
    if key not in REPEATABLE or parse is None or value is None or any(isinstance(word, dict | list) for word in words):
        return value
    try:
        return parse([as_written(word) for word in words])
    except ValueError as error:
        is_cut = len(words) > 1 and "=" in str(words[0]) and not all("=" in str(word) for word in words)
        raise ValueError(f"{error}; inside [ ], put an item with a comma in quotes" if is_cut else str(error)) from None


def _typed(kind: type, value: Any) -> Any:
    try:
        return _adapter(kind).validate_python(as_written(value))
    except ValueError:
        what = {bool: "true or false", int: "a whole number"}.get(kind, "a string")
        raise ValueError(f"must be {what}") from None


@functools.cache
def _adapter(kind: type) -> TypeAdapter[Any]:
    return TypeAdapter(kind)


def _with_best(given: Body, best: str, single: Container[str]) -> Body:
    arrays = {path: {**source, "best": best} for path, source in given.items() if source["job"] not in single}
    if not arrays:
        raise BadKey("best", "requires an array or a grid in `from`")
    return given | arrays


def _under_engine(command: list[str], modifiers: Body) -> list[str]:
    cluster, torchrun = modifiers.get("cluster"), modifiers.get("torchrun", False)
    if (cluster or torchrun) and command[:1] == ["p2p-engine"] and "--" in command:  # as `job --spec` prints it
        command = command[command.index("--") + 1 :]
    try:
        return submission.under_engine(
            command, cluster=cluster, torchrun=torchrun, per_node=modifiers.get("nproc-per-node")
        )
    except Usage as error:
        key, _, sentence = error.sentence.partition(": ") if error.sentence.startswith("--") else ("command", "", "")
        raise BadKey(key.lstrip("-"), sentence or error.sentence) from None


def arguments_of(text: str) -> list[str]:
    """The words of a command that is given as one string, or a shell that runs it if it has shell syntax. Several lines
    are a script that stops at the first failure. Raises ValueError."""
    text = _TOKEN.sub(lambda token: "" if token[0] == "\\\n" else token[0], text).strip(" \t\r\n")
    if not text:
        raise ValueError("is empty")
    unquoted = _TOKEN.sub("_", text)
    if _PROCESSED.search(unquoted):
        raise ValueError("has a no-break space or curly quotes; replace them with plain ones")
    if "\n" in unquoted:
        return ["sh", "-ec", text]
    if _SHELL.search(_TOKEN.sub(lambda token: "_" if token[0].startswith("'") else token[0], text)):
        return ["sh", "-c", text]
    try:
        return shlex.split(text)
    except ValueError as error:
        raise ValueError(f"is not a valid shell command: {str(error).lower()}") from None
