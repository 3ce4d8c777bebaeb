"""The table of runs: what is read from the queue, how it is sorted, and its flat form."""

from __future__ import annotations

import csv
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination import job_warnings
from coordination.causes import STOPPED_EARLY
from coordination.errors import InvalidInput
from coordination.jobs.experiments import result_rows
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.reads.experiments import results, runs
from coordination.reads.reader import QueueReader
from p2p.cli.output.results import table as table_of
from p2p.cli.output.results import winner
from tests.unit.coordination.drive import Queue, new_job

HOUR = 3_600_000


class Stored(Queue):
    def __init__(self, path: Path) -> None:
        super().__init__(str(path))
        self.reader, self.live = QueueReader(str(path)), {}

    def read(self, *ids: str) -> tuple[list[dict], int]:
        """The runs, and the number of deleted ones."""
        found, deleted = [], 0
        for span in self.reader.runs.spans(ids):
            stored = self.reader.runs.stored(span, self.now, self.live)
            found += [*stored.runs, *(runs.runs_to_come(span.array, *stored[1:3]) if span.array else ())]
            deleted += stored.deleted
        return found, deleted

    def cost(self, id: str) -> tuple[float | None, float]:
        [run], _ = self.read(id)
        return run["duration_seconds"], run["gpu_hours"]


@pytest.fixture
def queue(tmp_path: Path) -> Iterator[Stored]:
    made = Stored(tmp_path / "state.db")
    yield made
    made.reader.close()
    made.state.close()


def test_every_member_of_a_grid_has_a_row_or_counts_as_deleted(queue: Stored, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runs, "SPAN", 3)
    spec = {"command": ["true"], "params": {"db": "pg://u:pw@host"}, "grid": {"lr": ["a", "b", "c", "d"]}}
    queue.submit(new_job("g", array="1-4%1", spec=json.dumps(spec).encode()))
    queue.claim("g.1")
    queue.finish("g.1")
    queue.prune()
    found, deleted = queue.read("g")
    assert deleted == 1
    assert [(run["id"], run["state"], run["name"], run["params"]["lr"]) for run in found] == [
        ("g.2", "pending", "lr=b", "b"),
        ("g.3", "waiting", "lr=c", "c"),
        ("g.4", "waiting", "lr=d", "d"),
    ]
    assert "pw" not in json.dumps(found)
    queue.cancel("g")
    assert [run["state"] for run in queue.read("g")[0]] == ["cancelled"] * 3


def test_jobs_arrays_and_members_are_found_by_id_or_number_and_listed_once(queue: Stored) -> None:
    queue.submit(new_job("j"), new_job("a", array="3,5%1"))
    assert [run["id"] for run in queue.read("a.5", "j", "1", "4")[0]] == ["a.5", "j"]
    assert [run["id"] for run in queue.read("a.5", "2")[0]] == ["a.3", "a.5"]
    for unknown in ("b", "a.4", "a.", "j.1", "9", "9" * 30):
        with pytest.raises(KeyError):
            queue.read("j", unknown)


def test_duration_and_gpu_hours_cover_all_attempts_but_no_waiting(queue: Stored) -> None:
    queue.submit(new_job("j", requires='{"gpus":2}'))
    assert queue.cost("j") == (None, 0)
    queue.claim("j")
    queue.begin("j")
    queue.now += HOUR
    assert queue.cost("j") == (3_600, 2)
    queue.finish("j", ok=False)
    queue.now += 5 * HOUR
    queue.wake()
    assert queue.cost("j") == (3_600, 2)
    queue.claim("j")
    queue.now += HOUR  # the GPUs are allocated while the inputs are downloaded
    queue.begin("j", attempt=2)
    queue.now += HOUR
    queue.finish("j", attempt=2)
    queue.now += HOUR
    assert queue.cost("j") == (7_200, 6)


def test_gpu_hours_count_all_nodes_and_a_share_of_a_gpu(queue: Stored) -> None:
    queue.submit(new_job("gang", requires='{"gpus":4,"nodes":2}'), new_job("s", requires='{"gpu_share":0.25,"gpus":1}'))
    queue.apply(c.ClaimGang(queue.now, 1, (c.Place("w1", None), c.Place("w2", None))))
    queue.claim("s")
    queue.now += HOUR
    queue.cancel("gang", "s")
    queue.now += HOUR
    assert [queue.cost("gang")[1], queue.cost("s")[1]] == [8, 0.25]


def test_run_that_was_stopped_early_is_marked(queue: Stored) -> None:
    queue.submit(new_job("a", array="1-2"))
    queue.claim("a.1", "a.2")
    queue.apply(c.ReachRungs(queue.now, (c.Rung(1, None),), "a.1", 1, "val", False, 3))
    queue.finish("a.1", cause=STOPPED_EARLY)
    queue.finish("a.2")
    assert [(run["state"], run["stopped_early"]) for run in queue.read("a")[0]] == [
        ("completed", True),
        ("completed", False),
    ]


def test_live_metrics_count_only_while_the_job_is_running(queue: Stored) -> None:
    queue.submit(new_job("j"))
    queue.claim("j")
    queue.live = {1: b'{"val":[3,3,4,2,1]}'}
    assert queue.read("j")[0][0]["metrics"] == {"val": {"last": 3, "min": 3, "max": 4, "step": 2}}
    queue.finish("j", metrics=b'{"val":[2,1,4,9,1]}')
    assert queue.read("j")[0][0]["metrics"] == {"val": {"last": 2, "min": 1, "max": 4, "step": 9}}


def test_run_has_what_the_warnings_and_the_outputs_of_its_job_say(queue: Stored) -> None:
    errors = {
        "whole": None,
        "cut": f"{job_warnings.METRICS.prefix}the last values are missing, because reading took over 60 s",
        "again": "it began anew, because of a loss; it did not write a declared output: 'best.pt'",
        "gone": None,
        "empty": None,
    }
    queue.submit(*map(new_job, errors))
    queue.claim(*errors)
    for id, error in errors.items():
        outputs = None if id == "empty" else Outputs("0" * 64, 5, 1).packed()
        done = c.AttemptDone(id, 1, "w1", True, None, error, 0, True, 1, "exit", outputs=outputs)
        queue.apply(c.Finish(queue.now, (done._replace(metrics=b'{"val":[2,1,4,9,1]}'),)))
    queue.apply(c.DeleteFiles(queue.now, ("gone",), "by hand"))
    found = [
        (row["outputs"], row["restarted"], "incomplete" in row["metrics"]["val"]) for row in queue.read(*errors)[0]
    ]
    assert found == [
        ("stored", False, False),
        ("stored", False, True),
        ("partial", True, False),
        ("deleted", False, False),
        ("none", False, False),
    ]


def test_run_with_an_attempt_that_did_not_resume_is_marked(queue: Stored) -> None:
    queue.submit(new_job("a", array="1-3"))
    queue.claim("a.1", "a.2", "a.3")
    checks = (c.ResumeCheck(id, 1, id == "a.2", "'best.pt'", "", 0, "") for id in ("a.1", "a.2", "a.3"))
    queue.apply(c.KeepResumeChecks(queue.now, tuple(checks)))
    assert [row["restarted"] for row in queue.read("a")[0]] == [True, False, True]


def run(number: int, params: dict | None = None, state: str = "completed", **series: list) -> dict:
    metrics = {name: summary(values) for name, values in series.items()}
    fields = {"id": f"r{number}", "number": number, "name": None, "state": state, "stopped_early": False, "attempts": 1}
    fields |= {"restarted": False, "outputs": "stored"}
    return fields | {"params": params or {}, "metrics": metrics, "duration_seconds": 9 - number, "gpu_hours": 0}


def summary(values: list) -> dict:
    finite = [value for value in values if value is not None]
    return {"last": values[-1], "min": min(finite, default=None), "max": max(finite, default=None), "step": None}


def page(some: list[dict], sort: str | None = None, *, desc=False, metrics=(), most=None, offset=0, limit=None) -> dict:
    table = results.ResultCollector(sort, desc=desc, metrics=metrics, most_metrics=most)
    for row in some:
        table.add([dict(row)])
    return {**table.page(offset, limit), "display_order": []}


def order(found: dict) -> str:
    return "".join(str(row["number"]) for row in found["runs"])


SWEEP = [
    run(1, {"lr": "1e-2", "net": "net101"}, val=[None]),
    run(2, {"lr": "auto", "net": "net18"}, val=[5, 2, 3], lr=[2]),
    run(3, {"lr": "0.1"}, "failed", val=[1, 9], lr=[1]),
    run(4, {"lr": "5e-3", "net": "net50"}, val=[2, 4]),
    run(5, {}, "pending"),
]


@pytest.mark.parametrize(
    ("sort", "desc", "expected", "best"),
    [
        ("val", False, "32415", 2),
        ("val", True, "32415", 2),
        ("val:max", False, "32415", 2),
        ("val:min", True, "24315", 2),
        ("val:last", False, "24315", 2),
        ("val:last", True, "34215", 4),
        ("val:last:max", False, "34215", 4),
        ("lr", False, "41325", None),
        ("params.lr", True, "31425", None),
        ("lr:min", False, "32145", 2),
        ("lr:max", True, "23145", 2),
        ("net", False, "24135", None),
        ("duration", False, "54321", None),
        ("run.state", True, "53124", None),
    ],
)
def test_runs_are_sorted_and_the_best_has_completed(sort: str, desc: bool, expected: str, best: int | None) -> None:
    found = page(SWEEP, sort, desc=desc)
    assert (order(found), found["best"] and found["best"]["number"]) == (expected, best)


def test_descending_order_uses_the_highest_value() -> None:
    some = [run(1, acc=[0.5, 0.6]), run(2, acc=[0.1, 0.9])]
    assert [order(page(some, "acc", desc=True)), page(some, "acc", desc=True)["best"]["id"]] == ["21", "r2"]


def test_page_reports_the_totals_of_all_runs() -> None:
    found = page(SWEEP, "val:min", offset=2, limit=2)
    assert (order(found), found["total"], found["best"]["id"]) == ("41", 5, "r2")
    assert found["counts"] == {"pending": 1, "completed": 3, "failed": 1}
    assert found["warnings"] == [
        "r1 was passed over, because its last val is NaN or infinite",
        "r2, r4 tie for the lowest val (2), and r2 wins only because it is the first",
        "r3 has a lower val (1), but was left out because it failed",
    ]
    assert page([run(1, val=[1]), run(2)], "val")["warnings"] == ["no value of val in 1 of 2 completed runs"]


DIVERGED, STOPPED, WHOLE = run(1, val=[1, None]), run(2, val=[2]) | {"stopped_early": True}, run(3, val=[4, 3])


def test_diverged_and_stopped_runs_are_passed_over_with_the_reason() -> None:
    found = page([DIVERGED, STOPPED, WHOLE, run(4, val=[9]) | {"stopped_early": True}], "val")
    assert winner(found) == "lowest val of 4 completed runs (2 passed over): 3 in r3"
    assert found["warnings"] == [
        "r1 was passed over, because its last val is NaN or infinite",
        "r2 has a lower val (2), but was passed over because it was stopped early; "
        "to run it to its end: p2pctl rerun r2",
    ]


def test_stopped_or_diverged_run_is_the_best_only_without_a_better_kind_of_run() -> None:
    found = page([DIVERGED, STOPPED], "val")
    assert (found["best"]["id"], "r2 was stopped early" in found["warnings"][0]) == ("r2", True)
    found = page([DIVERGED], "val")
    assert (found["best"]["id"], "of r1 is NaN or infinite" in found["warnings"][0]) == ("r1", True)
    assert page([DIVERGED], "val:last")["best"] is None


def test_winner_has_a_warning_if_another_of_its_metrics_ended_as_nan() -> None:
    found = page([run(1, acc=[9, 5], loss=[1, None]), run(2, acc=[8], loss=[2])], "acc:max")
    assert found["warnings"] == ["r1 may have diverged, because its last loss is NaN or infinite"]


GOOD, POOR = run(1, val=[5, 1]), run(2, val=[5, 2])
CUT = POOR | {"metrics": {"val": summary([5, 2]) | {"incomplete": "the last values were not read"}}}


@pytest.mark.parametrize(
    ("some", "sort", "warning"),
    [
        ([GOOD, POOR], "val", None),
        ([GOOD, run(2, val=[1, 9, 2])], "val", "all 2 runs tie for the lowest val (1), and r1 wins only"),
        ([GOOD, run(2, val=[1]) | {"stopped_early": True}], "val", None),
        ([GOOD, CUT], "val", "val are incomplete in r2 (the last values were not read), so the best run may be"),
        ([GOOD, CUT], None, "the values of val are incomplete in r2 (the last values were not read)"),
        ([GOOD | {"restarted": True}, POOR], "val", "r1 did not resume from its checkpoint"),
        ([GOOD, POOR | {"restarted": True, "outputs": "deleted"}], "val", None),
        ([GOOD | {"outputs": "deleted"}, POOR], "val", "be fetched; the best run with all its outputs is r2 (2)"),
        ([GOOD | {"outputs": "partial"}], "val", "some outputs of r1 are missing or incomplete"),
        ([GOOD | {"outputs": "none"}, POOR], "val", "r1 left no outputs"),
        ([GOOD | {"outputs": "none"}, POOR | {"outputs": "none"}], "val", None),
        ([GOOD | {"state": "running"}, POOR], "val", "r1 has a lower val (1), but was left out because it has not"),
        ([GOOD, POOR | {"state": "failed"}], "val", None),
        ([run(1, x=[1, 9]), run(2, x=[2, 8, 7.9])], "x", "most runs end near their highest value; for the highest"),
        ([run(1, x=[1, 9])], "x:min", None),
        ([run(1, loss=[1, 9])], "loss", None),
        ([run(1, elo=[9])], "elo:last", "its name suggests that higher is better; for the highest, use elo:last:max"),
    ],
)
def test_doubt_about_the_best_run_is_a_warning(some: list[dict], sort: str | None, warning: str | None) -> None:
    found = page(some, sort)["warnings"]
    assert [warning in text for text in found if warning] == [True] if warning else not found, found


def test_incomplete_values_are_marked_in_the_table() -> None:
    table = table_of(page([GOOD, CUT]), 42, all_metrics=False)[0]
    assert [row[2] for row in table.rows] == ["1", "2 (incomplete)"]


def test_note_names_the_best_run_by_last_values_if_that_is_another() -> None:
    note = "r1 ended at 4; if the program keeps only its last model, use val:last, which chooses r2 (2)"
    assert note in table_of(page([run(1, val=[9, 1, 4]), POOR], "val"), 200, all_metrics=False)
    assert page([run(1, val=[9, 1, 1.5]), POOR], "val")["best_note"] is None


def test_divergence_is_visible_without_the_column_of_last_values() -> None:
    table = table_of(page([DIVERGED, WHOLE]), 36, all_metrics=False)[0]
    assert [row[2:] for row in table.rows] == [("1, then nan",), ("3",)]


def test_winner_by_the_last_value_says_in_which_direction() -> None:
    some = [run(1, val=[1, 5]), run(2, val=[9, 3])]
    assert winner(page(some, "val:last")) == "lowest last val of 2 completed runs: 3 in r2"
    assert winner(page(some, "val:last:max")) == "highest last val of 2 completed runs: 5 in r1"


@pytest.mark.parametrize(
    ("sort", "heads"),
    [
        (None, {"highest val_acc", "lowest val_loss"}),
        ("val_acc:max", {"highest val_acc", "lowest val_loss"}),
        ("val_acc:last", {"last val_acc", "lowest val_loss"}),
    ],
)
def test_table_has_one_column_of_each_metric_before_a_second_of_any(sort: str | None, heads: set[str]) -> None:
    found = page([run(1, val_acc=[1, 2], val_loss=[2, 1])], sort)
    assert {head for head in table_of(found, 65, all_metrics=False)[0].head if "val" in head} == heads


def test_unknown_name_lists_the_known_ones_unless_nothing_was_reported_yet() -> None:
    with pytest.raises(InvalidInput, match=r"'vall' \(did you mean val\?\); metrics: val, lr; parameters: lr, net; "):
        page(SWEEP, "vall")
    with pytest.raises(InvalidInput, match="metrics: no run has a metric 'net'; metrics: "):
        page(SWEEP, metrics=["net"])
    assert page(SWEEP[4:], "val")["warnings"] == ["no run has reported val yet"]


def test_only_the_chosen_or_most_informative_metrics_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    some = [run(1, epoch=[1], a=[1]), run(2, loss=[1], val_acc=[1], z=[1])]
    found = page(some, "z", most=2)
    assert [metric["name"] for metric in found["metrics"]] == ["z", "val_acc", "loss", "a", "epoch"]
    assert [list(row["metrics"]) for row in found["runs"]] == [["val_acc", "z"], []]
    monkeypatch.setattr(results, "MOST_SUMMARIES", 4)
    assert [list(row["metrics"]) for row in page(some, "z", metrics=["a"])["runs"]] == [["z"], ["a"]]
    with pytest.raises(InvalidInput, match="choose some"):
        page(some)


def test_flat_columns_are_distinct_when_names_collide() -> None:
    params = {"lr": "1", "state": "2", "params.state": "3", "lr_min": "4"}
    columns, rows = result_rows.flat(page([run(1, params, lr=[6, 5, 7]), run(2)]))
    first, second = (dict(zip(columns, row, strict=True)) for row in rows)
    assert len(first) == len(columns)
    wanted = ("state", "lr", "params.params.state", "params.state", "params.lr_min", "lr_min", "lr_last")
    assert [first[name] for name in wanted] == ["completed", "1", "2", "3", "4", 5, 7]
    assert (second["lr"], second["lr_min"]) == (None, None)


def test_csv_keeps_formulas_as_text_and_signed_numbers_as_numbers() -> None:
    formulas = [
        "=1+1",
        "+A1",
        "-2+3",
        "@SUM(A1)",
        "--flag",
        " =1",
        "\t1",
        "\r1",
        '=A("b,c")',
        "\uff1d1",
        "-1\n",
    ]
    others = ["-1e-3", "+5", "-.5", "a=b", 'a,"b"\nc', "1;-2;a", "1" * 100_000 + "x", ""]
    [cells] = csv.reader([result_rows.csv_line([*formulas, *others, -0.5, None, False])])
    assert cells == [*(f"'{text}" for text in formulas), *others, "-0.5", "", "False"]


@pytest.mark.parametrize("text", ["a;=1+1", "a; @b", "a\t+b", "\n=1", 'a;"=1+1"', "a;-1+1;2"])
def test_csv_has_no_formula_for_a_spreadsheet_that_splits_at_semicolons_or_tabs(text: str) -> None:
    cells = re.split(r"[;\t\n]", result_rows.csv_line(["id", text]))
    assert not any(cell.lstrip(' "').startswith(tuple("=+-@")) for cell in cells)
