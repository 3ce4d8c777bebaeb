"""Metrics from a job's files and output. The files in tests/data/metrics come from the real libraries."""

import json
import math
import os
import random
import re
import shutil
import struct
import time
from collections import Counter
from pathlib import Path

import pytest

from coordination.jobs.experiments import metric_summary
from coordination.jobs.job import JobSpec
from coordination.reads.experiments.curves import ReportedSample, of_job, thinned
from coordination.scheduling.fit import Offer
from p2p.features.experiments import metric_files, metric_watch
from p2p.features.experiments.metric_watch import MetricWatch
from p2p.features.experiments.metrics import matching, patterns, source, tensorboard
from p2p.runner.client import AttemptReport
from p2p.runner.masking import Mask
from p2p.runner.stream import CapturedStream, StreamCut
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.phases import Phase
from p2p.worker.hooks import WorkerHooks
from p2p.worker.lifecycle.finishing import Finisher, FinishingParts
from p2p.worker.lifecycle.outbox import ResultOutbox
from p2p.worker.outputs import changes
from p2p.worker.reports import progress_log
from tests.support.warning_texts import text_of

SAMPLES = Path(__file__).parents[4] / "data/metrics"
EVENTS = next((SAMPLES / "torch").glob("*tfevents*"))
CSV = SAMPLES / "lightning_logs/version_0/metrics.csv"


class Node:
    """A worker without a runner, and its leader."""

    def __init__(self, folder):
        self.allocations = Allocations("w", Offer(node="w", cpus=1, memory_mb=1, disk_mb=1), folder / "jobs", 9)
        self.watch, self.results = MetricWatch(self.allocations, self, 1), []

    def start(self, id="a", uploaded=None, **fields):
        job = self.job = self.allocations.add({"id": id, "attempt": 1, **fields})
        job.outputs_folder.mkdir(parents=True)
        if uploaded is not None:
            shutil.copytree(uploaded, job.work)
            metric_files.record_start(job)
            changes.record_start(job)
        job.phase, job.started_ms = Phase.RUNNING, int(time.time() * 1000) - 50
        return job

    def write(self, path, data, mode="wb"):
        (self.job.folder / path).parent.mkdir(parents=True, exist_ok=True)
        with (self.job.folder / path).open(mode) as file:
            file.write(data if isinstance(data, bytes) else data.encode())

    def print(self, text, stream="stdout"):
        self.write(stream, text, "ab")

    def series(self, name):
        return [point[:2] for point in self.watch.follow(self.job, name)().points]

    def values(self, name):
        return [value for _, value in self.series(name)]

    def end(self, completed=True):
        """Returns the summary and the warnings."""
        collected = self.watch.finish(self.job, math.inf, completed=completed)
        body = collected.summary(None)
        return metric_summary.of_job([body] if body else [], {}), text_of(self.job.masked(collected.warnings))

    def curves(self):
        return {curve.name: curve.points for curve in of_job([progress_log.read(self.job.folder).samples])}

    async def finish(self, items):
        self.results += items
        return [None] * len(items)

    async def ack(self, keys):
        pass


@pytest.fixture(scope="module")
def matcher():
    yield (shared := patterns.Matcher())
    shared.close()


@pytest.fixture
def node(tmp_path, matcher, monkeypatch):
    monkeypatch.setattr(metric_watch, "Matcher", lambda: matcher)
    for name, value in {"SLICE_SECONDS": math.inf, "SEARCH_SECONDS": 0, "SEARCH_CPU_SHARE": math.inf}.items():
        monkeypatch.setattr(metric_watch, name, value)
    return Node(tmp_path)


# -- files -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("folder", "expected"),
    [
        (
            "torch",
            {
                "loss": [(0, 1), (1, 0.1), (2, 0.01)],
                "tensor/float": [(0, 0.1), (1, 1.1), (2, 2.1)],
                "tensor/double": [(step, step + 0.123456789012) for step in range(3)],
                "acc/train": [(0, 0), (1, 0.5), (2, 1)],
                "acc/val": [(0, 0), (1, 0.25), (2, 0.5)],
            },
        ),
        (
            "tensorboardx",
            {
                "x/loss": [(0, 1), (1, 0.1), (2, 0.01)],
                "f1/train": [(0, 0), (1, 0.5), (2, 1)],
                "f1/val": [(0, 0), (1, 0.25), (2, 0.5)],
            },
        ),
        *(
            (
                folder,
                {
                    "train_loss": [(0, 8), (1, 7), (2, 6), (3, 5)],
                    "val_loss": [(1, 1), (3, 0.5)],
                    "epoch": [(0, 0), (1, 0), (2, 1), (3, 1)],
                },
            )
            for folder in ("lightning_logs", "lightning_tb")
        ),
    ],
)
def test_files_of_the_real_writers_become_curves(node, folder, expected):
    shutil.copytree(SAMPLES / folder, node.start().outputs_folder / folder)
    assert node.end()[0].keys() == expected.keys()
    assert {name: points for name, points in node.curves().items() if name != "step"} == expected


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    ("file", "name", "values"), [(EVENTS, "tensor/float", [0.1, 1.1, 2.1]), (CSV, "val_loss", [1, 0.5])]
)
def test_half_written_tail_is_read_once_it_is_complete(node, monkeypatch, seed, file, name, values):
    for module in (source, tensorboard):
        monkeypatch.setattr(module, "BLOCK_BYTES", 30)
    node.start()
    rng, data = random.Random(seed), file.read_bytes()
    while data:
        length = rng.randint(1, len(file.read_bytes()) // 10)
        node.write(f"outputs/{file.name}", data[:length], "ab")
        data, seen = data[length:], node.values(name)
        assert seen == values[: len(seen)]
    assert seen == values


DIVERGED = "'loss' became NaN or infinite, so the run may have diverged"


def test_nan_is_the_last_value_but_never_the_best(node):
    shutil.copy(EVENTS, node.start().outputs_folder)
    summary, warnings = node.end()
    assert summary["loss"] == {"last": None, "min": 0.01, "max": 1, "step": 300}
    assert warnings == f"its metrics: {DIVERGED}"


def test_nan_in_the_jobs_own_reports_gives_a_warning(node):
    node.start()
    node.write("reports.jsonl", '{"step": 1, "loss": 1}\n{"step": 2, "loss": NaN}\n')
    assert node.end()[1] == f"its metrics: {DIVERGED}"


@pytest.mark.parametrize("tail", [bytes(100), b"\xff" * 100, struct.pack("<QI", 5, 1) + b"x" * 9])
def test_corrupt_event_file_keeps_its_beginning_and_warns(node, tail):
    node.start()
    node.write(f"outputs/{EVENTS.name}", EVENTS.read_bytes() + tail)
    summary, warnings = node.end()
    assert summary["tensor/float"]["last"] == 2.1
    assert f"is corrupt after {EVENTS.stat().st_size} bytes" in warnings


def test_same_tag_in_the_folders_of_two_splits_gives_two_metrics(node):
    node.start()
    for split in ("train", "validation"):
        node.write(f"outputs/logs/20260101/{split}/{EVENTS.name}", EVENTS.read_bytes())
    assert {"train/loss", "validation/loss"} <= node.end()[0].keys()


def test_rows_are_read_once_when_lightning_rewrites_its_file_for_a_new_column(node):
    node.start()
    for data in (
        (SAMPLES / "metrics-before-validation.csv").read_bytes(),
        b"",
        CSV.read_bytes()[:45],
        CSV.read_bytes(),
    ):
        node.write("outputs/metrics.csv", data)
        assert node.values("train_loss")[:2] == [8, 7]
    assert node.values("train_loss") == [8, 7, 6, 5]
    node.write("outputs/metrics.csv", "step,train_loss\n9,4\n")  # by another Trainer
    assert node.values("train_loss") == [8, 7, 6, 5, 4]


def test_trainer_state_is_followed_through_rotating_checkpoints(node):
    folder = node.start().outputs_folder
    shutil.copytree(SAMPLES / "trainer/checkpoint-2", folder / "checkpoint-2")
    os.utime(folder / "checkpoint-2/trainer_state.json", (1, 1))
    newer = (SAMPLES / "trainer/checkpoint-4/trainer_state.json").read_bytes()
    node.write("outputs/checkpoint-4/trainer_state.json", newer[:500])
    assert [step for step, _ in node.series("loss")] == [1, 2]
    shutil.rmtree(folder / "checkpoint-2")
    for path in ("checkpoint-4/trainer_state.json", "trainer_state.json"):
        node.write(f"outputs/{path}", newer)
        assert [step for step, _ in node.series("loss")] == [1, 2, 3, 4]
    assert node.end()[0]["eval_loss"] == pytest.approx({"last": 0.9976, "min": 0.9976, "max": 1.32, "step": 4}, 1e-3)


@pytest.mark.parametrize("declared", [[], ["lightning_logs"], ["."]], ids=str)
def test_only_files_that_the_job_wrote_in_its_working_directory_are_read(node, declared):
    node.start(uploaded=SAMPLES, working_dir="root", output_paths=declared, inputs={"data": {}})
    node.write("work/data/metrics.csv", "step,of_input\n1,1\n")
    assert node.series("val_loss") == []
    node.write("work/lightning_logs/version_1/metrics.csv", "step,val_loss\n7,0.25\n")
    assert node.end() == ({"val_loss": {"last": 0.25, "min": 0.25, "max": 0.25, "step": 7}}, "")


def test_links_and_pipes_are_not_opened(node):
    folder = node.start().outputs_folder
    (folder / "metrics.csv").symlink_to(CSV)
    (folder / "logs").symlink_to(SAMPLES)
    os.mkfifo(folder / "events.out.tfevents.1")
    assert node.end() == ({}, "")


def test_logs_in_a_shared_directory_are_not_read_and_the_warning_says_what_to_pass(node, tmp_path):
    node.start(cwd=str(tmp_path))
    (tmp_path / "lightning_logs/version_0").mkdir(parents=True)
    shutil.copy(CSV, tmp_path / "lightning_logs/version_0")
    summary, warnings = node.end()
    assert (summary, "--working-dir ." in warnings) == ({}, True)


def test_metrics_beyond_the_limit_are_named_and_do_not_displace_a_pattern(node):
    node.start(metrics={"val": r"val (\d+)"})
    node.write("outputs/metrics.csv", f"step,{','.join(f'm{n}' for n in range(120))}\n{','.join('1' * 121)}\n")
    assert node.values("m0") == [1]
    node.print("val 3\n")
    summary, warnings = node.end()
    assert (len(summary), summary["val"]["last"], len(node.curves())) == (100, 3, 101)
    assert "at most 100 metrics" in warnings
    assert "'m99'" in warnings


def test_long_series_is_thinned_for_curves_but_not_for_the_summary(node):
    node.start()
    node.write("outputs/metrics.csv", "step,at\n" + "".join(f"{n},{abs(n - 4_321)}\n" for n in range(6_000)))
    assert node.end()[0]["at"] == {"last": 1_678, "min": 0, "max": 4_321, "step": 5_999}
    assert len((node.job.folder / progress_log.COLLECTED).read_bytes().splitlines()) < 2_500
    drawn = thinned(node.curves()["at"], 20)
    assert (drawn[-1], min(value for _, value in drawn)) == ((5_999, 1_678), 0)


def test_secrets_are_masked_in_names(node):
    node.start().mask = Mask(["hunter22"])
    node.write("outputs/metrics.csv", "step,loss of hunter22\n1,nan\n2,1\n")
    assert "hunter22" not in f"{node.end()}{node.curves()}"


def test_report_that_is_in_both_own_files_counts_once(node):
    node.start()
    for step, files in enumerate([["progress.json"], ["reports.jsonl"], ["reports.jsonl", "progress.json"]]):
        for file in files:
            node.write(
                file, json.dumps({"step": max(step, 1), "of": 9, "loss": 5}) + "\n", "ab" if "l" in file else "wb"
            )
        node.series("loss")
    assert node.series("loss") == [(1, 5), (2, 5)]
    assert node.end()[0].keys() == {"loss"}


def test_restarted_node_reads_everything_once(node):
    shutil.copy(CSV, node.start().outputs_folder)
    node.series("val_loss")
    before = progress_log.read(node.job.folder).samples
    node.watch = MetricWatch(node.allocations, node, 1)
    assert node.values("val_loss") == [1, 0.5]
    assert len(progress_log.read(node.job.folder).samples) == len(before)


def test_retry_replaces_each_metric_from_its_own_first_step():
    def attempt(steps, counts):
        counted = [ReportedSample(0, {"step": n, "printed": 0}) for n in counts]
        return counted + [ReportedSample(0, {"step": step, "logged": steps[0]}) for step in steps]

    curves = {curve.name: curve.points for curve in of_job([attempt([10, 20, 30], [1, 2]), attempt([20], [1])])}
    assert (curves["logged"], curves["printed"]) == ([(10, 10), (20, 20)], [(1, 0)])


# -- patterns ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("pattern", "output", "values"),
    [
        ("loss ([0-9.]+)", "loss 0.5.\nloss 1e-05\r\nloss 2.5E+3, acc 1\nloss 7", [0.5, 1e-05, 2500, 7]),
        ("loss ([0-9.e]+)", "loss 1e-3\n", [0.001]),
        ("loss ([0-9.]+)$", "\x1b[1mloss\x1b[0m \x1b[38;5;2m0.5\x1b[0m\r\n", [0.5]),
        ("loss=([0-9.]+)", "\r1% loss=3\r2% loss=3\r3% loss=2\r3% loss=2\n", [3, 2]),
        ("loss=([0-9.]+)", "loss=3\nloss=3\n\r1%\r  \rloss=3\n", [3, 3, 3]),
        (r"'loss': (\S+)", "{'loss': '2.246', 'epoch': '1'}\n{'loss': -1}\n", [2.246, -1]),
        (r"(?<=é )(\d+)|b (\d+)", b"\xff\x00 \xc3\xa9 1\nb 2\n", [1, 2]),
    ],
    ids=["exponents", "partial exponent", "colours", "progress bar", "repeated lines", "punctuation", "bytes"],
)
@pytest.mark.parametrize("stream", ["stdout", "stderr"])
def test_pattern_finds_numbers(node, pattern, output, values, stream):
    node.start(metrics={"m": pattern})
    node.print(output, stream)
    assert node.end()[1] == ""
    assert node.curves()["m"] == list(enumerate(values, 1))


def test_line_is_matched_only_when_it_is_complete(node):
    node.start(metrics={"m": "loss ([0-9.]+)"})
    node.print("loss 1\nloss 0.2")
    assert node.values("m") == [1]
    node.print("5\n")
    assert node.values("m") == [1, 0.25]


@pytest.mark.parametrize(
    ("pattern", "line", "text"),
    [
        ("val=([0-9.]+)", "val=nan", "nan"),
        ("val=([0-9.]+)", "val=-Infinity, acc=1", "-Infinity"),
        ("val=([0-9.]+)", "a=-1 val=-2.5e-03", "-2.5e-03"),
        (r"val=(\d+\.\d{4}) ", "val=NaN acc=1", "NaN"),
        (r"val=(\d+),", "val=inf,", "inf"),
        (r"val=(\d\.\d+e-\d+)", "val=nan", "nan"),
        (r"val:(\s*[0-9.]+)", "val:  nan", "nan"),
        (r"val:(\s*[0-9.]+)", "val:  -1", "-1"),
        ("train=[0-9.]+ val=([0-9.]+)", "train=nan val=nan", "nan"),
        ("train=[0-9.]+ val=([0-9.]+)", "train=nan val=2", "2"),
        ("val.*?([0-9.]+)", "val=nan acc=0.5", "nan"),
        ("val.*?([0-9.]+)", "val: -0.5", "-0.5"),
        ("val -([0-9.]+)", "val -0.5", "0.5"),
        ("val.([0-9.]+)", "val-0.5", "0.5"),
        ("inf ([0-9.]+)", "inf 3", "3"),
        ("val ([0-9.]+)", "val info", None),
        ("val ([0-9.]+)", "train nan", None),
        ("val (x[0-9.]+|=[0-9.]+)", "val =nan", None),
    ],
)
def test_nan_infinity_and_a_sign_are_read_in_the_place_of_the_number(pattern, line, text):
    assert matching.captured(re.compile(pattern), line) == text


def test_run_that_prints_nan_has_no_last_value_and_a_warning(node):
    node.start(metrics={"loss": "loss=([0-9.]+)"})
    node.print("loss=0.2\nloss=0.1\nloss=nan\n")
    assert node.end() == ({"loss": {"last": None, "min": 0.1, "max": 0.2, "step": 3}}, f"its metrics: {DIVERGED}")


def test_pattern_named_epoch_is_the_step_of_the_others(node):
    node.start(metrics={"m": r"loss (\S+)", "epoch": r"epoch (\d+)"})
    node.print("loss 2 in epoch 5\nepoch 6\nloss nan\n")
    assert node.end()[0] == {"m": {"last": None, "min": 2, "max": 2, "step": 6}}


def test_rotated_log_is_read_across_its_files_and_a_gap_is_reported(node):
    job = node.start(metrics={"m": r"(\d+)"})
    node.write("stdout.old", "99\n1\n2")
    node.write("stdout", "3\n")
    CapturedStream(f"{job.directory}/stdout").write_cut(StreamCut(2, live_from=106, old_from=100))
    assert node.values("m") == [1, 23]
    assert "exceeded the log's size limit" in node.end()[1]


@pytest.mark.parametrize("completed", [True, False])
def test_pattern_without_a_number_gives_a_warning(node, completed):
    node.start(metrics={"absent": r"acc (\d+)", "word": r"loss (\w+)"})
    node.print("loss is 1\n")
    warnings = node.end(completed)[1]
    assert "the pattern of 'word' captured 'is', which is not a number" in warnings
    assert ("the pattern of 'absent' matched no line" in warnings) == completed


def test_exponential_pattern_is_dropped_and_the_others_continue(node, monkeypatch):
    monkeypatch.setattr(patterns, "ALLOWANCE_SECONDS", 0.2)
    node.start(metrics={"slow": "(a+)+$", "m": r"loss (\d+)", "invalid": "(?<=a+)(1)"})
    for value in (1, 2):
        node.print(f"{'a' * 100} loss {value}\n")
        assert node.values("m")[-1] == value
    warnings = node.end()[1]
    assert "'slow' takes too much CPU time" in warnings
    assert "'invalid' is not a valid regular expression" in warnings


def test_matching_continues_after_its_process_was_killed(node, matcher):
    node.start(metrics={"m": r"(\d+)"})
    for value in (1, 2):
        node.print(f"{value}\n")
        assert node.values("m")[-1] == value
        matcher._process.kill()


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"metrics": "val_loss"}, "is not NAME=PATTERN"),
        ({"metrics": "val loss=([0-9.]+)"}, "is not a name"),
        ({"metrics": ["a=(1)", "a=(2)"]}, "given twice"),
        ({"metrics": {"a": "loss [0-9]+"}}, "needs parentheses"),
        ({"metrics": {"a": "(" * 500}}, "not a regular expression"),
        ({"metrics": {f"m{n}": "(1)" for n in range(21)}}, "at most 20"),
        ({"metrics": "a=(1)", "folder": False}, "is discarded"),
    ],
)
def test_invalid_patterns_are_rejected(fields, words):
    with pytest.raises(ValueError, match=words):
        JobSpec.model_validate({"command": ["true"], **fields})


# -- results -----------------------------------------------------------------------------------------------------------


async def test_result_waits_for_its_metrics_without_delaying_other_results(node, monkeypatch):
    monkeypatch.setattr(metric_watch, "SLICE_SECONDS", 0)
    monkeypatch.setattr(source, "BLOCK_BYTES", 100)
    node.watch = MetricWatch(node.allocations, node, 1)
    hooks = WorkerHooks()
    outbox = ResultOutbox(node, node.allocations, Counter(), Finisher(FinishingParts(hooks)))
    hooks.metrics = node.watch  # a node adds its features after it has built the worker
    for id, file, text in (
        ("long", "reports.jsonl", '{"loss": 1}\n' * 100),
        ("short", "reports.jsonl", '{"loss": 3}\n'),
        ("large result", "result.json", json.dumps({"loss": 2, "text": "x" * 5_000})),
    ):
        job = node.start(id)
        node.write(file, text)
        outbox.add(AttemptReport(job=id, attempt=1, state="exited", reason="exit", exit_code=0, started_ms=1))
        job.phase = Phase.ENDED
    while outbox:
        await outbox.deliver(node)
    assert [item.id for item in node.results] == ["large result", "short", "long"]
    lasts = [item.metrics and json.loads(item.metrics)["loss"][0] for item in node.results]
    assert lasts == [2, 3, 1]


@pytest.mark.parametrize("fields", [{}, {"cwd": "/"}, {"working_dir": "root"}], ids=str)
def test_job_without_outputs_or_reports_is_not_searched(node, fields):
    job = node.start(**fields)
    node.print("text\n")
    assert not node.watch.may_have_any(job, has_outputs=False)
    node.write("reports.jsonl", "1\n")
    assert node.watch.may_have_any(job, has_outputs=False)


# -- files of others ---------------------------------------------------------------------------------------------------


def test_superseded_attempt_keeps_its_curves_after_a_restart(node, tmp_path):
    job = node.start(inputs={"model": {"root": "r"}}, metrics={"own": r"own (\d)"})
    node.write("work/model/metrics.csv", CSV.read_bytes())
    node.print("own 1\nown 2\n")
    assert node.values("own") == [1, 2]
    curves, restarted = node.curves(), Node(tmp_path)
    adopted = restarted.allocations.adopt(*job.key, None)
    adopted.phase, adopted.started_ms = Phase.RUNNING, job.started_ms
    assert not metric_watch._is_read(adopted)
    adopted.phase = Phase.ENDED
    restarted.watch.for_snapshot(adopted, {})
    collected, _ = restarted.watch.collect([(adopted, False)], ())
    assert (collected[job.key].summary(None), node.curves()) == (None, curves)


@pytest.mark.parametrize(
    "handle",
    [
        lambda file, job: file.chmod(0o600),
        lambda file, job: file.parent.rename(job.work / "old"),
        lambda file, job: shutil.copy2(file, job.outputs_folder),
    ],
)
def test_uploaded_metrics_are_not_read_after_the_job_moves_them(node, handle):
    job = node.start(uploaded=SAMPLES / "lightning_logs", working_dir="r")
    handle(job.work / "version_0/metrics.csv", job)
    assert node.end() == ({}, "")


def test_own_metrics_with_an_old_time_are_read_unlike_those_of_an_input(node):
    job = node.start(uploaded=SAMPLES / "lightning_logs", working_dir="r", inputs={"model": {"root": "r"}})
    for folder, metric in (("model", "base"), ("unpacked", "own")):
        node.write(f"work/{folder}/metrics.csv", f"step,{metric}\n1,3\n")
        os.utime(job.work / folder / "metrics.csv", (1000, 1000))
    shutil.copy2(job.work / "model/metrics.csv", job.outputs_folder)
    assert list(node.end()[0]) == ["own"]


# -- progress bars -----------------------------------------------------------------------------------------------------


def test_bar_is_sent_and_withdrawn_without_counting_as_a_metric(node):
    job = node.start()
    job.started_ms -= 60_000
    node.print("\r 0%| | 0/80 [\r99%|#| 79/80 [", "stderr")
    (live,) = node.watch._read_all([job])[1]
    assert (live.bar.says, live.summary, job.progress.measured_at) == ("step 79 of 80", None, -math.inf)
    node.print("\r100%|#| 80/80 [", "stderr")
    assert [live.bar for live in node.watch._read_all([job])[1]] == [None]
