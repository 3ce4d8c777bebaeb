"""Gives an attempt its credentials back, and chooses those that are masked in its output (`config.credentials`)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import unquote

from config import credentials
from coordination.jobs import sealing
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.inputs import env_files

_LINE_BREAK = re.compile(r"[\r\n]|\\n")


def unseal(spec: ClaimedSpec, clear: Mapping[str, str]) -> None:
    """`clear` has the credentials by their sealed values. The spec's values are replaced, because jobs share them."""
    urls = (given["url"] for given in spec.inputs.values() if "url" in given)
    spec.stored_urls = {sealing.unsealed(url, clear): url for url in urls}
    vars(spec).update(sealing.unsealed_fields(vars(spec), clear))


def to_mask(spec: ClaimedSpec, clear: Mapping[str, str]) -> list[str]:
    """For a spec that is still sealed. Each line counts alone, because a `Mask` would hide shorter ones too."""
    files = set(spec.env_files.values())
    values: set[str] = set()
    for sealed in clear.keys() - _settings(spec, clear):
        for found in env_files.credentials_in(clear[sealed]) if sealed in files else [clear[sealed]]:
            values.update(line.strip() for text in (found, unquote(found)) for line in _LINE_BREAK.split(text))
    return sorted(filter(credentials.may_be_masked, values))


def _settings(spec: ClaimedSpec, clear: Mapping[str, str]) -> set[str]:
    """The sealed values that are only in variables which may be ordinary settings."""
    settings: set[str] = set()
    others: set[str] = set()
    for name, text in sealing.variables_of(vars(spec)):
        is_setting = credentials.may_be_setting(name, sealing.unsealed(text, clear))
        (settings if is_setting else others).update(sealing.sealed_values_in(text))
    return settings - others


def without_sealed(job: Mapping[str, Any]) -> dict[str, Any]:
    """A job for a prefetch, which gets no credentials, and must not send sealed values to a server in their place."""
    kept = {
        field: {key: value for key, value in job[field].items() if not sealing.sealed_values_in(str(value))}
        for field in ("env", "env_files", "inputs")
        if job.get(field)
    }
    return {**job, **kept}
