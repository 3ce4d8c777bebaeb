"""`Client` accepts every job field as a keyword argument."""

from __future__ import annotations

from pathlib import Path

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.job import JobSpec
from coordination.jobs.requirements import Requires
from p2p.client.fields import body_of
from p2p.reference import keywords


def test_the_type_stub_of_the_keywords_is_up_to_date() -> None:
    assert keywords.FILE.read_text(encoding="utf-8") == keywords.stub(), "run: python -m p2p.reference"


def test_no_job_field_has_the_name_of_a_requirement() -> None:
    """Both are keywords of the same methods."""
    assert not JobSpec.model_fields.keys() & Requires.model_fields.keys()


def test_resource_keywords_go_into_requires() -> None:
    assert body_of({"gpus": 1, "group": "sweep"}) == {"group": "sweep", "requires": {"gpus": 1}}
    with pytest.raises(InvalidInput, match=r"gpu: there is no such field; there are: anti_affinity, .*cpus"):
        body_of({"gpu": 1})


@pytest.mark.parametrize("outputs", ["out", Path("out"), ["out"], (Path("out"),)])
def test_outputs_may_be_strings_or_paths(outputs: object) -> None:
    assert body_of({"outputs": outputs}) == {"outputs": ["out"]}
