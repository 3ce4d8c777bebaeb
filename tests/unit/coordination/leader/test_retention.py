"""Retention: which finished jobs and files the leader deletes, and when it warns first."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from config.settings import QueueSettings
from coordination.alerts import AlertBook
from coordination.events import EventBus
from coordination.leader import file_expiry, retention
from coordination.leader.file_expiry import FileExpiry
from coordination.leader.files.holders import FilesReport
from coordination.leader.files.reports import single_log_copies
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.kept_jobs import FETCHED, PIN, UNPIN
from coordination.queue.tables.snapshots import Snapshot
from coordination.space.amounts import Space, StoreSpace, store_space
from tests.unit.coordination.drive import DAY, new_job
from tests.unit.coordination.leader.test_new_leader import LocalLeader, leading


class Leader(LocalLeader):
    def run(self, id, size=0, *, ok=True, snapshot=False):
        """Runs a job that leaves `size` bytes on the node ``n``."""
        if "." not in id:
            self.apply(c.Submit(self.clock.now, (new_job(id, max_attempts=1),), "", ""))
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
        roots = tuple(f"{seq:064x}" for seq in range(10))
        self.dispatcher.files.report(
            FilesReport("n", "life", 1, roots, whole=True, space=StoreSpace(lacking=Space(size)))
        )

    async def mark(self, mark, *ids):
        return await self.dispatcher.retention.mark(ids, mark)

    async def prune(self, **limits):
        return await self.dispatcher.retention.prune(QueueSettings(**limits))

    async def expire(self, alive=("n",), **limits):
        return await FileExpiry(self.dispatcher, QueueSettings(**limits), 1).run(alive)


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


async def test_explicit_age_limit_warns_for_a_day_about_unfetched_outputs(leader):
    for id in ("seen", "unseen"):
        leader.run(id, 5)
    await leader.mark(FETCHED, "seen")
    leader.clock.advance(5 * DAY)
    assert await leader.prune(keep_finished_hours=48) == 1
    assert "is 48: unseen." in await leader.expire(keep_finished_hours=48)
    leader.clock.advance(DAY - 1)
    assert await leader.prune(keep_finished_hours=48) == 0
    leader.clock.advance(1)
    assert await leader.prune(keep_finished_hours=48) == 1
    assert await leader.expire(keep_finished_hours=48) is None


async def test_pressure_deletes_fetched_outputs_first_and_others_after_a_warning(leader):
    ids = ("pinned", "old", "newer", "seen")
    for id in ids:
        leader.run(id, 100, ok=id != "old", snapshot=id == "old")
    await leader.mark(PIN, "pinned")
    await leader.mark(FETCHED, "seen", "pinned")
    leader.lack(150)
    assert await leader.expire(alive=("n", "roomy")) is None
    assert leader.deleted(*ids) == []
    for _ in range(2):
        assert "on n: old." in await leader.expire()
        assert leader.deleted(*ids) == ["seen"]
    leader.clock.advance(15 * DAY)
    assert await leader.expire() is None
    await leader.prune()
    assert leader.known(*ids) == ["pinned", "old", "newer"]
    assert leader.deleted("pinned", "old", "newer") == ["old"]


async def test_warning_starts_again_after_the_pressure_has_ended(leader):
    leader.run("model", 100)
    leader.lack(50)
    await leader.expire()
    assert "files_expire_at" in leader.reader.retention.fields("model")
    leader.lack(0)
    assert await leader.expire() is None
    leader.clock.advance(2 * DAY)
    leader.lack(50)
    assert "model" in await leader.expire()
    assert leader.deleted("model") == []


@pytest.mark.parametrize(("room", "resource"), [(Space(3_000, 1 << 40), "space"), (Space(1 << 40, 60), "inodes")])
async def test_early_warning_keeps_its_day_through_a_gap_in_the_reports(leader, monkeypatch, room, resource):
    ids = [f"game{number}" for number in range(10)]
    for id in ids:
        leader.run(id, 100)
    space, stored = leader.dispatcher.files.space, Space(1_000, 20)
    leader.dispatcher.files.report(FilesReport("n", "life", 1, tuple(f"{seq:064x}" for seq in range(11)), whole=True))
    space["n"] = store_space(stored, room)
    monkeypatch.setattr(file_expiry, "REPORT_SECONDS", 660)
    expiry = FileExpiry(leader.dispatcher, QueueSettings(), 1)
    message = await expiry.run(["n"])
    assert resource in message and "will be used up in about 30 s" in message and "set keep" in message
    assert "will be used up" in expiry.shortage

    leader.clock.advance(DAY - 2)
    space["n"] = store_space(stored, Space(room.bytes, 0) if resource == "inodes" else Space(0, room.inodes))
    await expiry.run(["n"])
    assert leader.deleted(*ids) == []
    assert "jobs may fail or wait" in expiry.shortage
    full = space.pop("n")  # the node restarts
    leader.clock.advance(1)
    assert "game0" in await expiry.run(["n"])
    space["n"], freed = full, []
    leader.dispatcher.hooks.trimmed.append(lambda trimmed: freed.extend(trimmed.roots))
    leader.clock.advance(1)
    await FileExpiry(leader.dispatcher, QueueSettings(), 1).run(["n"])
    assert leader.deleted(*ids) == ["game0"]
    assert freed == [f"{leader.reader.job('game0')['number']:064x}"]


async def test_explicit_count_limit_warns_about_unfetched_outputs_and_reports_their_deletion(leader, caplog):
    for id in ("unseen", "seen", "pinned"):
        leader.run(id, 5)
    await leader.mark(FETCHED, "seen")
    await leader.mark(PIN, "pinned")
    leader.run("recent", 5)
    assert await leader.expire(keep_finished=5) is None
    leader.run("a")
    assert "(queue.keep_finished): unseen." in await leader.expire(keep_finished=5)
    assert await leader.prune(keep_finished=5) == 0
    for id in "bc":
        leader.run(id)
    leader.clock.advance(DAY)
    assert await leader.prune(keep_finished=5) == 2, "the warning began before the limit was reached"
    assert "never fetched: unseen" in caplog.text

    alerts = AlertBook(EventBus())
    expiry = FileExpiry(leader.dispatcher, QueueSettings(keep_finished=5), 1)
    expiry.report_deletions(alerts)
    leader.clock.advance(DAY - 1)
    expiry.report_deletions(alerts)
    [alert] = alerts.standing()
    assert alert["alert"] == "outputs_deleted" and "1 job" in alert["message"] and ": unseen." in alert["message"]
    leader.clock.advance(1)
    expiry.report_deletions(alerts)
    assert alerts.standing() == []


async def test_burst_of_jobs_does_not_delete_unfetched_outputs_before_a_day_of_warning(leader):
    for id, size in {"unseen": 5, "seen": 5, "a": 0, "b": 0, "c": 0}.items():
        leader.run(id, size)
    await leader.mark(FETCHED, "seen")
    await leader.prune(keep_finished=2)
    assert leader.known("unseen", "seen", *"abc") == ["unseen", "b", "c"]
    assert ": unseen." in await leader.expire(keep_finished=2)
    assert "files_expire_at" in leader.reader.retention.fields("unseen")
    leader.clock.advance(DAY - 1)
    assert ": unseen." in await leader.expire(keep_finished=2)
    assert await leader.prune(keep_finished=2) == 0
    leader.clock.advance(1)
    await leader.prune(keep_finished=2)
    assert leader.known("unseen", *"bc") == ["b", "c"]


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
        lambda leader: leader.expire(keep_finished_hours=720),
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


async def test_warning_about_space_is_withdrawn_without_a_pause(leader):
    leader.run("model", 5)
    expiry = FileExpiry(leader.dispatcher, QueueSettings(), 1)
    leader.lack(5)
    assert await expiry.run(["n"])
    leader.lack(0)
    assert expiry.pause_seconds() == 0
    assert await expiry.run(["n"]) is None


@pytest.mark.parametrize("limits", [{}, {"keep_finished_hours": 1}], ids=["space", "age"])
async def test_clock_that_steps_forward_does_not_shorten_a_warning(leader, limits):
    leader.run("model", 100)
    leader.lack(0 if limits else 50)

    async def is_kept():
        await leader.expire(**limits)
        await leader.prune(**limits)
        return bool(leader.known("model")) and not leader.deleted("model")

    assert await is_kept()
    leader.clock.now += 2 * DAY
    assert await is_kept()
    leader.clock.advance(DAY - 1)
    assert await is_kept()
    leader.clock.advance(1)
    assert not await is_kept()


async def test_warning_from_a_clock_that_was_ahead_starts_again(leader):
    leader.run("model", 100)
    leader.lack(50)
    leader.clock.now += 400 * DAY
    await leader.expire()
    leader.clock.now -= 400 * DAY
    await leader.expire()
    leader.clock.advance(DAY - 1)
    await leader.expire()
    assert leader.deleted("model") == []
    leader.clock.advance(1)
    await leader.expire()
    assert leader.deleted("model") == ["model"]


async def test_one_calm_run_after_a_long_pause_withdraws_no_warning(leader, monkeypatch):
    monkeypatch.setattr(file_expiry, "REPORT_SECONDS", 660)
    leader.run("model", 100)
    expiry = FileExpiry(leader.dispatcher, QueueSettings(), 1)
    leader.lack(50)
    assert await expiry.run(["n"])
    leader.lack(0)
    leader.clock.advance(retention.HOUR_MS)
    assert await expiry.run(["n"])
    leader.clock.advance(660_000)
    assert await expiry.run(["n"]) is None


async def test_state_of_a_loop_is_not_growth(leader):
    roots = tuple(f"{number:064x}" for number in range(5))
    for root in roots:
        leader.apply(c.PutFiles(leader.clock.now, "loops/main", root, 50, 1, "loop", (), 0, 5))
    space = store_space(Space(250), Space(750, 1 << 40))
    leader.dispatcher.files.report(FilesReport("n", "life", 1, roots, whole=True, space=space))
    expiry = FileExpiry(leader.dispatcher, QueueSettings(), 1)
    await expiry.run(["n"])
    assert expiry.shortage is None


@pytest.mark.parametrize("step", [3 * DAY, -3 * DAY], ids=["ahead", "behind"])
async def test_clock_that_is_wrong_for_a_while_does_not_lengthen_a_warning(leader, step):
    leader.run("model", 100)
    leader.lack(50)
    await leader.expire()
    leader.clock.advance(DAY // 2)
    for change in (step, -step):
        leader.clock.now += change
        await leader.expire()
    assert leader.deleted("model") == []
    leader.clock.advance(DAY // 2)
    await leader.expire()
    assert leader.deleted("model") == ["model"]


async def test_warning_continues_while_the_node_that_needs_space_is_away(leader):
    leader.run("model", 100)
    leader.lack(50)
    await leader.expire()
    leader.dispatcher.files.away = {"n"}
    assert "model" in await leader.expire(alive=["head"])
    leader.dispatcher.files.forget("n")
    assert await leader.expire(alive=["head"]) is None
