"""The field `slurm` reaches the worker unchanged, and records omit its script and environment."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import Any

import pytest
from pydantic import ValidationError

from coordination.jobs.compound_fields import SlurmBatch
from coordination.jobs.features import CURRENT
from coordination.jobs.job import JobSpec
from coordination.jobs.values.slurm import SubmittedScript
from coordination.leader.term.rounds import WorkerCapacity
from coordination.scheduling.fit import Offer
from tests.unit.coordination.jobs.test_features import Leader, leader  # noqa: F401 - a fixture

BATCH = asdict(
    SubmittedScript(script="#!/bin/sh\necho private \\{array_index} é", environment={"A": "private {array_index}"})
)


def test_api_and_runtime_agree_on_fields_and_defaults() -> None:
    assert SlurmBatch(script="x").model_dump() == asdict(SubmittedScript(script="x"))


async def test_worker_gets_the_script_unchanged_and_records_omit_it(leader: Leader) -> None:  # noqa: F811
    (array,) = await leader.post({"slurm": BATCH, "array": "7", "name": "n{array_index}"})
    offer = Offer(node="w", cpus=8, features=CURRENT)
    leader.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8))
    (job,), _ = await leader.dispatcher.placement.claim("w", wait_seconds=0)
    assert (job["name"], job["slurm"]) == ("n7", BATCH)
    for record in (leader.record(job["id"]), leader.reader.array(array)):
        assert record is not None
        assert record["slurm"].keys() == BATCH.keys() - {"script", "environment"}
        assert "private" not in json.dumps(record)
    assert leader.reader.jobs(filters={}, limit=9, before=None, text="private")[0] == []


@pytest.mark.parametrize(
    "job",
    [
        {"slurm": {"script": "x" * 300_000}},
        {"slurm": {"script": "x", "environment": {"P2P_TOKEN": "x"}}},
        {"slurm": {"script": "x", "environment": {"A=B": "x"}}},
        {"slurm": {"script": "x", "variables": {"PATH": "x"}}},
        {"slurm": {"script": "x"}, "folder": False},
    ],
)
def test_invalid_batch_is_rejected(job: dict[str, Any]) -> None:
    with pytest.raises(ValidationError):
        JobSpec.model_validate({"command": ["p2p-batch"], **job})
