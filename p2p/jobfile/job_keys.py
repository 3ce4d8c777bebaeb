"""Translates the keys of a job in a file to its fields.

A key is a field of ``POST /jobs``, or a flag of ``submit`` without its dashes. A setting must mean the same wherever it
is written, so a flag's value is parsed as on the command line (`job_flags`). Where a key is both a field and a flag,
every value that the field accepts keeps the field's meaning.

`read` turns the keys into `job_settings`, and `normalized` prepares those for a merge with other sources. After that
merge, `body_of` applies the settings that are no fields, such as ``torchrun``. An error is a `BadKey`, to which the
`reader` adds the file and the line.

A job with the key ``components`` is submitted as one batch, with an entry for each component. `read_components` lets a
component's keys change those at the top of the job, in the same way as options on the command line do.
"""

from __future__ import annotations

import difflib
import functools
import re
import shlex
import time
from collections.abc import Container, Mapping, Sequence
from copy import deepcopy
from pathlib import Path
from typing import Any

from pydantic import BaseModel, TypeAdapter, ValidationError, create_model, model_validator

from coordination.jobs.field_types import as_written
from coordination.jobs.job import JobSpec
from coordination.jobs.requirements import Requires
from coordination.jobs.validation import first_problem
from coordination.jobs.values import components
from coordination.jobs.values.image_paths import DOCKER
from coordination.jobs.values.indexes import parse
from p2p.jobfile import job_start
from p2p.jobfile.job_flags import FIELDS, OF_COMMAND, REPEATABLE, field_of, grid_rows
from p2p.jobfile.job_settings import NO_FIELDS, OF_WHOLE_JOB, Body, JobSettings, key_of, with_component_names
from p2p.jobfile.job_start import Note
from p2p.system.errors import Usage

FREE = "x-"  # keys with this prefix are ignored; authors use them for anchors and notes
NEGATED = {"no-folder": "folder", "not-preemptible": "preemptible"}
# The keys that only a component has, each with what a job without components has instead.
_OF_COMPONENT = {"count": "array", "ports": "port", "needs": "depends_on", "follow": "follow", "reconnects": ""}
COMPONENTS = "components"
_MISTAKEN_IN_COMPONENT = {"port": "ports", "replicas": "count", "follows": "follow"}
_EXAMPLE_COMPONENT = "such as learner: {command: python learn.py}"
_FIELD_NAMES = frozenset(JobSpec.model_fields) - {"component"}  # a file has `components` instead
_SHELL = re.compile(
    r"[|&;<>()$`*?\[~]|^\w+=|(?:^|\s)#|^(?:cd|exec|exit|export|set|source|ulimit|umask|unset|eval|[.!:])(?:\s|$)"
)
_TOKEN = re.compile(r"""'[^']*'|"(?:\\.|[^"\\])*"|\\.|(?<!\S)#[^\n]*""", re.DOTALL)
_PROCESSED = re.compile("\u00a0|(?:^|[\\s=])[\u201c\u201d\u201e\u2018\u2019]")  # by a word processor or a web page


class BadKey(Exception):
    """The arguments are a key or a field, and what is wrong with it."""


def read(written: Mapping[str, Any], beside: Path, into: JobSettings, note: Note) -> None:
    """Adds the keys of a job in a file, whose paths are relative to `beside`. Raises BadKey."""
    if "requires" in written:  # first, because flags add to it; an anchor may share the mapping with other jobs
        given = written["requires"]
        into.fields["requires"] = dict(given) if isinstance(given, dict) else given
    for key, value in written.items():
        try:
            if key in NO_FIELDS:
                into.fields[key] = _typed(NO_FIELDS[key], value)
            elif key != "requires" and (value is not None or key not in REPEATABLE or key in _FIELD_NAMES):
                _set(into, key, _path_of(key), _parsed(key, value, beside, note))
        except ValueError as error:
            raise BadKey(key, str(error)) from None
    if "env" in into.fields and not isinstance(written["env"], dict):
        into.fields = normalized(into.fields)
        job_start.pass_own_secrets_by_name(into.fields)


def _set(settings: JobSettings, key: str, path: str, value: Any) -> None:
    outer, _, name = path.rpartition(".")
    if outer and settings.fields.get(outer) is None:
        settings.fields[outer] = {}
    into = settings.fields[outer] if outer else settings.fields
    if not isinstance(into, dict):
        return  # validation reports it
    if name in into:
        other = settings.spelled.pop(path, path)
        raise ValueError(f"sets the same as `{other}`; remove one of the two")
    into[name] = value
    if key != path:
        settings.spelled[path] = key


def body_of(fields: Body, beside: Path, single: Container[str], note: Note) -> Body:
    """The fields with the modifiers applied. `single` has the jobs that are known not to be arrays. Raises BadKey."""
    body = fields
    if not NO_FIELDS.keys().isdisjoint(fields):
        body = {name: value for name, value in normalized(fields).items() if name not in NO_FIELDS}
        if fields.get("no-cwd") and body.get("cwd"):
            raise BadKey("no-cwd", "cannot be combined with `cwd`")
        if "best" in fields:
            body["from"] = _with_best(body.get("from", {}), fields["best"], single)
        if command := _under_engine(body.get("command", []), fields):
            body["command"] = command
    cwd = body.get("cwd")
    if isinstance(cwd, str) and cwd and not cwd.startswith(("/", "~")) and body.get("working_dir") is None:
        body["cwd"] = job_start.start_folder(str(beside / cwd), note, no_cwd=False, has_command=True)
    return body


def normalized(fields: Body) -> Body:
    """Each field in its normal form, and without nulls. The job may still be incomplete, so absolute paths are accepted
    unless its `image_mode` forbids them. Raises BadKey."""
    given = {"image_mode": DOCKER} | {name: value for name, value in fields.items() if name not in NO_FIELDS}
    try:
        found = _partial_job().model_validate(given, strict=False, context={"now": time.time(), "local": True})
    except ValidationError as error:
        raise BadKey(*first_problem(error, JobSpec)) from None
    normal = fields | found.model_dump(include=set(fields), exclude_unset=True)
    return {name: value for name, value in normal.items() if value is not None}


@functools.cache
def _partial_job() -> type[BaseModel]:
    """`JobSpec` with a local folder as `working_dir`."""
    return _without_rules(JobSpec, working_dir=(str | None, None), requires=(_without_rules(Requires) | None, None))


def _without_rules(model: type[BaseModel], **replaced: Any) -> type[BaseModel]:
    """The model without the rules between its fields, which another source may still satisfy."""
    accept: Any = model_validator(mode="after")(lambda self: self)
    rules = dict.fromkeys(model.__pydantic_decorators__.model_validators, accept)
    partial: type[BaseModel] = create_model(model.__name__, __base__=model, __validators__=rules, **replaced)
    return partial


def _path_of(key: str) -> str:
    path = NEGATED.get(key) or field_of(key)[0]
    if key in FIELDS or path in _FIELD_NAMES:
        return path
    if key in OF_COMMAND:
        raise ValueError(f"is not a setting of a job; give --{key} on the command line")
    if key in _OF_COMPONENT:
        instead = f"; a job without components has `{_OF_COMPONENT[key]}`" * bool(_OF_COMPONENT[key])
        raise ValueError(f"belongs to one component under `components`{instead}")
    if key == "components":
        raise ValueError("a component cannot have components of its own")
    known = {name: name for name in (*_FIELD_NAMES, *NO_FIELDS, *NEGATED, *_OF_COMPONENT, "components")}
    for flag, (target, _) in FIELDS.items():
        known |= {target.rpartition(".")[2].replace("_", "-"): flag, flag: flag}
    near = difflib.get_close_matches(key.lower().lstrip("-").replace("_", "-"), known, 1)
    hint = f"did you mean `{known[near[0]]}`?" if near else f"keys for anchors and notes must start with {FREE}"
    raise ValueError(f"unknown key `{key[:80]}`; {hint}")


def _parsed(key: str, value: Any, beside: Path, note: Note) -> Any:
    """The value for the field. Single values are left to the field, which reads them as the flag does."""
    parse = field_of(key)[1]
    if key in NEGATED:
        return not _typed(bool, value)
    if key == "command" and isinstance(value, str | int | float):
        return arguments_of(as_written(value))
    if key == "stdin" and isinstance(value, bool):
        raise ValueError("takes the text itself; to pass your standard input, give --stdin on the command line")
    if key == "grid-file":
        return grid_rows(beside / Path(_typed(str, value)).expanduser(), note)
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


def _under_engine(command: list[str], fields: Body) -> list[str]:
    try:
        return job_start.under_engine(command, fields)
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


# -- components --------------------------------------------------------------------------------------------------------


def read_components(written: Mapping[str, Any], beside: Path, number: int, note: Note) -> list[JobSettings]:
    """The components of job `number` of a file, as it is written. Raises BadKey with a path from the top of the job."""
    listed = written[COMPONENTS]
    if not isinstance(listed, dict) or not (names := [name for name in listed if not name.startswith(FREE)]):
        raise BadKey(COMPONENTS, f"must map names to jobs, {_EXAMPLE_COMPONENT}")
    top = _read_among_components(
        {key: value for key, value in written.items() if key != COMPONENTS}, beside, names, note
    )
    found: list[JobSettings] = []
    for name in names:
        settings = deepcopy(top)
        if found:
            settings.fields = {key: value for key, value in settings.fields.items() if key not in OF_WHOLE_JOB}
        try:
            if not isinstance(listed[name], dict):
                raise BadKey("", f"a component is a mapping, {_EXAMPLE_COMPONENT}")
            if found and "name" in listed[name]:
                raise BadKey("name", f"belongs at the top of the job; this component is called JOB/{name}")
            settings = _with_own_keys(settings, listed[name], beside, names, note)
            _add_role(settings, name, listed[name], of=f"#{number}" if found else None)
        except BadKey as error:
            raise BadKey(f"{COMPONENTS}.{name}.{error.args[0]}".rstrip("."), error.args[1]) from None
        found.append(settings)
    try:
        counts = [parse(component.fields["array"]).size if "array" in component.fields else None for component in found]
        components.check([component.fields["component"] for component in found], counts)
    except components.BadComponent as error:
        raise BadKey(f"{COMPONENTS}.{names[error.number]}.{error.key}".removesuffix(".name"), error.sentence) from None
    return found


def _read_among_components(written: Mapping[str, Any], beside: Path, names: Sequence[str], note: Note) -> JobSettings:
    """The keys at the top of a job with the components `names`, or those of one component."""
    settings = JobSettings()
    try:
        read(written, beside, settings, note)
        fields = settings.fields = normalized(settings.fields)
        if any("@" not in text for text in fields.get("follow", {}).values()):
            raise BadKey("follow", "names a component, so it belongs to one of the others under `components`")
        for key in fields.keys() & {"array", "grid"}:
            raise BadKey(key, "is not possible with components; `count` gives a component copies")
        if any(dep.partition(":")[0] in names for dep in fields.get("depends_on", ())):
            raise BadKey("depends_on", "names a component, but they all run at the same time; use `needs`")
        if any(source["job"] in names for source in fields.get("from", {}).values()):
            raise BadKey("from", "names a component, but they all run at the same time; use `follow`")
    except BadKey as error:
        raise BadKey(key_of(error.args[0], settings.spelled), error.args[1]) from None
    return settings


def _with_own_keys(
    top: JobSettings, written: Mapping[str, Any], beside: Path, names: Sequence[str], note: Note
) -> JobSettings:
    for key in written.keys() & _MISTAKEN_IN_COMPONENT:
        raise BadKey(key, f"did you mean `{_MISTAKEN_IN_COMPONENT[key]}`?")
    keys = {key: value for key, value in written.items() if key not in _OF_COMPONENT}
    if windows := _followed(written, of_names=True):
        keys["follow"] = windows
    own = _read_among_components(keys, beside, names, note)
    if own.fields.get("no-cwd") or own.fields.get("cwd", "").startswith(("/", "~")):
        top.fields.pop("working_dir", None)
    return top.changed_by(own)


def _followed(written: Mapping[str, Any], *, of_names: bool) -> dict[str, Any]:
    """The part of a component's `follow` that has windows of named files, or else the part that has components."""
    if not isinstance(follow := written.get("follow") or {}, dict):
        raise BadKey("follow", "maps a folder to a component or a window, such as follow: {models: learner}")
    return {path: source for path, source in follow.items() if ("@" in str(source)) == of_names}


def _add_role(settings: JobSettings, name: str, written: Mapping[str, Any], *, of: str | None) -> None:
    """Sets the fields `component` and `array`."""
    role = {key: written[key] for key in _OF_COMPONENT if written.get(key) is not None}
    count = role.pop("count", None)
    if count is not None and not (str(count).isascii() and str(count).isdigit() and int(str(count)[:9]) > 0):
        raise BadKey("count", "must be a whole number, at least 1")
    for key in role.keys() & {"ports", "needs"}:
        role[key] = role[key] if isinstance(role[key], list) else str(role[key]).replace(",", " ").split()
    if "follow" in role:
        role["follow"] = _followed(written, of_names=False)
    field = settings.fields["component"] = {"of": of} if of else {}
    for key, value in {"name": name, **role}.items():  # one at a time, so that an error has its key
        try:
            field |= normalized({"component": {"name": name, key: value}})["component"]
        except BadKey as error:
            raise BadKey(key.removeprefix("name"), error.args[1]) from None
    settings.spelled |= {f"component.{key}": key for key in _OF_COMPONENT} | {"array": "count"}
    if count is not None and (copies := int(str(count)[:9])) > (of is None):
        settings.fields["array"] = f"0-{min(copies, components.MAX_COPIES + 1) - 1}"


def complete_components(parts: Sequence[JobSettings], beside: Path, note: Note) -> None:
    """Names the components, and gives the file's folder to those that have a command but no place to run it."""
    homeless = []
    for settings, fields in zip(parts, with_component_names([component.fields for component in parts]), strict=True):
        settings.fields = fields
        if "command" in fields and not (fields.keys() & {"working_dir", "cwd", "image"} or fields.get("no-cwd")):
            fields["working_dir"] = "."
            homeless.append(fields["component"]["name"])
    if homeless:
        note(f"uploading {beside.absolute()} for {', '.join(homeless)} (working-dir: DIR, or no-cwd: true)")
