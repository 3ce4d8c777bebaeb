"""The table ``history_subjects``: the kinds, variants and names that have a history of their own.

Each type of subject has a limit. Beyond it, a subject is merged into its `parent`, so no count is lost. Users' one-off
work gives way to recurring work, and idle subjects give way to new ones.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, NamedTuple

from coordination.queue.history import intervals, moments

VARIANT, KIND, NAME, CAPACITY, DEFINITION = "variant", "kind", "name", "capacity", "definition"  # the types
MOST = {VARIANT: 128, KIND: 64, NAME: 128}
OTHERS = "*"  # stands for what was merged
PUBLISHES = "@publishes"  # in a variant, beside its params: the name that its jobs publish
MOST_NAMES_OF_SERIES = 8  # each job may publish a name of its own, and must not push out other series
IDLE_MS = intervals.DAY
RETIRED_MS = 32 * intervals.DAY  # until recurring work gives way to that of users; a monthly schedule keeps its place
_COLUMNS = "type, name, variant, submitter"
_IDLEST = (
    f"SELECT {_COLUMNS}, "  # noqa: S608 - constants
    "coalesce((SELECT max(at_ms) FROM history_steps WHERE subject = id AND tier = 0), 0) AS active_ms "
    f"FROM history_subjects WHERE type = ? AND is_recurring = ? AND name <> '{OTHERS}' ORDER BY active_ms, id LIMIT 1"
)


class Subject(NamedTuple):
    type: str
    name: str = ""  # of a kind, or of files
    variant: str = ""  # JSON
    submitter: str = ""  # "populator", "user", "loop NAME" or "schedule NAME"

    @property
    def parent(self) -> Subject:
        if self.type == VARIANT:
            return Subject(KIND, self.name, OTHERS, self.submitter)
        return Subject(KIND, OTHERS, OTHERS, OTHERS) if self.type == KIND else Subject(self.type, OTHERS)

    @property
    def series(self) -> Subject:
        """Without the name that its jobs publish."""
        if self.type != VARIANT or PUBLISHES not in self.variant:
            return self
        params = {param: text for param, text in json.loads(self.variant).items() if param != PUBLISHES}
        return self._replace(type=VARIANT if params else KIND, variant=json.dumps(params, sort_keys=True))


class Subjects:
    """On the state machine's connection."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run
        rows = run(f"SELECT id, is_recurring, {_COLUMNS} FROM history_subjects").fetchall()  # noqa: S608 - a constant
        self._ids = {Subject(*subject): id for id, _, *subject in rows}
        self._recurring = {id for id, is_recurring, *_ in rows if is_recurring}

    def id_of(self, subject: Subject, now_ms: int, *, is_recurring: bool = True) -> int:
        """The id under which to record a subject: its own, or that of an ancestor. It is valid until the next call."""
        if subject not in self._ids:
            self._limit_names(subject, now_ms)
            if not self._make_room(subject, now_ms, is_recurring=is_recurring):
                return self.id_of(subject.parent, now_ms, is_recurring=is_recurring)
            insert = f"INSERT INTO history_subjects ({_COLUMNS}) VALUES (?,?,?,?) RETURNING id"  # noqa: S608
            self._ids[subject] = self._run(insert, subject).fetchall()[0][0]
        id: int = self._ids[subject]
        if is_recurring and id not in self._recurring:
            self._recurring.add(id)
            self._run("UPDATE history_subjects SET is_recurring = 1 WHERE id = ?", (id,))
        return id

    def _limit_names(self, new: Subject, now_ms: int) -> None:
        """Merges the oldest name of a series into the series itself."""
        if (series := new.series) != new:
            of_kind = (known for known in self._ids if known.name == new.name and known != series)
            named = [known for known in of_kind if known.series == series]
            if len(named) >= MOST_NAMES_OF_SERIES:
                self._merge(min(named, key=self._ids.__getitem__), series, now_ms, is_recurring=True)

    def _make_room(self, new: Subject, now_ms: int, *, is_recurring: bool) -> bool:
        if new.type not in MOST or new.name == OTHERS:
            return True
        if sum(known.type == new.type and known.name != OTHERS for known in self._ids) < MOST[new.type]:
            return True
        for was_recurring in (False, True):
            least_idle_ms = RETIRED_MS if was_recurring and not is_recurring else IDLE_MS
            for *columns, active_ms in self._run(_IDLEST, (new.type, was_recurring)).fetchall():
                if (is_recurring and not was_recurring) or now_ms - active_ms >= least_idle_ms:
                    idlest = Subject(*columns)
                    self._merge(idlest, idlest.parent, now_ms, is_recurring=was_recurring)
                    return True
        return False

    def _merge(self, subject: Subject, into: Subject, now_ms: int, *, is_recurring: bool) -> None:
        parent = self.id_of(into, now_ms, is_recurring=is_recurring)
        if (id := self._ids.pop(subject, None)) is None:
            return  # it was merged to make room for `into`
        intervals.move(self._run, id, parent)
        moments.move(self._run, id, parent, now_ms)
        self._recurring.discard(id)
        self._run("DELETE FROM history_subjects WHERE id = ?", (id,))
