"""Advice for the jobs of a jobs.yaml names its keys, and no flags of ``p2pctl submit``."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
import yaml

from coordination import job_warnings
from coordination.jobs import advice
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kind
from coordination.jobs.spelling import FLAGS, KEYS, Spelling
from tests.support.repository import ROOT

IN_FILE = Spelling(uses_keys=True)
FLAG = re.compile(r"(?<![\w-])--[a-z][\w-]*")
COMMAND = re.compile(r"p2pctl [^;]*|`[^`]+`")  # a user types these, even for a recurring job
MAKES_ADVICE = re.compile(r"^from coordination.*\b(job_warnings|jobs\.spelling)\b", re.MULTILINE)
SPELLS = ("option", "use")
# The flags that stay in the texts of modules that make warnings.
EXEMPT = {
    # Stored texts, which `advice.reworded` spells
    "coordination/migrations/warnings.py": {"--cuda-devices"},
    "p2p/worker/launch/gpu_names.py": {"--cuda-devices"},
    "coordination/leader/retrying/retry_decision.py": {"--no-retry-on"},
    # For jobs that only a user submits: a rerun, a service, a grid and an interactive job
    "coordination/queue/tables/image_pins.py": {"--image"},
    "coordination/leader/sources/ended_services.py": {"--from"},
    "coordination/leader/submitting/grid_jobs.py": {"--working-dir"},
    "p2p/worker/lifecycle/results.py": {"--idle-timeout"},
    # Shared by all waiting jobs with the same requirements
    "coordination/scheduling/reasons.py": {"--trusted-only", "--gpu-model"},
    # Flags of other programs
    "coordination/reads/resume_warnings.py": {"--resume"},
    "p2p/features/environments/conda.py": {"--yes", "--file"},
}


def sources() -> Iterator[tuple[str, ast.Module]]:
    for folder in ("coordination", "p2p/worker", "p2p/snapshots", "p2p/job_folder", "p2p/features"):
        for path in Path(ROOT, folder).rglob("*.py"):
            if MAKES_ADVICE.search(text := path.read_text()):
                yield str(path.relative_to(ROOT)), ast.parse(text)


def texts(node: ast.AST) -> Iterator[str]:
    """The strings below a node, without docstrings."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(part.value if isinstance(part, ast.Constant) else "X" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from texts(child)


@pytest.mark.parametrize("flag", KEYS)
@pytest.mark.parametrize("model", [Kind, JobSpec])
def test_each_key_exists_in_a_kind_and_in_the_job_of_a_loop_or_schedule(flag, model):
    name, _, inner = KEYS[flag].path.partition(".")
    assert name in model.model_fields
    assert not inner or inner in type(Kind().requires).model_fields


@pytest.mark.parametrize(
    ("words", "as_flags", "expected"),
    [
        (("--output", "net", "a b"), "--output net --output 'a b'", {"outputs": ["net", "a b"]}),
        (("--output", "no", "1e3", "a, #b: ]"), None, {"outputs": ["no", "1e3", "a, #b: ]"]}),
        (("--env", "A=1"), "--env A=1", {"env": {"A": "1"}}),
        (("--label", "arch=arm64"), "--label arch=arm64", {"requires": {"labels": {"arch": "arm64"}}}),
        (("--on-hang", "restart"), "--on-hang restart", {"on_hang": "restart"}),
        (("--resume-with", '--from "a b"'), None, {"resume_with": '--from "a b"'}),
        (("--trusted-only",), "--trusted-only", {"trusted_only": True}),
    ],
)
def test_option_with_values_can_be_pasted_into_a_kind(words, as_flags, expected):
    assert yaml.safe_load(IN_FILE.option(*words).strip("`")) == expected
    Kind.model_validate(expected)
    assert as_flags in (None, FLAGS.option(*words))


def test_every_flag_in_advice_is_spelled_and_has_a_key():
    spelled, unspelled = set(), {}
    for path, module in sources():
        for call in (node for node in ast.walk(module) if isinstance(node, ast.Call)):
            if isinstance(call.func, ast.Attribute) and call.func.attr in SPELLS:
                spelled.update([word for word in texts(call) if FLAG.fullmatch(word)][-1:])
        sentences = (COMMAND.sub("", text) for text in texts(module) if len(text.split()) > 3)
        if flags := {flag for text in sentences for flag in FLAG.findall(text)} & {*KEYS, *submit_flags()}:
            unspelled[path] = flags
    assert len(spelled) > 15 and spelled <= KEYS.keys()
    assert unspelled == EXEMPT


@cache
def submit_flags() -> set[str]:
    section = Path(ROOT, "docs/reference/cli.md").read_text().partition("# p2pctl submit\n")[2].partition("\n#")[0]
    flags = set(FLAG.findall(section))
    assert KEYS.keys() <= flags
    return flags


@pytest.mark.parametrize(
    ("stored", "key"),
    [
        (job_warnings.NOT_RESUMED_WITH("it has no '--resume-with'"), "of `resume_with` were not added: it has no '--"),
        (job_warnings.NOT_RETRIED("--no-retry-on lists its signal as 137"), "`no_retry_exit_codes` lists"),
        (job_warnings.UNPARSED_UUID("--cuda-devices index cannot give it here"), "`cuda_devices: index` cannot"),
    ],
)
def test_stored_text_is_spelled_when_it_is_read(stored, key):
    assert key in advice.reworded(stored, {"recurring": True})["message"]
    assert advice.reworded(stored, {}) == stored
