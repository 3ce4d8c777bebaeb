"""What the definitions and schedules say about versions: each kind's `keep`, and the holds that they place.

The queue has its own copy, which the leader replaces with `commands.SetKeepRules`. Every deletion follows that copy, so
an edited file or another leader's file deletes nothing before `coordination.leader.versions.trimming` has accepted the
change.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from coordination.jobs.series import JobSeries
from coordination.queue.rows import RunStatement

FormerNames = Mapping[str, Sequence[str]]  # by kind: the kinds whose state it has taken over


class KeepRules(NamedTuple):
    keeps: Mapping[str, int | None] = {}  # by kind
    former_names: Mapping[str, Sequence[str]] = {}
    readers: Mapping[str, Sequence[JobSeries]] = {}  # by name: the series that read it through ``@new``
    numbers: Mapping[str, Sequence[int]] = {}  # by name: the versions that a definition or a schedule names
    definitions: Sequence[int] = ()  # the stored ones, with 0 for the nodes' own files
    in_force: int = 0  # which of them
    continued: Sequence[str] = ()  # the names from which a trainer continues

    @property
    def text(self) -> str:
        return json.dumps(self._asdict(), sort_keys=True, separators=(",", ":"))


NONE = KeepRules()


def store(run: RunStatement, text: str) -> None:
    """Two fields also get a column of their own, because claims and triggers need them."""
    rules = _parsed(text)
    run("INSERT OR REPLACE INTO keep_rules VALUES (1,?,?,?)", (rules.in_force, json.dumps(rules.former_names), text))


def stored(run: RunStatement) -> KeepRules | None:
    return next((_parsed(text) for (text,) in run("SELECT body FROM keep_rules", ()).fetchall()), None)


def former_names(run: RunStatement) -> FormerNames:
    return next((json.loads(text) for (text,) in run("SELECT former_names FROM keep_rules", ()).fetchall()), {})


def definition_in_force(run: RunStatement) -> int | None:
    return next((int(version) for (version,) in run("SELECT in_force FROM keep_rules", ()).fetchall()), None)


def all_names(former_names: FormerNames, kind: str) -> Sequence[str]:
    """The present name of a kind, and its former ones. A job from before a renaming asks with one of those."""
    if kind in former_names:
        return (kind, *former_names[kind])
    return next(((present, *former) for present, former in former_names.items() if kind in former), (kind,))


@lru_cache(maxsize=2)
def _parsed(text: str) -> KeepRules:
    fields = json.loads(text)
    readers = {
        name: [JobSeries(kind, tuple(map(tuple, params))) for kind, params in of_name]
        for name, of_name in fields["readers"].items()
    }
    return KeepRules(**fields | {"readers": readers})
