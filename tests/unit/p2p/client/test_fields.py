"""The keywords of `Client` are the fields of jobs, all of them."""

from __future__ import annotations

from pathlib import Path

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.job import JobSpec, Requires
from p2p.client.fields import Fields, Needs, body_of

# The client fills these.
OURS = {"links", "not_sent", "command", "requires", "working_dir", "cwd", "stdin", "array", "kind", "params"}


def test_there_is_a_keyword_for_each_field() -> None:
    assert set(Needs.__annotations__) == set(Requires.model_fields)
    assert set(Fields.__annotations__) - set(Needs.__annotations__) == set(JobSpec.model_fields) - OURS


def test_what_a_job_needs_goes_where_jobs_have_it() -> None:
    assert body_of({"gpus": 1, "group": "sweep"}) == {"group": "sweep", "requires": {"gpus": 1}}
    with pytest.raises(InvalidInput, match="gpu: there is no such field; there are: anti_affinity, cpus"):
        body_of({"gpu": 1})


@pytest.mark.parametrize("outputs", ["out", Path("out"), ["out"], (Path("out"),)])
def test_outputs_may_be_strings_or_paths(outputs: object) -> None:
    assert body_of({"outputs": outputs}) == {"outputs": ["out"]}
