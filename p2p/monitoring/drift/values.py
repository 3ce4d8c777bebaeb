"""Reduces settings and a jobs.yaml to named values, which can be compared between nodes and releases.

A digest of a short secret can be guessed. Digests therefore go only to the leader, and no response contains one.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from pydantic import BaseModel, ConfigDict, Field, SecretStr

from config.credentials import is_credential
from config.settings import ROOT, Settings
from coordination.jobs.kinds import RETRY_FIELDS, Catalogue
from p2p.monitoring.drift import scopes

MAX_VALUES = 2_000  # a larger jobs.yaml is compared only as a whole
MAX_SHOWN = 60
DEFINED = "defined"
_PUBLIC_TEXT = frozenset({"requires", "cron", "timezone", "prefer", "aliases", "kind"})
_WORDS = re.compile(r"[\w .,*/+\"\[\]-]*")  # excludes URLs and assignments


class ComparedValue(NamedTuple):
    digest: str
    shown: str | None  # None: it may be secret
    is_default: bool = False  # in the release of the node that has it


UNSET = ComparedValue("", "unset", is_default=True)


class Outline(BaseModel):
    """What a jobs.yaml says, without its comments, descriptions and layout."""

    model_config = ConfigDict(frozen=True)

    digest: str
    values: dict[str, ComparedValue] | None = Field(max_length=MAX_VALUES)  # None: there are too many


def differ(first: ComparedValue, other: ComparedValue) -> bool:
    """Two defaults never differ, even if a release has changed the default."""
    return first.digest != other.digest and not (first.is_default and other.is_default)


def value_of(value: Any, *, is_secret: bool = False, is_default: bool = False) -> ComparedValue:
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    text = json.dumps(value, sort_keys=True, default=str)
    digest = hashlib.sha256(text.encode()).hexdigest()[:16]
    if value is None or value == []:
        return ComparedValue(digest, UNSET.shown, is_default)
    shown = text if len(text) <= MAX_SHOWN else f"{text[:MAX_SHOWN]}…"
    return ComparedValue(digest, None if is_secret else shown, is_default)


def of_settings(settings: Settings, environment: Mapping[str, str]) -> dict[str, ComparedValue]:
    """The settings and variables that depend on the leader, except the timeouts of kinds."""
    found = {}
    for name in scopes.LEADER_SETTINGS | scopes.POOL_SETTINGS:
        section_name, field = name.split(".")
        section = getattr(settings, section_name)
        value = getattr(section, field)
        is_default = value == type(section).model_fields[field].get_default(call_default_factory=True)
        if name == "alerts.command":
            value = [_without_checkout(word) for word in value]
        elif name == "smtp.port":
            value = settings.smtp.effective_port
        elif isinstance(value, tuple):
            value = sorted(map(_revealed, value))
        found[name] = value_of(_revealed(value), is_secret=name in scopes.SECRET_SETTINGS, is_default=is_default)
    if settings.tracing.otlp_endpoint is not None:
        found |= {name: value_of(environment.get(name), is_secret=True) for name in scopes.TRACING_VARIABLES}
    return found


def _revealed(value: Any) -> Any:
    return value.get_secret_value() if isinstance(value, SecretStr) else value


def _without_checkout(word: str) -> str:
    """Makes a path relative if it is in this node's checkout."""
    return word.replace(f"{ROOT}/", "").removeprefix("./")


def outline(catalogue: Catalogue) -> Outline:
    values = {".".join(path): value for path, value in _written(catalogue, ())}
    digest = value_of({name: value.digest for name, value in values.items()}).digest
    return Outline(digest=digest, values=values if len(values) <= MAX_VALUES else None)


def _written(
    value: Any, path: tuple[str, ...], *, is_default: bool = False
) -> Iterator[tuple[tuple[str, ...], ComparedValue]]:
    """The values that the file states, with their paths."""
    if isinstance(value, BaseModel):
        if len(path) == 2:  # a kind, schedule or loop, which may have no fields
            yield path, ComparedValue(DEFINED, DEFINED)
        for name in value.model_fields_set - {"description"}:
            inner, default = getattr(value, name), type(value).model_fields[name].get_default(call_default_factory=True)
            yield from _written(inner, (*path, name), is_default=inner == default and name not in RETRY_FIELDS)
    elif isinstance(value, dict):
        for key, inner in value.items():
            yield from _written(inner, (*path, str(key)))
    elif isinstance(value, list | tuple) and any(isinstance(inner, BaseModel) for inner in value):
        for index, inner in enumerate(value):
            yield from _written(inner, (*path, str(index)))
    else:
        yield path, value_of(value, is_secret=_may_be_secret(path, value), is_default=is_default)


def _may_be_secret(path: tuple[str, ...], value: Any) -> bool:
    """Only numbers, switches and the plain words of a few fields are shown. Commands often contain credentials."""
    fields, text = path[2:], json.dumps(value, default=str)
    if "env" in fields or is_credential(path[-1], text):
        return True
    return not isinstance(value, int | float) and (_PUBLIC_TEXT.isdisjoint(fields) or not _WORDS.fullmatch(text))
