"""A job's timeline divides its elapsed time, from the history and from the notes of its workers and its leader."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination import causes
from coordination.errors import Refused
from coordination.leader.attempts.attempt_notes import WorkerNote
from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.term.leases import ActivityReport
from coordination.queue import commands as c
from coordination.queue.tables import attempt_notes
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from p2p.cli.output import timeline as shown
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.leader.test_new_leader import leading

AHEAD_MS = {"a": 0, "b": 20_000, "c": -25_000}  # the clocks of the nodes


class Story(LeaderWithWorkers):
    """What happens to the job "j". Times are seconds since its submission."""

    def open(self, **job: Any) -> None:
        self.zero = self.clock.now
        self.submit("j", **{"max_attempts": 1_000, **job})

    async def at(self, seconds: float) -> None:
        await self.turn(self.zero + round(seconds * 1000) - self.clock.now)

    def on(self, node: str, seconds: float) -> int:
        return self.zero + round(seconds * 1000) + AHEAD_MS[node]

    async def start(self, node: str, claimed: float, working: float | None = None, **facts: Any) -> None:
        """The process starts a second after the claim. Without `working`, the worker sends no note."""
        await self.at(claimed)
        self.node = node
        self.give("j", node)
        await self.at(claimed + 1)
        await self.beat()
        if working is not None:
            await self.note(started=self.on(node, claimed + 1), working=self.on(node, working), **facts)

    async def beat(self) -> None:
        beat = Beat(ActivityReport("j", self.attempts["j"]), self.clock.now + AHEAD_MS[self.node])
        await self.dispatcher.heartbeats.receive(self.node, [beat], first=False)

    async def note(self, **facts: Any) -> None:
        items = [WorkerNote("j", self.attempts["j"], facts)]
        await self.dispatcher.reports.note_attempts(self.node, self.clock.now + AHEAD_MS[self.node], items)

    async def snapshot(self, seconds: float, saved_after_ms: int = 0) -> None:
        await self.at(seconds)
        tree = Outputs(f"{self.clock.now:064x}", 10, 1)
        snapshot = Snapshot(tree, tree, resumes=True, saved_after_ms=saved_after_ms)
        taken = c.JobSnapshot("j", self.attempts["j"], self.clock.now, (snapshot.packed(),))
        self.apply(c.KeepSnapshots(self.clock.now, (taken,), by_attempt=True))

    async def stop(self, seconds: float, cause: str = "") -> None:
        await self.at(seconds)
        self.end("j", self.node, ok=not cause, cause=cause or "exit")

    async def lose(self, silent: float, given_up: float) -> None:
        await self.at(silent)
        await self.beat()
        self.clock.advance(round((given_up - silent) * 1000))
        assert await self.dispatcher.attempts.expire(self.dispatcher.leases.lapsed(self.clock.mono)) == 1

    def timeline(self) -> Any:
        found = self.reader.timelines.of_job(self.reader.job("j"), self.clock.now)
        if found is not None:
            assert min(found["seconds"].values()) >= 0
            assert sum(found["seconds"].values()) == pytest.approx(found["until"] - found["since"])
        return found

    def seconds(self) -> dict[str, float]:
        return {part: seconds for part, seconds in self.timeline()["seconds"].items() if seconds}


@pytest.fixture
async def job(tmp_path: Path) -> AsyncIterator[Story]:
    async with leading(Story(str(tmp_path / "state.db"))) as story:
        yield story


async def crash_after_a_save(job: Story, cause: str = "exit", **spec: Any) -> None:
    """Attempt 1 works from 10, has a snapshot at 85 of a save at 80, and stops at 100."""
    job.open(**spec)
    await job.start("b", 5, 10)
    await job.snapshot(85, saved_after_ms=74_000)
    await job.stop(100, cause)


async def test_crash_and_lost_node_add_up_whatever_the_clocks_of_the_nodes(job: Story) -> None:
    await crash_after_a_save(job)
    await job.start("c", 103, 110, resumed="read", save=job.on("b", 80))
    await job.snapshot(195)
    await job.lose(200, 260)
    await job.start("a", 262, 270, resumed="read", save=job.on("c", 190))
    await job.stop(400)
    assert job.seconds() == {
        "queued": 5, "first_startup": 5, "productive": 70 + 80 + 130, "repeated": 20 + 10, "waiting": 3 + 62,
        "startup": 7 + 8,
    }  # fmt: skip
    timeline = job.timeline()
    assert (timeline["goodput"], timeline["notes"]) == (0.7179, [])
    assert shown.losses(timeline) == [
        "useful work took 71 % of 6 min; lost 110 s: 65 s waiting, 15 s start-up, 30 s repeated work"
    ]
    assert [(row[1], row[-1]) for row in shown.table(timeline)[-1].rows] == [
        ("b", "its process failed"), ("c", "its node was silent for too long"), ("a", "completed"),
    ]  # fmt: skip
    assert job.reader.timelines.totals(job.clock.now)["command"]["waiting"] == 65_000
    assert job.reader.timelines.totals(job.clock.now + 86_400_000) == {}


@pytest.mark.parametrize(
    ("resumed", "spec", "lost", "note"),
    [
        ("restarted", b"{}", {"repeated": 90}, "did not resume"),
        ("nothing", b"{}", {"repeated": 90}, "got no checkpoint"),
        ("nothing", b'{"cwd":"/shared"}', {"unknown": 90}, "outside the job's outputs"),
        ("unseen", b"{}", {"unknown": 75, "repeated": 15}, "not seen to read"),
        (None, b"{}", {"unknown": 75, "repeated": 15}, "no record of resuming"),
    ],
)
async def test_work_is_not_kept_unless_the_next_attempt_was_seen_to_resume(
    job: Story, resumed: str | None, spec: bytes, lost: dict[str, float], note: str
) -> None:
    await crash_after_a_save(job, spec=spec)
    await job.start("a", 100, *([101] if resumed else []), resumed=resumed)
    await job.stop(201)
    assert job.seconds() == {"queued": 5, "first_startup": 5, "startup": 1, "productive": 100, **lost}
    assert note in job.timeline()["notes"][0]
    assert (" to " in job.timeline()["says"]) == ("unknown" in lost)


async def test_attempt_that_saved_nothing_is_repeated_and_leaves_the_earlier_work_kept(job: Story) -> None:
    await crash_after_a_save(job, "preempted")
    await job.start("a", 100, 101, resumed="nothing")
    await job.stop(150, "drained")
    await job.start("c", 150, 151, resumed="read", save=job.on("b", 80))
    await job.stop(161)
    assert (job.seconds()["productive"], job.seconds()["repeated"]) == (70 + 10, 20 + 49)


async def test_job_that_waits_for_its_next_attempt_is_assumed_to_resume(job: Story) -> None:
    await crash_after_a_save(job)
    await job.at(130)
    assert job.seconds() == {"queued": 5, "first_startup": 5, "productive": 70, "repeated": 20, "waiting": 30}
    assert job.timeline()["notes"] == [
        "attempt 2: assumed to resume from the last snapshot, which is not confirmed yet"
    ]


async def test_snapshot_without_saved_work_is_not_assumed_to_keep_any(job: Story) -> None:
    job.open()
    await job.start("b", 5, 10)
    await job.snapshot(85)
    await job.stop(100, "exit")
    assert job.seconds() == {"queued": 5, "first_startup": 5, "repeated": 90}


async def test_hang_lasts_from_the_last_progress_and_is_not_repeated_work(job: Story) -> None:
    await crash_after_a_save(job, causes.hung(causes.Hang(12, "1a2b")))
    await job.start("a", 100, 101, resumed="read", save=job.on("b", 80))
    assert (job.seconds()["hung"], job.seconds()["repeated"]) == (12, 8)


async def test_time_until_a_manual_retry_is_not_lost(job: Story) -> None:
    await crash_after_a_save(job, max_attempts=1)
    await job.at(5_000)
    job.apply(c.Retry(job.clock.now, "j"))
    await job.start("a", 5_020, 5_022, resumed="read", save=job.on("b", 80))
    await job.stop(5_030)
    assert (job.seconds()["stopped"], job.seconds()["queued"], job.timeline()["lost_seconds"]) == (4_900, 25, 22)


async def test_attempt_whose_node_returns_has_lost_nothing(job: Story) -> None:
    job.open()
    await job.start("a", 0, 1)
    await job.lose(50, 120)
    await job.at(130)
    await job.beat()
    await job.stop(200)
    assert (job.seconds(), shown.losses(job.timeline())) == ({"first_startup": 1, "productive": 199}, [])


async def test_node_that_was_lost_under_an_earlier_leader_has_an_estimated_time(job: Story) -> None:
    job.open()
    await job.start("a", 0, 1)
    await job.at(100)
    await job.dispatcher.begin_term()
    job.clock.advance(60_000)
    await job.dispatcher.attempts.expire(job.dispatcher.leases.lapsed(job.clock.mono))
    assert job.seconds() == {"first_startup": 1, "repeated": 99, "waiting": 60}
    assert "attempt 1: the time of the fault is only an estimate" in job.timeline()["notes"]


async def test_checkpoint_json_of_a_lost_node_keeps_the_work_before_it(job: Story) -> None:
    job.open()
    await job.start("b", 0, 1)
    await job.at(40)
    await job.dispatcher.heartbeats.keep_checkpoints("b", (c.Began("j", 1, 1, b"{}"),))
    await job.lose(50, 110)
    await job.start("a", 110, 111, resumed="given")
    assert (job.seconds()["productive"], job.seconds()["repeated"]) == (39, 10)


async def test_result_that_is_printed_at_the_end_is_no_start_up(job: Story) -> None:
    await crash_after_a_save(job)
    await job.start("a", 100, 299, resumed="read", save=job.on("b", 80))
    await job.stop(300)
    assert job.seconds()["startup"] == 1
    assert "does not show when the program began to work" in job.timeline()["notes"][0]


async def test_service_repeats_no_work(job: Story) -> None:
    await crash_after_a_save(job, max_attempts=0)
    await job.start("a", 102, 103, resumed="nothing")
    assert job.seconds() == {"queued": 5, "first_startup": 5, "productive": 90, "waiting": 2, "startup": 1}


@pytest.mark.parametrize(("kept", "first"), [(1_000, 1), (60, 20)])
async def test_figures_outlast_the_history_and_name_their_start(
    job: Story, monkeypatch: pytest.MonkeyPatch, kept: int, first: int
) -> None:
    monkeypatch.setattr(attempt_notes, "MOST_TRANSITIONS", kept)
    job.open()
    for n in range(48):
        await job.start("a", 10 * n, 10 * n + 1, resumed="restarted")
        await job.stop(10 * n + 8, "exit" if n < 47 else "")
    assert job.seconds()["repeated"] == 7 * (48 - first)
    assert (f"the figures start with attempt {first}" in job.timeline()["notes"][0]) == (first > 1)


async def test_short_undisturbed_job_has_no_timeline(job: Story) -> None:
    job.open()
    await job.start("a", 500, 501)
    await job.stop(530)
    assert job.timeline() is None


async def test_invalid_note_is_rejected(job: Story) -> None:
    job.open()
    await job.start("a", 0)
    for facts in ({"started": "now"}, {"paces": {"loss": 0.0}}, {"gpu": "x" * 10_000}):
        with pytest.raises(Refused, match="a note is"):
            await job.note(**facts)
    assert job.reader.query("SELECT * FROM attempt_notes", ()) == []
