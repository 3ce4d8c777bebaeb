"""Recurring jobs: due times, one job per due time across leader changes, and schedules in jobs.yaml."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import InvalidInput, Refused
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.schedules import Schedule
from coordination.leader.auto_submit.schedules import FILE, Scheduler
from coordination.queue import commands as c
from p2p.loops.scheduler import SchedulerLoop
from tests.unit.coordination.drive import T0
from tests.unit.coordination.leader.test_new_leader import LocalLeader

HOUR = 3_600_000
HOURLY = {"cron": "0 * * * *", "job": {"command": ["true"]}}
FIRST = T0 - T0 % HOUR + HOUR  # the first full hour


def ms(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp() * 1000)


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LocalLeader]:
    leader = LocalLeader(str(tmp_path / "state.db"))
    leader.dispatcher.kinds = Kinds({"play": Kind(command=["play"])}, {})
    await leader.dispatcher.begin_term()
    yield leader
    leader.reader.close()
    leader.state.close()


@pytest.fixture
def scheduler(leader: LocalLeader) -> Scheduler:
    return Scheduler(leader.dispatcher)


def jobs(leader: LocalLeader) -> list[tuple[str, str]]:
    rows = leader.state._db.execute("SELECT state, coalesce(unique_key, '') FROM jobs ORDER BY seq")
    return [(str(state), str(key)) for state, key in rows]


def finish_all(leader: LocalLeader) -> None:
    for (seq,) in leader.state._db.execute("SELECT seq FROM jobs WHERE state = 'pending' ORDER BY seq").fetchall():
        (claimed,) = leader.apply(c.Claim(leader.clock.now, "w", (c.Pick(int(str(seq)), None),)))
        done = c.AttemptDone(claimed.id, claimed.attempt, "w", True, None, None, 0, True, 0, "exit")
        leader.apply(c.Finish(leader.clock.now, (done,)))


# -- times -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("cron", "zone", "after", "due"),
    [
        ("*/15 * * * *", "UTC", "2026-01-31T08:07:30+00:00", "2026-01-31T08:15:00+00:00"),
        ("*/15 * * * *", "UTC", "2026-01-31T08:15:00+00:00", "2026-01-31T08:30:00+00:00"),
        ("0 3 * * MON", "UTC", "2026-01-31T08:00:00+00:00", "2026-02-02T03:00:00+00:00"),
        ("0 3 * * *", "Europe/Berlin", "2026-01-31T08:00:00+00:00", "2026-02-01T02:00:00+00:00"),
        ("0 3 * * *", "Asia/Kolkata", "2026-01-31T08:00:00+00:00", "2026-01-31T21:30:00+00:00"),
        # 02:30 does not exist on the 29th of March 2026 in Berlin, and exists twice on the 25th of October.
        ("30 2 * * *", "Europe/Berlin", "2026-03-28T02:00:00+00:00", "2026-03-29T01:00:00+00:00"),
        ("30 2 * * *", "Europe/Berlin", "2026-03-29T01:00:00+00:00", "2026-03-30T00:30:00+00:00"),
        ("30 2 * * *", "Europe/Berlin", "2026-10-24T22:00:00+00:00", "2026-10-25T00:30:00+00:00"),
        ("30 2 * * *", "Europe/Berlin", "2026-10-25T00:30:00+00:00", "2026-10-26T01:30:00+00:00"),
        ("0 0 29 2 *", "UTC", "2026-01-01T00:00:00+00:00", "2028-02-29T00:00:00+00:00"),
    ],
)
def test_next_due_time_matches_debian_cron(cron: str, zone: str, after: str, due: str) -> None:
    schedule = Schedule.model_validate({**HOURLY, "cron": cron, "timezone": zone})
    assert schedule.due_after(ms(after)) == ms(due)


def test_disabled_schedule_is_never_due() -> None:
    assert Schedule.model_validate({**HOURLY, "enabled": False}).due_after(T0) == 0


@pytest.mark.parametrize(
    ("body", "field", "words"),
    [
        ({"cron": "0 * * *"}, "cron", "five fields"),
        ({"cron": "0 0 * * * *"}, "cron", "five fields"),
        ({"cron": "61 * * * *"}, "cron", "is not a cron expression: bad minute"),
        ({"cron": "0 0 30 2 *"}, "cron", "bad day-of-month"),
        ({"cron": 5}, "cron", ""),
        ({"timezone": "Berlin"}, "timezone", "there is no time zone 'Berlin'"),
        ({"timezone": "../../etc/passwd"}, "timezone", "there is no time zone"),
        ({"job": {"command": "true"}}, "job.command", "list of arguments"),
        ({"job": {"comand": ["true"]}}, "job.comand", "did you mean `command`"),
        ({"job": {"kind": "pley"}}, "job.kind", "did you mean 'play'"),
        ({"job": {"kind": "play", "params": {"x": 1}}}, "job.params.x", "no such param"),
        ({"job": {"command": ["x"], "not_before": 5}}, "job", "not_before cannot be given"),
        ({"job": {"command": ["x"], "depends_on": ["a"]}}, "job", "depends_on cannot be given"),
        ({"overlap": True, "job": {"command": ["x"], "unique_key": "u"}}, "overlap", "cannot be combined"),
        ({"overlap": "yes"}, "overlap", ""),
        ({"crom": "x"}, "crom", "did you mean `cron`"),
    ],
)
async def test_invalid_schedule_is_rejected_with_the_field(
    scheduler: Scheduler, body: dict[str, Any], field: str, words: str
) -> None:
    with pytest.raises(InvalidInput) as refused:
        await scheduler.put("s", {**HOURLY, **body})
    assert refused.value.field in (field, "(body)")
    assert words in refused.value.detail or words in str(refused.value)
    assert await scheduler.rows() == []


# -- runs ------------------------------------------------------------------------------------------------------------


async def test_job_is_made_when_it_is_due_and_not_before(leader: LocalLeader, scheduler: Scheduler) -> None:
    row = await scheduler.put("s", HOURLY)
    assert (row["next_due_at"], row["runs"], row["origin"]) == (FIRST / 1000, 0, "api")
    leader.clock.now = FIRST - 1
    assert await scheduler.run_due() == 0
    leader.clock.now = FIRST + 300
    assert await scheduler.run_due() == 1
    assert await scheduler.run_due() == 0
    assert jobs(leader) == [("pending", "schedule:s")]
    row = await scheduler.row("s")
    assert (row["next_due_at"], row["runs"], row["last_due_at"]) == ((FIRST + HOUR) / 1000, 1, FIRST / 1000)
    assert leader.reader.job(row["last_job"])


async def test_runs_overlap_only_if_allowed(leader: LocalLeader, scheduler: Scheduler) -> None:
    await scheduler.put("alone", HOURLY)
    await scheduler.put("many", {**HOURLY, "overlap": True})
    for n in range(3):
        leader.clock.now = FIRST + n * HOUR
        await scheduler.run_due()
    assert sorted(jobs(leader)) == [("pending", "")] * 3 + [("pending", "schedule:alone")]
    row = await scheduler.row("alone")
    assert (row["runs"], row["skipped"]) == (1, 2)
    assert row["note"] == f"{row['last_job']} is unfinished, and runs may not overlap"
    finish_all(leader)
    leader.clock.now += HOUR
    await scheduler.run_due()
    row = await scheduler.row("alone")
    assert (row["runs"], row["note"]) == (2, None)


async def test_jobs_own_unique_key_is_kept(leader: LocalLeader, scheduler: Scheduler) -> None:
    await scheduler.put("s", {**HOURLY, "job": {"command": ["x"], "unique_key": "mine"}})
    leader.clock.now = FIRST
    await scheduler.run_due()
    assert jobs(leader) == [("pending", "mine")]


async def test_array_may_recur_and_does_not_overlap_either(leader: LocalLeader, scheduler: Scheduler) -> None:
    await scheduler.put("s", {**HOURLY, "job": {"command": ["x", "{array_index}"], "array": 3}})
    for n in range(2):
        leader.clock.now = FIRST + n * HOUR
        await scheduler.run_due()
    row = await scheduler.row("s")
    assert (row["runs"], row["skipped"], len(jobs(leader))) == (1, 1, 3)
    summary = leader.reader.array(row["last_job"])
    assert summary is not None and summary["unique_key"] == "schedule:s"


async def test_runs_missed_in_an_outage_are_coalesced_into_one(leader: LocalLeader, scheduler: Scheduler) -> None:
    await scheduler.put("catches", HOURLY)
    await scheduler.put("skips", {**HOURLY, "catch_up": False})
    leader.dispatcher.end_term()
    leader.clock.now = FIRST + 5 * HOUR + 120_000
    await leader.dispatcher.begin_term()
    assert await scheduler.run_due() == 1
    assert jobs(leader) == [("pending", "schedule:catches")]
    row = await scheduler.row("skips")
    assert (row["runs"], row["skipped"], row["next_due_at"]) == (0, 1, (FIRST + 6 * HOUR) / 1000)
    assert row["note"].startswith("missed by 5 h and not made up for")
    leader.clock.now = FIRST + 6 * HOUR + 59_000
    finish_all(leader)
    assert await scheduler.run_due() == 2, "late by less than a minute is not missed"


async def test_outage_that_ends_in_the_repeated_hour_makes_one_run(leader: LocalLeader, scheduler: Scheduler) -> None:
    leader.clock.now = ms("2027-10-31T00:20:00+00:00")
    await scheduler.put("s", {**HOURLY, "cron": "30 2 * * *", "timezone": "Europe/Berlin", "overlap": True})
    leader.clock.now = ms("2027-10-31T01:10:00+00:00")
    assert [await scheduler.run_due() for _ in range(3)] == [1, 0, 0]


@pytest.mark.parametrize(
    ("cron", "back_minutes", "next_run"),
    [
        ("* * * * *", 2, "2026-01-31T12:01"),
        ("* * * * *", 480, "2026-01-31T04:01"),
        ("0 * * * *", 30, "2026-01-31T13:00"),
        ("0 * * * *", 150, "2026-01-31T10:00"),
        ("0 12 * * *", 150, "2026-02-01T12:00"),
        ("0 12 * * *", 365 * 1_440 + 60, "2025-01-31T12:00"),
    ],
)
async def test_step_back_repeats_no_run_if_it_is_small_and_stops_none_if_it_is_large(
    leader: LocalLeader, scheduler: Scheduler, cron: str, back_minutes: int, next_run: str
) -> None:
    leader.clock.now = ms("2026-01-31T11:59:30+00:00")
    await scheduler.put("s", {**HOURLY, "cron": cron, "overlap": True})
    leader.clock.advance(31_000)
    assert await scheduler.run_due() == 1
    leader.clock.now -= back_minutes * 60_000
    assert await scheduler.run_due() == 0
    row = await scheduler.row("s")
    assert (row["next_due_at"] * 1000, row["runs"], row["skipped"]) == (ms(f"{next_run}+00:00"), 1, 0)
    leader.clock.now = ms(f"{next_run}+00:00")
    assert await scheduler.run_due() == 1


async def test_new_leader_with_an_earlier_clock_misses_no_first_run(leader: LocalLeader, scheduler: Scheduler) -> None:
    leader.clock.now = FIRST + 60_000
    await scheduler.put("s", HOURLY)
    leader.clock.now = FIRST - 60_000
    await Scheduler(leader.dispatcher).run_due()
    assert (await scheduler.row("s"))["next_due_at"] == FIRST / 1000


async def test_due_time_makes_one_job_though_two_leaders_run_it(leader: LocalLeader, scheduler: Scheduler) -> None:
    """The old leader proposed the run, and the new leader read the due time before that entry was applied."""
    await scheduler.put("s", {**HOURLY, "overlap": True})
    leader.clock.now = FIRST
    due = leader.reader.due_schedules(FIRST)
    await scheduler.run_due()
    (name, due_ms, body) = due[0]
    assert await Scheduler(leader.dispatcher)._run(name, due_ms, body, FIRST) == 0
    assert len(jobs(leader)) == 1


async def test_schedule_with_a_missing_kind_gets_a_note_and_stays_enabled(
    leader: LocalLeader, scheduler: Scheduler
) -> None:
    await scheduler.put("s", {"cron": "0 * * * *", "job": {"kind": "play"}})
    leader.dispatcher.kinds = Kinds({}, {})
    leader.clock.now = FIRST
    assert await scheduler.run_due() == 0
    row = await scheduler.row("s")
    assert "cannot be submitted: kind: there is no kind 'play'" in row["note"]
    leader.dispatcher.kinds = Kinds({"play": Kind(command=["play"])}, {})
    leader.clock.now = FIRST + HOUR
    assert await scheduler.run_due() == 1


# -- changing schedules ------------------------------------------------------------------------------------------------


async def test_replacing_only_the_job_keeps_the_next_due_time(leader: LocalLeader, scheduler: Scheduler) -> None:
    """Otherwise an hourly schedule that is updated every 50 minutes would never run."""
    await scheduler.put("s", HOURLY)
    leader.clock.now = FIRST + 5_000
    row = await scheduler.put("s", {**HOURLY, "job": {"command": ["other"]}})
    assert row["next_due_at"] == FIRST / 1000
    assert await scheduler.run_due() == 1
    row = await scheduler.put("s", {**HOURLY, "cron": "30 * * * *"})
    assert row["next_due_at"] == (FIRST + HOUR / 2) / 1000


async def test_schedule_can_be_disabled_enabled_and_dropped(leader: LocalLeader, scheduler: Scheduler) -> None:
    await scheduler.put("s", {**HOURLY, "enabled": False})
    leader.clock.now = FIRST + 2 * HOUR
    assert await scheduler.run_due() == 0
    row = await scheduler.put("s", HOURLY)
    assert row["next_due_at"] == (FIRST + 3 * HOUR) / 1000
    await scheduler.drop("s")
    leader.clock.now += 9 * HOUR
    assert await scheduler.run_due() == 0
    with pytest.raises(Refused) as refused:
        await scheduler.drop("s")
    assert (refused.value.status, refused.value.field) == (404, "name")


async def test_paused_schedule_keeps_its_definition_and_secrets(leader: LocalLeader, scheduler: Scheduler) -> None:
    body = {**HOURLY, "timezone": "Europe/Berlin", "job": {"command": ["true"], "env": {"A_TOKEN": "secret"}}}
    await scheduler.put("s", body)
    row = await scheduler.switch("s", enabled=False)
    assert (row["next_due_at"], row["schedule"]) == (None, {**body, "enabled": False})
    leader.clock.now = FIRST + 2 * HOUR
    assert await scheduler.run_due() == 0
    row = await scheduler.switch("s", enabled=True)
    assert (row["next_due_at"], row["schedule"]) == ((FIRST + 3 * HOUR) / 1000, {**body, "enabled": True})
    await scheduler.sync(from_file(a=HOURLY))
    for name, status in (("a", 409), ("nobody", 404)):
        with pytest.raises(Refused) as refused:
            await scheduler.switch(name, enabled=False)
        assert (refused.value.status, refused.value.field) == (status, "name")


async def test_schedule_reports_the_state_of_its_last_job(leader: LocalLeader, scheduler: Scheduler) -> None:
    assert (await scheduler.put("one", HOURLY))["last_state"] is None
    await scheduler.put("many", {**HOURLY, "job": {"command": ["x", "{array_index}"], "array": "1-2"}})
    leader.clock.now = FIRST
    await scheduler.run_due()
    assert [row["last_state"] for row in await scheduler.rows()] == ["running", "pending"]
    finish_all(leader)
    assert [row["last_state"] for row in await scheduler.rows()] == ["completed", "completed"]
    leader.apply(c.Prune(leader.clock.now, ("completed",), leader.clock.now + 1, -1, 100))
    assert (await scheduler.row("one"))["last_state"] is None, "the job was pruned"


async def test_number_of_schedules_is_limited(scheduler: Scheduler, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coordination.queue.tables.schedules.MAX_SCHEDULES", 2)
    for name in ("a", "b", "a"):
        await scheduler.put(name, HOURLY)
    with pytest.raises(Refused) as refused:
        await scheduler.put("c", HOURLY)
    assert refused.value.status == 409


# -- jobs.yaml -------------------------------------------------------------------------------------------------------


def from_file(**bodies: Any) -> dict[str, Schedule]:
    return {name: Schedule.model_validate(body) for name, body in bodies.items()}


async def test_sync_applies_the_schedules_of_jobs_yaml(leader: LocalLeader, scheduler: Scheduler) -> None:
    await scheduler.put("by-hand", HOURLY)
    await scheduler.sync(from_file(a=HOURLY, b=HOURLY))
    assert {row["name"]: row["origin"] for row in await scheduler.rows()} == {"a": FILE, "b": FILE, "by-hand": "api"}
    index = leader.state.applied_index
    await scheduler.sync(from_file(a=HOURLY, b=HOURLY))
    assert leader.state.applied_index == index, "an unchanged schedule writes no entry"
    leader.clock.now = FIRST + 5_000
    await scheduler.sync(from_file(a={**HOURLY, "overlap": True}))
    assert [row["name"] for row in await scheduler.rows()] == ["a", "by-hand"]
    assert await scheduler.run_due() == 2, "it was due while the leader changed, and still is"


async def test_schedule_from_jobs_yaml_cannot_be_changed_through_the_api(scheduler: Scheduler) -> None:
    await scheduler.sync(from_file(a=HOURLY))
    for order in (scheduler.put("a", HOURLY), scheduler.drop("a")):
        with pytest.raises(Refused, match=r"one of jobs\.yaml") as refused:
            await order
        assert refused.value.status == 409


async def test_jobs_yaml_overrides_an_api_schedule_of_the_same_name(scheduler: Scheduler) -> None:
    await scheduler.put("a", {**HOURLY, "cron": "5 5 * * *"})
    await scheduler.sync(from_file(a=HOURLY))
    row = await scheduler.row("a")
    assert (row["origin"], row["schedule"]["cron"], row["next_due_at"]) == (FILE, "0 * * * *", FIRST / 1000)


async def test_invalid_schedule_in_jobs_yaml_does_not_block_the_others(
    leader: LocalLeader, scheduler: Scheduler, caplog: pytest.LogCaptureFixture
) -> None:
    bad = {"cron": "0 * * * *", "job": {"kind": "nowhere"}}
    leader.dispatcher.kinds.schedules = from_file(a=bad, b=HOURLY)
    loop = SchedulerLoop(scheduler)
    await loop.run_once()
    leader.clock.now = FIRST
    await loop.run_once()
    assert (loop.errors, loop.stats) == (0, {"jobs_submitted": 1})
    assert "schedule a of jobs.yaml is skipped" in caplog.text
    assert [problem in caplog.text for problem in scheduler.problems] == [True]


def test_schedules_are_loaded_from_jobs_yaml(tmp_path: Path) -> None:
    path = tmp_path / "jobs.yaml"
    path.write_text("kinds: {}\nschedules:\n  nightly:\n    cron: '0 3 * * *'\n    job: {command: [x]}\n")
    assert Kinds.load(path, {}).schedules["nightly"].cron == "0 3 * * *"
    path.write_text("kinds: {}\nschedules:\n  nightly:\n    cron: '0 3 * *'\n    job: {command: [x]}\n")
    with pytest.raises(InvalidInput, match=r"jobs.yaml:4: schedules\.nightly\.cron: must have five fields"):
        Kinds.load(path, {})
    path.write_text("kinds: {}\nschedules:\n  nightly: {cron: @daily, job: {command: [x]}}\n")
    with pytest.raises(InvalidInput, match=r"jobs.yaml:3: is not YAML: .* written in quotes"):
        Kinds.load(path, {})


@pytest.mark.parametrize(
    ("word", "cron"),
    [
        ("@hourly", "0 * * * *"),
        ("@daily", "0 0 * * *"),
        ("@weekly", "0 0 * * 0"),
        ("@monthly", "0 0 1 * *"),
        (" @Yearly ", "0 0 1 1 *"),
    ],
)
def test_cron_aliases_are_expanded(word: str, cron: str) -> None:
    assert Schedule.model_validate({**HOURLY, "cron": word}).cron == cron


def test_unsupported_cron_alias_error_lists_the_supported_ones() -> None:
    with pytest.raises(ValueError, match="@hourly, @daily"):
        Schedule.model_validate({**HOURLY, "cron": "@reboot"})


# -- the loop --------------------------------------------------------------------------------------------------------


async def test_loop_syncs_the_file_once_per_term_and_runs_due_schedules(
    leader: LocalLeader, scheduler: Scheduler
) -> None:
    leader.dispatcher.kinds.schedules = from_file(a=HOURLY)
    loop = SchedulerLoop(scheduler)
    await loop.run_once()
    assert [row["name"] for row in await scheduler.rows()] == ["a"]
    leader.clock.now = FIRST
    await loop.run_once()
    assert loop.stats == {"jobs_submitted": 1}
    leader.dispatcher.end_term()
    await loop.run_once()
    assert loop.errors == 0, "a follower does nothing"
    await leader.dispatcher.begin_term()
    leader.apply(c.DropSchedule(leader.clock.now, "a", FILE))
    await loop.run_once()
    assert [row["name"] for row in await scheduler.rows()] == ["a"], "a new term reads the file again"


def test_schedule_body_is_stored_without_defaults() -> None:
    schedule = Schedule.model_validate({**HOURLY, "cron": "0  *   * * *"})
    assert json.loads(json.dumps(schedule.model_dump(mode="json", exclude_unset=True))) == HOURLY


async def test_idle_queue_is_not_reread_but_a_new_schedule_is_seen(
    leader: LocalLeader, scheduler: Scheduler, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, read = [], leader.dispatcher.read
    monkeypatch.setattr(leader.dispatcher, "read", lambda question: asked.append(question) or read(question))
    for _ in range(5):
        assert await scheduler.run_due() == 0
        await leader.dispatcher.maintenance.look()
    assert len(asked) == 2
    leader.apply(c.PutSchedule(leader.clock.now, "hourly", json.dumps(HOURLY), "api", FIRST))
    assert await scheduler.run_due() == 0
    leader.clock.now = FIRST  # time passes without an entry
    assert await scheduler.run_due() == 1
