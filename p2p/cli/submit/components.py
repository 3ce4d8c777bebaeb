"""The key `components` of a job file. A job with components is submitted as one batch, with an entry for each.

A component's keys change those at the top of the job in the same way as options on the command line do.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from copy import deepcopy
from pathlib import Path
from typing import Any

from coordination.jobs.values import components
from coordination.jobs.values.indexes import parse
from p2p.cli.output.terminal import say
from p2p.cli.submit.job_keys import FREE, OF_COMPONENT, BadKey, normalized, read
from p2p.cli.submit.job_settings import JobSettings, key_of
from p2p.cli.submit.submission import OF_WHOLE_JOB, with_component_names

KEY = "components"
_MISTAKEN = {"port": "ports", "replicas": "count", "follows": "follow"}
_EXAMPLE = "such as learner: {command: python learn.py}"


def settings_of(written: Mapping[str, Any], beside: Path, number: int = 0) -> list[JobSettings]:
    """The components of job `number` of a file, as it is written. Raises BadKey with a path from the top of the job."""
    listed = written[KEY]
    if not isinstance(listed, dict) or not (names := [name for name in listed if not name.startswith(FREE)]):
        raise BadKey(KEY, f"must map names to jobs, {_EXAMPLE}")
    top = _read({key: value for key, value in written.items() if key != KEY}, beside, names)
    found: list[JobSettings] = []
    for name in names:
        settings = deepcopy(top)
        if found:
            settings.fields = {key: value for key, value in settings.fields.items() if key not in OF_WHOLE_JOB}
        try:
            if not isinstance(listed[name], dict):
                raise BadKey("", f"a component is a mapping, {_EXAMPLE}")
            if found and "name" in listed[name]:
                raise BadKey("name", f"belongs at the top of the job; this component is called JOB/{name}")
            settings = _with_own_keys(settings, listed[name], beside, names)
            _add_role(settings, name, listed[name], of=f"#{number}" if found else None)
        except BadKey as error:
            raise BadKey(f"{KEY}.{name}.{error.args[0]}".rstrip("."), error.args[1]) from None
        found.append(settings)
    try:
        counts = [parse(component.fields["array"]).size if "array" in component.fields else None for component in found]
        components.check([component.fields["component"] for component in found], counts)
    except components.BadComponent as error:
        raise BadKey(f"{KEY}.{names[error.number]}.{error.key}".removesuffix(".name"), error.sentence) from None
    return found


def _read(written: Mapping[str, Any], beside: Path, names: Sequence[str]) -> JobSettings:
    settings = JobSettings()
    try:
        read(written, beside, settings)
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


def _with_own_keys(top: JobSettings, written: Mapping[str, Any], beside: Path, names: Sequence[str]) -> JobSettings:
    for key in written.keys() & _MISTAKEN:
        raise BadKey(key, f"did you mean `{_MISTAKEN[key]}`?")
    keys = {key: value for key, value in written.items() if key not in OF_COMPONENT}
    if windows := _followed(written, of_names=True):
        keys["follow"] = windows
    own = _read(keys, beside, names)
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
    role = {key: written[key] for key in OF_COMPONENT if written.get(key) is not None}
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
    settings.spelled |= {f"component.{key}": key for key in OF_COMPONENT} | {"array": "count"}
    if count is not None and (copies := int(str(count)[:9])) > (of is None):
        settings.fields["array"] = f"0-{min(copies, components.MAX_COPIES + 1) - 1}"


def complete(parts: Sequence[JobSettings], beside: Path) -> None:
    """Names the components, and gives the file's folder to those that have a command but no place to run it."""
    homeless = []
    for settings, fields in zip(parts, with_component_names([component.fields for component in parts]), strict=True):
        settings.fields = fields
        if "command" in fields and not (fields.keys() & {"working_dir", "cwd", "image"} or fields.get("no-cwd")):
            fields["working_dir"] = "."
            homeless.append(fields["component"]["name"])
    if homeless:
        say(f"uploading {beside.absolute()} for {', '.join(homeless)} (working-dir: DIR, or no-cwd: true)")
