"""Keeps the jobs of one submission on one image, although its tag may move.

The leader contacts no registry, because only the nodes have the engines, with their logins and mirrors. The first node
that pulls a tag proposes what it got (`pin`), and all later attempts get that (`queue.tables.image_pins`). Before a job
with `cache` is reused, a node is asked whether the tag has moved (`TagChecks`).
"""

from __future__ import annotations

from collections.abc import Sequence

from coordination.errors import Refused
from coordination.jobs.features import ENGINE, NODE
from coordination.jobs.states import IN_PROGRESS
from coordination.jobs.values import images
from coordination.jobs.values.images import Pin, TagQuery, TagStatus
from coordination.leader.core import LeaderCore
from coordination.queue import commands as c
from coordination.queue.specs import StoredSpec, parsed
from coordination.queue.tables.image_pins import Pinned, TaggedJob
from coordination.reads.cached import CachedJob

CHECK_SECONDS = 7.0  # for all checks of a submission, which must be answered within the deadline of a write
LEAST_SECONDS = 2.0  # that a check needs
RESTARTED = "its image was deleted from the registry, so all runs start again in the tag's present image"
NOT_PINNED = (
    "untrusted nodes do not record the image of a tag, so attempts and runs there may get different images if it "
    "moves; to prevent that, name the image by its digest"
)
_IMAGE = b'"image":"'  # searching for it saves parsing the specs of other jobs


def prepared(leader: LeaderCore, jobs: tuple[c.NewJob, ...]) -> tuple[tuple[c.NewJob, ...], list[str]]:
    """The jobs, of which those with a tag name their batch, and a warning if some nodes will not keep to one image."""
    tagged = {job.id for job in jobs if _IMAGE in job.spec and _has_tag(parsed(job.spec))}
    if not tagged:
        return jobs, []
    if len(tagged) > 1:
        start = f'{{"{images.BATCH}":"{jobs[0].id}",'.encode()
        jobs = tuple(job._replace(spec=start + job.spec[1:]) if job.id in tagged else job for job in jobs)
    return jobs, [NOT_PINNED] if leader.untrusted_nodes().keys() & _with_engine(leader) else []


def _has_tag(spec: StoredSpec) -> bool:
    return "image" in spec and not images.is_pinned(spec["image"])


def _with_engine(leader: LeaderCore) -> list[str]:
    nodes = leader.rounds.capacities.items()
    return [node for node, its in nodes if its.free.features >= {NODE, ENGINE} and leader.is_present(node)]


# -- pins --------------------------------------------------------------------------------------------------------------


async def pin(leader: LeaderCore, id: str, attempt: int, pulled: Pin | None, *, replaces: bool) -> Pin | None:
    """The image that this job must use. `pulled` becomes that image if it has none yet. With `replaces`, the attempt's
    node cannot get the job's image, and has pulled the tag again. None if there is no image yet.
    Raises Refused (422) for an invalid `pulled`."""
    leader.check_leads()
    if pulled is not None and not pulled.is_valid():
        raise Refused(422, "must have SHA-256 digests and short texts", field="pulled")
    job = await leader.ask(lambda reader: reader.images.tagged(id))
    if job is None:
        return None
    if job.pinned is None and (first := job.of_batch or pulled):
        original = job.of_original.packed() if job.of_original else ""
        await leader.propose(c.PinImage(leader.now_ms(), job.owner, job.batch, first.packed(), original))
    elif job.pinned is not None and pulled is not None and replaces and not job.pinned.pin.is_same(pulled):
        await _replace(leader, id, attempt, job, job.pinned, pulled)
    else:
        return job.pinned.pin if job.pinned else None
    pinned = await leader.ask(lambda reader: reader.images.pinned(id))
    return pinned.pin if pinned else None


async def _replace(leader: LeaderCore, id: str, attempt: int, job: TaggedJob, old: Pinned, pulled: Pin) -> None:
    """Other members of a gang may have started in the old image, so its node fails the attempt. The first such attempt
    does not count. Later ones do, or nodes with different mirrors could restart the gang forever."""
    record = await leader.ask(lambda reader: reader.job(id, history=False))
    if record is None or record["attempt"] != attempt or record["state"] not in IN_PROGRESS:
        return
    await leader.propose(c.PinImage(leader.now_ms(), id, job.batch, pulled.packed(), old.pin.packed(), replaces=True))
    if record["nodes"] > 1 and not (old.pin.is_own or old.is_replaced):
        await leader.release_in_progress([id], RESTARTED)


# -- jobs with `cache` -------------------------------------------------------------------------------------------------


class TagChecks:
    """The checks of one submission. Jobs that ran in the same image share one."""

    def __init__(self, leader: LeaderCore) -> None:
        self._leader, self._known, self._spent_ms = leader, dict[tuple[str, str], TagStatus](), 0

    async def status(self, earlier: CachedJob, spec: StoredSpec) -> TagStatus:
        """Whether the tag of a new job with this spec still names the image of `earlier`."""
        if not _has_tag(spec):
            return TagStatus()
        pinned = await self._leader.ask(lambda reader: reader.images.pinned(earlier.id))
        if pinned is None:  # an unfinished job has yet to resolve the tag
            return TagStatus(problem="the digest of its image was not recorded" if earlier.is_finished else "")
        if (key := (spec["image"], pinned.pin.name)) not in self._known:
            began_ms = self._leader.mono_ms()
            self._known[key] = await self._ask(pinned.pin, spec)
            self._spent_ms += self._leader.mono_ms() - began_ms
        return self._known[key]

    async def _ask(self, pin: Pin, spec: StoredSpec) -> TagStatus:
        leader, seconds = self._leader, CHECK_SECONDS - self._spent_ms / 1000
        if seconds < LEAST_SECONDS:
            return TagStatus(problem="the checks of other images took too long")
        names = {name: secret for name, secret in spec.get("secrets", {}).items() if name in images.LOGIN}
        try:
            secrets = (await leader.secrets().for_attempt(spec.get("user"), names)).values if names else {}
        except Refused as error:
            return TagStatus(problem=error.detail)
        query = TagQuery(spec["image"], pin, images.login_of({**spec.get("env", {}), **secrets}), seconds)
        trusted = [node for node in _with_engine(leader) if node not in leader.untrusted_nodes()]
        node = pin.node if names or pin.is_own else _preferring(pin.node, trusted)
        for check in leader.hooks.check_tag:
            return await check(node, query)
        return TagStatus(problem="the leader cannot ask a node")


def _preferring(first: str, nodes: Sequence[str]) -> str:
    """The node that has pulled the image need not download it to find that the tag is unchanged."""
    return first if first in nodes or not nodes else nodes[0]
