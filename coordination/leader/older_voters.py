"""What the leader cannot accept while some voter runs an older release (see `coordination.jobs.features`)."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence

from coordination.errors import Refused
from coordination.jobs import features
from coordination.jobs.grids import Template
from coordination.jobs.names import shortened_list
from coordination.queue import commands as c
from coordination.reads.progress import WAITS_FOR_UPGRADE
from coordination.scheduling.fit import need_of


def check_jobs(jobs: Sequence[c.NewJob], level: int, voters_below: Callable[[int], Sequence[str]]) -> None:
    """Raises Refused if a job needs a feature that all voters must have, and `level`, the lowest of theirs, lacks it.
    The status is 409 if `voters_below` that level are known, and 503 while the release of some voter is unknown."""
    needed = {name for lane in {job.requires for job in jobs} for name in need_of(lane).features}
    if any(job.array and Template.of(job.spec) for job in jobs):  # only voters need this feature, so no lane has it
        needed.add("grids")
    for name in features.beyond(level, needed):
        feature = features.FEATURES[name]
        if feature.all_voters:
            check_level(feature.level, feature.description, level, voters_below)


def check_level(needed: int, what: str, level: int, voters_below: Callable[[int], Sequence[str]]) -> None:
    """Like `check_jobs`, for anything that needs a level. `what` completes "support for"."""
    if level >= needed:
        return
    if voters := voters_below(needed):
        raise Refused(409, features.upgrade_first(what, voters))
    raise Refused(503, f"it is not known yet whether every voter supports {what}")


def has_files(item: c.AttemptDone) -> bool:
    """Whether a result would lose something in a journal entry below level `commands.FILES`."""
    return item.outputs is not None or item.saved is not None


def held_progress(voters: Iterable[str]) -> bytes:
    """The progress that is shown for an attempt whose result waits for these voters."""
    note = f"its process has exited; its files are stored after an upgrade of {shortened_list(voters) or 'all voters'}"
    return json.dumps({WAITS_FOR_UPGRADE: note}).encode()
