"""The leader, the queue and clients decide by the codes and fields of warnings, whatever their wording."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import pytest

from coordination import job_warnings
from coordination.job_warnings import CATALOGUE, JobWarning, WarningKind
from coordination.jobs import error_text, outcome
from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from coordination.reads.reader import QueueReader
from coordination.reads.retry_facts import details_of
from p2p.cli.follow import WarningNotice
from tests.unit.coordination.drive import T0, Queue, dump, new_job
from tests.unit.coordination.leader.harness import LeaderWithWorkers

PUBLISHING = {
    "spec": json.dumps({"command": ["true"], "publish": "m", "publisher": {"user": "", "only_own": False}}).encode(),
    "requires": '{"cpus":1.0,"features":["publish_outputs"]}',
}
OUTPUTS = Outputs("a" * 64, 1, 1).packed()
DROPPED = job_warnings.SOME_OUTPUTS_DROPPED("'a' cannot be read", paths=["a"])


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LeaderWithWorkers]:
    with closing(LeaderWithWorkers(str(tmp_path / "state.db"))) as leader:
        await leader.dispatcher.begin_term()
        yield leader


def result(job: str, worker: str, failure: str | None, *warnings: JobWarning) -> c.AttemptDone:
    error = error_text.joined([failure, *job_warnings.messages(warnings)])
    done = c.AttemptDone(job, 1, worker, failure is None, None, error, int(bool(failure)), True, 1, "exit")
    return done._replace(outputs=OUTPUTS, details=details_of(failure or "", list(warnings)))


async def report(leader: LeaderWithWorkers, done: c.AttemptDone) -> Any:
    await leader.dispatcher.results.finish((done,))
    return leader.reader.job(done.id)


async def decisions(leader: LeaderWithWorkers, name: str, warning: JobWarning) -> list[Any]:
    """What follows from the warning for a job that publishes, one that fails, one that is cancelled, and a gang."""
    ids = publishes, fails, cancelled, gang = [f"{name}{n}" for n in range(4)]
    leader.submit(publishes, **PUBLISHING)
    leader.submit(gang, requires='{"cpus":1.0,"nodes":2}')
    for job in (publishes, fails, cancelled):
        leader.give(job, "n1")
    leader.give(gang, "n1", "n2")
    leader.apply(c.Cancel(leader.clock.now, (cancelled,), "by hand"))
    await report(leader, result(publishes, "n1", None, warning))
    await report(leader, result(fails, "n1", "exit code 1: x\nKeyError: 7", warning))
    await report(leader, result(cancelled, "n1", "cancelled", warning))
    await report(leader, result(gang, "n2", None, warning))
    await report(leader, result(gang, "n1", None))
    found = []
    for record in map(leader.reader.job, ids):
        printed: list[str] = []
        WarningNotice(printed.append).update(record)
        coded = [(details["code"], details["fields"]) for details in outcome.warning_details(record)]
        facts = [record.get(key) for key in ("state", "reason", "placement_hints", "failure")]
        found.append([*facts, "published" in record, coded, len(printed), len(outcome.not_resumed_lines(record))])
    return found


@pytest.mark.parametrize("kind", CATALOGUE.values(), ids=CATALOGUE)
async def test_rewording_a_message_changes_no_decision(leader: LeaderWithWorkers, kind: WarningKind) -> None:
    warning = kind("some text", node_lacks_indexes=False)
    reworded = warning | {"message": "ganz andere Worte"}
    assert await decisions(leader, "a", warning) == await decisions(leader, "b", reworded)


async def test_codes_have_their_effects_without_their_prefixes(leader: LeaderWithWorkers) -> None:
    async def effects(kind: WarningKind) -> list[Any]:
        return await decisions(leader, kind.code, kind("") | {"message": "ganz andere Worte"})

    publishes, _, cancelled, gang = await effects(job_warnings.OUTPUT_ABSENT)
    assert (publishes[:2], cancelled[5]) == (["failed", "not_published"], [])
    assert gang[5] == [("output_absent", {"rank": 1, "attempt": 1})]
    publishes, fails, _, _ = await effects(job_warnings.UNPARSED_UUID)
    assert (publishes[0], fails[1]) == ("completed", "retry: gpu_uuids")
    assert (await effects(job_warnings.FILES_NOT_KEPT))[2][5] == [("files_not_kept", {})]


async def test_output_that_imitates_a_warning_is_part_of_the_failure(leader: LeaderWithWorkers) -> None:
    failure = f"exit code 1: x; {job_warnings.UNPARSED_UUID.prefix}y; {DROPPED['message']}"
    leader.give("a", "n1")
    record = await report(leader, result("a", "n1", failure))
    assert (record["reason"], record["warnings"], outcome.cause(record)) == ("retry: exit", [], failure)


async def test_codes_do_not_outlive_their_error(leader: LeaderWithWorkers) -> None:
    leader.give("a", "n1")
    await report(leader, result("a", "n1", "exit code 1", DROPPED))
    leader.give("a", "n2")
    leader.apply(c.Expire(T0, (c.Lapse("a", 2, "lease_lapsed", "n2", may_have_started=True),)))
    leader.give("a", "n2")
    leader.end("a", "n2", ok=False)
    assert leader.reader.job("a")["warning_details"] == []
    leader.apply(c.Cancel(leader.clock.now, ("a",), "by hand"))
    leader.apply(c.Prune(leader.clock.now, ("cancelled",), leader.clock.now + 1_000, -1, 10))
    assert dump(leader.state)["warnings"] == []


async def test_passwords_are_masked_in_fields(leader: LeaderWithWorkers) -> None:
    url = "https://ann:hunter2@host/x"
    leader.give("a", "n1")
    record = await report(leader, result("a", "n1", f"ImportError: {url}", job_warnings.INPUTS(url, paths=[url])))
    assert "hunter2" not in repr(dump(leader.state)) and record["failure"].endswith("host/x")


def test_warnings_that_were_stored_without_codes_are_found(tmp_path: Path) -> None:
    queue = Queue(path := str(tmp_path / "state.db"))
    queue.submit(new_job("a"))
    queue.apply(c.Claim(T0, "n1", (c.Pick(1, None),)))
    queue.apply(c.Finish(T0, (result("a", "n1", None, DROPPED)._replace(details=None),)))
    queue.state.close()
    with closing(apsw.Connection(path)) as db:
        db.execute("DROP TABLE warnings")
    with closing(QueueState(path)), closing(QueueReader(path)) as reader:
        assert reader.job("a")["warning_details"] == [DROPPED | {"fields": {}}]


async def test_record_names_the_rule_that_failed_the_job(leader: LeaderWithWorkers) -> None:
    leader.give("a", "n1")
    done = result("a", "n1", "killed", DROPPED)._replace(cause="memory_limit", started_ms=leader.clock.now)
    record = await report(leader, done)
    (ending,) = record["not_retried"]
    assert (ending["code"], ending["fields"]) == ("not_retried", {"rule": "no_chance"})
    assert (outcome.cause(record), record["warning_details"]) == (f"killed ({ending['message']})", [DROPPED])


async def test_follower_prints_what_a_restore_left_out_once_for_each_attempt(leader: LeaderWithWorkers) -> None:
    printed: list[str] = []
    notice = WarningNotice(printed.append)
    for attempt in (1, 2):
        warning = job_warnings.FILES_LEFT_OUT("without 'b'", paths=["b"], attempt=attempt)
        leader.give("a", "n1")
        await leader.dispatcher.reports.note_resume("a", attempt, [], warning["message"], [warning])
        notice.update(running := leader.reader.job("a"))
        assert running["warning_details"] == [warning]
        notice.update(await report(leader, result("a", "n1", "exit code 1", warning)._replace(attempt=attempt)))
        assert printed == [f"warning: a: {warning['message']}"] * attempt


async def test_large_gang_keeps_its_codes_when_its_last_member_has_no_warning(leader) -> None:
    workers = [f"n{rank}" for rank in range(23)]
    leader.submit("g", requires='{"cpus":1.0,"nodes":23}')
    leader.give("g", *workers)
    for worker in workers[:-1]:
        await report(leader, result("g", worker, None, job_warnings.FILES_LEFT_OUT("without it", paths=["it"])))
    record = await report(leader, result("g", workers[-1], None))
    assert {warning["code"] for warning in record["warning_details"]} == {"files_left_out", "more_members"}


async def test_advice_to_fetch_a_best_model_says_that_its_snapshot_was_dropped(leader) -> None:
    for attempt in range(1, 7):
        leader.give("a", "n1")
        snapshot = Snapshot(Outputs(f"{attempt:064}", 1, 1), resumes=True).packed()
        leader.apply(c.KeepSnapshots(T0, (c.JobSnapshot("a", attempt, T0, (snapshot,)),), by_attempt=True))
        if attempt < 6:
            leader.apply(c.Release(T0, ("a",), "again"))
    done = result("a", "n1", None, job_warnings.BEST_REPLACED("fetch it", earlier_attempt=1))._replace(attempt=6)
    assert "has since been dropped" in (await report(leader, done))["warnings"][0]
