"""Applies the `keep` of each kind, and finds the series that must wait because a reader of ``@new`` is behind.

The invariant: no change of the definition deletes anything unless an operator has allowed that. The queue deletes by
its own copy of the rules (`coordination.queue.versions.keep_rules`). This module updates that copy, but leaves out a
change that would delete something. An apply is rejected before it gets here, so that concerns a node's own jobs.yaml,
which can change with an edit or with the leader. `coordination.queue.versions.keeping` finds what the rules delete.

Nothing is deleted while a voter runs 0.6.0, whose rules would ignore the holds.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from coordination.errors import InvalidInput
from coordination.jobs.grids import fill
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kinds
from coordination.leader.core import LeaderCore
from coordination.leader.loop_lock import LoopLock
from coordination.leader.submitting.definition_in_force import Definitions
from coordination.leader.submitting.validator import Validator
from coordination.leader.versions import wanted_rules
from coordination.queue import commands as c
from coordination.queue.versions import keep_rules
from coordination.queue.versions.keep_rules import KeepRules
from coordination.queue.versions.keeping import AT_ONCE, Trimmed
from coordination.reads.keep_changes import Losses
from coordination.reads.reader import QueueReader

LEAST_PAUSE_MS = 1_000  # a look takes longer with a larger `keep`, so it does not follow every publication
# Triggers wait for a run, so it leaves the rest to the next.
MOST_SERIES = 100
MOST_ENTRIES = 4  # for one series


class HeldSeries(NamedTuple):
    """A series that waits."""

    kind: str
    series: str
    name: str  # of the files that it publishes
    why: str


class Consequences(NamedTuple):
    """Of another definition."""

    losses: Losses
    warnings: list[str]


class _Decision(NamedTuple):
    stored: KeepRules | None
    rules: KeepRules  # to store
    losses: Losses  # that these rules avoid


class _Plan(NamedTuple):
    deletions: list[c.TrimSeries | c.ExpireVersions]
    held: list[HeldSeries]


class VersionTrimmer:
    """Used only on the event loop."""

    def __init__(self, leader: LeaderCore, definitions: Definitions, validator: Validator) -> None:
        self._leader, self._definitions, self._validator = leader, definitions, validator
        self._ran_at: int | None = None  # monotonic ms
        self._settling = LoopLock()
        self._wanted: tuple[Kinds | None, KeepRules] = (None, keep_rules.NONE)  # of the definition in force
        self._held_back: _Decision | None = None  # the last one, if it has left out a change of that definition
        self.held: list[HeldSeries] = []

    @property
    def problem(self) -> str:
        """About a change of the definition that has not taken effect, or ""."""
        if self._held_back is None:
            return ""
        remedy = "to accept that, run p2pctl jobs apply --allow-delete with the file, or with --reset"
        return f"the definition would delete {self._held_back.losses}, so the earlier `keep` and holds stay; {remedy}"

    # -- the rules -----------------------------------------------------------------------------------------------------

    async def settle(self, *, may_delete: bool = False) -> KeepRules:
        """Brings the queue's rules up to date, and returns them. It precedes every entry that depends on them."""
        leader = self._leader
        async with self._settling:
            stored, rules, losses = decision = await self._decide(may_delete=may_delete)
            if rules.text != (stored or keep_rules.NONE).text and leader.voters().are_upgraded:
                await leader.propose(c.SetKeepRules(leader.now_ms(), rules.text))
            self._held_back = decision if losses else None
            return rules

    async def usable_keep(self, keep: int) -> int:
        """The value for `PutFiles.keep`."""
        if not (keep and self._leader.voters().are_upgraded):
            return 0
        await self.settle()
        return keep

    async def rules(self) -> KeepRules:
        """Those that `settle` would store."""
        return (await self._decide(may_delete=False)).rules

    async def consequences(self, kinds: Kinds) -> Consequences:
        """What it would do to put these kinds in force."""
        present = await self.rules()
        defined = await self._of_definition(kinds)

        def compare(reader: QueueReader) -> Consequences:
            rules = wanted_rules.completed(defined, kinds, reader.series.schedules_of_users(), present)
            return Consequences(reader.series.losses(present, rules), reader.series.notices(present, rules))

        return await self._leader.ask(compare)

    async def _of_definition(self, kinds: Kinds) -> KeepRules:
        in_force = self._leader.definition_version
        history = await self._definitions.versions()
        return await self._validator.run(partial(wanted_rules.of_definition, kinds, history, in_force))

    async def _decide(self, *, may_delete: bool) -> _Decision:
        kinds, is_readable = self._leader.kinds, not self._definitions.unreadable
        if self._wanted[0] is not kinds:
            self._wanted, self._held_back = (kinds, await self._of_definition(kinds)), None
        defined, held_back = self._wanted[1], self._held_back

        def decide(reader: QueueReader) -> _Decision:
            stored = reader.series.rules()
            # Until its first rules are stored, the queue has applied this definition, but without its aliases.
            earlier = stored or defined._replace(former_names={})
            schedules = reader.series.schedules_of_users()
            rules = wanted_rules.completed(defined, kinds, schedules, earlier) if is_readable else earlier
            if held_back is not None and not may_delete and held_back.rules.text == earlier.text:
                losses = held_back.losses  # they only grow, and counting them reads every version
            else:
                losses = reader.series.losses(rules if may_delete else earlier, rules)
            return _Decision(stored, wanted_rules.without_losses(rules, earlier, losses), losses)

        return await self._leader.ask(decide)

    # -- deleting ------------------------------------------------------------------------------------------------------

    async def run(self, *, at_once: bool = False) -> None:
        """Deletes nothing soon after the previous run, unless `at_once` is set."""
        leader, now, kinds = self._leader, self._leader.mono_ms(), self._leader.kinds
        is_early = not at_once and self._ran_at is not None and now - self._ran_at < LEAST_PAUSE_MS
        if is_early and self._wanted[0] is kinds:
            return
        self._ran_at = now
        deletions, self.held = await leader.ask(partial(_plan, await self.settle(), kinds, leader.now_ms()))
        if not leader.voters().are_upgraded:
            return
        for command in deletions[:MOST_SERIES]:
            for _ in range(MOST_ENTRIES):
                async with leader.forgetting:
                    # A new definition may have a larger `keep`, or another reader.
                    if kinds is not leader.kinds or await self._delete(command) < AT_ONCE:
                        break

    async def _delete(self, command: c.TrimSeries | c.ExpireVersions) -> int:
        trimmed: Trimmed = await self._leader.propose(command)
        for hook in self._leader.hooks.trimmed if trimmed.deleted else ():
            hook(trimmed)
        return trimmed.deleted

    def why_job_waits(self, job: JobSpec) -> str:
        """Why a loop or a schedule must not submit this job now, or ""."""
        try:
            name = self._leader.kinds.canonical(job.kind)
        except InvalidInput:  # its submission reports that
            return ""
        kind = self._leader.kinds.by_name[name]
        publishes = fill(job.publish or kind.publish or "", kind.param_texts(job.params))
        held = (held.why for held in self.held if (held.kind, held.name) == (name, publishes))
        return next(held, "")


def _plan(rules: KeepRules, kinds: Kinds, now_ms: int, reader: QueueReader) -> _Plan:
    plan = _Plan([c.ExpireVersions(now_ms)] if reader.series.expired(now_ms) else [], [])
    keeps = {name: keep for name, keep in rules.keeps.items() if keep is not None and name in kinds.by_name}
    for name, keep in keeps.items():
        for series, keys in reader.series.of_kind(rules, name).items():
            if series == name and kinds.by_name[name].has_varied_example:
                continue  # users' own recurring jobs, from when the kind was only a template
            surplus = reader.series.surplus(rules, keys, keep)
            if surplus.versions or any(reader.series.old_jobs(key, keep) for key in keys):
                plan.deletions.append(c.TrimSeries(now_ms, name, series))
            for files in surplus.unused:
                _, behind = reader.series.slowest_reader(rules, files)
                why = f"{files} has more versions than `keep` ({keep:,}) that {behind} has not used yet"
                plan.held.append(HeldSeries(name, series, files, why))
    return plan
