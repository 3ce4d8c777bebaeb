"""What a worker tells `publish_if` about the end of each metric."""

import math

import pytest

from coordination.jobs.values import publish_if
from coordination.leader.untrusted.formats import valid_metrics
from p2p.client import run_calls
from p2p.features.experiments import metric_files
from p2p.job_folder.small_files import read_json
from p2p.snapshots.listing.places import SnapshotPlaces
from p2p.snapshots.restored import Contents
from tests.unit.p2p.features.experiments.test_metric_watch import matcher, node  # noqa: F401 - fixtures

PATTERN = {"win": r"win=(\S+)"}
GOOD = '{"step": 1, "win": 0.9}\n'


def unmet(worker, least=0.55):
    summary = worker.watch.finish(worker.job, math.inf, completed=True).summary(None)
    assert valid_metrics(summary) == summary
    return publish_if.unmet({"win": {"min": least}}, None, summary)


@pytest.mark.parametrize("value", ["NaN", "Infinity", "1e999", "null", "true", '"n/a"', ".31", "[0.3]"])
@pytest.mark.parametrize("first", ["progress.json", "reports.jsonl"])
@pytest.mark.parametrize("last", ["progress.json", "reports.jsonl"])
def test_earlier_report_does_not_replace_a_last_one_without_a_number(node, first, last, value):  # noqa: F811
    node.start()
    node.write(first, GOOD)
    assert node.values("win") == [0.9]
    node.write(last, f'{{"step": 2, "win": {value}}}\n', "ab" if last == "reports.jsonl" else "wb")
    with pytest.raises(publish_if.LacksNumber, match="NaN, infinite or unreadable"):
        unmet(node)


@pytest.mark.parametrize(
    ("path", "text", "message"),
    [
        ("stderr", "win=0.30\n", "0.3 in stderr, 0.9 in stdout"),
        ("stdout", "win=None\n", "unreadable"),
        ("progress.json", '{"win": .3}', "unreadable"),
        ("progress.json", '{"win": 0.3}', "0.3 in progress.json"),
        ("outputs/metrics.csv", "step,win\n1,0.3\n", "0.3 in outputs/"),
    ],
)
def test_sources_must_end_with_the_same_value(node, path, text, message):  # noqa: F811
    node.start(metrics=PATTERN)
    node.print("win=0.90\n")
    node.write(path, text, "ab")
    with pytest.raises(publish_if.LacksNumber, match=message):
        unmet(node)


@pytest.mark.parametrize(
    ("printed", "written", "passes"),
    [
        ("0.61", 0.6125, True),
        ("0.666", 2 / 3, True),
        ("0.55", 0.54999999, True),
        ("1.00", 0.996, True),
        ("0.55", 0.546, False),
    ],
)
def test_sources_may_differ_in_their_rounding(node, printed, written, passes):  # noqa: F811
    node.start(metrics=PATTERN)
    node.print(f"win=0.1\nwin={printed}\n")
    node.write("progress.json", f'{{"win": {written}}}')
    assert (unmet(node) == []) == passes


def test_progress_may_lag_behind_the_reports(node):  # noqa: F811
    node.start()
    node.write("progress.json", '{"step": 0, "win": 0.1}')
    node.write("reports.jsonl", GOOD)
    assert unmet(node) == []


def test_later_report_replaces_one_without_a_number(node):  # noqa: F811
    node.start()
    node.write("reports.jsonl", f'{{"win": null}}\n{GOOD}{{"step": 2, "seconds": 3}}\nnot JSON\n')
    node.write("progress.json", '{"step": 2, "seconds": 3}')
    assert unmet(node) == []


@pytest.mark.parametrize("reports_again", [False, True])
def test_value_of_an_earlier_attempt_does_not_count(node, reports_again):  # noqa: F811
    job = node.start()
    node.write("reports.jsonl", GOOD)
    stored = node.watch.for_snapshot(job, SnapshotPlaces(job).list()).metric_values
    metric_files.record_start(node.start(attempt=2), Contents(metric_values=stored))
    if reports_again:
        node.write("reports.jsonl", '{"step": 50, "win": 0.8}\n')
        assert unmet(node) == []
    else:
        with pytest.raises(publish_if.LacksNumber, match="only an earlier attempt"):
            unmet(node)


def test_result_may_not_have_two_values_for_a_judged_name(tmp_path):
    (file := tmp_path / "result.json").write_text('{"a": {"win": 0.3, "win": 0.9}, "b": 1, "b": 2, "c": 1, "c": 1}')
    assert read_json(file, 100, unique=["c"])
    with pytest.raises(ValueError, match="'win' twice"):
        read_json(file, 100, unique=["a.win"])


def test_numbers_of_a_pickled_dictionary_are_readable():
    returned = {"val": {"loss": math.nan, "acc": 0.5}, "model": object(), "ok": True, 3: 4}
    assert dict(run_calls._numbers(returned)) == {"val.loss": None, "val.acc": 0.5}
