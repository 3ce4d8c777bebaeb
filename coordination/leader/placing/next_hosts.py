"""Predicts where a job that is about to lose its node will run next, so that this host can fetch its files early.

A node is *suspected* long before its leases lapse. The likely next host of each of its jobs then gets a `Hint`, and
placement prefers that host. A hint reserves nothing and is not journaled. `p2p.worker.prefetching.prefetch` acts on it.

An environment or an ``hf://`` input is only on the nodes that have used it, and would be lost with the only one. The
next host of a job that has a snapshot therefore also gets one hint while all is well, for which it copies just those.
"""

from __future__ import annotations

import logging
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any, NamedTuple

from config.urls import is_of_hub
from coordination.jobs.features import NODE, needed_by
from coordination.jobs.lane import runs_uv, with_features
from coordination.leader.core import LeaderCore
from coordination.leader.node_maintenance import NodeMaintenance
from coordination.leader.permissions import trust_rules
from coordination.leader.term.leases import Lease
from coordination.leader.term.rounds import for_worker
from coordination.queue.claimed import Claimed
from coordination.queue.tables.snapshots import Recorded, Snapshot
from coordination.scheduling.fit import Need, PlannedNode, need_of

log = logging.getLogger(__name__)

MOST_JOBS, MOST_PER_HOST = 64, 8  # with hints at the same time
MOST_LOOKED = 100  # candidates for one job, beyond those that it needs
DRAIN_LEAD_MS = 120_000  # hints for a drain begin this long before its deadline
KEPT_MS = 120_000  # how long a job that is between two attempts keeps its hints and its preferred hosts
RANKS_KEPT_MS = 3_600_000  # a gang may wait much longer for a new node, and its survivors keep their ranks
LARGE_BYTES = 16 << 20  # a smaller snapshot does not affect placement
_FILE_FIELDS = ("working_dir", "inputs", "from", "image", "snapshots")
_CAUSE = "cause"  # a key of a hint's job until it is sent


class Hint(NamedTuple):
    """`job` is as in a claim. Nothing may be fetched from the nodes in `suspected`. With `is_spare` the job is not at
    risk, and the hint is sent only once."""

    job: dict[str, Any]
    suspected: Sequence[str] = ()
    is_spare: bool = False


@dataclass(slots=True)
class _Next:
    """Where a job should run next, in the order of a gang's ranks, with "" for a rank that has no host yet. Without a
    `hint`, the hosts have its files."""

    seq: int
    hosts: list[str]
    until: int
    hint: Hint | None = None
    is_gang: bool = False


class NextHosts:
    """Lasts for one term. Used only on the event loop."""

    def __init__(self, leader: LeaderCore, maintenance: NodeMaintenance) -> None:
        self._leader, self._maintenance = leader, maintenance
        self._next: dict[str, _Next] = {}  # by job
        self._snapshots: dict[str, list[Snapshot]] = {}  # the newest of each running job
        self._spared: set[str] = set()  # jobs whose environment has been considered
        self._spares: dict[str, Hint] = {}  # by worker, until it asks
        self._hints: dict[str, list[Hint]] = {}  # by worker
        self._unresponsive: Collection[str] = ()
        self.uninformed: set[str] = set()  # workers whose claim must return, because they have new hints

    def has_hints(self, worker: str) -> bool:
        return worker in self._hints or worker in self._spares

    async def hints(self, worker: str) -> list[Hint]:
        """A worker asks repeatedly, and stops fetching for a job that is no longer listed."""
        spare = self._spares.pop(worker, None)
        hints, rounds = [*self._hints.get(worker, ()), *filter(None, [spare])], self._leader.rounds
        hints = [hint for hint in hints if rounds.trust.of_job(hint.job) <= rounds.features_of(worker)]
        hints = [hint._replace(job=dict(hint.job)) for hint in hints]
        for hint in hints:
            trust_rules.confine(hint.job, hint.job.pop(_CAUSE), rounds.trust, rounds.features_of(worker))
        return hints

    def note_snapshot(self, job: str, members: list[Snapshot]) -> None:
        self._snapshots[job] = members

    def note_end(self, job: str) -> None:
        """Call before the leases of an attempt that may be followed by another are dropped."""
        leases = self._leader.leases.members(job)
        large = [snapshot.whole.root for snapshot in self._snapshots.get(job, ()) if snapshot.whole.size >= LARGE_BYTES]
        if leases and job not in self._next and (large or leases[0].gang):
            hosts = dict.fromkeys([*(lease.worker for lease in leases), *self._holders(large)])
            self._prefer(
                job, _Next(leases[0].seq, list(hosts), self._leader.mono_ms() + KEPT_MS, is_gang=leases[0].gang)
            )

    def _prefer(self, job: str, next_hosts: _Next) -> None:
        self._next[job] = next_hosts
        self._leader.rounds.planner.preferred[next_hosts.seq] = next_hosts.hosts

    def _forget(self, job: str) -> None:
        if (next_hosts := self._next.pop(job, None)) is not None:
            self._leader.rounds.planner.preferred.pop(next_hosts.seq, None)

    def _holders(self, roots: Iterable[str]) -> list[str]:
        return sorted({node for root in roots for node in self._leader.files.holders(root)})

    # -- periodic work -----------------------------------------------------------------------------------------------

    async def tick(self) -> None:
        leader, rounds = self._leader, self._leader.rounds
        self._unresponsive = leader.unresponsive() if leader.leases.by_worker else ()
        leader.files.suspected = suspected = frozenset(filter(self._is_silent, leader.leases.by_worker))
        leaving = suspected | self._draining()
        at_risk = self._at_risk(leaving)
        self._forget_settled(at_risk)
        between = [
            job
            for job, next_hosts in self._next.items()
            if (next_hosts.hint or next_hosts.is_gang) and job not in at_risk
        ]
        spare = self._next_spare(at_risk)
        if wanted := [*at_risk, *between, *spare]:
            jobs = {job.id: job for job in await leader.ask(lambda reader: reader.next_attempts(wanted))}
            if leader.rounds is not rounds:
                return  # the term has ended
            for job in set(between) - jobs.keys():
                self._forget(job)
            self._predict([jobs[job] for job in at_risk if job in jobs], leaving, suspected)
            for claimed in filter(None, map(jobs.get, spare)):
                self._offer_spare(claimed, leaving)
        self._publish()

    def _is_silent(self, worker: str) -> bool:
        """Gossip notices a power cut within seconds, and a large snapshot needs all the time until the lease lapses."""
        patience_ms = self._leader.suspect_ms // (4 if worker in self._unresponsive else 1)
        return self._leader.mono_ms() - self._leader.last_heard_at(worker) >= patience_ms

    def _draining(self) -> set[str]:
        """A drain without a deadline lets its jobs finish."""
        soon = self._leader.now_ms() + DRAIN_LEAD_MS
        return {mark.node for mark in self._maintenance.marks.values() if mark.draining and 0 < mark.deadline_ms < soon}

    def _at_risk(self, leaving: Collection[str]) -> list[str]:
        """The jobs on these nodes that have most to lose: those with snapshots, and then the oldest."""

        def urgency(lease: Lease) -> tuple[bool, int, int]:
            return lease.job not in self._snapshots, lease.claimed_ms, lease.seq

        leases = [lease for worker in leaving for lease in self._leader.leases.by_worker.get(worker, {}).values()]
        jobs = dict.fromkeys(lease.job for lease in sorted(leases, key=urgency) if not lease.interactive)
        between = sum(
            next_hosts.hint is not None and job not in self._leader.leases.by_job
            for job, next_hosts in self._next.items()
        )
        return list(jobs)[: max(MOST_JOBS - between, 0)]

    def _forget_settled(self, at_risk: Collection[str]) -> None:
        running, now = self._leader.leases.by_job, self._leader.mono_ms()
        for job, next_hosts in list(self._next.items()):
            if job not in at_risk and (job in running or now >= next_hosts.until + next_hosts.is_gang * RANKS_KEPT_MS):
                self._forget(job)
            elif job not in at_risk and now >= next_hosts.until:
                next_hosts.hint = None
        for job in [job for job in self._snapshots if job not in running]:
            del self._snapshots[job]
            self._spared.discard(job)
        self._spares = {worker: hint for worker, hint in self._spares.items() if hint.job["id"] in running}

    def _publish(self) -> None:
        hints: defaultdict[str, list[Hint]] = defaultdict(list)
        for next_hosts in self._next.values():
            if next_hosts.hint is not None:
                for rank, host in enumerate(next_hosts.hosts):
                    if host:
                        hints[host].append(_for_rank(next_hosts.hint, rank))
        new, self._hints = hints.keys() - self._hints.keys(), dict(hints)
        self.uninformed = set(filter(self.has_hints, self.uninformed | new))
        for worker in self.uninformed:
            self._leader.rounds.nudge(worker)

    # -- choosing hosts ----------------------------------------------------------------------------------------------

    def _predict(self, jobs: list[Claimed], leaving: Collection[str], suspected: frozenset[str]) -> None:
        later: dict[str, PlannedNode] = {}  # the hosts as they will be with the jobs that are predicted so far
        counts = Counter[str]()
        for claimed in sorted(jobs, key=lambda job: job.id not in self._next):  # earlier predictions come first
            members = [lease.worker for lease in self._leader.leases.members(claimed.id)]
            if not members:
                continue  # it has just been given up
            job, known = _hinted(claimed), self._next.get(claimed.id)
            if suspected.isdisjoint(members):
                job.pop("snapshots", None)  # a drained job will take another
            if not any(map(job.get, _FILE_FIELDS)):
                continue
            full = [host for host, count in counts.items() if count >= MOST_PER_HOST]
            count = sum(member in leaving for member in members)
            routes = self._leader.rounds.planner.gangs.routes
            apart = [name for member in members if member not in leaving for name in routes.apart.get(member, ())]
            if job.get("restore") == "own":  # a new host needs only the files of a member that it replaces
                lost = {rank for rank, member in enumerate(members) if member in leaving}
                claimed = claimed._replace(snapshots=tuple(_of_ranks(snapshot, lost) for snapshot in claimed.snapshots))  # noqa: PLW2901
            free = iter(self._free_hosts(claimed, count, {*leaving, *members, *full, *apart}, later))
            hosts = [next(free, "") if member in leaving else member for member in members]
            counts.update(found := list(filter(None, hosts)))
            if found and (known is None or known.hosts != hosts):
                log.info("job %s may have to move, so its files are fetched on %s", claimed.id, ", ".join(found))
            hint, until = Hint(job, sorted(suspected)), self._leader.mono_ms() + KEPT_MS
            self._prefer(claimed.id, _Next(claimed.seq, hosts if found else [], until, hint, is_gang=len(members) > 1))

    def _free_hosts(
        self, job: Claimed, count: int, excluded: Collection[str], later: dict[str, PlannedNode]
    ) -> list[str]:
        """Up to `count` nodes that placement would choose now. A host that is fetching already stays while it fits."""
        candidates, need, known = self._leader.rounds.planner.candidates, self._need(job), self._next.get(job.id)
        wanted, hosts = candidates.could(need) or need, list[str]()
        roots = [member.whole.root for snapshot in job.snapshots for member in snapshot.members.values()]
        with closing(candidates.preferring(need, self._holders(roots))) as best:
            names = (candidate.name for candidate in islice(best, count + len(excluded) + MOST_LOOKED))
            for name in chain(known.hosts if known is not None else (), names):
                if len(hosts) == count:
                    break
                if name not in excluded and name not in hosts and self._may_fetch(name):
                    node = later[name] = later.get(name) or candidates.nodes[name].copy()
                    if (gpus := node.fitting(wanted)) is not None:
                        node.take(wanted, gpus[: wanted.gpus])
                        hosts.append(name)
        return hosts

    def _need(self, job: Claimed) -> Need:
        """The lane lists neither the features for restoring a snapshot, nor those of `trust`."""
        sent = for_worker(job, ())
        trust = self._leader.rounds.trust
        features = needed_by(sent) | trust.of_job(sent) | trust_rules.needs_of_code(job, trust)
        return need_of(with_features(job.requires, features))

    def _may_fetch(self, name: str) -> bool:
        if name in self._leader.untrusted_nodes():
            return False
        node = self._leader.rounds.planner.candidates.nodes.get(name)
        return node is not None and NODE in node.features and not self._is_silent(name)

    # -- spare copies of environments and models ---------------------------------------------------------------------

    def _next_spare(self, at_risk: Collection[str]) -> list[str]:
        """At most one job, which has run for a lease and can resume."""
        leases, now = self._leader.leases, self._leader.steady_ms()
        for job in self._snapshots.keys() - self._spared:
            lease = leases.by_job[job]
            is_long = lease.started_ms is not None and now - lease.started_ms >= leases.lease_ms
            if is_long and job not in at_risk and any(snapshot.resumes for snapshot in self._snapshots[job]):
                self._spared.add(job)
                return [] if lease.gang or lease.interactive else [job]  # every member of a gang has a copy
        return []

    def _offer_spare(self, claimed: Claimed, leaving: Collection[str]) -> None:
        job, need = _hinted(claimed._replace(snapshots=())), self._need(claimed)
        has_environment = job.get("working_dir") and (job.get("environment") or runs_uv(job["command"]))
        has_model = any(is_of_hub(given.get("url", "")) for given in (job.get("inputs") or {}).values())
        if not has_model and (job.get("image") or not has_environment):
            return
        excluded = {*leaving, *self._spares, *(lease.worker for lease in self._leader.leases.members(claimed.id))}
        nodes = self._leader.rounds.planner.candidates.nodes.values()
        busy = (node.name for node in nodes if node.name not in excluded and node.admits(need) is not None)
        for host in islice(chain(self._free_hosts(claimed, 1, excluded, {}), filter(self._may_fetch, busy)), 1):
            self._spares[host] = Hint(job, is_spare=True)
            self.uninformed.add(host)


def _hinted(claimed: Claimed) -> dict[str, Any]:
    return for_worker(claimed, ()) | {_CAUSE: trust_rules.cause_of(claimed)}


def _of_ranks(snapshot: Recorded, ranks: Collection[int]) -> Recorded:
    return snapshot._replace(members={rank: member for rank, member in snapshot.members.items() if rank in ranks})


def _for_rank(hint: Hint, rank: int) -> Hint:
    """The hint without the trees that this member will not restore."""
    if hint.job.get("restore") != "own":
        return hint
    snapshots = [
        {**snapshot, "members": [member for member in snapshot["members"] if member["rank"] == rank]}
        for snapshot in hint.job.get("snapshots", ())
    ]
    return hint._replace(job={**hint.job, "snapshots": snapshots})
