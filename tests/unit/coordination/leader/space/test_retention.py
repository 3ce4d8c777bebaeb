"""Retention: which finished jobs and files the leader deletes, and whose jobs it holds when the disks are full."""

from __future__ import annotations

import json
from unittest.mock import Mock

import pytest

from config.settings import QueueSettings
from coordination.errors import Refused
from coordination.leader.files.holders import FilesReport
from coordination.leader.files.reports import single_log_copies
from coordination.leader.space import file_expiry, retention
from coordination.leader.space.file_expiry import FileExpiry
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.kept_jobs import FETCHED, PIN, UNPIN
from coordination.queue.tables.snapshots import Snapshot
from coordination.space.amounts import Space, store_space
from tests.unit.coordination.drive import DAY, new_job
from tests.unit.coordination.leader.test_new_leader import LocalLeader, leading


class Leader(LocalLeader):
    def run(self, id, size=0, *, ok=True, snapshot=False, user=""):
        """Runs a job that leaves `size` bytes on the node ``n``."""
        if "." not in id:
            spec = json.dumps({"command": ["true"], "user": user}).encode()
            self.apply(c.Submit(self.clock.now, (new_job(id, max_attempts=1, spec=spec),), "", ""))
        seq = self.reader.job(id)["number"]
        tree = Outputs(f"{seq:064x}", size, 1)
        self.apply(c.Claim(self.clock.now, "n", (c.Pick(seq, None),)))
        if snapshot:
            item = c.JobSnapshot(id, 1, self.clock.now, (Snapshot(tree).packed(),))
            self.apply(c.KeepSnapshots(self.clock.now, (item,)))
        outputs = tree.packed() if size and not snapshot else None
        done = c.AttemptDone(id, 1, "n", ok, None, None, int(not ok), False, 1, "exit", outputs=outputs)
        self.apply(c.Finish(self.clock.now, (done,)))
        self.dispatcher.files.note_copy(tree.root, "n")
        self.clock.advance(1)

    def known(self, *ids):
        return [id for id in ids if self.reader.job(id) is not None]

    def deleted(self, *ids):
        return [id for id in ids if "files_deleted" in self.reader.job(id)]

    def lack(self, size):
        """The node has room for 1,000 bytes, and wants 100 of them free."""
        roots, space = tuple(f"{seq:064x}" for seq in range(10)), store_space(Space(900 + size), Space(100 - size, 999))
        self.dispatcher.files.report(FilesReport("n", "life", 1, roots, whole=True, space=space))

    async def post(self, user, **job):
        bodies = [{"command": ["true"], **job}]
        return (await self.dispatcher.submitter.submit(bodies, batch=False, key="", digest="", user=user))["ids"][0]

    async def mark(self, mark, *ids):
        return await self.dispatcher.retention.mark(ids, mark)

    async def prune(self, **limits):
        return await self.dispatcher.retention.prune(QueueSettings(**limits))

    async def expire(self, alive=("n",)):
        return await FileExpiry(self.dispatcher, 1).run(alive)


@pytest.fixture
async def leader(tmp_path, monkeypatch):
    monkeypatch.setattr(file_expiry, "REPORT_SECONDS", 0)
    async with leading(Leader(str(tmp_path / "queue.db"))) as leader:
        yield leader


async def test_default_age_limit_spares_results_and_pins(leader):
    leader.apply(c.Submit(leader.clock.now, (new_job("array", array="1-1"), new_job("held", array="1-1")), "", ""))
    for id, size in {"array.1": 5, "held.1": 0, "model": 5, "short": 0}.items():
        leader.run(id, size)
    leader.run("crashed", 5, ok=False, snapshot=True)
    assert await leader.mark(PIN, "held", "typo") == ["held"]
    leader.clock.advance(21 * DAY)
    assert await leader.prune() == 1
    assert leader.known("short") == []
    assert leader.reader.array("array") is not None
    await leader.mark(UNPIN, "held")
    assert await leader.prune() == 1
    assert leader.reader.array("held") is None


async def test_only_an_explicit_count_limit_deletes_results(leader, monkeypatch):
    monkeypatch.setattr(retention, "DEFAULT_COUNT", 2)
    for id, size in {"model": 5, "a": 0, "b": 0, "c": 0}.items():
        leader.run(id, size)
    await leader.mark(FETCHED, "model")
    await leader.prune()
    assert leader.known("model", *"abc") == ["model", "b", "c"]
    await leader.prune(keep_finished=2)
    assert leader.known("model", *"abc") == ["b", "c"]


async def test_spared_jobs_are_not_read_in_every_pass(leader, monkeypatch):
    monkeypatch.setattr(retention, "PAGE", 2)
    for n in range(10):
        leader.run(f"model{n}", 5)
    leader.clock.advance(21 * DAY)
    await leader.prune()
    reads = []
    leader.before_reading = lambda: reads.append(1)
    await leader.prune()
    assert len(reads) == 2


async def test_purge_skips_pinned_jobs(leader):
    for id in "ab":
        leader.run(id, ok=False)
    await leader.mark(PIN, "a")
    assert await leader.dispatcher.operator.purge(("failed",), older_than_ms=0) == 1
    assert leader.reader.retention.pinned_failures(leader.clock.now) == 1


async def test_explicit_age_limit_deletes_unfetched_results_at_the_time_in_their_record(leader):
    leader.run("unseen", 5)
    assert await leader.prune(keep_finished_hours=48) == 0
    record = await leader.operations().job("unseen")
    assert record["files_expire_at"] == record["finished_at"] + 48 * 3600
    leader.clock.advance(2 * DAY)
    assert await leader.prune(keep_finished_hours=48) == 1


async def test_count_limit_spares_unfetched_results(leader):
    for id, size in {"unseen": 5, "seen": 5, "a": 0, "b": 0, "c": 0}.items():
        leader.run(id, size)
    await leader.mark(FETCHED, "seen")
    leader.clock.advance(10 * DAY)
    await leader.prune(keep_finished=2)
    assert leader.known("unseen", "seen", *"abc") == ["unseen", "b", "c"]


async def test_only_fetched_results_are_deleted_for_space(leader):
    ids = ("pinned", "crashed", "unseen", "seen")
    for id in ids:
        leader.run(id, 50, ok=id != "crashed", snapshot=id == "crashed")
    await leader.mark(PIN, "pinned")
    await leader.mark(FETCHED, "seen", "pinned")
    await leader.mark("warn", "unseen")  # as a leader of 0.6.0 does
    leader.lack(200)
    await leader.expire(alive=("n", "roomy"))
    assert leader.deleted(*ids) == []
    freed = []
    leader.dispatcher.hooks.trimmed.append(lambda trimmed: freed.extend(trimmed.roots))
    for _ in range(3):
        await leader.expire()
        assert leader.deleted(*ids) == ["seen"]
        leader.clock.advance(2 * DAY)
    assert freed == [f"{leader.reader.job('seen')['number']:064x}"]


async def test_warnings_of_an_earlier_release_replay_as_before(leader):
    leader.run("model", 5)
    for mark, warned_ms in (("warn", leader.clock.now), ("unwarn", None), ("warn", leader.clock.now), (PIN, None)):
        assert await leader.mark(mark, "model") == ["model"]
        assert leader.reader.query("SELECT warned_ms FROM kept_jobs", ()) == [(warned_ms,)]


async def test_largest_user_is_rejected_with_a_remedy_until_there_is_room(leader):
    for id, size, user in (("small", 100, "ann"), ("large", 500, "ann"), ("thesis", 320, "bob")):
        leader.run(id, size, user=user)
    leader.lack(20)
    assert "no new jobs start for ann" in await leader.expire()
    remedy = r"ann take 600 B. The largest are large \(500 B\), small \(100 B\).*: p2pctl jobs rm large small$"
    with pytest.raises(Refused, match=remedy) as refused:
        await leader.post("ann")
    assert refused.value.status == 507
    await leader.post("bob")
    await leader.mark(FETCHED, "small")
    await leader.expire()
    await leader.post("ann")


async def test_remedy_names_a_finished_array_and_no_pinned_job(leader):
    leader.apply(c.Submit(leader.clock.now, (new_job("done", array="1-2"), new_job("open", array="1-2")), "", ""))
    for id, size in {"done.1": 100, "done.2": 100, "open.1": 150, "pinned": 600}.items():
        leader.run(id, size)
    await leader.mark(PIN, "pinned")
    leader.lack(50)
    await leader.expire()
    with pytest.raises(Refused, match=r"p2pctl jobs rm done open.1$"):
        await leader.post(None)


async def test_hold_outlasts_an_outage_and_a_change_of_leader(leader):
    leader.run("model", 950, user="ann")
    leader.lack(50)
    await leader.expire()
    leader.dispatcher.files.away = {"n"}  # it is back, which the survey of copies has yet to notice
    await leader.expire()
    await leader.dispatcher.begin_term()
    await leader.expire()
    with pytest.raises(Refused):
        await leader.post("ann")
    leader.lack(0)
    await leader.expire()
    await leader.dispatcher.begin_term()
    await leader.post("ann")


async def test_fetch_of_one_part_before_a_retry_does_not_count(leader):
    leader.run("model", 5, ok=False)
    record_part = leader.dispatcher.retention.record_part
    assert await record_part(["model", "typo"], "outputs") == ["model"]
    await record_part(["model"], "outputs")
    assert "fetched_at" not in leader.reader.retention.fields("model")
    leader.clock.advance(1)
    leader.apply(c.Retry(leader.clock.now, "model"))
    leader.apply(c.Claim(leader.clock.now, "n", (c.Pick(leader.reader.job("model")["number"], None),)))
    leader.apply(c.Finish(leader.clock.now, (c.AttemptDone("model", 2, "n", True, None, None, 0, False, 1, "exit"),)))
    await record_part(["model"], "checkpoints")
    assert "fetched_at" not in leader.reader.retention.fields("model")
    await record_part(["model"], "outputs")
    assert "fetched_at" in leader.reader.retention.fields("model")


async def test_logs_of_a_short_job_that_stay_on_one_node_give_a_warning(leader):
    leader.run("short")
    root, files = "f" * 64, leader.dispatcher.files
    leader.apply(c.KeepLogs(leader.clock.now, (c.AttemptLog("short", 1, 0, 5, leader.clock.now, True),), "n", root))
    files.report(FilesReport("n", "life", 1, (root,), whole=True))
    files.note_survey({}, {root}, {})

    async def warnings():
        return await single_log_copies(leader.dispatcher, leader.reader.job("short"), leader.clock.now)

    assert await warnings() == [], "the second node's report may still arrive"
    leader.clock.advance(60_000)
    assert "its logs are only on n" in (await warnings())[0]["message"]
    files.report(FilesReport("other", "life", 1, (root,), whole=True))
    assert await warnings() == []


async def test_pruning_reaches_the_end_of_a_history_that_takes_over_an_hour(leader, monkeypatch):
    monkeypatch.setattr(retention, "PAGE", 2)
    monkeypatch.setattr(retention, "MOST_SPARED", 2)
    for n in range(8):
        leader.run(f"model{n}", 5)
    leader.run("short")
    leader.clock.advance(21 * DAY)
    for _ in range(5):
        await leader.prune()
        leader.clock.advance(retention.HOUR_MS // 2)
    assert leader.known("short") == []


@pytest.mark.parametrize(
    "periodic",
    [
        lambda leader: leader.expire(),
        lambda leader: leader.dispatcher.ask(lambda reader: reader.files.live_trees()),
        lambda leader: leader.dispatcher.ask(lambda reader: reader.files.wanted_page("", 2)),
    ],
    ids=["expiry", "live snapshots", "page of trees"],
)
async def test_periodic_reads_do_not_grow_with_finished_jobs(leader, periodic):
    async def steps_after(numbers):
        for n in numbers:
            leader.run(f"model{n}", 5, ok=n % 3 > 0, snapshot=n % 3 < 2)
        await periodic(leader)  # prepares the statements, and lets the leader handle its events
        step = Mock(return_value=False)
        leader.reader._db.set_progress_handler(step, 1)
        await periodic(leader)
        return step.call_count

    assert 0 < await steps_after(range(12)) == await steps_after(range(12, 48))


async def test_state_of_a_loop_is_not_growth(leader):
    roots = tuple(f"{number:064x}" for number in range(5))
    for root in roots:
        leader.apply(c.PutFiles(leader.clock.now, "loops/main", root, 50, 1, "loop", (), 0, 5))
    space = store_space(Space(250), Space(750, 1 << 40))
    leader.dispatcher.files.report(FilesReport("n", "life", 1, roots, whole=True, space=space))
    assert await leader.expire() is None
