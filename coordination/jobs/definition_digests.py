"""Short digests of a definition, which tell whether a failed job belongs to an earlier one. Pure."""

from __future__ import annotations

from functools import lru_cache
from hashlib import blake2b

from config.credentials import comparable
from coordination.errors import InvalidInput
from coordination.jobs.kinds import Kinds


def of_kind(kinds: Kinds, name: str) -> str:
    """Changes with the kind's keys and with the content of its folder."""
    return _by_kind(kinds)[name]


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
    roots = {
        folder: fields["working_dir"] + "".join(map("".join, sorted(fields.get("env_files", {}).items())))
        for folder, fields in kinds.folders.items()
    }
    return {
        name: _digest(name, kind.model_dump_json(exclude_unset=True), "".join(roots.get(at, "") for at in kind.folders))
        for name, kind in kinds.by_name.items()
    }


def _digest(*texts: str) -> str:
    return blake2b(comparable("\n".join(texts)).encode(), digest_size=6).hexdigest()
