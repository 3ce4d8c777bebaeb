"""Short digests of a definition, which tell whether a failed job belongs to an earlier one. Pure."""

from __future__ import annotations

from functools import lru_cache
from hashlib import blake2b

from config.credentials import comparable
from coordination.jobs.kinds import Kinds
from coordination.jobs.training_loops import TrainingLoop


def of_kind(kinds: Kinds, name: str) -> str:
    """Changes with the kind's keys and with the content of its folder."""
    return _by_kind(kinds)[name]


def of_loop(loop: TrainingLoop) -> str:
    """Changes with the loop's jobs."""
    return _digest(*(job.model_dump_json(exclude_unset=True) for job in loop.jobs))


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
        name: _digest(name, kind.model_dump_json(exclude_unset=True), roots.get(kind.working_dir or "", ""))
        for name, kind in kinds.by_name.items()
    }


def _digest(*texts: str) -> str:
    return blake2b(comparable("\n".join(texts)).encode(), digest_size=6).hexdigest()
