"""An explicit number of CPUs limits the threads of numerical libraries, from the request to the worker."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from coordination.jobs.kinds import Kind, Kinds
from coordination.leader.term.rounds import for_worker
from coordination.reads.specs import SpecInQueue, body_of
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.launch.start_specs import thread_limits
from tests.unit.coordination.leader.submitting.test_submission import submit

ONE = Kind.model_validate({"requires": {"cpus": 1}})
KINDS = Kinds({"one": ONE, "any": Kind(), "command": ONE}, {})  # a stored definition may have the kind `command`


def threads(body: dict[str, Any]) -> str | None:
    (job,) = submit(body, kinds=KINDS)
    unset = dict.fromkeys(("array_seq", "seq", "attempt", "token", "checkpoint", "saved", "snapshots", "windows"))
    claimed: Any = SimpleNamespace(**job._asdict(), **unset, needs_gpu_indexes=False, repeated_for=())
    return thread_limits(ClaimedSpec(for_worker(claimed, ()))).get("OMP_NUM_THREADS")


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, None),
        ({"requires": {"memory_mb": 5}}, None),
        ({"requires": {"cpus": 1}}, "1"),
        ({"requires": {"cpus": 0.25}}, "1"),
        ({"requires": {"cpus": 4.5}}, "4"),
        ({"kind": "one"}, "1"),
        ({"kind": "any"}, None),
        ({"requires": {"cpus": 1}, "grid": {"a": [1, 2]}, "command": ["echo", "{a}"]}, "1"),
        ({"requires": {"cpus": 4}, "env": {"OMP_NUM_THREADS": "2"}}, None),
        ({"requires": {"cpus": 4}, "slurm": {"script": "#!/bin/sh"}}, None),
        ({"requires": {"cpus": 4}, "command": ["p2p-engine", "dask", "--", "true"]}, None),
    ],
)
def test_only_an_explicit_number_of_cpus_sets_the_variables_also_in_a_rerun(fields, expected):
    body = {"command": ["true"], **fields}
    again = body_of(SpecInQueue(submit(body, kinds=KINDS)[0], None, {}), KINDS)
    assert (threads(body), threads(again)) == (expected, expected)
