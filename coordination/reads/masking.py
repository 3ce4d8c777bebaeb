"""Masks the credentials in a job's record before the API returns it. The queue stores them as given."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, TypeVar, cast

from config.urls import without_passwords, without_passwords_in_words
from coordination.access.callers import CALLER, Role

_SECRET = re.compile(r"KEY|TOKEN|SECRET|PASSW|CREDENTIAL|AUTH", re.IGNORECASE)
_WITH_URLS = ("command", "setup", "params", "grid", "env", "error", "failure", "from", "resume_with", "resumed_with")
Job = TypeVar("Job", bound=Mapping[str, Any])
Body = TypeVar("Body")


def masked(shown: Job) -> Job:
    """Masks variables whose name suggests a secret and passwords in URLs, and returns the job. Only the owner and
    admins see any values of the environment, where any name may hold a credential. Nested values are replaced, not
    modified, because several records may share them."""
    job = cast(dict[str, Any], shown)  # a record or a submitted body; masking keeps the type of each value
    for field in _WITH_URLS:
        if job.get(field):
            job[field] = _masked_value(job[field], is_url=False)
    if job.get("inputs"):
        job["inputs"] = _masked_value(job["inputs"], is_url=True)
    if job.get("env"):
        job["env"] = _masked_variables(job["env"], job.get("user"))
    if (batch := job.get("slurm")) and (exported := batch.get("environment")):  # a schedule has it, but no record
        job["slurm"] = batch | {
            "environment": _masked_variables(_masked_value(exported, is_url=False), job.get("user"))
        }
    return shown


def _masked_variables(variables: Mapping[str, str], owner: str | None) -> dict[str, str]:
    caller = CALLER.get()
    is_trusted = caller.role is Role.ADMIN or (caller.via in ("token", "job") and caller.name == owner)
    return {name: text if is_trusted and not _SECRET.search(name) else "***" for name, text in variables.items()}


def masked_body(body: dict[str, Any], owner: str | None) -> tuple[dict[str, Any], list[str]]:
    """Masks the body of a submission like the record of `owner`'s job, and removes its batch script. Also returns the
    parts that are hidden, such as ``env.HF_TOKEN``."""
    shown = masked({**body, "user": owner})
    shown = {name: shown[name] for name in body if name != "slurm"}
    hidden = []
    for name, value in body.items():
        if isinstance(value, dict) and name in shown:
            hidden += [f"{name}.{key}" for key in value if shown[name][key] != value[key]]
        elif shown.get(name) != value:
            hidden.append(name)
    return shown, hidden


def masked_texts(body: Body) -> Body:
    """A copy of a JSON value, with `masked_text` applied to every text in it except the keys."""
    return cast(Body, _masked_value(body, is_url=False))


def _masked_value(value: Any, *, is_url: bool) -> Any:
    """Unless a text `is_url` as a whole, its URLs end at white space."""
    if isinstance(value, dict):
        return {name: _masked_value(item, is_url=is_url) for name, item in value.items()}
    if isinstance(value, list):
        return [_masked_value(item, is_url=is_url) for item in value]
    if not isinstance(value, str) or "@" not in value:
        return value
    return without_passwords(value) if is_url else masked_text(value)


def masked_text(text: str) -> str:
    """The text without the passwords of its URLs."""
    return without_passwords_in_words(text) if "@" in text else text
