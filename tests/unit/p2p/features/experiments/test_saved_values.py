"""An attempt continues the metrics of its snapshot. `cluster/features/test_interrupted_grids.py` has the real
interruptions."""

import json
import math
import os
import random
import shutil
from types import SimpleNamespace

import pytest

from coordination.jobs.experiments import metric_summary
from coordination.reads.experiments.curves import of_job
from p2p.features.experiments import metric_files, metric_watch
from p2p.features.experiments.metrics import points as metric_points
from p2p.features.experiments.metrics import saved_values
from p2p.features.experiments.metrics.metric import STARTS_LATE, AttemptStart, Metric
from p2p.features.experiments.metrics.points import MetricPoints, Point
from p2p.features.experiments.metrics.saved_values import SavedMetric
from p2p.snapshots.listing.places import SnapshotPlaces
from p2p.snapshots.restored import Contents
from p2p.transfer.content import digest_of
from p2p.transfer.tree import Entry
from p2p.worker.lifecycle import results
from p2p.worker.reports import progress_log
from tests.support.resuming_trainer import SOURCES, Trainer, patterns
from tests.unit.p2p.features.experiments.test_metric_watch import matcher, node  # noqa: F401 - fixtures


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(n, marks=pytest.mark.campaign("properties")) for n in range(2, 60))]
)
def test_values_after_random_interruptions_are_those_of_an_undisturbed_run(node, source, seed):  # noqa: F811
    rng = random.Random(seed)
    values, style = [number / 100 for number in rng.sample(range(100), 9)], (rng.choice([1, 2, 3]), seed % 2)
    stops, job, stored, samples = [*sorted(rng.uniform(1, 8) for _ in range(3)), math.inf], None, b"", []
    for attempt, stop in enumerate(stops, 1):
        earlier, job = job, node.start(attempt=attempt, metrics=patterns(source))
        if earlier is not None:
            shutil.copytree(earlier.outputs_folder, job.outputs_folder, dirs_exist_ok=True)
        metric_files.record_start(job, Contents(metric_values=stored))
        job.resumption.has_read_restored = attempt > 1
        trainer = Trainer(source, values, *style, out=job.outputs_folder, job_dir=job.folder)
        trainer.print = lambda line: node.print(f"{line}\n")
        for position in trainer.run():
            if rng.random() < 0.3:
                node.series("val")
            if rng.random() < 0.1:
                node.watch = metric_watch.MetricWatch(node.allocations, node, 1)  # the node restarts
            if position >= stop:
                break
        stored = node.watch.for_snapshot(job, SnapshotPlaces(job).list()).metric_values
        samples.append(progress_log.read(job.folder).samples if rng.random() < 0.5 else [])
    assert node.values("val") == values
    summary = node.end()[0]["val"]
    assert "incomplete" not in summary or ("step" not in source and "after a checkpoint" in summary.pop("incomplete"))
    assert summary == {"last": values[-1], "min": min(values), "max": max(values), "step": 9}
    assert job.resumption.steps_restarted == ""
    if source != "reports":  # which are drawn over time
        curves = of_job([*samples[:-1], progress_log.read(job.folder).samples])
        assert next(curve.points for curve in curves if curve.name == "val") == list(enumerate(values, 1))


def saved(values, steps=None, *, saved_at=100):
    """The values came at the times 10, 20 and so on, and each was read within a second."""
    pairs = enumerate(zip(steps or range(1, 99), values, strict=False), 1)
    points = [Point(*point, n, n * 10, n * 10 - 1) for n, point in pairs]
    return saved_values.unpacked(saved_values.packed({"val": SavedMetric(points, steps and "epoch", saved_at)}))["val"]


def metric(earlier, values, steps=None):
    own = MetricPoints(axis=steps and "epoch")
    for at, value in enumerate(values):
        own.add(steps and steps[at], value, 0, 0)
    return Metric("val", "patterns", own, earlier)


RESUMED = AttemptStart(is_retry=True, has_saved_values=True, has_checkpoint=True, has_read=True)
CASES = {
    "repeated steps replace lost work": (saved([5, 4, 1], [1, 2, 3], saved_at=21), [3, 2], [3, 4], [5, 4, 3, 2], ""),
    "a first evaluation at step 0": (saved([5, 1, 4], [1, 2, 3]), [9, 3], [0, 4], [5, 1, 4, 3], ""),
    "a checkpoint inside a step": (saved([5, 1, 2], [1, 2, 2], saved_at=21), [3, 4], [2, 3], [5, 1, 3, 4], ""),
    "folds": (saved([5, 1, 4, 6, 7], [1, 2, 3, 1, 2], saved_at=41), [8, 9], [2, 3], [5, 1, 4, 6, 8, 9], ""),
    "unflushed values": (saved([5, 4], [1, 2]), [3], [5], [5, 4, 3], "between epoch 2 and 5 were lost"),
    "irregular steps": (saved([5, 4, 3], [1, 2, 6]), [2], [20], [5, 4, 3, 2], ""),
    "a saved best value is repeated": (
        saved([5, 4, 1], [1, 2, 3]),
        [3],
        [3],
        [5, 4, 3],
        "1 is from work that was repeated",
    ),
    "no steps, lost work": (saved([5, 4, 1], saved_at=21), [3, 2], None, [5, 4, 3, 2], ""),
    "no steps, a best value in doubt": (saved([5, 1], saved_at=19), [3], None, [5, 1, 3], "1 came after a checkpoint"),
}


@pytest.mark.parametrize(("earlier", "values", "steps", "expected", "doubt"), CASES.values(), ids=CASES)
def test_attempt_continues_the_saved_values(earlier, values, steps, expected, doubt):
    joined = metric(earlier, values, steps).values(RESUMED)
    assert ([point.value for point in joined.points], joined.restart) == (expected, "")
    said = joined.caveats.in_words(joined.points)
    assert (doubt in said, bool(said)) == (True, bool(doubt))


def test_without_steps_the_values_after_the_checkpoint_that_was_read_are_replaced():
    joined = metric(saved([5, 4, 1], saved_at=31), [3]).values(RESUMED._replace(read_at=21))
    assert [point.value for point in joined.points] == [5, 4, 3]
    assert "1 is from work that was repeated" in joined.caveats.in_words(joined.points)


def test_name_that_is_not_utf_8_is_stored():
    name = os.fsdecode(b"caf\xe9/loss")
    assert saved_values.unpacked(saved_values.packed({name: saved([5, 4])})).keys() == {name}


def test_values_of_overwritten_files_are_dropped():
    stepped = metric(saved([5, 1, 4], [1, 2, 3]), [6, 5], [1, 2])
    assert (stepped.extent(RESUMED).min, stepped.values(RESUMED).restart) == (5, "its epoch went back from 3 to 1")
    assert metric(saved([5, 1, 4]), [6, 5]).extent(RESUMED._replace(replaced_unread=True)).min == 5


def test_without_steps_or_a_checkpoint_only_repeated_values_show_a_restart():
    again, other = (metric(saved([5, 1, 4]), own).values(RESUMED._replace(has_read=None)) for own in ([5, 1], [6, 2]))
    assert (len(again.points), again.caveats.incomplete) == (2, "")
    assert (len(other.points), other.caveats.incomplete) == (5, saved_values.MAY_HAVE_RESTARTED)


@pytest.mark.parametrize("steps", [[4, 5], None], ids=["steps", "no steps"])
def test_attempt_that_resumes_without_a_snapshot_is_complete_only_with_the_earlier_summary(steps):
    first = metric_summary.packed({"val": metric(None, [5, 1, 4], steps and [1, 2, 3]).extent(AttemptStart())})
    second = metric_summary.packed({"val": metric(None, [3, 2], steps).extent(AttemptStart(True, has_checkpoint=True))})
    assert metric_summary.of_job([second], {})["val"]["incomplete"] == STARTS_LATE
    joined = metric_summary.of_job([first, second], {})["val"]
    assert (joined["min"], "incomplete" in joined) == (1, False)


@pytest.mark.parametrize(
    ("value", "model", "is_lost"), [(3, "worse", True), (0.5, "better", False), (3, "first", False)]
)
def test_best_model_that_is_replaced_without_an_improvement_is_reported(node, value, model, is_lost):  # noqa: F811
    job, contents = (
        node.start(attempt=2, metrics={"val": r"val (\S+)"}),
        Contents(metric_values=saved_values.packed({"val": saved([5, 1])})),
    )
    contents.add(Entry(b"outputs/best.keras", 0o100644, 5, digest_of(b"first")), 1)
    metric_files.record_start(job, contents)
    job.resumption.has_read_restored = True
    node.print(f"val {value}\n")
    node.write("outputs/best.keras", model)
    summary, warnings = node.end()
    assert ("was overwritten" in summary["val"].get("incomplete", ""), "best.keras' was replaced" in warnings) == (
        is_lost,
        is_lost,
    )


@pytest.mark.parametrize(("later", "fails"), [("", True), ("val 2\n", True), ("val 0.5\n", False)])
def test_lost_best_model_fails_the_job_until_a_later_attempt_improves_on_it(node, later, fails):  # noqa: F811
    """The training loss improves all the time."""
    patterns = {"val": r"val (\S+)", "loss": r"loss (\S+)"}
    job = node.start(attempt=2, metrics=patterns)
    contents = Contents(metric_values=saved_values.packed({"val": saved([5, 1]), "loss": saved([9, 8])}))
    contents.add(Entry(b"outputs/best.keras", 0o100644, 5, digest_of(b"first")), 1)
    metric_files.record_start(job, contents)
    job.resumption.has_read_restored = True
    node.print("val 3\nloss 7\n")
    node.write("outputs/best.keras", "worse")
    stored = node.watch.for_snapshot(job, SnapshotPlaces(job).list()).metric_values
    job = node.start(attempt=3, metrics=patterns)
    metric_files.record_start(job, Contents(metric_values=stored))
    job.resumption.has_read_restored = True
    node.print(later)
    warnings = node.watch.finish(job, math.inf, completed=True).warnings
    problems, _ = results.judge(job, SimpleNamespace(reason="exit", exit_code=0, error=None), warnings)
    assert ["did not improve on 1" in text and "fetch --attempt 1" in text for text in problems] == [True] * fails


@pytest.mark.parametrize(("name", "fails"), [("val", False), ("val_acc", True)])
def test_guessed_direction_does_not_fail_a_job(node, name, fails):  # noqa: F811
    """The values rose before the interruption, but the program may be looking for the lowest."""
    job = node.start(attempt=2, metrics={name: r"val (\S+)"})
    contents = Contents(metric_values=saved_values.packed({name: saved([2, 5])}))
    contents.add(Entry(b"outputs/best.keras", 0o100644, 5, digest_of(b"first")), 1)
    metric_files.record_start(job, contents)
    job.resumption.has_read_restored = True
    node.print("val 1\n")
    node.write("outputs/best.keras", "other")
    assert ("did not improve" in node.end()[1]) == fails


@pytest.mark.parametrize(("before", "fails"), [("val 3\n", True), ("val 3\nval 4\n", False)])
def test_program_that_keeps_its_best_model_at_first_has_not_forgotten_it(node, before, fails):  # noqa: F811
    """It may choose by a metric that the node does not know, or remove the optimizer from that file at its end."""
    job = node.start(attempt=2, metrics={"val": r"val (\S+)"})
    contents = Contents(metric_values=saved_values.packed({"val": saved([5, 1])}))

    def save(name, content, minutes):
        node.write(path := f"outputs/{name}", content)
        os.utime(job.folder / path, ns=(at := (job.started_ms + minutes * 60_000) * 1_000_000, at))
        return at

    contents.add(Entry(b"outputs/best.pt", 0o100644, 5, digest_of(b"first")), save("best.pt", "first", -1))
    metric_files.record_start(job, contents)
    job.resumption.has_read_restored = True
    node.print(before)
    save("last.pt", "saved", 1)
    node.watch.for_snapshot(job, SnapshotPlaces(job).list())
    node.print("val 2\n")
    os.utime(job.folder / "stdout", (job.started_ms / 1000 + 240,) * 2)
    save("best.pt", "other", 5)
    assert ("did not improve" in node.end()[1]) == fails


def test_long_series_keeps_its_extremes_in_bounded_space(monkeypatch):
    for name, value in {"MOST_POINTS": 40, "STRETCHES": 8, "NEWEST": 5}.items():
        monkeypatch.setattr(metric_points, name, value)
    values, earlier = random.Random(1).sample(range(10_000), 900), None
    for start in range(0, 900, 300):
        joined = metric(earlier, values[start : start + 300], range(start, start + 300))
        earlier = joined.to_save(RESUMED, 1.0, "")
    extent = joined.extent(RESUMED)
    assert (extent.min, extent.max, extent.last, extent.incomplete) == (min(values), max(values), values[-1], "")
    assert len(earlier.points) <= 41


def test_objective_has_a_place_among_too_many_metrics(node):  # noqa: F811
    node.start(stop_early="m150")
    node.write("reports.jsonl", json.dumps({f"m{n}": n for n in range(200)}) + "\n")
    assert node.end()[0]["m150"]["last"] == 150


def test_summary_says_that_the_last_values_were_not_read(node, monkeypatch):  # noqa: F811
    monkeypatch.setattr(metric_watch, "FINAL_SECONDS", 0)
    node.start()
    node.write("reports.jsonl", '{"val": 1}\n')
    assert node.watch.finish(node.job, 0, completed=True).extents["val"].incomplete == "the last values were not read"


@pytest.mark.parametrize(
    ("restored", "saves", "is_warned"),
    [
        ("best.pt last.pt", "last.pt+best.pt last.pt", True),
        ("best.pt last.pt", "last.pt best.pt last.pt", True),  # it evaluates after it has saved
        ("best.pt last.pt", "last.pt+best.pt last.pt+best.pt", True),
        ("best/model.bin last.pt", "last.pt+best/model.bin", True),
        ("modelBest.h5 state.json", "state.json+modelBest.h5", True),
        ("model.pt last.pt", "last.pt+model.pt last.pt", True),
        ("model.pt last.pt", "last.pt+model.pt last.pt+model.pt", False),  # it evaluates between the two files
        ("last.pt+best.pt", "last.pt+best.pt last.pt", True),  # it was interrupted at its peak
        ("last.pt+best.pt", "last.pt+best.pt last.pt+best.pt", False),
        ("best.pt last.pt", "last.pt last.pt last.pt+best.pt last.pt", False),
        ("best.pt last.pt", "last.pt last.pt", False),
        ("model.pt+optimizer.pt", "model.pt+optimizer.pt model.pt+optimizer.pt", False),
        ("slot0.pt slot1.pt", "slot0.pt slot1.pt", False),
    ],
)
def test_without_a_metric_a_best_model_is_reported_if_the_first_save_replaces_it(node, restored, saves, is_warned):  # noqa: F811
    """Each word is a save. They are a minute apart, and a snapshot follows each."""
    job, contents = node.start(attempt=3, snapshots=[{"attempt": 1}]), Contents(metric_values=saved_values.packed({}))

    def save(files, minutes):
        for name in files.split("+"):
            node.write(path := f"outputs/{name}", content := f"{minutes:5}".encode())
            os.utime(job.folder / path, ns=(at := (job.started_ms + minutes * 60_000) * 1_000_000, at))
            yield Entry(path.encode(), 0o100644, len(content), digest_of(content)), at

    for minutes, files in enumerate(restored.split(), -9):
        for entry, at in save(files, minutes):
            contents.add(entry, at)
            job.resumption.newest_checkpoint_at = at / 1e9
    metric_files.record_start(job, contents)
    for minutes, files in enumerate(saves.split(), 1):
        list(save(files, minutes))
        node.watch.for_snapshot(job, SnapshotPlaces(job).list())
    warnings = node.end()[1]
    assert (bool(warnings), "may be worse" in warnings and "fetch --attempt 1 a" in warnings) == (is_warned, is_warned)
