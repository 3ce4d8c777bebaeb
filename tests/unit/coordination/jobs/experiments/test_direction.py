"""What names and curves say about the direction of a metric."""

from __future__ import annotations

import math

import pytest

from coordination.jobs.experiments import direction

NAMES = {
    "max": "rollout/ep_rew_mean charts/episodic_return AverageReturn is_success win_rate elo eval_top1 top_5 pass@1 "
    "val_acc metrics/mAP50(B) val_ndcg fmeasure TruePositives terrain_reward",
    "min": "loss eval_dataset-name_loss reward_loss top1_err top1_error_rate brier_score error_rate "
    "val/nll latency_ms Loss/val",
    None: "val metric window_size stop1 system win_loss_ratio time_to_success neg_mean_squared_error",
}


@pytest.mark.parametrize("expected", NAMES)
def test_name_suggests_a_direction(expected):
    assert [name for name in NAMES[expected].split() if direction.by_name(name) != expected] == []


@pytest.mark.parametrize(
    ("values", "sign"),
    [
        pytest.param([0.1] * 18, 0, id="flat"),
        pytest.param([1, math.nan], 0, id="one finite value"),
        pytest.param([0.1, 0.9, 0.88, 0.86, 0.84, 0.82], 1, id="accuracy that overfits"),
        pytest.param([2.3, 0.1, 0.2, 0.3, 0.4, 0.5], -1, id="loss that overfits"),
        pytest.param([0.9, 0.8, 0.7, 0.6, 0.5, 1e9], -1, id="spike"),
        pytest.param([0.3, 0.2, 0.4, 0.1, 0.5, 0.6], 1, id="noise"),
    ],
)
def test_trend_follows_most_of_the_curve(values, sign):
    trend = direction.trend(values)
    assert (trend > 0) - (trend < 0) == sign
