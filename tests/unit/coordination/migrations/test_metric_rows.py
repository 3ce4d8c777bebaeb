"""Summaries of metrics with rows of five fields are joined with later ones."""

from __future__ import annotations

import pytest

from coordination.jobs.experiments import metric_summary
from tests.unit.coordination.reads.experiments.test_metric_summaries import packed


@pytest.mark.parametrize(
    ("attempts", "first_attempt", "is_incomplete"),
    [
        ([packed(loss=[3, 1]), b'{"loss":[4,4,5,2,1]}'], 1, True),
        ([packed(loss=[3, 1]), b'{"loss":[4,4,5,4,3]}'], 1, False),
        ([b'{"loss":[4,4,5,4,3]}', packed(5, loss=[3, 2])], 2, True),
        ([b'{"loss":[4,4,5,2,1]}', packed(3, loss=[3, 2])], 1, False),
        ([b'{"loss":[1,1,3,2,1]}', b'{"loss":[4,4,5,2,1]}'], 1, False),
    ],
    ids=["counted again", "joined by steps", "first attempt lost", "old first attempt", "before the upgrade"],
)
def test_retry_on_an_older_release_is_joined_or_marked_incomplete(attempts, first_attempt, is_incomplete):
    assert ("incomplete" in metric_summary.of_job(attempts, {}, first_attempt)["loss"]) == is_incomplete
