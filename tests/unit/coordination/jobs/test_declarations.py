"""What is derived from the declaration of a job's field, so that no list of fields is kept by hand."""

import ast
import re
from functools import cache

import pytest
from pydantic import ValidationError

from coordination.jobs.fields import DECLARED
from coordination.jobs.job import JobSpec
from tests.support.nodes import ROOT

NEEDS_ANOTHER = {
    "project": "a" * 64,
    "image_mode": "docker",
    "setup": "make",
    "setup_depends": ["Makefile"],
    "links": {"data": "/data"},
    "not_sent": {".gitignore": ["out"]},
    "env_files": {".env": ""},
    "publish_if": "has_outputs",
    "samples": 2,
    "seed": 0,
    "at_once": 2,
    "port": 80,
    "ready_path": "/health",
    "share": ["members"],
    "idle_seconds": 0,
}


@cache
def sources():
    files = (file for package in ("p2p", "coordination", "config") for file in (ROOT / package).rglob("*.py"))
    return {str(file.relative_to(ROOT)): file.read_text(encoding="utf-8") for file in files}


@pytest.mark.parametrize("name", ["setup_depends"])
def test_field_is_named_only_by_its_declaration_its_flag_and_its_use(name):
    naming = {file for file, text in sources().items() if name in text and re.search(rf"\b{name}\b", text)}
    declaration = {"coordination/jobs/job_fields.py", "coordination/jobs/merging.py"}
    assert len(naming - declaration - {"p2p/cli/submit/command.py"}) == 1, naming


def test_no_module_lists_many_fields():
    lists = [
        f"{file}:{node.lineno}"
        for file, text in sources().items()
        if sum(f'"{name}"' in text for name in DECLARED) >= 10
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Tuple | ast.List | ast.Set)
        and sum(item.value in DECLARED for item in node.elts if isinstance(item, ast.Constant)) >= 10
    ]
    assert not lists, "give `job_field` a keyword instead"


@pytest.mark.parametrize("name", [name for name, field in DECLARED.items() if field.needs])
def test_field_is_rejected_without_the_one_that_it_needs(name):
    with pytest.raises(ValidationError, match=re.escape(f"{name}: {DECLARED[name].needs[1]}")):
        JobSpec.model_validate({"command": ["true"], name: NEEDS_ANOTHER[name]})
