"""Short digests of a definition, which tell whether a failed job belongs to an earlier one. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import lru_cache
from hashlib import blake2b
from typing import Any

from config.credentials import comparable
from coordination.errors import InvalidInput
from coordination.jobs.kinds import Kinds


def of_kind(kinds: Kinds, name: str) -> str:
    """Changes with the kind's keys and with the content of its folder."""
    return _by_kind(kinds)[name]


def of_instance(kinds: Kinds, name: str, params: Mapping[str, Any]) -> str:
    """Changes with what one instance of a service kind runs, but not with their number or their `keep`."""
    kind = kinds.by_name[name]
    program = kind.model_dump_json(exclude_unset=True, exclude={"populate", "keep", "description", "aliases", "floor"})
    seed = kind.populate.seed_param if kind.populate is not None else None
    folder = _contents(kinds.folders.get(kind.folder_for(params)))
    return _digest(program, json.dumps([kind.param_texts(params), seed], sort_keys=True), folder)


def of_loop(kinds: Kinds, name: str) -> str:
    """Changes with the loop's jobs, and with the kinds that they name."""
    jobs = kinds.loops[name].jobs
    named = (_of_named_kind(kinds, job.kind) for job in jobs if "kind" in job.model_fields_set)
    return _digest(*(job.model_dump_json(exclude_unset=True) for job in jobs), *named)


def _of_named_kind(kinds: Kinds, name: str) -> str:
    try:
        return of_kind(kinds, kinds.canonical(name))
    except InvalidInput:  # the loop reports that it cannot be submitted
        return ""


@lru_cache(maxsize=4)
def of_definition(kinds: Kinds) -> str:
    """Changes with any kind, loop or schedule, but not with comments."""
    others = [*sorted(kinds.loops.items()), *sorted(kinds.schedules.items())]
    texts = (name + model.model_dump_json(exclude_unset=True) for name, model in others)
    return _digest(*sorted(_by_kind(kinds).values()), *texts)


@lru_cache(maxsize=4)
def _by_kind(kinds: Kinds) -> dict[str, str]:
    roots = {folder: _contents(fields) for folder, fields in kinds.folders.items()}
    return {
        name: _digest(name, kind.model_dump_json(exclude_unset=True), "".join(roots.get(at, "") for at in kind.folders))
        for name, kind in kinds.by_name.items()
    }


def _contents(folder: Mapping[str, Any] | None) -> str:
    return folder["working_dir"] + "".join(map("".join, sorted(folder.get("env_files", {}).items()))) if folder else ""


def _digest(*texts: str) -> str:
    return blake2b(comparable("\n".join(texts)).encode(), digest_size=6).hexdigest()
