"""Finds the names that a summary shows, and their current versions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from enum import IntEnum
from typing import NamedTuple

from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.training_loops import name_of
from coordination.jobs.values import choices, name_params
from coordination.reads.reader import QueueReader


class NameRole(IntEnum):
    """A guess at what a name holds. It only orders the names."""

    PROMOTED = 0  # it has a threshold to pass, or is a model by its category or tag
    PUBLISHED = 1  # by a kind or a loop
    DATA = 2  # a kind reads many of its versions in one job
    OTHER = 3  # the definition does not have it


class CurrentVersion(NamedTuple):
    name: str
    version: int
    created_at: float
    role: NameRole


def declared_roles(kinds: Kinds) -> dict[str, NameRole]:
    """The names that kinds and loops publish, or read in windows."""
    roles = dict.fromkeys(map(name_of, kinds.loops), NameRole.PUBLISHED)
    for kind in kinds.by_name.values():
        role = NameRole.PROMOTED if isinstance(kind.publish_if, dict) else NameRole.PUBLISHED
        roles |= dict.fromkeys(_filled(kind, kind.publish) if kind.publish else (), role)
    for kind in kinds.by_name.values():
        for template, _, form in (text.partition("@") for text in kind.inputs.values()):
            if choices.is_window(form):
                roles |= {
                    name: NameRole.DATA for name in _filled(kind, template) if roles.get(name) is not NameRole.PROMOTED
                }
    return roles


def _filled(kind: Kind, template: str) -> Iterator[str]:
    for params in kind.combinations(name_params.params_in(template)):
        with suppress(ValueError):  # only a job has the value of a param
            yield name_params.filled_name(template, kind.param_texts(params))


def current_versions(
    reader: QueueReader, declared: Mapping[str, NameRole], others: Iterable[str]
) -> list[CurrentVersion]:
    """Of the declared names, the stored models, and these other names. Names without a version are omitted."""
    roles = (
        dict.fromkeys(others, NameRole.OTHER)
        | dict.fromkeys(reader.files.model_names(), NameRole.PROMOTED)
        | {**declared}
    )
    found = filter(None, (reader.files.find(name, 0) for name in roles))
    return [CurrentVersion(newest.name, newest.version, newest.at_ms / 1000, roles[newest.name]) for newest in found]
