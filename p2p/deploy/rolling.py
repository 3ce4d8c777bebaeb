"""Rolling restarts. The pure function `next_step` chooses the next node, and `Roll` restarts it.

    todo ──> facts ──> next_step ──> hand over ──> restart one ──> ready? caught up? jobs adopted? ──> todo minus one
               ^                                                          │ timeout
               └──────────────── collected again before every step        └──> restore the old release, and stop

The rules, in order:

1. Without a leader nothing is restarted, since any node's vote may be needed.
2. Nodes that are not serving go first. Rule 4 still applies to a voter that is not known to be stopped, because it may
   only be slow to report that it is ready.
3. Non-voters follow, then voters, and last the leader, after a leadership transfer.
4. A voter is stopped only if the other serving voters are a majority of all voters, including dead ones. With one or
   two voters that is impossible, so the operator must accept a pause.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from coordination import causes
from p2p.deploy.host import FleetHost
from p2p.deploy.host_pool import HostPool
from p2p.deploy.onhost.protocol import JsonObject
from p2p.raft.quorum import majority
from p2p.system.errors import CliError, CommandFailed, TargetUnreachable

LOST_WITH_RUNNER = frozenset({"runner_lost", "runner_stopped"})  # causes
MAX_LAG = 256  # entries; while there are writes, a voter is always a few behind
MAX_SILENCE_SECONDS = 5.0
POLL_SECONDS = 0.3
SETTLE_SECONDS = 10.0
HAND_OVER_SECONDS = 30.0
RESTART_SECONDS = 300.0
SMALL = 2  # up to this many voters, each one is needed for a majority


# -- which node is next ----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class RollingFacts:
    """The state of the cluster.

    `serving` nodes are ready and, if they vote, caught up. `stopped` nodes have no process. `behind` lists running
    voters that are not serving, which is normal for a moment around an election.
    """

    voters: frozenset[str]
    serving: frozenset[str]
    leader: str | None
    stopped: frozenset[str] = frozenset()
    behind: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class RestartAction:
    """Restart `node`. With `hand_over`, another node must become leader first; then decide again."""

    node: str
    hand_over: bool = False


@dataclass(frozen=True, slots=True)
class Refusal:
    """The reason why no node can be restarted now, with a hint."""

    sentence: str
    hint: str


def next_step(
    facts: RollingFacts, todo: frozenset[str], *, accept_pause: bool = False
) -> RestartAction | Refusal | None:
    """Returns None once `todo` is empty."""
    if not todo:
        return None
    if facts.leader is None:
        return Refusal("the cluster has no leader", "start the stopped nodes first: p2pctl fleet up")
    slow = ((todo - facts.serving) & facts.voters) - facts.stopped - {facts.leader}
    not_needed = (todo - facts.serving - slow - {facts.leader}) or todo - facts.voters
    if not_needed:
        return RestartAction(min(not_needed))
    node = min(slow or todo - {facts.leader}, default=facts.leader)
    left = (facts.serving & facts.voters) - {node}
    if len(left) < majority(len(facts.voters)) and not (accept_pause and len(facts.voters) <= SMALL):
        return _refused(facts, node)
    return RestartAction(node, hand_over=node == facts.leader and bool(left))


def _refused(facts: RollingFacts, node: str) -> Refusal:
    count, needed = len(facts.voters), majority(len(facts.voters))
    left = len((facts.serving & facts.voters) - {node})
    if count <= SMALL:
        return Refusal(
            f"{node} cannot be spared: with {count} voter{'s' * (count > 1)}, writes pause while it restarts",
            "no data is lost and jobs keep running; pass --accept-pause, or use three voters to avoid the pause",
        )
    down = ", ".join(sorted(facts.voters - facts.serving)) or "none"
    return Refusal(
        f"{node} cannot be spared: of {count} voters {needed} must serve, and without it {left} would "
        f"(not serving: {down})",
        "start those first: p2pctl fleet up; or, if they are gone permanently: p2pctl fleet remove",
    )


# -- the facts -------------------------------------------------------------------------------------------------------


async def facts_of(pool: HostPool) -> RollingFacts:
    """Gets readiness from each node and replication progress from the leader, including unlisted voters."""
    looks, _ = await pool.each(lambda host: host.order("pulse"))
    ready = {
        pool.hosts[name].plan.node_id
        for name, look in looks.items()
        if look["ready"] and (look["ready"]["ready"] or look["ready"]["reason"] == "draining")
    }
    table = await _voters_table(pool, sorted(looks, key=lambda name: pool.hosts[name].plan.node_id not in ready))
    if table is None:
        return RollingFacts(voters=frozenset(), serving=frozenset(ready), leader=None)
    ours = {host.plan.node_id for host in pool.hosts.values()}
    voters = {row["node"]: row for row in table["voters"]}
    caught_up = {name for name, row in voters.items() if _has_caught_up(row, table["last_index"])}
    serving = {node for node in ready if node not in voters or node in caught_up} | (caught_up - ours)
    leader = table["leader"] if table["leader"] in voters else None
    stopped = {pool.hosts[name].plan.node_id for name, look in looks.items() if look["node_pid"] is None}
    return RollingFacts(
        voters=frozenset(voters),
        serving=frozenset(serving),
        leader=leader,
        stopped=frozenset(stopped),
        behind=frozenset(ours & set(voters) - serving - stopped),
    )


def _has_caught_up(row: JsonObject, last_index: int) -> bool:
    if row.get("leads"):
        return True
    if row["state"] != "alive" or row.get("match_index") is None or row.get("lost_entries") or row.get("diverged"):
        return False
    return last_index - row["match_index"] <= MAX_LAG and (row.get("contact_age_seconds") or 0.0) <= MAX_SILENCE_SECONDS


async def _voters_table(pool: HostPool, names: list[str]) -> JsonObject | None:
    """``/admin/voters`` from the first node that responds."""
    for name in names:
        try:
            return await pool.hosts[name].ask("GET", "/admin/voters", seconds=10.0)
        except CliError:
            continue
    return None


async def settled_facts(pool: HostPool, settled: Callable[[RollingFacts], bool]) -> RollingFacts:
    """The facts as soon as they are `settled`, or after SETTLE_SECONDS. A change of leader takes about a second."""
    until = time.monotonic() + SETTLE_SECONDS
    while True:
        facts = await facts_of(pool)
        if settled(facts) or time.monotonic() > until:
            return facts
        await asyncio.sleep(POLL_SECONDS)


# -- Execution ---------------------------------------------------------------------------------------------------------


@dataclass(slots=True, kw_only=True)
class Roll:
    """One rolling restart. Nodes switch to `release` and must report `version`. `before` has the old releases."""

    pool: HostPool
    todo: frozenset[str]  # names of hosts
    wait_seconds: float
    accept_pause: bool = False
    version: str | None = None
    release: str | None = None
    before: Mapping[str, str] = field(default_factory=dict)
    done: list[str] = field(default_factory=list)

    async def run(self) -> None:
        """Raises Failed, listing the finished and untouched hosts, at the first node that does not come back."""
        by_node = {self.pool.hosts[name].plan.node_id: name for name in self.todo}
        todo = frozenset(by_node)
        hand_overs = 0
        while True:
            step = await self._next_step(todo)
            if step is None:
                return
            if isinstance(step, Refusal):
                raise CommandFailed(f"{step.sentence}; {self._so_far(by_node[node] for node in todo)}", step.hint)
            if not self.pool.holds:
                raise CommandFailed(
                    f"another command may be running now; {self._so_far(by_node[node] for node in todo)}",
                    "the lock on the hosts was lost with the connection; repeat the command",
                )
            host = self.pool.hosts[by_node[step.node]]
            if step.hand_over and hand_overs < len(self.pool.hosts):
                hand_overs += 1
                await self._hand_over(host)
                continue  # with new facts: there is another leader
            await self._restart(host, sorted(by_node[node] for node in todo - {step.node}))
            todo -= {step.node}
            self.done.append(host.name)

    async def _next_step(self, todo: frozenset[str]) -> RestartAction | Refusal | None:
        """Retries for a while if a lagging voter blocks the restart."""

        def decided(facts: RollingFacts) -> RestartAction | Refusal | None:
            return next_step(facts, todo, accept_pause=self.accept_pause)

        def settled(facts: RollingFacts) -> bool:
            return facts.leader is not None and not (facts.behind and isinstance(decided(facts), Refusal))

        return decided(await settled_facts(self.pool, settled))

    def _so_far(self, rest: Any) -> str:
        return f"done: {', '.join(self.done) or 'none'}; not touched: {', '.join(sorted(rest)) or 'none'}"

    async def _hand_over(self, host: FleetHost) -> None:
        host.say("transferring leadership")
        try:
            await host.ask("POST", "/admin/leadership/transfer", {}, seconds=HAND_OVER_SECONDS)
        except CliError as error:
            raise CommandFailed(
                f"{host.name} cannot transfer its leadership: {error}", "see p2pctl cluster voters list"
            ) from None

    async def _restart(self, host: FleetHost, rest: list[str]) -> None:
        try:
            look = await host.order("look", files=[])
        except CliError as error:
            raise CommandFailed(f"{error}; {self._so_far([host.name, *rest])}", error.hint) from None
        jobs = [job for job in look["jobs"] if job["state"] != "exited"]
        running = f", {len(jobs)} job{'s run' if len(jobs) > 1 else ' runs'} on" if jobs else ""
        host.say(f"restarting{running}")
        restart = asyncio.create_task(self._restart_with(host, self.release))
        try:
            await asyncio.shield(restart)
            await self._wait_until_back(host, look)
        except CliError as error:
            raise await self._abort(host, rest, error) from None
        except asyncio.CancelledError:
            await self._interrupted(host, rest, restart)
            raise
        host.say("is back")

    @staticmethod
    async def _restart_with(host: FleetHost, release: str | None) -> None:
        """Stops and starts the node in one request, which the host completes even if the connection breaks."""
        await host.order("restart", release=release, seconds=RESTART_SECONDS, finishes=True)

    async def _interrupted(self, host: FleetHost, rest: list[str], restart: asyncio.Task[None]) -> None:
        """After Ctrl-C, waits until the node has been started. A second Ctrl-C stops waiting."""
        try:
            await restart
        except CliError as error:
            host.say(f"interrupted, and it cannot be started: {error}; p2pctl fleet up --limit {host.name}")
        else:
            host.say("interrupted; the node was started, but may not be ready yet: p2pctl fleet status")
        self.pool.say("", f"{self._so_far(rest)}; repeat the command to continue")

    async def _wait_until_back(self, host: FleetHost, look: JsonObject) -> None:
        """Waits until the node is ready, has caught up, has the right version, and has adopted its jobs."""
        deadline = time.monotonic() + self.wait_seconds
        await host.order("wait_ready", not_pid=look["node_pid"], within=self.wait_seconds)
        while True:
            now = await host.order("look", files=[])
            missing = self._missing(host, now)
            if missing is None:
                facts = await facts_of(self.pool)
                if host.plan.node_id in facts.serving and facts.leader is not None:
                    await _check_no_job_was_lost(host, look, now)
                    return
                missing = "it has not caught up"
            if time.monotonic() > deadline:
                raise CommandFailed(f"{host.name}: {missing} within {self.wait_seconds:g} s")
            await asyncio.sleep(POLL_SECONDS)

    def _missing(self, host: FleetHost, now: JsonObject) -> str | None:
        """Describes what the restarted node still lacks, or returns None. Raises Failed if waiting cannot help."""
        node = now["node"]
        if node is None:
            return "its API does not respond"
        if self.version is not None and node["version"] != self.version:
            raise CommandFailed(f"{host.name}: it is version {node['version']}, not {self.version}")
        runs = [job for job in now["jobs"] if job["state"] != "exited"]
        adopted = node["peers"].get(host.plan.node_id, {}).get("running_jobs") or 0
        return f"it has adopted {adopted} of its {len(runs)} jobs" if adopted < len(runs) else None

    async def _abort(self, host: FleetHost, rest: list[str], error: CliError) -> CommandFailed:
        """Restores the old release on a failed node, if it is reachable, and returns the command's error."""
        parts = [f"{host.name} did not come back: {str(error).removeprefix(f'{host.name}: ')}"]
        if host.name in self.before and not isinstance(error, TargetUnreachable):
            host.say("did not come back; restoring the previous release")
            parts.append(await self._restore(host, self.before[host.name]))
        parts.append(self._so_far(rest))
        if isinstance(error, TargetUnreachable):
            hint = f"try again when the host is back; if it is gone permanently: p2pctl fleet remove {host.name}"
            return CommandFailed("; ".join(parts), hint)
        hint = f"see p2pctl fleet logs --limit {host.name}; fix the cause, then repeat the command"
        return CommandFailed("; ".join(parts), "; ".join(filter(None, [error.hint, hint])))

    async def _restore(self, host: FleetHost, release: str) -> str:
        """Restarts the node with its previous release, and describes the outcome."""
        try:
            look = await host.order("look", files=[])
            await self._restart_with(host, release)
            await host.order("wait_ready", not_pid=look["node_pid"], within=self.wait_seconds)
        except CliError as error:
            return f"it does not come back with the previous release either ({error})"
        return "it runs the previous release again"


async def _check_no_job_was_lost(host: FleetHost, before: JsonObject, now: JsonObject) -> None:
    """Raises Failed if the restart has killed the runner with a job, as it would on the other hosts too.

    A new runner alone proves nothing, because a node replaces an idle one, and a job may have ended meanwhile. The
    runner lists an attempt until the queue has its result, so one of the two knows how it ended. One that has not
    exited is being stopped by the new runner.
    """
    if now["runner_pid"] == before["runner_pid"]:
        return
    listed = {(job["job"], job["attempt"]): job for job in now["jobs"]}
    for job in before["jobs"]:
        if job["state"] == "exited":
            continue
        key = job["job"], job["attempt"]
        if key in listed:
            is_lost = listed[key]["state"] != "exited" or listed[key]["reason"] in LOST_WITH_RUNNER
        else:
            is_lost = bool(await _reasons_in_queue(host, *key) & LOST_WITH_RUNNER)
        if is_lost:
            raise CommandFailed(f"{host.name}: its runner was lost, and with it the job {job['job']}")


async def _reasons_in_queue(host: FleetHost, id: str, attempt: int) -> set[str]:
    try:
        record = await host.ask("GET", f"/jobs/{id}")
    except CommandFailed as error:
        if error.status == 404:  # `keep` has deleted it
            return set()
        raise
    return {causes.key_of(step["reason"]) for step in record["history"] if step["attempt"] == attempt}
