"""The warning about an attempt that did not resume, from the worker to the job's record and its notification."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from coordination.errors import Refused
from coordination.queue import commands as c
from coordination.reads import resume_warnings
from p2p.cli import follow
from tests.unit.coordination.drive import dump
from tests.unit.coordination.leader.test_new_leader import leading
from tests.unit.p2p.features.notifications.test_job_notifications import Leader

STEPS = "its epoch went back from 7 to 1"


@pytest.fixture
async def leader(tmp_path):
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


def unread(id, attempt=2):
    return c.ResumeCheck(id, attempt, False, "'out/best.pt'", "", attempt - 1, "out/last.pt")


def warnings(leader, id):
    return (leader.reader.job(id) or leader.reader.array(id))["warnings"]


async def retried(leader, **fields):
    id = await leader.submit("fail", max_attempts=9, **fields)
    for member in [f"{id}.{n}" for n in range(1, 6)] if "array" in fields else [id]:
        leader.run(member, ok=False)
        leader.run(member, ok=False)
    return id


async def test_warning_outlasts_later_attempts_and_notifies_once(leader):
    id = await retried(leader)
    await leader.dispatcher.reports.keep_resume_checks([unread(id)])
    leader.run(id)
    await leader.dispatcher.reports.keep_resume_checks([unread(id, 3), unread(id), unread(id, 4), unread("unknown")])
    assert warnings(leader, id) == [
        "attempt 2 did not resume: it wrote 'out/best.pt' without reading any restored checkpoint. Neither did "
        "attempt 3. If the program has an option to resume, submit it with that option, as in --resume-with "
        "'--resume out/last.pt' (the name --resume is only an example). To get the earlier files: "
        f"p2pctl fetch --attempt 1 {id}"
    ]
    (sent,) = leader.notifications(id)
    assert sent["message"].startswith(f"Job {id} of ann has a warning: attempt 2 did not resume: it wrote")
    leader.prune()
    assert not dump(leader.state)["resume_checks"]


@pytest.mark.parametrize("order", [1, -1])
async def test_one_member_that_reads_is_enough_unless_the_steps_start_again(leader, order):
    id = await retried(leader)
    read = unread(id)._replace(has_read=True, saved="")
    for check in [unread(id), read][::order]:
        await leader.dispatcher.reports.keep_resume_checks([check])
    assert warnings(leader, id) == []
    await leader.dispatcher.reports.keep_resume_checks([read._replace(steps=STEPS)])
    assert f"{STEPS}, although it read a restored checkpoint" in warnings(leader, id)[0]


async def test_array_has_one_warning_and_one_notification(leader):
    id = await retried(leader, array="1-5")
    await leader.dispatcher.reports.keep_resume_checks([unread(f"{id}.{n}") for n in range(1, 6)])
    first, others = warnings(leader, id)
    assert first.startswith(f"{id}.1: attempt 2 did not resume")
    assert others == f"other runs did not resume either: {id}.2, {id}.3, {id}.4, and 1 more"
    assert leader.events(id) == ["warning"]
    said = []
    notice = follow.WarningNotice(said.append)
    for _ in range(2):
        notice.update(leader.reader.array(id))
    assert said == [f"warning: {first}"]


async def test_invalid_report_is_rejected(leader):
    with pytest.raises(Refused, match="attempt numbers"):
        await leader.dispatcher.reports.keep_resume_checks([unread("a")._replace(attempt=1 << 63)])


def test_wait_also_looks_at_the_jobs_that_it_waits_for_later(monkeypatch):
    monkeypatch.setattr(follow, "LOOK_SECONDS", 0)
    states, seen = {"/jobs/b": "completed", "/jobs/c": "running"}, []
    client = SimpleNamespace(get=lambda path: {"id": path[-1], "state": states[path]})
    later = follow.LaterJobs(client, "abc", lambda record: seen.append(record["id"]))
    for _ in range(3):
        later.look("a")
    assert seen == ["b", "c", "c"]


@pytest.mark.parametrize(("got", "advice"), [(True, "It got the arguments"), (False, "path, such as 'out/last.pt'")])
def test_job_with_resume_with_gets_other_advice(got, advice):
    assert advice in resume_warnings.text([unread("a")._replace(got_arguments=got)])
