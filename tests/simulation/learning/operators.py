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
from coordination.queue import commands as c
from coordination.queue.tables.kept_jobs import PIN, UNPIN
from coordination.reads.specs import body_of
from p2p.cluster.transient import TRANSIENT_ERRORS
from tests.simulation.learning import definitions
from tests.simulation.learning.definitions import FOLDER, Definition
from tests.simulation.learning.leaders import Leaders, Node
from tests.simulation.learning.ledger import Job, Ledger
from tests.simulation.learning.programs import DIVERGED, root_of
from tests.simulation.learning.scenario import DAY, HOUR
from tests.simulation.learning.world import World

ACTIONS = {
    "roll_back": 5, "drop_version": 2, "drop_name": 1, "put": 2, "tag": 1, "pin": 1, "unpin": 1, "cancel": 2,
    "retry": 4, "retry_completed": 2, "rerun": 2, "submit": 3, "populate": 2, "redefine": 3, "step_clock": 1, "tidy": 1,
}  # fmt: skip


class _NothingToChoose(Exception):
    pass


class Operator:
    """Chooses its targets from the ledger, and sends the commands that the API's routes would send."""

    def __init__(self, world: World, leaders: Leaders, ledger: Ledger) -> None:
        self._world, self._rng, self._leaders, self._ledger = world, world.rng, leaders, ledger
        self._result_recorded = asyncio.Event()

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
            with suppress(_NothingToChoose, InvalidInput, *TRANSIENT_ERRORS):
                await getattr(self, action)(self._leaders.current())
                self._world.note(action)

    def _choose(self, items: Any) -> Any:
        if not (items := list(items)):
            raise _NothingToChoose
        return self._rng.choice(items)

    def _name(self, *prefixes: str) -> str:
        return self._choose(name for name, has in self._ledger.versions.items() if has and name.startswith(prefixes))

    def _job(self, fits: Callable[[Job], object]) -> Job:
        """Prefers the jobs of triggers."""
        jobs = list(filter(fits, self._ledger.jobs.values()))
        triggered = [job for job in jobs if job.trigger]
        return self._choose(triggered if triggered and self._rng.random() < 0.7 else jobs)

    # -- versions ----------------------------------------------------------------------------------------------------

    async def roll_back(self, node: Node) -> None:
        """Drops the newest version of a model, and those before it that have diverged."""
        name = self._name("best", "net")
        *older, newest = self._ledger.versions[name].values()
        await self._drop(node, name, newest.number)
        while older and older[-1].root.startswith(DIVERGED):
            await self._drop(node, name, older.pop().number)

    async def drop_version(self, node: Node) -> None:
        name = self._name("")
        await self._drop(node, name, self._choose(self._ledger.versions[name]))

    async def drop_name(self, node: Node) -> None:
        await self._drop(node, self._name(""), 0)

    async def _drop(self, node: Node, name: str, number: int) -> None:
        await node.dispatcher.propose(c.DropFiles(node.dispatcher.now_ms(), name, number, by_hand=True))

    async def put(self, node: Node) -> None:
        """New content, or that of an earlier version."""
        name = self._choose(self._ledger.versions)
        earlier = [
            *self._ledger.dropped_roots[name],
            *(version.root for version in self._ledger.versions[name].values()),
        ]
        root = self._choose(earlier) if self._rng.random() < 0.4 else root_of(self._world.now)
        await self._put(node, name, root, keep=self._choose([0, 0, 0, 2]))

    async def tag(self, node: Node) -> None:
        name = self._name("")
        await self._put(node, name, self._ledger.newest(name).root, ("milestone",))

    async def _put(self, node: Node, name: str, root: str, tags: tuple[str, ...] = (), keep: int = 0) -> None:
        leader = node.dispatcher
        first = await leader.keeper.first_unused(name) if keep else 0
        put = c.PutFiles(leader.now_ms(), name, root, 1, 1, "data", tags, 0, keep, numbers_once=True, spares_from=first)
        await leader.propose(put)
        for hook in leader.hooks.files_put:
            hook()

    async def tidy(self, node: Node) -> None:
        """Deletes what is old and that no `keep` covers, so that a long run does not slow down."""
        before_ms = node.dispatcher.now_ms() - 2 * DAY * 1000
        for version in [known for versions in self._ledger.versions.values() for known in versions.values()]:
            if version.at_ms < before_ms and (version.tags or version.series is None):
                await self._drop(node, version.name, version.number)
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
        return all(
            self._ledger.versions[job_input.name].keys() >= set(job_input.numbers or ())
            for job_input in job.inputs.values()
        )

    async def submit(self, node: Node) -> None:
        """A job of a kind, or a command that only reads."""
        if self._rng.random() < 0.6:
            body = {"kind": self._choose(self._ledger.definition.kinds), "params": {"size": self._choose([9, 13])}}
        else:
            form = self._choose(["", "@latest", "@last3", "@last1h", "@milestone"])
            body = {"command": ["./inspect"], "inputs": {"in": self._name("") + form}}
        await self._submit(node, body | ({"array": 2} if self._rng.random() < 0.2 else {}))

    async def _submit(self, node: Node, body: dict[str, Any]) -> None:
        await node.dispatcher.submitter.submit([body], batch=False, key="", digest="", user="operator")

    async def populate(self, node: Node) -> None:
        """This also restarts a paused loop."""
        await node.populator.populate(force=True)

    # -- the definition and the clock ----------------------------------------------------------------------------------

    async def redefine(self, node: Node) -> None:
        await self._apply(node, definitions.changed(self._ledger.definition, self._rng))

    async def insist_on(self, definition: Definition) -> None:
        """Repeats the request until a leader has acknowledged it."""
        while True:
            with suppress(*TRANSIENT_ERRORS):
                return await self._apply(self._leaders.current(), definition)
            await asyncio.sleep(10)

    async def _apply(self, node: Node, definition: Definition) -> None:
        definition = replace(definition, revision=len(self._ledger.revisions))
        self._ledger.revisions.append(definition)
        kinds = Kinds.parse(definition.text).with_folders({FOLDER: {"working_dir": root_of(FOLDER)}})
        await node.applier.apply(kinds, dry_run=False)

    async def restart_loop(self) -> None:
        with suppress(InvalidInput, Refused):
            if (node := self._leaders.current()).populator.loops.paused:
                await self.populate(node)

    async def step_clock(self, node: Node) -> None:
        self._world.loop.offset_ms += self._choose([-1, 1]) * self._choose([20, 300, 2 * HOUR]) * 1000
        self._world.disturbed_at = self._world.now
