"""The JSON Schema of job files, and its agreement with the flags, the reader and the documentation."""

from __future__ import annotations

import re
from pathlib import Path
from typing import get_origin

import jsonschema_rs
import pytest

from config import documents
from p2p.cli.output.terminal import say
from p2p.jobfile import job_keys
from p2p.jobfile.job_flags import REPEATABLE, field_of
from p2p.jobfile.job_settings import MODIFIERS, JobSettings
from p2p.reference import job_file
from tests.support.nodes import ROOT

pytestmark = pytest.mark.system
WRITTEN = re.compile(r"cat > (\S+\.(?:ya?ml|json)) <<-?'?(\w+)'?\n(.*?)\n\2\n", re.DOTALL)


def test_schema_is_up_to_date() -> None:
    assert job_file.FILE.read_text(encoding="utf-8") == job_file.text(), "run: python -m p2p.reference"


def test_schema_refers_only_to_whole_definitions() -> None:
    """Some tools resolve a reference by its last segment."""
    assert set(re.findall(r'"\$ref": "#/\$defs/(.*)"', job_file.text())) <= job_file.schema()["$defs"].keys()


def test_every_flag_of_submit_is_a_key() -> None:
    flags = job_file.flags()
    assert {"gpus", "from", "not-preemptible", *MODIFIERS} <= flags.keys()
    for flag, (kind, _) in flags.items():
        try:
            job_keys.read({flag: None}, Path(), JobSettings(), say)
        except job_keys.BadKey as error:
            assert "unknown key" not in str(error)
        if field_of(flag)[1] is not None:
            assert (flag in REPEATABLE) == (get_origin(kind) is list), flag


def test_job_files_in_the_docs_and_examples_match_the_schema() -> None:
    texts = {str(path): path.read_text() for path in (ROOT / "examples").rglob("p2p.yaml")}
    for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").rglob("*.md")):
        content = page.read_text(encoding="utf-8")
        for number, (name, _, text) in enumerate(WRITTEN.findall(content)):
            if name.endswith("p2p.yaml") or f"--file {name}" in content:
                texts[f"{page}, file {number}"] = text
        for number, text in enumerate(re.findall(r"```yaml\n(.*?)```", content, re.DOTALL)):
            if re.search(r"^(?:- )?command:|^jobs:", text, re.MULTILINE):
                texts[f"{page}, block {number}"] = text
    assert len(texts) >= 4
    validator = jsonschema_rs.validator_for(job_file.schema())
    for where, text in texts.items():
        assert not [error.message for error in validator.iter_errors(documents.parse(text).value)], where


@pytest.mark.parametrize("file", [{"time_limit": 5}, [{"gpus": "many"}], {"jobs": [{"fence": "x"}]}, {"wait": True}])
def test_schema_rejects_mistakes(file: object) -> None:
    assert not jsonschema_rs.is_valid(job_file.schema(), file)
