"""Whether a program has read its restored checkpoints, judged on real files."""

from __future__ import annotations

import math
import mmap
import os
import shutil
import sqlite3
from contextlib import closing, nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from p2p.features.experiments.metric_watch import MetricWatch
from p2p.job_folder.folder_scan import open_quietly
from p2p.snapshots.first_access import FirstAccess
from p2p.snapshots.restored import Contents
from p2p.transfer.tree import Entry
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.snapshots.resume_check import checks, restored, roles
from p2p.worker.snapshots.resume_check.checks import ResumeChecks
from p2p.worker.to_leader.resume_reports import ResumeReports

RESUMED, UNDECIDED, RESTARTED, UNKNOWN = (True, False), (False, False), (False, True), (None, False)


class Attempt:
    """A second attempt, in whose ``out`` the given files are restored, oldest first."""

    def __init__(self, folder, *paths, uploaded=(), **description):
        description |= {"output_paths": ["out"], "working_dir": "tree", "snapshots": [{"attempt": 1}]}
        self.job = LocalJob(id="a", attempt=2, spec=ClaimedSpec(description), directory=str(folder))
        self.out, self.checks, contents = self.job.work / "out", ResumeChecks(), Contents()
        for n, path in enumerate(paths, 1):
            if not (self.out / path).exists():
                self.write(path, "7\n")
            os.utime(self.out / path, (n, n))
            size = (self.out / path).stat().st_size
            contents.add(Entry(b"declared/out/" + path.encode(), 0o100644, size, b"digest"), n * 10**9)
        tree = SimpleNamespace(entries=[Entry(path.encode(), 0o100644, 2, b"digest") for path in uploaded])
        self.checks.start(
            self.job, contents, SimpleNamespace(using=lambda root: nullcontext(tree)), MetricWatch(None, None, 1)
        )
        self.job.phase, self.job.started_ms = Phase.RUNNING, 1

    def write(self, path, text="1\n"):
        (self.out / path).parent.mkdir(parents=True, exist_ok=True)
        (self.out / path).write_text(text)

    def do(self, steps):
        for step in steps.split(", "):
            verb, _, path = step.partition(" ")
            getattr(self, verb)(*path.split())

    def read(self, path):
        (self.out / path).read_bytes()

    def replace(self, path):
        self.write("draft")
        self.move("draft", path)

    def move(self, path, target):
        (self.out / path).replace(self.out / target)

    def delete(self, path):
        shutil.rmtree(self.out / path) if (self.out / path).is_dir() else (self.out / path).unlink()

    def append(self, path):
        with (self.out / path).open("a") as file:
            file.write("8\n")

    def touch(self, path):
        (self.out / path).touch()

    def map(self, path):
        with (self.out / path).open("rb") as file:
            self.mapped = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)

    def snapshot(self, path):
        with open_quietly(bytes(self.out / path)) as handle:
            os.read(handle, 10)

    def restart(self):
        self.checks.forget([self.job.key])
        self.checks = ResumeChecks()
        self.job.resumption.has_read_restored, self.job.resumption.replaced_unread = None, False

    def look(self):
        self.checks.update(self.job)
        return self.job.resumption.has_read_restored, self.job.resumption.replaced_unread


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.setattr(checks, "CPU_SHARE", math.inf)
    started = []
    yield lambda *paths, **fields: started.append(Attempt(tmp_path, *paths, **fields)) or started[-1]
    for attempt in started:
        attempt.checks.forget([attempt.job.key])


@pytest.fixture
def atime(tmp_path):
    if os.statvfs(tmp_path).f_flag & os.ST_NOATIME:
        pytest.skip("the file system records no access times")


@pytest.mark.parametrize(
    ("files", "steps", "expected"),
    [
        ("last.txt best.txt", "write last.txt", RESTARTED),
        ("last.pt", "read last.pt, write last.pt", RESUMED),
        ("last.pt", "read last.pt, replace last.pt", RESUMED),
        ("last.pt", "replace last.pt, read last.pt", RESTARTED),
        ("last.pt", "write last.pt, read last.pt", RESTARTED),
        ("last.pt", "delete last.pt, look, write last.pt", RESTARTED),
        ("last.pt", "map last.pt, replace last.pt", UNDECIDED),
        ("last.pt", "move last.pt old.pt, read old.pt, write last.pt", RESUMED),
        ("last.pt", "move last.pt old.pt, snapshot old.pt, write last.pt", RESTARTED),
        ("last.pt", "map last.pt", RESUMED),
        ("epoch", "touch epoch, look, read epoch, write epoch", RESUMED),
        ("last.pt args.yaml model.txt a.log", "write args.yaml, write model.txt, write a.log", UNDECIDED),
        ("last.pt config.json args.bin", "read config.json, read args.bin, write last.pt", RESTARTED),
        ("last.pt metrics.csv trainer_state.json", "read metrics.csv, read trainer_state.json", UNDECIDED),
        ("state.yaml last.pt", "read state.yaml, write last.pt", RESUMED),
        ("started n trace", "write started, append trace", UNDECIDED),
        ("started n trace", "append trace, write n", RESTARTED),
        ("args.yaml a.log", "write args.yaml", UNKNOWN),
        ("progress.json scores.npy", "write scores.npy", UNDECIDED),
        ("checkpoint-9/model.bin", "delete checkpoint-9, write checkpoint-1/model.bin", RESTARTED),
        ("checkpoint-9/model.bin", "write checkpoint-10/model.bin", UNDECIDED),
        ("last.pt", "write last.pt, look, restart", RESTARTED),
        ("last.pt", "read last.pt, look, replace last.pt, restart", RESUMED),
        ("last.pt", "restart, read last.pt, write last.pt", RESUMED),
        ("last.pt", "restart, snapshot last.pt, write last.pt, snapshot last.pt", RESTARTED),
        ("last.pt", "restart, look, replace last.pt", RESTARTED),
        ("last.pt", "restart, look, read last.pt, replace last.pt", RESUMED),
        ("last.pt", "restart, replace last.pt", UNKNOWN),
    ],
)
def test_verdict_follows_from_the_reads_and_writes(start, atime, files, steps, expected):
    attempt = start(*files.split())
    attempt.do(steps)
    assert attempt.look() == expected


@pytest.mark.parametrize(("steps", "expected"), [("read", RESUMED), ("look", RESTARTED)])
@pytest.mark.parametrize("lacking", ["atime", "inotify", "both"])
def test_one_kind_of_evidence_is_enough(start, atime, monkeypatch, lacking, steps, expected):
    if lacking != "inotify":
        monkeypatch.setattr(restored, "_records_reads", lambda *arguments: False)
    if lacking != "atime":
        monkeypatch.setattr(FirstAccess, "watch", lambda self, location: None)
    attempt = start("last.pt")
    attempt.do("read last.pt, replace last.pt" if steps == "read" else "replace last.pt")
    assert attempt.look() == (UNKNOWN if lacking == "both" else expected)


def test_opening_a_database_is_a_read(start, tmp_path):
    (path := tmp_path / "work/out/study.db").parent.mkdir(parents=True)
    change = "PRAGMA synchronous = OFF; CREATE TABLE IF NOT EXISTS t (n); INSERT INTO t VALUES (1)"
    with closing(sqlite3.connect(path)) as database:
        database.executescript(change)
    attempt = start("study.db")
    with closing(sqlite3.connect(path)) as database:
        database.executescript(change)
    assert attempt.look() == RESUMED


def test_uploaded_files_are_no_checkpoints(start):
    attempt = start("data.npy", "last.pt", uploaded=["out/data.npy"])
    attempt.do("read data.npy, write last.pt")
    assert attempt.look() == RESTARTED
    assert attempt.checks.details(attempt.job) == (1, "out/last.pt", "'out/last.pt'", True)


@pytest.mark.parametrize(
    ("file", "resume_with", "is_warned"),
    [
        ("table.bin", [], False),
        ("table.bin", ["--resume"], True),
        ("results.pkl", ["--resume"], False),
        ("best_scores.json", [], False),
        ("best_eval_model.pt", [], True),
        ("agent.zip", [], True),
    ],
)
async def test_rewritten_results_cause_no_warning(start, file, resume_with, is_warned):
    attempt, sent = start(file, resume_with=resume_with), []
    attempt.do(f"write {file}, look, restart")
    assert attempt.look() == RESTARTED  # so the earlier values of its metrics are replaced

    async def keep(items):
        sent.extend(items)

    jobs = SimpleNamespace(jobs={attempt.job.key: attempt.job})
    await ResumeReports(attempt.checks, jobs, SimpleNamespace(keep_resume_checks=keep)).turn()
    assert bool(sent) == is_warned


@pytest.mark.parametrize("field", ["service", "interactive", "checkpoint"])
def test_services_shells_and_jobs_with_a_json_checkpoint_may_rewrite_their_status(start, field):
    attempt = start("state.json", **{field: True})
    attempt.write("state.json")
    assert attempt.look() == UNKNOWN


def test_verdict_is_final_once_the_job_has_exited(start):
    attempt = start("last.pt")
    attempt.job.phase = Phase.ENDED
    attempt.do("look, read last.pt")
    assert attempt.look() == UNDECIDED


@pytest.mark.parametrize(
    ("earlier", "new", "starts_again"),
    [
        ("train/weights/last.pt", "train2/weights/last.pt", True),
        ("mine/weights/last.pt", "mine-2/weights/last.pt", True),
        ("version_0/checkpoints/epoch=9-step=90.ckpt", "version_1/checkpoints/epoch=0-step=9.ckpt", True),
        ("2026-01-05/10-00-00/model.pt", "2026-01-05/10-20-31/model.pt", True),
        ("ppo/CartPole-v1_1/best_model.zip", "ppo/CartPole-v1_2/best_model.zip", True),
        ("3kq9x0ab/last.ckpt", "z81mmq4c/last.ckpt", True),
        ("epoch=5460-step=60071.ckpt", "epoch=27-step=308.ckpt", True),
        ("calm-otter-12/last.ckpt", "brisk-sun-13/last.ckpt", True),
        ("20261231/081529.123456/last.pt", "20261231/081611.654321/last.pt", True),
        ("box/epoch-9.pt", "gpu/epoch-1.pt", True),
        ("box/epoch-9.pt", "gpu/epoch-10.pt", False),
        ("last.ckpt", "last-v1.ckpt", True),
        ("model_20260105_1000.pt", "model_20260105_1020.pt", True),
        ("model_10000000_steps.zip", "model_20000000_steps.zip", False),
        ("seed_1/model.pt", "seed_2/model.pt", False),
        ("bert/model.pt", "gpt/model.pt", False),
        ("shard-4.pt", "shard-3.pt", False),
        ("run1/scores.json", "run2/scores.json", False),
    ],
)
def test_new_run_is_told_from_a_program_that_skips_existing_files(earlier, new, starts_again):
    path = Path("declared/out", earlier)
    saves = roles.EarlierSaves({bytes(changed) for changed in (path, *path.parents[:-2])})
    assert saves.starts_again(b"declared/out/" + new.encode()) == starts_again


@pytest.mark.parametrize(("read", "saved_at"), [("epoch-4.pt", 2), ("best.pt", 0), ("vocabulary", 0)])
def test_time_of_the_checkpoint_that_was_read_is_noted(tmp_path, read, saved_at):
    attempt = Attempt(tmp_path, "vocabulary", "epoch-4.pt", "best.pt")
    attempt.do(f"read {read}, look, restart, look")
    assert attempt.job.resumption.read_checkpoint_at == saved_at


@pytest.mark.parametrize(("steps", "folder"), [("look", "train-2"), ("restart", "train2")])
def test_suggested_path_lacks_a_folder_that_was_seen_to_change(start, atime, steps, folder):
    attempt = start("train/last.pt", command=["train"])
    attempt.do(f"{steps}, write {folder}/last.pt, look")
    assert attempt.checks.details(attempt.job).checkpoint == "out/*/last.pt"


def test_suggested_path_suits_every_member_of_a_grid(tmp_path):
    attempt = Attempt(tmp_path, "lr0.1/last.pt", array={"index": 2}, params={"lr": 0.1})
    assert attempt.checks.details(attempt.job).checkpoint == "out/*/last.pt"
    attempt.checks.forget(attempt.checks.attempts)
