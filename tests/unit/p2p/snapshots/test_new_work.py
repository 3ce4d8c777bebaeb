"""Which files of a snapshot are an attempt's new work."""

from __future__ import annotations

import os
import time

import pytest

from p2p.snapshots.new_work import MAX_UNPROVEN_ATTEMPTS
from p2p.snapshots.restored import Contents
from p2p.worker.snapshots.metrics import SnapshotMetrics
from p2p.worker.snapshots.resume_check.checks import ResumeChecks
from tests.unit.p2p.snapshots.attempt import START, Attempt

pytestmark = pytest.mark.system

NO_WORK, WORK = False, True
CHECKPOINTS = "../../checkpoints/"


@pytest.fixture
def job(tmp_path):
    return Attempt(tmp_path)


def work_of(job):
    """The attempt crashes."""
    job.end()
    snapshot = job.snapshots[-1].snapshot
    return bool(snapshot.saved_after_ms)


def append(job, name):
    for _ in range(5):
        job.write(name, b"%d\n" % job.now, "ab")
        job.run(10)


def save(job, name, *contents):
    for content in contents:
        job.write(name, content)
        job.run(10)


@pytest.mark.parametrize(
    "name", ["train.log", "tb/events.out.tfevents.1", "config.json", "model.yaml", "metrics.json", "notes.txt"]
)
def test_logs_and_configuration_are_no_work(job, name):
    save(job, name, b"x")
    assert work_of(job) == NO_WORK


@pytest.mark.parametrize("name", ["train.log", "nohup.out", "history", "metrics.csv", "loss.jsonl", "logs/a.csv"])
def test_growing_log_is_no_work(job, name):
    for _ in range(2):
        append(job, name)
        assert work_of(job) == NO_WORK
        job = job.next_attempt()


@pytest.mark.parametrize("name", ["answers.jsonl", "scores.csv", "games.pgn", "games.parquet", "games.db-wal", "rows"])
def test_appended_results_are_work(job, name):
    append(job, name)
    assert work_of(job) == WORK
    assert job.snapshots[-1].snapshot.saved_after_ms == (START + 40) * 1000 - job.job.started_ms


@pytest.mark.parametrize("name", ["answers.jsonl", "games.dat", "part-{}.parquet", "game-{}.json", "{}.png"])
def test_results_that_no_attempt_reads_are_work_in_every_attempt(job, name):
    saved_at = 0
    for number in range(MAX_UNPROVEN_ATTEMPTS + 2):
        append(job, name.format(number))
        assert work_of(job) == WORK
        assert job.job.resumption.continues_from == saved_at
        saved_at = (job.out / name.format(number)).stat().st_mtime
        job = job.next_attempt()
    append(job, "train.log")
    assert work_of(job) == NO_WORK


def test_results_that_are_read_and_continued_are_a_checkpoint(job):
    append(job, "answers.jsonl")
    job.end()
    after = job.next_attempt()
    (after.out / "answers.jsonl").read_bytes()
    append(after, "answers.jsonl")
    assert work_of(after) == WORK
    assert after.job.resumption.continues_from == START + 40


@pytest.mark.parametrize("contents", [[b"other\nrows\n"], [b"1\n", b"1\n2\n3\n"]], ids=["other rows", "the same rows"])
def test_results_that_start_over_are_no_work(job, contents):
    save(job, "answers.jsonl", b"1\n2\n")
    job.end()
    after = job.next_attempt()
    for content in contents:
        after.write("answers.jsonl", content)
        after.run(150)
    assert work_of(after) == NO_WORK
    assert not after.job.resumption.continues_from


def test_shards_that_start_over_do_not_continue_the_restored_ones(job):
    save(job, "part-0.parquet", b"a")
    job.end()
    after = job.next_attempt()
    save(after, "part-0.parquet", b"a")
    save(after, "part-1.parquet", b"b")
    after.end()
    assert not after.job.resumption.continues_from


def test_rows_after_a_checkpoint_do_not_change_the_time_of_the_work(job):
    save(job, "last.pt", b"x")
    append(job, "results.csv")
    assert work_of(job) == WORK
    assert job.snapshots[-1].snapshot.saved_after_ms == START * 1000 - job.job.started_ms


@pytest.mark.parametrize(("name", "reads"), [("train.log", True), ("results.csv", False), ("output.txt", False)])
def test_text_that_is_appended_beside_a_restored_checkpoint_is_no_work(job, name, reads):
    append(job, name)
    save(job, "last.pt", b"x")
    job.end()
    after = job.next_attempt()
    checks = ResumeChecks()
    checks.start(after.job, after.contents, after.store, SnapshotMetrics())
    checks.forget([after.job.key])
    after.new_work.close()  # it has seen the reads of the check, which on a node come first
    after.watch()
    after.restore(job.snapshots[-1])
    if reads:
        (after.out / name).read_bytes()
    append(after, name)
    assert work_of(after) == NO_WORK


@pytest.mark.parametrize("name", ["status.json", "metrics.json", "heartbeat", "summary.txt", "curve.png"])
def test_status_file_is_no_work_until_an_attempt_reads_it(job, name):
    save(job, name, b"1", b"2", b"3")
    assert work_of(job) == NO_WORK
    after = job.next_attempt()
    (after.out / name).read_bytes()
    save(after, name, b"4")
    assert work_of(after) == WORK


@pytest.mark.parametrize("name", ["last.pt", "checkpoint-5/model.safetensors", f"{CHECKPOINTS}x"])
def test_work_has_the_time_of_its_checkpoint(job, name):
    save(job, name, b"x")
    save(job, "train.log", b"y")
    assert work_of(job) == WORK
    assert job.snapshots[-1].snapshot.saved_after_ms == START * 1000 - job.job.started_ms


@pytest.mark.parametrize("name", ["vocab_head.ckpt", "config_search_state.pkl", "config.json", "results", "a.out"])
@pytest.mark.parametrize("resume_with", [None, "out/{}", "$PWD/**/{}", "out"])
def test_declared_checkpoint_is_work_under_any_name(tmp_path, name, resume_with):
    job = Attempt(tmp_path, resume_with=[resume_with.format(name)] if resume_with else [])
    save(job, name if resume_with else CHECKPOINTS + name, b"x")
    assert work_of(job) == WORK


def test_resume_with_declares_only_its_own_paths(tmp_path):
    job = Attempt(tmp_path, resume_with=["--resume", "out/**/*.ckpt"])
    save(job, "run/config.json", b"x")
    assert work_of(job) == NO_WORK


@pytest.mark.parametrize("name", ["model.pt", "wandb/run-1/files/model.pt"])
def test_model_is_work(job, name):
    save(job, "status.json", b"1", b"2")
    save(job, name, b"x")
    assert work_of(job) == WORK


@pytest.mark.parametrize("name", ["config.json", "results", "state.csv", "模型"])
@pytest.mark.parametrize("reads", [True, False], ids=["a checkpoint", "a status file"])
def test_file_of_any_name_is_work_if_it_is_saved_repeatedly_and_then_read(job, name, reads):
    save(job, name, b"1", b"2")
    assert work_of(job) == WORK
    after = job.next_attempt()
    if reads:
        (after.out / name).read_bytes()
    save(after, name, b"3", b"4")
    assert after.new_work.has_resumed() == reads
    assert work_of(after) == (WORK if reads else NO_WORK)


@pytest.mark.parametrize(
    "path",
    [CHECKPOINTS + "config.json", CHECKPOINTS + "train.log", CHECKPOINTS + "{}.log", "{}/status.json", "{}.json"],
)
def test_file_that_no_attempt_reads_earns_only_a_few_retries(job, path):
    for name in ("ant", "bee", "cat", "dog", "eel", "fox"):
        save(job, path.format(name), b"%s 1" % name.encode(), b"%s 2" % name.encode())
        work, job = work_of(job), job.next_attempt()
    assert work == NO_WORK


def test_work_outlasts_a_restart_of_the_node(job):
    save(job, "results.json", b"1", b"2")
    job.watch(is_adopted=True)
    job.run(30)
    assert work_of(job) == WORK


def test_restored_checkpoint_is_no_new_work_even_if_it_is_written_again(job):
    save(job, "last.pt", b"x")
    after = job.next_attempt()
    after.write("base.pt", b"uploaded")
    os.utime(after.out / "base.pt", (0, 0))
    after.job.started_ms = 60_000
    save(after, "last.pt", b"x")
    assert work_of(after) == NO_WORK


@pytest.mark.parametrize("is_uploaded", [False, True])
def test_save_before_the_recorded_start_is_work_unless_it_was_there_already(job, is_uploaded):
    """The runner notes the time after the process has started, and the file system's clock lags by a tick."""
    job.write("last.pt" if is_uploaded else "train.py", b"1")
    job.watcher.start_from(Contents())
    job.write("train.log" if is_uploaded else "last.pt", b"2")
    job.job.started_ms = time.time_ns() // 1_000_000 + 50
    assert work_of(job) == (NO_WORK if is_uploaded else WORK)
