"""The leader's part in deleting versions: it keeps the queue's rules current, and proposes the deletions.

The invariant: no change of the definition deletes anything unless an operator has allowed that. A revert or a typing
error can lower a `keep`, and a deleted version cannot be brought back. The queue therefore deletes by its own copy of
the rules, and `coordination.queue.versions.keeping` finds what they delete.

`VersionTrimmer.run` has these steps:

1. It derives the rules that the definition and the users' schedules ask for.
2. It works out what only those rules would delete (`coordination.reads.keep_changes`), and keeps the earlier rules for
   the kinds and names that would lose something. An apply with such a change is rejected before it gets here, so this
   concerns a node's own jobs.yaml, which can change with an edit or with the leader.
3. It stores the rules in the queue, if they have changed.
4. It proposes an entry for each series that has a surplus, and one for the withdrawn versions that have expired. A
   series whose surplus stays because a reader of ``@new`` is behind must wait, and is listed in `VersionTrimmer.held`.

Nothing is deleted while a voter runs 0.6.0, whose rules would ignore the holds.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, lru_cache, partial
from typing import NamedTuple

from coordination.errors import InvalidInput
from coordination.jobs.grids import fill
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kinds
from coordination.jobs.series import JobSeries
from coordination.jobs.training_loops import name_of
from coordination.jobs.values import choices, name_params
from coordination.leader.core import LeaderCore
from coordination.leader.loop_lock import LoopLock
from coordination.leader.submitting.definition_in_force import Definitions
from coordination.leader.submitting.flows import Flow, flow_of_job, flows_of
from coordination.leader.submitting.validator import Validator
from coordination.queue import commands as c
from coordination.queue.tables.definition import KEPT_VERSIONS, Applied
from coordination.queue.versions import keeping
from coordination.queue.versions.keeping import AT_ONCE, KeepRules, Trimmed
from coordination.queue.versions.series import FormerNames
from coordination.reads.keep_changes import Losses
from coordination.reads.reader import QueueReader

LEAST_PAUSE_MS = 1_000  # a look takes longer with a larger `keep`, so it does not follow every publication
# Triggers wait for a run, so it leaves the rest to the next.
MOST_SERIES = 100
MOST_ENTRIES = 4  # for one series

_Numbers = frozenset[tuple[str, int]]  # versions, by name and number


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
        self._wanted: tuple[Kinds | None, KeepRules] = (None, keeping.NO_RULES)  # of the definition in force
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
            if rules.text != (stored or keeping.NO_RULES).text and leader.voters().are_upgraded:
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
            rules = _completed_rules(defined, kinds, reader.series.schedules_of_users(), present)
            return Consequences(reader.series.losses(present, rules), reader.series.notices(present, rules))

        return await self._leader.ask(compare)

    async def _of_definition(self, kinds: Kinds) -> KeepRules:
        in_force = self._leader.definition_version
        history = await self._definitions.versions()
        return await self._validator.run(partial(_rules_of_definition, kinds, history, in_force))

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
            rules = _completed_rules(defined, kinds, schedules, earlier) if is_readable else earlier
            if held_back is not None and not may_delete and held_back.rules.text == earlier.text:
                losses = held_back.losses  # they only grow, and counting them reads every version
            else:
                losses = reader.series.losses(rules if may_delete else earlier, rules)
            return _Decision(stored, _without_losses(rules, earlier, losses), losses)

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
        if trimmed.deleted:
            for hook in self._leader.hooks.trimmed:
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


# -- the rules that a definition asks for (no I/O) ---------------------------------------------------------------------


def _rules_of_definition(kinds: Kinds, history: Sequence[Applied], in_force: int) -> KeepRules:
    """`history` has the stored definitions. The versions that they name are held, so that the cluster can revert to
    each. This parses them, so it must not run on the event loop."""
    keeps = {name: kind.keep for name, kind in kinds.by_name.items() if name != "command" or kind.keep}
    flows = _flows(kinds)
    rules = KeepRules(
        keeps=keeps,
        former_names={name: sorted(kind.aliases) for name, kind in kinds.by_name.items() if kind.aliases},
        readers=_readers_of_new(kinds),
        definitions=[0, *sorted(applied.version for applied in history)] if keeps or kinds.loops else (),
        in_force=in_force,
        continued=sorted({*_continued_names(flows), *map(name_of, kinds.loops)}),
    )
    return _with_numbers(
        rules, _numbers_of_flows(flows).union(*(_numbers_of_definition(applied.text) for applied in history))
    )


def _completed_rules(rules: KeepRules, kinds: Kinds, schedules: Iterable[str], earlier: KeepRules) -> KeepRules:
    """Adds what the bodies of users' `schedules` name, and the renamings that the `earlier` rules knew."""
    numbers = frozenset[tuple[str, int]]().union(*(_numbers_of_schedule(kinds, body) for body in schedules))
    return _with_numbers(rules, numbers)._replace(former_names=_former_names(rules, earlier))


def _without_losses(rules: KeepRules, earlier: KeepRules, losses: Losses) -> KeepRules:
    """Keeps the earlier rules for the kinds and names that would lose something."""
    keeps, former_names, readers = dict(rules.keeps), dict(rules.former_names), dict(rules.readers)
    for kind in losses.kinds:
        keeps[kind] = larger_keep(earlier.keeps.get(kind), keeps[kind])
        if kind in earlier.keeps:
            former_names[kind] = earlier.former_names.get(kind, ())
    for name in losses.versions.keys() & earlier.readers.keys():
        readers[name] = sorted({*earlier.readers[name], *readers.get(name, ())})
    return rules._replace(keeps=keeps, former_names=former_names, readers=readers)


def larger_keep(one: int | None, other: int | None) -> int | None:
    return None if one is None or other is None else max(one, other)


def _former_names(rules: KeepRules, earlier: KeepRules) -> FormerNames:
    """A renaming outlasts its alias, and works in both directions, so that a revert finds the kind's state too."""
    found = {kind: set(aliases) for kind, aliases in rules.former_names.items()}
    for kind, aliases in earlier.former_names.items():
        family = {kind, *aliases}
        heirs = [name for name in rules.keeps if family & {name, *rules.former_names.get(name, ())}]
        if len(heirs) == 1:
            found.setdefault(heirs[0], set()).update(family - {heirs[0]})
        elif not heirs:  # the kind may come back under any of its names
            found[kind] = set(aliases)
    return {kind: sorted(names) for kind, names in found.items()}


def _flows(kinds: Kinds) -> list[Flow]:
    """A node's own file need not have passed `checks.check`."""
    with suppress(InvalidInput, ValueError):
        return flows_of(kinds)
    return []


def _readers_of_new(kinds: Kinds) -> Mapping[str, list[JobSeries]]:
    readers = defaultdict(set)
    for name, kind in kinds.by_name.items():
        if not kind.trigger:
            continue
        for params in kind.combinations():
            with suppress(ValueError):  # the populator reports that the kind cannot be submitted
                inputs = name_params.filled_inputs(kind.inputs | kind.follow, kind.param_texts(params))
                for choice in filter(None, map(choices.parse, inputs.values())):
                    if choice.form == choices.NEW:
                        readers[choice.name].add(kind.series(name, params))
    return {name: sorted(of_name) for name, of_name in readers.items()}


def _continued_names(flows: Sequence[Flow]) -> Iterator[str]:
    """The names of which automatic jobs read one version, and whose next version comes from what those jobs publish."""
    publishing = [flow for flow in flows if flow.is_automatic and flow.publishes]
    leads_to = defaultdict(set)
    for flow in publishing:
        for reading in flow.readings:
            leads_to[reading.name].add(flow.publishes)

    @cache
    def reached_from(start: str) -> set[str]:
        reached, waiting = {start}, [start]
        while waiting:
            new = leads_to[waiting.pop()] - reached
            reached |= new
            waiting += new
        return reached

    for flow in publishing:
        yield from (read.name for read in flow.readings if read.follows and read.name in reached_from(flow.publishes))


def _numbers_of_flows(flows: Iterable[Flow]) -> _Numbers:
    return frozenset((reading.name, reading.number) for flow in flows for reading in flow.readings if reading.number)


@lru_cache(maxsize=2 * KEPT_VERSIONS)
def _numbers_of_definition(text: str) -> _Numbers:
    with suppress(InvalidInput):  # it may be of a later release
        return _numbers_of_flows(_flows(Kinds.parse(text, is_accepted=True)))
    return frozenset()


@lru_cache(maxsize=4_096)
def _numbers_of_schedule(kinds: Kinds, body: str) -> _Numbers:
    with suppress(InvalidInput, ValueError):  # its kind may have been removed
        return _numbers_of_flows([flow_of_job((), JobSpec.model_validate(json.loads(body)["job"]), kinds)])
    return frozenset()


def _with_numbers(rules: KeepRules, numbers: _Numbers) -> KeepRules:
    by_name = defaultdict(set, {name: set(of_name) for name, of_name in rules.numbers.items()})
    for name, number in numbers:
        by_name[name].add(number)
    return rules._replace(numbers={name: sorted(of_name) for name, of_name in by_name.items()})
