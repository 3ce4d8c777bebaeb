"""Which of the numbers in a job's output are reports, and at which steps."""

import json
import os
import signal
import subprocess
import sys

import pytest

from p2p.features.experiments.metrics import matching
from p2p.features.experiments.metrics.patterns import Patterns
from p2p.features.experiments.metrics.ranks import count_ranks

VAL, EPOCH = r"val[ =]([0-9.]+)", r"Epoch (\d+)"


class LocalMatcher:
    def search(self, pattern, seconds, lines, *, are_masked):
        return json.loads(json.dumps(matching.search(pattern, 0, lines, are_masked)))  # without a timer


class Job:
    def __init__(self, folder, **patterns):
        self.folder, self.patterns = folder, {"val": VAL, **patterns}
        self.restart()

    def restart(self):
        self.source, self.samples = Patterns(str(self.folder), self.patterns, LocalMatcher()), []
        return self

    def print(self, stdout="", stderr="", final=False):
        """Returns the values so far, with their steps if there is a step pattern."""
        for name, text in (("stdout", stdout), ("stderr", stderr)):
            with (self.folder / name).open("ab") as file:
                file.write(text.encode())
        while (samples := self.source.read(final=final)) is not None:
            self.samples += [sample.numbers for sample in samples]
        return [
            (sample.get("epoch"), sample["val"]) if "epoch" in self.patterns else sample["val"]
            for sample in self.samples
        ]

    @property
    def warnings(self):
        return "; ".join(self.source.warnings(complete=True))


@pytest.fixture
def processes(monkeypatch):
    return lambda ranks: monkeypatch.setattr("p2p.features.experiments.metrics.patterns.count_ranks", lambda _: ranks)


def lines(values):
    return "".join(f"val {value}\n" for value in values)


@pytest.mark.parametrize(
    ("ranks", "output", "values"),
    [
        (2, lines("33"), [3]),
        (1, lines("33"), [3, 3]),
        (1, lines("332211"), [3, 3, 2, 2, 1, 1]),
        (2, lines("333322"), [3, 3, 2]),
        (3, lines("332312211"), [3, 2, 1]),
        (2, lines("32211"), [3, 2, 2, 1, 1]),
        (2, "epoch 1 val 3\nepoch 2 val 3\n", [3, 3]),
        (2, "10:01 val 3 (2.1s)\n10:02 val 3 (2.2s)\n", [3]),
        (2, "epoch 1 val 0.3epoch 1 val 0.3\n\nepoch 2 val 0.3\nepoch 2 val 0.3\n", [0.3, 0.3]),
        (None, "[rank0]: val 3[rank1]: val 4\n\n[rank1]: val 5\n[rank0]: val 2\n", [3, 2]),
        (None, "rank 4 val 3\nrank 8 val 2\n", [3, 2]),
        (None, lines("3333"), [3] * 4),
    ],
)
def test_ranks_add_no_reports_however_the_log_is_read(tmp_path, processes, ranks, output, values):
    processes(ranks)
    job = Job(tmp_path)
    for line in output.splitlines(keepends=True):
        job.print(line)
    assert (job.print(final=True), job.warnings) == (values, "")
    processes(None)
    assert job.restart().print(final=True) == values


@pytest.mark.parametrize(("printed", "values"), [("3322", "32"), ("321321", "321"), ("33221", "33221")])
def test_ranks_that_have_exited_are_recognized_by_their_output(tmp_path, printed, values):
    assert Job(tmp_path).print(lines(printed), final=True) == list(map(int, values))


def test_value_of_a_slow_rank_does_not_get_the_next_step(tmp_path, processes):
    processes(2)
    assert Job(tmp_path, epoch=EPOCH).print("Epoch 1\nEpoch 1\nval 3\nEpoch 2\nval 3\nEpoch 2\n") == [(1, 3)]


def test_different_values_of_unnamed_ranks_give_a_warning(tmp_path, processes):
    processes(2)
    job = Job(tmp_path)
    job.print("".join(f"step {n // 2} val {n}\n" for n in range(6)))
    assert "2 ranks print different values of 'val'" in job.warnings


@pytest.mark.system
@pytest.mark.parametrize(
    ("script", "printed", "ranks"),
    [
        ("rank() { echo a; sleep 600; }; rank & rank & wait", 2, 2),
        ("sleep 600 & sleep 600 & echo a; wait", 1, 1),
        ("for n in 1 2; do LOCAL_RANK=$n $0 -Sc 'print(flush=True); input()' <&3 & done 3<&0; wait", 2, 3),
    ],
    ids=["copies of a program", "silent helpers", "launcher that is rank 0"],
)
def test_ranks_are_counted_among_the_processes(script, printed, ranks):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(
        ["sh", "-c", f"exec 3<&0; {script}", sys.executable], start_new_session=True, **pipes
    ) as main:
        try:
            for _ in range(printed):
                main.stdout.readline()
            assert count_ranks(main.pid) == ranks
        finally:
            os.killpg(main.pid, signal.SIGKILL)


def bar(epoch, values, start=0):
    """The frames of a bar with four batches."""
    return "".join(f"\rEpoch {epoch}: |█| {n}/4 [val={value}]" for n, value in enumerate(values, start))


def keras(epoch, end):
    return f"Epoch {epoch}/2\n\r1/3 ━━━ loss: 9\b\b\r3/3 ━━━ loss: 8\b\b\r3/3 ━━━ loss: 8 - val {end}\n"


LIGHTNING = bar(0, "9", 4) + bar(1, "99999") + "\n" + bar(1, "8", 4) + bar(2, "88888") + "\n" + bar(2, "7", 4) + "\n"


@pytest.mark.parametrize(
    ("output", "values"),
    [
        (bar(1, "98765") + "\n" + bar(2, "4321", 1) + "\n", [5, 1]),
        (LIGHTNING + bar(2, "7", 4)[1:] + "\n", [9, 8, 7]),
        (bar(1, "99999") + bar(2, "88888") + bar(2, "7", 4) + "\nlast val=7\n", [9, 8, 7]),
        (bar(0, "9", 4) + bar(1, "99999") + "\n\rValidation" + bar(1, "9", 4) + bar(2, "99"), [9, 9]),
        (keras(1, 5) + keras(2, 5), [5, 5]),
        ("".join(f"\r\x1b[2K━━━━ {n}0% val=3" for n in range(3)) + "\r\x1b[2Kval 2\n\r\x1b[2Kval 2\n", [3, 2, 2]),
        ("".join(f"{n}0%|█| val=3\n" for n in (1, 2, 10)), [3]),
    ],
    ids=["running value", "Lightning", "final line", "plateau", "Keras", "rich", "frames on their own lines"],
)
@pytest.mark.parametrize("piece", [7, 1_000])
def test_frames_of_a_progress_bar_add_no_reports(tmp_path, output, values, piece):
    job = Job(tmp_path)
    for start in range(0, len(output), piece):
        job.print(stderr=output[start : start + piece])
    assert job.print() == job.print(final=True) == values


def test_value_that_a_bar_carries_over_does_not_reach_the_next_epoch(tmp_path):
    job = Job(tmp_path, epoch=EPOCH)
    assert job.print(bar(0, "9", 4) + bar(1, "99999") + "\n") == [(0, 9)]
    assert job.print(bar(1, "8", 4) + bar(2, "88888"), final=True) == [(0, 9), (1, 8), (2, 8)]


def test_line_of_an_epoch_replaces_its_bar(tmp_path):
    output = "".join(f"{bar(epoch, '98765')}\nEpoch {epoch} val={epoch}\n" for epoch in (1, 2))
    assert Job(tmp_path).print(output, final=True) == [1, 2]


@pytest.mark.parametrize("epochs_per_read", [1, 2, 4])
@pytest.mark.parametrize("is_ahead", [False, True])
def test_values_are_paired_with_the_steps_of_the_other_stream(tmp_path, epochs_per_read, is_ahead):
    job = Job(tmp_path, epoch=EPOCH)
    job.print(stderr="Epoch 1\n" * is_ahead)
    for first in range(1, 5, epochs_per_read):
        epochs = range(first, first + epochs_per_read)
        job.print(lines(10 * n for n in epochs), "".join(f"Epoch {min(n + is_ahead, 4)}\n" for n in epochs))
    assert (job.print(final=True), job.warnings) == ([(n, 10 * n) for n in range(1, 5)], "")


def test_steps_of_the_other_stream_that_cannot_be_paired_give_a_warning(tmp_path):
    job = Job(tmp_path, epoch=EPOCH)
    assert job.print(lines("32"), "Epoch 1\nEpoch 2\nEpoch 3\nEpoch 4\n") == [(2, 3), (4, 2)]
    assert "the steps of 'val' may be wrong" in job.warnings


@pytest.mark.parametrize("masked", ["2 val 0.***", "2 val ***", "2 val -***5", "2 val 1.5e-***", "1*** val 1"])
def test_number_with_a_masked_secret_is_skipped(tmp_path, masked):
    job = Job(tmp_path, epoch=EPOCH)
    assert job.print(f"Epoch 1 val 3 token ***\nEpoch {masked}\nEpoch 3 val 2\n") == [(1, 3), (3, 2)]
    assert ("secret is masked" in job.warnings, list(job.source.incomplete)) == (True, ["val"])
