"""Reads a job in the form in which it can be submitted again, for ``rerun``, ``diff`` and ``job --spec``."""

from __future__ import annotations

import json
import re
from typing import Any, NamedTuple

from coordination.jobs.received import job_path
from coordination.jobs.values.indexes import parse
from p2p.cli.client import CliClient
from p2p.cli.ids import full_id
from p2p.system.errors import CommandFailed

_PLAIN = re.compile(r"[A-Za-z_/][A-Za-z0-9_./@=-]*")
_NOT_TEXT = ("true", "false", "null", "yes", "no", "on", "off", "inf", "nan")
WIDTH = 100


class Spec(NamedTuple):
    """The response of ``GET /jobs/{id}/spec``."""

    id: str
    body: dict[str, Any]
    hidden: list[str]
    deleted: dict[str, str]
    input_roots: dict[str, str]
    image_digest: str = ""
    image_id: str = ""

    @property
    def masked(self) -> dict[str, Any]:
        """The body for display: without credentials, but with the text of a batch script."""
        from coordination.reads.masking import masked, masked_body

        shown, _ = masked_body(self.body, None)
        if batch := self.body.get("slurm"):
            shown["slurm"] = batch | {"environment": masked({"env": batch["environment"]})["env"]}
        return shown


def read(client: CliClient, text: str) -> Spec:
    """The job with this id or prefix, unmasked if the caller owns it. Raises CliError."""
    id = full_id(client, text, ask=client.read)
    found = client.read(f"{job_path(id)}/spec?unmasked=1")
    image = found.get("image_digest", ""), found.get("image_id", "")
    return Spec(id, found["spec"], found["hidden"], found["deleted"], found["input_roots"], *image)


def with_components(client: CliClient, spec: Spec) -> list[Spec]:
    """The spec, followed by those of the other components if it is a first one. Raises Failed for any other."""
    if "component" not in spec.body:
        return [spec]
    field = client.read(job_path(spec.id))["component"]
    if field["job"] != spec.id:
        raise CommandFailed(
            f"{spec.id} is a component, which cannot be submitted alone", f"name its job, {field['job']}"
        )
    return [spec, *(read(client, id) for id in list(field["ids"].values())[1:])]


def of_components(specs: list[Spec]) -> tuple[dict[str, Any], list[str]]:
    """Like `for_file`, for all components of a job."""
    found, warnings = {}, list[str]()
    for spec in specs:
        body, own = for_file(spec)
        role = {key: value for key, value in body.pop("component").items() if key not in ("name", "of", "continues")}
        body.pop("name", None)
        if "array" in body:
            role["count"] = parse(body.pop("array")).size
        found[spec.body["component"]["name"]] = (
            body | role | ({} if body.keys() & {"working_dir", "cwd"} else {"no-cwd": True})
        )
        warnings += own
    return {"name": specs[0].body.get("name"), "components": found}, list(dict.fromkeys(warnings))


def for_file(spec: Spec) -> tuple[dict[str, Any], list[str]]:
    """The body for a job file, and warnings about how that job would differ. A masked variable is left out, because
    the job would get the mask as its value."""
    body, warnings = spec.masked, list(spec.deleted.values())
    body.pop("rerun_of", None)
    if "working_dir" not in body:
        body.pop("git", None)  # `submit` records the state that the directory has then
    for given, shown in zip(_environments(spec.body), _environments(body), strict=True):
        for name in [name for name in given if shown[name] != given[name] or f"env.{name}" in spec.hidden]:
            del shown[name]
            warnings.append(f"the variable {name} is left out, because its value is private")
    warnings += [f"the file {path} is left out, because it is private" for path in body.pop("env_files", ())]
    masked = [name for name in body if body[name] != spec.body[name]] + [
        hidden_key.split(".")[0] for hidden_key in spec.hidden
    ]
    left_out = ("env", "env_files", "slurm")
    warnings += [f"a password in {name} is masked" for name in dict.fromkeys(masked) if name not in left_out]
    if "slurm" in spec.hidden:
        warnings.append("the batch script is left out, because only its owner may read it")
    return body, warnings


def _environments(body: dict[str, Any]) -> tuple[dict[str, str], dict[str, str]]:
    return body.get("env", {}), body.get("slurm", {}).get("environment", {})


def as_yaml(value: dict[str, Any], indent: str = "") -> list[str]:
    """The lines of a mapping in YAML. Text is quoted unless no parser can take it for another type."""
    lines = []
    for key, item in value.items():
        start = f"{indent}{_flow(key)}:"
        line = f"{start} {_flow(item)}"
        if isinstance(item, dict) and item:
            lines += [start, *as_yaml(item, f"{indent}  ")]
        elif isinstance(item, list) and len(line) > WIDTH:
            lines += [start, *(f"{indent}  - {_flow(element)}" for element in item)]
        else:
            lines.append(line)
    return lines


def _flow(value: Any) -> str:
    if isinstance(value, dict):
        return f"{{{', '.join(f'{_flow(key)}: {_flow(item)}' for key, item in value.items())}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_flow, value))}]"
    if isinstance(value, str) and _PLAIN.fullmatch(value) and value.lower() not in _NOT_TEXT:
        return value
    text = json.dumps(value, ensure_ascii=False)
    return (
        text
        if text.isprintable()
        else "".join(character if character.isprintable() else f"\\U{ord(character):08x}" for character in text)
    )
