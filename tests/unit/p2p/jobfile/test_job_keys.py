"""Job files that use the names of flags, flags that override them, and reading ``p2p.yaml``."""

from __future__ import annotations

import inspect
from pathlib import Path
from typing import Any

import pytest

from p2p.cli.output.terminal import say
from p2p.cli.submit import command as submit
from p2p.cli.submit import job_body
from p2p.jobfile import project_file, reader
from p2p.jobfile.job_keys import arguments_of
from p2p.system.errors import Usage


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "p2p.yaml"


def options(**given: Any) -> dict[str, Any]:
    return {name: parameter.default for name, parameter in inspect.signature(submit.submit).parameters.items()} | given


def sent(file: Path, text: str, **given: Any) -> list[dict[str, Any]]:
    file.write_text(text)
    return [job.body for job in reader.read(file, job_body.settings_of_options(options(**given)), note=say)]


def test_flag_names_set_the_same_fields(file: Path) -> None:
    flags = (
        "command: python3 t.py --v 3.10 '{lr} x'\ntime-limit: 1:30:00\nmemory: 16G\ngpus: 1\nrequires: {cpus: 2}\n"
        "input: data:path\noutput: out\ngrid: lr=1e-3,0.2\nmetric: 'v=v (.+)'\nenv: [A=no, B=3.10]\nmax-attempts: 2\n"
        "label: {eu: no}\nnot-preemptible: yes\nno-retry-on: 2\nresume-with: [--from out/a.pt]\nsecret:\n"
    )
    fields = (
        "command: [python3, t.py, --v, 3.10, '{lr} x']\ntimeout_seconds: 5400\ninputs: {path: data}\noutputs: [out]\n"
        "requires: {cpus: 2, memory_mb: 16384, gpus: 1, labels: {eu: no}}\ngrid: {lr: [1e-3, 0.2]}\nmax_attempts: 2\n"
        "metrics: {v: 'v (.+)'}\nenv: {A: no, B: 3.10}\npreemptible: false\nno_retry_exit_codes: ['2']\n"
        "resume_with: [--from, out/a.pt]\n"
    )
    assert sent(file, flags) == sent(file, fields)


def test_paths_start_at_the_file_and_modifiers_apply(file: Path) -> None:
    file.with_name("runs.csv").write_text("lr\n0.1\n")
    _, train, last = sent(
        file,
        "- {name: a, command: a}\n- {name: b, command: 'b {lr}', grid-file: runs.csv, cwd: ., torchrun: true}\n"
        "- {command: c, from: [a, 'b:model'], best: val}",
    )
    assert (train["grid"], train["cwd"]) == ([{"lr": "0.1"}], str(file.parent))
    assert train["command"] == ["p2p-engine", "torchrun", "--", "b", "{lr}"]
    assert last["from"] == {"a": {"job": "#0"}, "model": {"job": "#1", "best": "val"}}


@pytest.mark.parametrize(
    ("text", "arguments"),
    [
        ("a 'b | c' \\\n  d\n", ["a", "b | c", "d"]),
        ("a && b", ["sh", "-c", "a && b"]),
        ("a \"it's\" | b 'c'", ["sh", "-c", "a \"it's\" | b 'c'"]),
        ("exit 3", ["sh", "-c", "exit 3"]),
        ("a # it's\nb 'c'\n", ["sh", "-ec", "a # it's\nb 'c'"]),
    ],
)
def test_command_string_runs_in_a_shell_only_if_it_needs_one(text: str, arguments: list[str]) -> None:
    assert arguments_of(text) == arguments


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("timeout_seconds: 5\ntime-limit: 5", ":3: time-limit: sets the same as `timeout_seconds`"),
        ("gpus: 1\nrequires: {gpus: 2}", ":2: gpus: sets the same as `requires.gpus`"),
        ("output: a\noutputs: [b]", ":3: outputs: sets the same as `output`"),
        ("time_limit: 5", ":2: time_limit: unknown key `time_limit`; did you mean `time-limit`?"),
        ("memory_mb: 5", "did you mean `memory`?"),
        ("gpus: 1\nmemory: lots", ":3: memory: must be a size"),
        ("grid: [lr=0.1,0.2]", "put an item with a comma in quotes"),
        ("yes: true", "give --yes on the command line"),
        ("nproc-per-node: 2", ":2: nproc-per-node: requires --torchrun"),
    ],
)
def test_error_names_the_key_as_it_was_written(file: Path, text: str, words: str) -> None:
    with pytest.raises(Usage) as error:
        sent(file, f"command: a\n{text}")
    assert words in error.value.sentence


def test_flags_override_every_job_and_keep_the_order_of_steps(file: Path) -> None:
    text = "- {name: a, command: a, gpus: 1, env: [A=1, B=1]}\n- {command: b, requires: {cpus: 3}, depends-on: a}"
    first, second = sent(file, text, gpus=2, env=["B=2"], depends_on=["1" * 21])
    assert (first["requires"], first["env"]) == ({"gpus": 2}, {"A": "1", "B": "2"})
    assert (second["requires"], second["depends_on"]) == ({"cpus": 3, "gpus": 2}, ["#0", "1" * 21])
    with pytest.raises(Usage, match=r"^--gpus: must be"):
        sent(file, text, gpus=100)
    with pytest.raises(Usage, match="--unique-key: cannot apply to all 2 jobs"):
        sent(file, text, unique_key="k")


def test_project_file_with_several_jobs_is_left_to_submit(file: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert project_file.read(file.parent, say, say) == []
    file.write_text("- command: a\n- command: b")
    assert project_file.read(file.parent, say, say) == []
    assert "it has 2 jobs" in capsys.readouterr().err
