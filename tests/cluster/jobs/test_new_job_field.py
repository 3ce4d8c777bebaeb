"""A new job field takes three edits. This applies those of docs/internals/queue.md to a copy of the source, and runs a
node, the CLI and the Python client from that copy."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination.jobs.features import BASIC
from tests.support.cli import SECONDS, environment
from tests.support.nodes import PROGRAM, ROOT, NodeProcess

pytestmark = pytest.mark.campaign("variants")

NAME = "example_threads"  # replaces the name in the docs, in case that becomes a real field
EDITS = [  # the file, and the start of the line before which the snippet is inserted
    ("coordination/jobs/job_fields.py", "    folder: bool = job_field("),
    ("p2p/cli/submit/command.py", "    within: Annotated["),
    ("p2p/worker/launch/start_specs.py", "        if spec.name:"),
]
REPORT = ["sh", "-c", 'echo "${OMP_NUM_THREADS:-0}" > "$P2P_JOB_DIR/result.json"']


def documented_snippets() -> list[str]:
    section = (ROOT / "docs/internals/queue.md").read_text(encoding="utf-8").partition("## A new field of a job")[2]
    snippets = re.findall(r"```text\n(.*?) *```", section, re.DOTALL)[: len(EDITS)]
    snippets = [text.replace('_flag("threads"', '_flag("example-threads"') for text in snippets]
    snippets = [re.sub(r"(?<![\w-])threads", NAME, text) for text in snippets]
    return [textwrap.dedent(text) for text in snippets]


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    copy = tmp_path_factory.mktemp("source")
    for package in ("p2p", "coordination", "config", "scripts"):
        shutil.copytree(ROOT / package, copy / package)
    for (name, anchor), snippet in zip(EDITS, documented_snippets(), strict=True):
        text = (copy / name).read_text(encoding="utf-8")
        assert text.count(anchor) == 1, name
        indent = " " * (len(anchor) - len(anchor.lstrip()))
        (copy / name).write_text(text.replace(anchor, textwrap.indent(snippet, indent) + anchor), encoding="utf-8")
    return copy


@pytest.fixture(scope="module")
def node(source: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    made = NodeProcess(tmp_path_factory.mktemp("node"), ["--no-populate"])
    made.program = source / PROGRAM.relative_to(ROOT)
    made.environment = {"PYTHONPATH": str(source), "OMP_NUM_THREADS": "1"}
    with made:
        yield made


def python(source: Path, *words: str, via: NodeProcess | None = None) -> str:
    env = environment(via, PYTHONPATH=str(source))
    done = subprocess.run(
        [sys.executable, *words], env=env, cwd=source, capture_output=True, text=True, timeout=SECONDS, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def value_and_result(node: NodeProcess, job: str) -> tuple[int | None, int]:
    record = node.wait_for(job, "completed")
    return record[NAME], record["result"]


def test_the_flag_reaches_the_worker_and_the_record(source: Path, node: NodeProcess) -> None:
    job = python(source, "-m", "p2p", "submit", "--example-threads", "7", "--", *REPORT, via=node)
    assert value_and_result(node, job) == (7, 7)


def test_the_client_has_a_keyword_for_the_field(source: Path, node: NodeProcess) -> None:
    code = f"from p2p import Client; print(Client(working_dir=None).submit({REPORT}, {NAME}=5).id)"
    assert value_and_result(node, python(source, "-c", code, via=node)) == (5, 5)


def test_jobs_of_a_batch_keep_their_own_values(node: NodeProcess) -> None:
    jobs = [{"command": REPORT, NAME: n} for n in (6, 6, 9)] + [{"command": REPORT}]
    _, response = node.request("POST", "/jobs", {"jobs": jobs})
    assert [value_and_result(node, job) for job in response["ids"]] == [(6, 6), (6, 6), (9, 9), (None, 1)]


def test_a_schedule_keeps_the_field(node: NodeProcess) -> None:
    schedule = {"name": "yearly", "cron": "@yearly", "job": {"command": REPORT, NAME: 3}}
    _, response = node.request("POST", "/schedules", schedule)
    assert response["schedule"]["job"][NAME] == 3


def test_the_api_description_has_the_field(node: NodeProcess) -> None:
    schemas = node.request("GET", "/openapi.json")[1]["components"]["schemas"]
    assert all(NAME in schemas[shape]["properties"] for shape in ("JobSpec", "JobRecord", "ClaimedJob"))


def test_an_external_worker_does_not_get_the_job(node: NodeProcess) -> None:
    labels = {"external": "yes"}
    job = node.submit(command=["true"], requires={"labels": labels}, **{NAME: 2})
    body = {"worker": "w", "resources": {"cpus": 1, "labels": labels}, "features": list(BASIC), "wait_seconds": 0}
    assert node.request("POST", "/worker/claim", body)[1]["jobs"] == []
    assert "the external worker w cannot run it" in node.job(job)["why_pending"]


def test_the_job_is_rejected_while_a_voter_runs_the_previous_release(source: Path) -> None:
    code = f"""
        from coordination.errors import Refused
        from coordination.jobs.kinds import Kinds
        from coordination.leader.submitting.submission import Submission
        from coordination.leader.voters import Voters

        submission = Submission(Kinds({{}}), 0, batch=False, voters=Voters(False, ("n2",)))
        try:
            submission.add({{"command": ["true"], "{NAME}": 2}})
        except Refused as error:
            print(error.status)
    """
    assert python(source, "-c", textwrap.dedent(code)) == "409"
