"""Which image the attempts of a submission get while its tag moves: a real leader, with simulated engines."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

import pytest

from coordination.errors import Refused
from coordination.jobs.values.images import Pin, TagQuery, TagStatus
from coordination.queue import commands as c
from p2p.features.containers import tag_checks
from p2p.features.containers.pinning import Pinning
from p2p.features.containers.pull_output import PullOutput
from p2p.features.containers.pulls import Pulled, PullFailed
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from tests.unit.coordination.drive import dump
from tests.unit.coordination.leader.submitting import test_cache
from tests.unit.coordination.leader.test_new_leader import leading

TAG = "team/train:dev"
JOB = {"image": TAG, "max_attempts": 3, "retry_backoff_seconds": 0}


def digest(version: str) -> str:
    return f"sha256:{sha256(version.encode()).hexdigest()}"


@dataclass
class Registry:
    tag: str = "one"
    deleted: set[str] = field(default_factory=set)
    is_down: bool = False


@dataclass
class Engine:
    """An `ImagePuller`. An image's id differs between nodes, as it does between platforms."""

    node: str
    registry: Registry
    has: set[str] = field(default_factory=set)
    own: str = ""  # an image that was built here
    pulls: int = 0
    output: PullOutput = field(default_factory=PullOutput)
    reference, login = TAG, None

    async def pull(self, known: Pin | None = None) -> Pulled:
        if self.own:
            return Pulled(digest(self.own), self.own, is_own=True)
        return await self.pull_digest(digest(self.registry.tag))

    async def pull_digest(self, wanted: str) -> Pulled:
        await asyncio.sleep(0)
        self.pulls += 1
        if self.registry.is_down or wanted in self.registry.deleted:
            raise PullFailed("the pull failed", is_missing=not self.registry.is_down)
        self.has.add(wanted)
        return await self.find(Pin(wanted, "", ""))

    async def find(self, pin: Pin) -> Pulled | None:
        version = next((tag for tag in ("one", "two") if digest(tag) == pin.digest and pin.digest in self.has), "")
        return Pulled(digest(version + self.node), version, pin.digest) if version else None


class Cluster(test_cache.Leader):
    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.registry = Registry()
        self.engines = {node: Engine(node, self.registry) for node in "ab"}
        self.pinnings = {node: Pinning(node, self.dispatcher.reports.pin_image, lambda ask: ask()) for node in "ab"}
        self.dispatcher.hooks.check_tag.append(self.check)

    async def check(self, node: str, query: TagQuery) -> TagStatus:
        return await tag_checks.check(self.engines[node], query.pin, query.seconds)

    async def image(self, id: str, node: str) -> str:
        record = self.record(id)
        job = LocalJob(id=id, attempt=record["attempt"], spec=ClaimedSpec(record), directory="")
        return (await self.pinnings[node].image(job, self.engines[node])).source

    def claim(self, id: str, *nodes: str) -> None:
        self.seqs[id] = self.record(id)["number"]
        self.give(id, *nodes)

    async def attempt(self, id: str, node: str, *, ok: bool = False) -> str:
        self.claim(id, node)
        image = await self.image(id, node)
        self.end(id, node, ok=ok)
        return image


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with leading(Cluster(str(tmp_path / "state.db"))) as made:
        yield made


async def test_retries_members_and_jobs_of_a_batch_keep_the_first_image(cluster: Cluster) -> None:
    job, array, other = await cluster.post(JOB, JOB | {"array": "1-2"}, JOB | {"image": "other"})
    assert "image_digest" not in cluster.record(job)
    assert await cluster.attempt(job, "a") == "one"
    cluster.registry.tag = "two"
    for id, node in ((job, "b"), (f"{array}.1", "b"), (f"{array}.2", "a")):
        assert await cluster.attempt(id, node) == "one"
    for record in map(cluster.record, (job, array, f"{array}.2")):
        assert (record["image"], record["image_digest"], record["warnings"]) == (TAG, digest("one"), [])
    (later,) = await cluster.post(JOB)
    assert [await cluster.attempt(id, "a") for id in (other, later)] == ["two", "two"]


@pytest.mark.parametrize("fields", [{}, {"array": "1-2"}])
async def test_retry_by_hand_gets_an_image_that_was_fixed_meanwhile(cluster: Cluster, fields: dict) -> None:
    (submitted,) = await cluster.post(JOB | fields | {"max_attempts": 1})
    job = f"{submitted}.1" if fields else submitted
    for version, warnings in (("one", 0), ("one", 0), ("two", 1)):
        cluster.registry.tag = version
        assert await cluster.attempt(job, "a") == version
        assert [len(cluster.record(id)["warnings"]) for id in (job, submitted)] == [warnings] * 2
        cluster.apply(c.Retry(cluster.clock.now, job))
    assert not fields or await cluster.attempt(f"{submitted}.2", "b") == "one"


async def test_members_of_a_gang_that_pull_different_images_agree_on_one(cluster: Cluster) -> None:
    (gang,) = await cluster.post(JOB | {"nodes": 2})
    cluster.claim(gang, "a", "b")
    cluster.engines["b"].registry = Registry("two")
    first, second = await asyncio.gather(cluster.image(gang, "a"), cluster.image(gang, "b"))
    assert first == second and digest(first) == cluster.record(gang)["image_digest"]
    late = Pin(digest("three"), digest("id"), "b")  # proposed before the first entry was applied
    cluster.apply(c.PinImage(cluster.clock.now, gang, "", late.packed(), ""))
    assert digest(first) == cluster.record(gang)["image_digest"]


async def test_outage_of_the_registry_stops_only_a_node_without_the_image(cluster: Cluster) -> None:
    (job,) = await cluster.post(JOB)
    await cluster.attempt(job, "a")
    cluster.registry.is_down, cluster.engines["b"].own = True, "older"
    assert (await cluster.attempt(job, "a"), cluster.engines["a"].pulls) == ("one", 1)
    with pytest.raises(PullFailed, match="the pull failed"):
        await cluster.attempt(job, "b")


async def test_member_whose_image_was_deleted_uses_another_one_only_after_a_retry_by_hand(cluster: Cluster) -> None:
    (array,) = await cluster.post(JOB | {"array": "1-3", "max_attempts": 1})
    await cluster.attempt(f"{array}.1", "a")
    cluster.registry.tag, cluster.registry.deleted = "two", {digest("one")}
    with pytest.raises(PullFailed, match="no longer has"):
        await cluster.attempt(member := f"{array}.2", "b")
    cluster.end(member, "b", ok=False)
    assert await cluster.attempt(f"{array}.3", "a") == "one"
    cluster.apply(c.Retry(cluster.clock.now, member))
    assert await cluster.attempt(member, "b") == "two"
    assert cluster.record(array)["warnings"] == [f"1 of its runs used another image; see {member}"]


async def test_started_job_whose_image_was_deleted_uses_another_one_only_after_a_retry_by_hand(
    cluster: Cluster,
) -> None:
    (job,) = await cluster.post(JOB)
    await cluster.attempt(job, "a")
    cluster.registry.tag, cluster.registry.deleted = "two", {digest("one")}
    with pytest.raises(PullFailed, match=f"no longer has .* p2pctl retry {job}"):
        await cluster.attempt(job, "b")
    cluster.end(job, "b", ok=False)
    assert await cluster.attempt(job, "a") == "one"
    cluster.apply(c.Retry(cluster.clock.now, job))
    assert await cluster.attempt(job, "b") == "two"


async def test_started_gang_whose_image_was_deleted_does_not_resume_in_another_one(cluster: Cluster) -> None:
    (gang,) = await cluster.post(JOB | {"nodes": 2})
    cluster.claim(gang, "a", "b")
    assert [await cluster.image(gang, node) for node in "ab"] == ["one", "one"]
    await cluster.dispatcher.release_in_progress([gang], "drained")
    cluster.registry.tag, cluster.registry.deleted = "two", {digest("one")}
    cluster.engines["b"].has.clear()
    cluster.claim(gang, "a", "b")
    with pytest.raises(PullFailed, match="p2pctl retry"):
        await cluster.image(gang, "b")
    assert cluster.record(gang)["image_digest"] == digest("one")


async def test_job_of_a_batch_starts_in_the_new_image_if_the_first_was_deleted(cluster: Cluster) -> None:
    first, second = await cluster.post(JOB, JOB)
    await cluster.attempt(first, "a", ok=True)
    cluster.registry.tag, cluster.registry.deleted = "two", {digest("one")}
    assert [await cluster.attempt(second, node) for node in "ba"] == ["two", "two"]


async def test_service_whose_image_was_deleted_continues_in_the_new_one_with_a_warning(cluster: Cluster) -> None:
    service = {"image": TAG, "command": ["serve"], "service": True, "name": "api", "retry_backoff_seconds": 0}
    (job,) = (await cluster.dispatcher.submitter.submit([service], batch=True, key="", digest=""))["ids"]
    await cluster.attempt(job, "a")
    cluster.registry.tag, cluster.registry.deleted = "two", {digest("one")}
    assert [await cluster.attempt(job, node) for node in "ba"] == ["two", "two"]
    record = cluster.record(job)
    assert record["image_digest"] == digest("two") and "the registry no longer has" in record["warnings"][0]


async def test_new_gang_whose_image_was_deleted_starts_again_in_one_image_without_losing_an_attempt(
    cluster: Cluster,
) -> None:
    (gang,) = await cluster.post(JOB | {"nodes": 2})
    cluster.claim(gang, "a", "b")
    assert await cluster.image(gang, "a") == "one"
    cluster.registry.tag, cluster.registry.deleted = "two", {digest("one")}
    with pytest.raises(PullFailed, match="no longer has its image"):
        await cluster.image(gang, "b")
    assert (cluster.record(gang)["state"], cluster.record(gang)["failed_attempts"]) == ("pending", 0)
    cluster.claim(gang, "a", "b")
    assert [await cluster.image(gang, node) for node in "ab"] == ["two", "two"]


async def test_gang_runs_in_images_that_were_built_on_each_node_with_a_warning(cluster: Cluster) -> None:
    (gang,) = await cluster.post(JOB | {"nodes": 2})
    cluster.claim(gang, "a", "b")
    cluster.engines["a"].own, cluster.engines["b"].own = "of a", "of b"
    assert [await cluster.image(gang, node) for node in "ab"] == ["of a", "of b"]
    assert cluster.record(gang)["warnings"][0].startswith(f"node b used the image {digest('of b')} in place of")


async def test_rerun_resolves_the_tag_again_and_warns_if_it_has_moved(cluster: Cluster) -> None:
    (job,) = await cluster.post(JOB)
    await cluster.attempt(job, "a", ok=True)
    assert await cluster.attempt(same := await cluster.rerun(job), "b") == "one"
    cluster.registry.tag = "two"
    assert await cluster.attempt(moved := await cluster.rerun(job), "b") == "two"
    assert cluster.record(same)["warnings"] == []
    assert cluster.record(moved)["warnings"][0].endswith(f"--image team/train@{digest('one')}")


async def test_cached_steps_are_reused_only_while_their_tag_has_not_moved(cluster: Cluster) -> None:
    steps = (JOB, JOB | {"command": ["second"]})
    first = (await cluster.send(*steps))["ids"]
    for id in first:
        await cluster.attempt(id, "a", ok=True)
    again = await cluster.send(*steps)
    assert (again["ids"], again["warnings"], cluster.engines["a"].pulls) == (first, [], 2)
    cluster.registry.is_down = True
    again = await cluster.send(JOB)
    assert again["cached"] == [True] and f"not known whether the tag {TAG} has moved" in again["warnings"][0]
    cluster.registry.is_down, cluster.registry.tag = False, "two"
    again = await cluster.send(*steps)
    assert again["created"] == [True, True] and "now names another image" in again["warnings"][0]
    assert (await cluster.send(*steps))["ids"] == again["ids"]


async def test_cached_job_without_a_recorded_digest_is_reused_with_a_warning(cluster: Cluster) -> None:
    await cluster.ran(JOB)
    assert "was not recorded" in (await cluster.send(JOB))["warnings"][0]


@pytest.mark.parametrize(
    ("printed", "has_moved"), [("0123456789ab: Downloading [>  ]  1MB/9GB\r", True), ("Trying to pull\n", False)]
)
async def test_slow_check_takes_a_download_as_proof_that_the_tag_has_moved(printed: str, has_moved: bool) -> None:
    engine = Engine("a", Registry(), {digest("one")})
    engine.output.add(printed)
    engine.pull = lambda known: asyncio.Event().wait()
    status = await tag_checks.check(engine, Pin(digest("one"), digest("id"), "a"), 0)
    assert (status.has_moved, bool(status.problem)) == (has_moved, not has_moved)


async def test_invalid_pin_is_rejected_and_pins_are_deleted_with_their_jobs(cluster: Cluster) -> None:
    job, array = await cluster.post(JOB, JOB | {"array": "1"})
    with pytest.raises(Refused, match="SHA-256"):
        await cluster.dispatcher.reports.pin_image(job, 1, Pin("--flag", digest("id"), "a"), False)
    for id in (job, f"{array}.1"):
        await cluster.attempt(id, "a", ok=True)
    cluster.apply(c.Prune(cluster.clock.now, ("completed",), cluster.clock.now + 1, -1, 9))
    assert not dump(cluster.state)["image_pins"]
