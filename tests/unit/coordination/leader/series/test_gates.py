"""A gate judges the job's last word, and a direction that contradicts the name of its metric is rejected."""

import json

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.kinds import Kinds
from coordination.jobs.values import publish_if
from coordination.queue.tables.definition import Applied

EARLY = json.dumps({"win_rate": [1.0, 1.0, 1.0, 2, 2, "", None]}).encode()
TUNE = "kinds:\n  tune: {command: [x], publish: n, publish_if: {val_loss: 0.3}, keep: 1, populate: {pending: 1}}\n"
BOTH_FORMS = r"val_loss: \{max: 0.3\} .* val_loss: \{min: 0.3\}"


def unmet(thresholds, result, metrics=None):
    return publish_if.unmet(publish_if.normalized(thresholds), json.dumps(result).encode(), metrics)


@pytest.mark.parametrize(
    ("result", "message"),
    [
        ({"match": {"win_rate": 0.31}, "name": "x"}, "not in its result .*: match.win_rate = 0.31$"),
        ({}, "not in its result"),
        (None, "not in its result"),
        (0.31, "result = 0.31"),
        ({"file": "model.pt"}, "not in its result"),
        ({"win_rate": "1_0"}, "not a finite number"),
        ({"win_rate": 10**400}, "not a finite number"),
        ({"win_rate": 31.5}, "looks like a percentage"),
        ({"returned": {"match": {"win_rate": 0.31}}}, "match.win_rate = 0.31"),
        ({"pickled": "x", "numbers": {"win_rate": None}}, "not a finite number"),
    ],
)
def test_early_metric_does_not_replace_a_result(result, message):
    with pytest.raises(publish_if.LacksNumber, match=message):
        unmet({"win_rate": 0.55}, result, EARLY)


def test_colliding_names_are_ambiguous():
    with pytest.raises(publish_if.LacksNumber, match="several different values"):
        unmet({"a.b": 1}, {"a.b": 2, "a": {"b": 0}})


def test_list_of_numbers_is_bounded_and_can_be_stored():
    with pytest.raises(publish_if.LacksNumber, match="and 980 more") as raised:
        unmet({"a": 1}, {f"\ud800{number}" + "x" * 500: 1 for number in range(1000)})
    assert len(str(raised.value).encode()) < 2_500


@pytest.mark.parametrize(
    "result",
    [
        {"returned": None},
        {"returned": {"games": 400}, "files": {}},
        {"pickled": "x"},
        {"file": "returned.pickle"},
        {"calls": [{"returned": 1}, {"returned": 2}]},
    ],
)
def test_function_is_judged_by_its_reports_unless_it_returns_the_number(result):
    assert unmet({"win_rate": 0.55}, result, EARLY) == []
    assert unmet({"win_rate": 0.55}, {"returned": {"win_rate": 0.31}}, EARLY) == ["win_rate is 0.31, below 0.55"]


@pytest.mark.parametrize("name", ["winRate", "val/acc", "top1", "metrics/mAP50(B)", "eval_f1", "win_pct", "mIoU"])
@pytest.mark.parametrize("side", ["min", "max"])
def test_percentage_is_not_compared_with_a_fraction(name, side):
    with pytest.raises(publish_if.LacksNumber, match="looks like a percentage"):
        unmet({name: {side: 0.55}}, {name: 31.5})


@pytest.mark.parametrize(
    "thresholds",
    [
        {"reward": 0.5},
        {"gain": 0.01},
        {"elo": 0},
        {"accuracy_gain": 0.5},
        {"frame_rate": 0.5},
        {"accepted": 0.5},
        {"win_rate": 30},
        {"win_rate": {"min": 0.5, "max": 100}},
    ],
)
def test_other_numbers_may_exceed_one(thresholds):
    assert unmet(thresholds, dict.fromkeys(thresholds, 31.5)) == []


def test_incomplete_metric_counts_only_if_its_worker_knows_the_final_value():
    row = [0.9, 0.9, 0.9, 2, 2, "its pattern was dropped", None]
    assert publish_if.unmet({"a": {"min": 0.5}}, None, json.dumps({"a": [*row, [0.9]]}).encode()) == []
    with pytest.raises(publish_if.LacksNumber, match="its pattern was dropped"):
        publish_if.unmet({"a": {"min": 0.5}}, None, json.dumps({"a": row}).encode())


async def test_plain_threshold_on_a_loss_is_rejected(fleet):
    job = {"command": ["x"], "publish": "n", "publish_if": {"val_loss": 0.3}}
    with pytest.raises(InvalidInput, match=BOTH_FORMS):
        await fleet.submit(**job)
    with pytest.raises(InvalidInput, match=rf"yaml:2: kinds.tune.publish_if: .*{BOTH_FORMS}"):
        await fleet.define(TUNE)
    with pytest.raises(InvalidInput, match=BOTH_FORMS):
        await fleet.define(json.dumps({"kinds": {}, "schedules": {"night": {"cron": "@daily", "job": job}}}))
    explicit = {"val_loss": {"min": 0.3}}
    assert (await fleet.submit(**job | {"publish_if": explicit}))["publish_if"] == explicit


async def test_stored_definition_with_a_plain_threshold_reverts_but_submits_nothing(fleet):
    await fleet.dispatcher.definitions.store(Applied(1, 0, None, TUNE, {}), Kinds.parse(TUNE))
    await fleet.define("kinds: {}")
    assert any("{max: 0.3}" in warning for warning in (await fleet.revert(1))["warnings"])
    await fleet.populate()
    assert fleet.ids("tune") == []
    with pytest.raises(InvalidInput, match=BOTH_FORMS):
        await fleet.submit(kind="tune")


@pytest.mark.parametrize("best", ["win_rate", "elo:last", "val_acc"])
async def test_best_needs_a_direction_if_higher_is_usually_better(fleet, best):
    (array,) = (
        await fleet.dispatcher.submitter.submit([{"command": ["x"], "array": 2}], batch=False, key="", digest="")
    )["ids"]
    with pytest.raises(InvalidInput, match="needs a direction"):
        await fleet.submit(command=["y"], **{"from": {"in": {"job": array, "best": best}}})
    await fleet.submit(command=["y"], **{"from": {"in": {"job": array, "best": f"{best}:min"}}})
