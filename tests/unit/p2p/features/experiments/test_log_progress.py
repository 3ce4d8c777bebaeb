"""The progress that is guessed from the bars in a log."""

import os

import pytest

from p2p.features.experiments.log_progress.reader import MOST_BYTES, LogProgress


def bar(done, total=80, label="", rate="8.43s/it"):
    return f"\r{label}{': ' * bool(label)}{100 * done // total:3}%|███▏  | {done}/{total} [00:01<00:01, {rate}]"


def nested(done):
    return f"\n{bar(done, 9)}\x1b[A"


def keras(done):
    return f"\b\b\b\r\x1b[1m{done:2}/10\x1b[0m \x1b[32m━━\x1b[0m\x1b[37m{'━' * 18}\x1b[0m 3s 9ms/step - loss: 0.3"


def progress_after(folder, texts, idle_seconds=0):
    """The texts are written and read ten seconds apart."""
    reader = LogProgress(str(folder))
    for number, text in enumerate(texts):
        with (folder / "stderr").open("ab") as log:
            log.write(text.encode())
        os.utime(folder / "stderr", (10 * number, 10 * number))
        reader.read(10_000 * number)
    return reader.read(10_000 * number + 1000 * idle_seconds)


TRAINING = [bar(0), bar(10), bar(20)]
CASES = {
    "plain": (TRAINING, (0.25, "step 20 of 80", 60)),
    "resumed": ([bar(0), bar(59), bar(60)], (0.75, "step 60 of 80", 200)),
    "not advanced": ([bar(0)], None),
    "finished": ([*TRAINING, bar(80) + "\n"], None),
    "split frame": ([bar(0), bar(10) + bar(20)[:16], bar(20)[16:]], (0.25, "step 20 of 80", 60)),
    "split inner frames": ([*TRAINING, nested(1)[:-3], "\x1b[A" + nested(2)[:-3]], (0.25, "step 20 of 80", 40)),
    "much output": ([bar(0), bar(10), "1%|/" * MOST_BYTES + bar(20)], (0.25, "step 20 of 80", 60)),
    "two ranks": ([bar(0), bar(10), bar(20) + bar(19) + bar(20)], (0.25, "step 20 of 80", 60)),
    "label": ([bar(0, label="Sampling"), bar(8, label="Sampling")], (0.1, "Sampling: 8 of 80", None)),
    "changing label": ([bar(n, label=f"val loss 0.{n}") for n in (0, 8)], (0.1, "step 8 of 80", None)),
    "lightning": (
        [bar(0, 10, "Epoch 0") + bar(10, 10, "Epoch 0"), bar(1, 10, "Epoch 1"), bar(2, 10, "Epoch 1")],
        (0.2, "epoch 1, step 2 of 10, 80 s left in this epoch", None),
    ),
    "finished epoch": ([bar(n, 10, "Epoch 2") for n in (0, 5, 10)], None),
    "keras": (
        ["Epoch 1/4\n" + keras(1) + keras(5), keras(10) + "\nEpoch 2/4\n" + keras(1) + keras(5)],
        (0.375, "epoch 2 of 4, step 5 of 10", 25),
    ),
    "one bar for all epochs": ([bar(n, label=f"Epoch {n}") for n in (0, 10, 20)], (0.25, "step 20 of 80", 60)),
    "unnamed epochs": ([*TRAINING, bar(80), *TRAINING], (0.25, "step 20 of 80, 60 s left in this pass", None)),
    "no bar": (["saved 1/80 [a]\n", "saved 2/80 [a]\n"], None),
    "beyond its total": ([bar(0), bar(81), "\r0%| | 0/0 ["], None),
}


@pytest.mark.parametrize("case", CASES)
def test_bar_gives_progress_and_time_left(tmp_path, case):
    texts, expected = CASES[case]
    assert progress_after(tmp_path, texts) == pytest.approx(expected)


@pytest.mark.parametrize(
    "side_bar",
    [
        nested,
        lambda done: bar(done, 9, "Validation DataLoader 0"),
        lambda done: bar(done, 9, "Loading checkpoint shards"),
        lambda done: bar(done, 9, "Map", "90.1 examples/s"),
        lambda done: bar(done, 9, "config.json", "1.2kB/s"),
    ],
)
def test_side_work_does_not_replace_the_training_bar(tmp_path, side_bar):
    side_work = side_bar(1) + side_bar(2) + side_bar(3)
    assert progress_after(tmp_path, [*TRAINING, side_work]) == (0.25, "step 20 of 80", 50)


@pytest.mark.parametrize(("idle_seconds", "expected"), [(100, (0.25, "step 20 of 80", None)), (1000, None)])
def test_abandoned_bar_loses_its_estimate_and_then_disappears(tmp_path, idle_seconds, expected):
    assert progress_after(tmp_path, TRAINING, idle_seconds) == expected
