"""An operator who rolls back, interferes with jobs, and changes the definition and the clock, at any moment."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

from coordination.errors import InvalidInput, Refused
from coordination.jobs.kinds import Kinds
from coordination.jobs.states import FINISHED
from coordination.leader.definitions.applying import Revert
from coordination.queue import commands as c
from coordination.queue.tables.kept_jobs import PIN, UNPIN
from coordination.reads.specs import body_of
from p2p.cluster.transient import TRANSIENT_ERRORS
from tests.simulation.learning import definitions
from tests.simulation.learning.definitions import FOLDER, LOOP_STATE, Definition
from tests.simulation.learning.leaders import Leaders, Node
from tests.simulation.learning.ledger import LIVE, WITHDRAWN, Job, Ledger, Request, Version
from tests.simulation.learning.programs import DIVERGED, root_of
from tests.simulation.learning.retention import Retention
from tests.simulation.learning.scenario import DAY, HOUR
from tests.simulation.learning.world import World

ACTIONS = {
    "roll_back": 5, "roll_back_anything": 3, "undo": 3, "restore": 2, "repeat_roll_back": 1, "drop_version": 2,
    "drop_name": 0.5, "put": 2, "mark": 3, "pin": 1, "unpin": 1, "cancel": 2, "retry": 4, "retry_completed": 2,
    "rerun": 2, "submit": 3, "pipeline": 4, "populate": 2, "redefine": 4, "revert": 2, "step_clock": 1, "tidy": 1,
}  # fmt: skip


class _NothingToChoose(Exception):
    pass


class Operator:
    """Chooses its targets from the ledger, and sends the commands that the API's routes would send."""

    def __init__(self, world: World, leaders: Leaders, ledger: Ledger, retention: Retention) -> None:
        self._world, self._rng, self._leaders, self._ledger = world, world.rng, leaders, ledger
        self._retention = retention
        self._result_recorded = asyncio.Event()
        self._roll_backs: list[tuple[Version, Version | None]] = []  # each target, and the newest version before

    def observe(self, command: c.Command, *_: object) -> None:
        if isinstance(command, c.Finish):
            self._result_recorded.set()

    async def run(self) -> None:
        while True:
            await self._world.pause(self._world.scenario.action_seconds)
            if self._rng.random() < 0.3:  # the populator and the keeper act after a result
                self._result_recorded.clear()
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._result_recorded.wait(), HOUR / 4)
            (action,) = self._rng.choices(list(ACTIONS), list(ACTIONS.values()))
            with suppress(_NothingToChoose, InvalidInput, Refused, *TRANSIENT_ERRORS):
                await getattr(self, action)(self._leaders.current())
                self._world.note(action)

    def _choose(self, items: Any) -> Any:
        if not (items := list(items)):
            raise _NothingToChoose
        return self._rng.choice(items)

    def _version(self, *prefixes: str, state: str = LIVE) -> Version:
        """Each name is equally likely."""
        fitting = [one for one in self._ledger.stored.values() if one.state == state and one.name.startswith(prefixes)]
        name = self._choose(dict.fromkeys(version.name for version in fitting))
        return self._choose(version for version in fitting if version.name == name)

    def _name(self, *prefixes: str) -> str:
        return self._version(*prefixes).name

    def _sometimes(self, probability: float = 0.3) -> bool:
        return self._rng.random() < probability

    def _job(self, fits: Callable[[Job], object]) -> Job:
        """Prefers the jobs of triggers."""
        jobs = list(filter(fits, self._ledger.recorded.values()))
        triggered = [job for job in jobs if job.trigger]
        return self._choose(triggered if triggered and self._rng.random() < 0.7 else jobs)

    # -- versions ----------------------------------------------------------------------------------------------------

    async def roll_back(self, node: Node) -> None:
        """To the last model before the newest that has not diverged."""
        older = self._ledger.live(self._name("best", "net"))[:-1]
        await self._roll_back(node, self._choose([good for good in older if not good.root.startswith(DIVERGED)][-1:]))

    async def roll_back_anything(self, node: Node) -> None:
        """This includes games, what pipelines have made, and the state of the loop."""
        await self._roll_back(node, self._version(""))

    async def undo(self, node: Node) -> None:
        await self._roll_back(node, self._choose(before for _, before in self._roll_backs[-1:] if before))

    async def restore(self, node: Node) -> None:
        await self._roll_back(node, self._version("", state=WITHDRAWN))

    async def repeat_roll_back(self, node: Node) -> None:
        await self._roll_back(node, self._choose(self._roll_backs[-3:])[0])

    async def _roll_back(self, node: Node, target: Version) -> None:
        leader, before = node.dispatcher, self._ledger.newest(target.name)
        await leader.trimmer.settle()
        await leader.propose(c.RollBack(leader.now_ms(), target.name, target.number, may_empty=self._sometimes()))
        self._roll_backs.append((target, before))
        for hook in leader.hooks.rolled_back:
            hook()

    async def drop_version(self, node: Node) -> None:
        version = self._version("", state=WITHDRAWN if self._sometimes(0.1) else LIVE)
        await self._drop(node, version.name, version.number, alone=self._sometimes())

    async def drop_name(self, node: Node) -> None:
        await self._drop(node, self._name(""), 0, alone=False)

    async def _drop(self, node: Node, name: str, number: int, *, alone: bool) -> None:
        leader, may_empty = node.dispatcher, self._sometimes()
        await leader.trimmer.settle()
        drop = c.DropFiles(leader.now_ms(), name, number, by_hand=True, descent=True, alone=alone, may_empty=may_empty)
        await leader.propose(drop)

    async def put(self, node: Node) -> None:
        """New content, or that of an earlier version."""
        leader, history = node.dispatcher, self._ledger.history
        name = self._choose(name for name, versions in history.items() if versions and name != LOOP_STATE)
        root = self._choose(history[name].values()).root if self._sometimes(0.4) else root_of(self._world.now)
        tags, keep = ("milestone",) * self._sometimes(), await leader.trimmer.usable_keep(2 * self._sometimes())
        put = c.PutFiles(leader.now_ms(), name, root, 1, 1, "data", tags, 0, keep, numbers_once=True, descent=True)
        await leader.propose(put)
        for hook in leader.hooks.files_put:
            hook()

    async def mark(self, node: Node) -> None:
        """Tags or pins a version, or removes its marks."""
        version = self._version("", state=WITHDRAWN if self._sometimes(0.1) else LIVE)
        add, remove = ((), tuple(sorted(version.marks))) if version.marks else ((self._choose(["milestone", ""]),), ())
        await node.dispatcher.propose(
            c.MarkVersion(node.dispatcher.now_ms(), version.name, version.number, add, remove)
        )

    async def tidy(self, node: Node) -> None:
        """Deletes what is old and that no `keep` covers, so that a long run does not slow down."""
        before_ms = node.dispatcher.now_ms() - 2 * DAY * 1000
        for version in list(self._ledger.stored.values()):
            if version.at_ms < before_ms and (version.marks or version.series is None):
                with suppress(Refused):
                    await self._drop(node, version.name, version.number, alone=True)
        await node.dispatcher.operator.purge(tuple(sorted(FINISHED)), older_than_ms=2 * DAY * 1000)

    # -- jobs --------------------------------------------------------------------------------------------------------

    async def pin(self, node: Node) -> None:
        """A job or an array."""
        id = self._job(lambda job: True).id
        await node.dispatcher.retention.mark([self._choose([id, id.partition(".")[0]])], PIN)

    async def unpin(self, node: Node) -> None:
        await node.dispatcher.retention.mark([self._choose(sorted(self._ledger.pinned))], UNPIN)

    async def cancel(self, node: Node) -> None:
        await node.dispatcher.operator.cancel([self._job(lambda job: not job.outcome).id], "by hand", key="")

    async def retry(self, node: Node) -> None:
        await node.dispatcher.operator.retry(self._job(lambda job: job.outcome in ("failed", "cancelled")).id, key="")

    async def retry_completed(self, node: Node) -> None:
        await node.dispatcher.operator.retry(
            self._job(lambda job: job.outcome == "completed").id, key="", completed=True
        )

    async def rerun(self, node: Node) -> None:
        """Prefers the jobs whose versions still exist, because the others are rejected."""
        takes_any = self._rng.random() < 0.2
        id = self._job(lambda job: job.outcome and job.kind != "summary" and (takes_any or self._has_inputs(job))).id
        if (stored := await node.dispatcher.ask(lambda reader: reader.stored.find(id))) is not None:
            body = body_of(stored, node.dispatcher.kinds)
            await self._submit(node, body | {"rerun_of": id, "env": {}})  # it gets the present `REVISION`

    def _has_inputs(self, job: Job) -> bool:
        return all(version.state == LIVE for version in job.read())

    async def submit(self, node: Node) -> None:
        """A job of a kind, or a command that only reads."""
        if self._rng.random() < 0.6:
            definition = self._ledger.definition
            body = {
                "kind": definition.name_of(self._choose(definition.kinds)),
                "params": {"size": self._choose([9, 13])},
            }
        else:
            form = self._choose(["", "@latest", "@last3", "@last1h", "@milestone"])
            body = {"command": ["./inspect"], "inputs": {"in": self._name("") + form}}
        await self._submit(node, body | ({"array": 2} if self._rng.random() < 0.2 else {}))

    async def pipeline(self, node: Node) -> None:
        """A cached step, whose outputs another job turns into a version. The step may have run before."""
        earlier = [job.read()[0] for job in self._ledger.recorded.values() if job.inputs.keys() == {"source"}]
        source = repr(self._choose(earlier[-3:])) if earlier and self._sometimes(0.5) else self._name("best", "games")
        step = {"command": ["./prepare"], "inputs": {"source": source}, "outputs": ["out"], "cache": True}
        step |= {"working_dir": root_of(FOLDER)} | ({"publish": "features"} if self._sometimes(0.5) else {})
        last = {"command": ["./tune"], "from": {"in": "#0"}, "outputs": ["out"]}
        await self._submit(node, step, last | {"publish": self._choose(["export", "export", "net-9"])})

    async def _submit(self, node: Node, *bodies: dict[str, Any]) -> None:
        await node.dispatcher.submitter.submit(list(bodies), batch=len(bodies) > 1, key="", digest="", user="operator")

    async def populate(self, node: Node) -> None:
        """This also restarts a paused loop."""
        await node.populator.populate(force=True)

    # -- the definition and the clock ----------------------------------------------------------------------------------

    async def redefine(self, node: Node) -> None:
        models = [repr(version) for version in self._ledger.live("net-9")]
        baseline = self._choose(models) if models and self._sometimes() else ""
        definition = replace(definitions.changed(self._ledger.definition, self._rng), baseline=baseline)
        await self._apply(node, definition, may_delete=self._sometimes(0.5))

    async def revert(self, node: Node) -> None:
        number, may_delete = self._choose(list(self._ledger.applied)[-4:-1]), self._sometimes(0.5)
        kinds, key = await node.applier.stored(number), f"revert-{len(self._ledger.requests)}"
        self._announce(key, self._ledger.applied[number], may_delete=may_delete, is_revert=True)
        await node.applier.apply(kinds, dry_run=False, may_delete=may_delete, revert=Revert(number, key))

    async def insist_on(self, definition: Definition) -> None:
        """Repeats the request until a leader has acknowledged it."""
        while True:
            with suppress(*TRANSIENT_ERRORS):
                return await self._apply(self._leaders.current(), definition, may_delete=True)
            await asyncio.sleep(10)

    async def _apply(self, node: Node, definition: Definition, *, may_delete: bool) -> None:
        definition = replace(definition, revision=len(self._ledger.revisions))
        self._ledger.revisions.append(definition)
        self._announce(definition.revision, definition, may_delete=may_delete, is_revert=False)
        kinds = Kinds.parse(definition.text).with_folders({FOLDER: {"working_dir": root_of(FOLDER)}})
        await node.applier.apply(kinds, dry_run=False, may_delete=may_delete)

    def _announce(self, key: int | str, definition: Definition, *, may_delete: bool, is_revert: bool) -> None:
        endangered = self._retention.endangered_by(definition, is_revert=is_revert)
        self._ledger.requests[key] = Request(definition, may_delete, is_revert, endangered)

    async def restart_loop(self) -> None:
        with suppress(InvalidInput, Refused):
            if (node := self._leaders.current()).populator.loops.paused:
                await self.populate(node)

    async def cancel_own_services(self) -> None:
        if ids := [job.id for job in self._ledger.unfinished.values() if job.is_service and not job.series]:
            with suppress(Refused):
                await self._leaders.current().dispatcher.operator.cancel(ids, "by hand", key="")

    async def step_clock(self, node: Node) -> None:
        self._world.loop.offset_ms += self._choose([-1, 1]) * self._choose([20, 300, 2 * HOUR]) * 1000
        self._world.disturbed_at = self._world.now
