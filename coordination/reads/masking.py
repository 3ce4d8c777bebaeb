"""Masks the credentials in a job's record before the API returns it, whether they are sealed or not."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial
from typing import Any, TypeVar, cast

from config.credentials import MASK, masked_text, without_sealed
from coordination.access.callers import CALLER, Role
from coordination.jobs.sealing import FIELDS, with_texts

# Wider than `config.credentials.is_credential`, because hiding a value on a page changes no job.
_SECRET = re.compile(r"KEY|TOKEN|SECRET|PASSW|CREDENTIAL|AUTH", re.IGNORECASE)
_WITH_URLS = (*FIELDS, "error", "failure", "from", "resumed_with")
Job = TypeVar("Job", bound=Mapping[str, Any])
Body = TypeVar("Body")


def masked(shown: Job) -> Job:
    """Masks variables whose name suggests a secret and all other credentials, and returns the job. Only the owner and
    admins see any values of the environment, where any name may hold a credential. Nested values are replaced, not
    modified, because several records may share them."""
    job = cast(dict[str, Any], shown)  # a record or a submitted body; masking keeps the type of each value
    for field in _WITH_URLS:
        if job.get(field):
            job[field] = _masked_value(job[field], is_url=field == "inputs")
    if job.get("env_files"):
        job["env_files"] = dict.fromkeys(job["env_files"], MASK)
    if job.get("env"):
        job["env"] = _masked_variables(job["env"], job.get("user"))
    if (batch := job.get("slurm")) and (exported := batch.get("environment")):  # a schedule has it, but no record
        job["slurm"] = batch | {"environment": _masked_variables(exported, job.get("user"))}
    return shown


def _masked_variables(variables: Mapping[str, str], owner: str | None) -> dict[str, str]:
    caller = CALLER.get()
    is_trusted = caller.role is Role.ADMIN or (caller.via in ("token", "job") and caller.name == owner)
    return {name: text if is_trusted and not _SECRET.search(name) else MASK for name, text in variables.items()}


def masked_body(body: dict[str, Any], owner: str | None) -> tuple[dict[str, Any], list[str]]:
    """Masks the body of a submission like the record of `owner`'s job, and removes its batch script. Also returns the
    parts that are hidden, such as ``env.HF_TOKEN``."""
    shown = masked({**body, "user": owner})
    shown = {name: shown[name] for name in body if name != "slurm"}
    return shown, _hidden(body, shown)


def without_sealed_values(body: dict[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Like `masked_body`, but masks only the values that are still sealed, because they cannot be decrypted."""
    shown = with_texts(body, without_sealed)
    return shown, _hidden(with_texts(body, str), shown)


def _hidden(body: Mapping[str, Any], shown: Mapping[str, Any]) -> list[str]:
    hidden = []
    for name, value in body.items():
        if isinstance(value, dict) and name in shown:
            hidden += [f"{name}.{key}" for key in value if shown[name][key] != value[key]]
        elif shown.get(name) != value:
            hidden.append(name)
    return hidden


def masked_texts(body: Body) -> Body:
    """A copy of a JSON value, with `masked_text` applied to every text in it except the keys."""
    return cast(Body, _masked_value(body, is_url=False))


def _masked_value(value: Any, *, is_url: bool) -> Any:
    return with_texts(value, partial(masked_text, is_url=is_url))
