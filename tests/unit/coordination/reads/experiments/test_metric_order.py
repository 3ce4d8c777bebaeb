"""The order of metrics on screens."""

import pytest

from coordination.reads.experiments.metric_order import for_display, objectives_of


@pytest.mark.parametrize(
    "names",
    [
        "eval_loss eval_mean_token_accuracy loss eval_entropy mean_token_accuracy entropy eval_num_tokens",
        "eval/loss train/loss train/grad_norm eval/samples_per_second",
        "Loss/val valAcc train_loss_step interval eval_runtime",
        "val aux_loss entropy train/epoch",
    ],
)
def test_validation_loss_leads_and_bookkeeping_is_last(names):
    assert for_display(reversed(names.split())) == names.split()


def test_objective_precedes_the_validation_loss():
    assert for_display(["val_loss", "elo"], objectives_of([None, "elo:max,after=2"])) == ["elo", "val_loss"]
