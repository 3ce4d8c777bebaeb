"""A setting means the same as a flag, as a key of a file and as a field of the API, under `submit` and `run`."""

from __future__ import annotations

import json
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kind, Kinds
from coordination.leader.submitting.submission import Submission
from coordination.reads.specs import SpecInQueue, body_of
from p2p.cli import local_node
from p2p.cli.client import CliClient
from p2p.cli.main import main
from p2p.cli.submit.working_folder import WorkingFolder
from p2p.system.errors import CommandFailed

Body = dict[str, Any]
ROOT, SOURCE = "a" * 64, "1" * 21
SETTINGS: list[tuple[str, Any, Body]] = [  # a flag, its value, and the fields that it sets
    ("memory", "2G", {"requires": {"memory_mb": 2048}}),
    ("cpus", "0.5", {"requires": {"cpus": 0.5}}),
    ("gpus", "1", {"requires": {"gpus": 1}}),
    ("label", "zone=eu", {"requires": {"labels": {"zone": "eu"}}}),
    ("not-node", "n3", {"requires": {"not_nodes": ["n3"]}}),
    ("nodes", "2", {"nodes": 2}),
    ("env", "A=1.10", {"env": {"A": "1.10"}}),
    ("metric", "val=val (.+)", {"metrics": {"val": "val (.+)"}}),
    ("priority", "0", {"priority": 0}),
    ("max-attempts", "2", {"max_attempts": 2}),
    ("no-retry-on", "2,64-78", {"no_retry_exit_codes": [2, "64-78"]}),
    ("not-preemptible", True, {"preemptible": False}),
    ("notify", "end", {"notify": ["end"]}),
    ("time-limit", "1h30m", {"timeout_seconds": 5400}),
    ("secret", "S=token", {"secrets": {"S": "token"}}),
    ("resume-with", "--from 'out/a b'", {"resume_with": ["--from", "out/a b"]}),
    ("input", "data=https://host/a?b=c", {"inputs": {"data": "https://host/a?b=c"}}),
    ("from", f"{SOURCE}:model", {"from": {"model": {"job": SOURCE}}}),
    ("param", "steps=10", {"params": {"steps": 10}}),
    ("grid", 'lr=1e-3,"a,b"', {"grid": {"lr": ["1e-3", "a,b"]}}),
    ("cwd", "src", {"cwd": "src"}),
]
OF_KIND = SETTINGS[:13]  # a job with its own folder inherits these
OUTPUT = ("output", "out/", {"outputs": ["out"]})  # which `resume-with` needs


def as_flags(settings: list[Any]) -> list[str]:
    return [f"--{flag}" if value is True else f"--{flag}={value}" for flag, value, _ in settings]


def as_keys(settings: list[Any]) -> Body:
    return {flag: value for flag, value, _ in settings}


def as_fields(settings: list[Any]) -> Body:
    parts = [fields for _, _, fields in settings]
    requires = {name: value for part in parts for name, value in part.get("requires", {}).items()}
    return {name: value for part in parts for name, value in part.items()} | (
        {"requires": requires} if requires else {}
    )


def stored(body: Body, kind: Body | None = None) -> Body:
    """The job that a leader makes of the body."""
    submission = Submission(Kinds({"command": Kind(**kind or {})}, {}), 0, batch=False)
    submission.add(body)
    job = body_of(SpecInQueue(submission.finish()[0][0], None, {}), Kinds({}, {}))
    return job | {"inputs": body.get("inputs"), "from": JobSpec.model_validate(body).sources}


@pytest.fixture
def sent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Any]:
    """Runs p2pctl in a project with this p2p.yaml, and returns the body of its request, or its exit code."""
    bodies: list[Body] = []

    def get(self: CliClient, path: str) -> Body:
        return {"id": SOURCE, "number": 1, "state": "running", "gpus": [], "exists": True}

    def post_once(self: CliClient, path: str, body: Body, **_: Any) -> Body:
        bodies.append(body["jobs"][0] if "jobs" in body else body)
        try:
            stored(bodies[-1])
        except InvalidInput as error:
            raise CommandFailed(error.detail, status=error.status, field=error.field) from None
        return {"id": SOURCE, "number": 1, "ids": [SOURCE], "created": [True]}

    def p2pctl(*words: str, file: Body) -> Any:
        Path("p2p.yaml").write_text(json.dumps(file))
        return main(words) or bodies.pop()

    for folder in ("src", ".git"):
        (tmp_path / "project" / folder).mkdir(parents=True)
    (tmp_path / "project/src/train").touch()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("P2P_URL", "http://127.0.0.1:1")
    monkeypatch.setattr(CliClient, "get", get)
    monkeypatch.setattr(CliClient, "post_once", post_once)
    monkeypatch.setattr(local_node, "connect", lambda call, connections: call.client())
    monkeypatch.setattr(WorkingFolder, "send", lambda *_, **__: {"working_dir": ROOT})
    return p2pctl


@pytest.mark.parametrize("seed", range(8))
def test_settings_give_the_same_job_wherever_they_are_written(sent, seed: int) -> None:
    draw = random.Random(seed)
    draw.shuffle(settings := [OUTPUT, *draw.sample(SETTINGS, 11)])
    first, rest = settings[:6], settings[6:]
    command = ["train", "{lr}", "{steps}"]
    base = {"command": command, "working-dir": "."}
    request = {"command": command, "working_dir": ROOT}
    expected = stored(request | as_fields(settings))

    assert stored(sent("submit", "--working-dir=.", *as_flags(settings), "--", *command, file={})) == expected
    of_run = stored(sent("run", "-d", *as_flags(settings), "--", *command, file={}))
    assert all(of_run[name] == expected[name] for name in expected.keys() - {"requires"})
    for keys, flags in ((as_keys(settings), []), (as_fields(settings), []), (as_keys(first), as_flags(rest))):
        assert stored(sent("submit", "--file=p2p.yaml", *flags, file=base | keys)) == expected
        assert stored(sent("run", "-d", *flags, file=base | keys)) == of_run

    kind = [setting for setting in first if setting in OF_KIND]
    own = [setting for setting in settings if setting not in kind]
    assert stored(request | as_fields(own), as_fields(kind)) == expected


@pytest.mark.parametrize("command", [("submit", "--file=p2p.yaml"), ("run", "-d")])
@pytest.mark.parametrize(
    ("file", "flags", "fields"),
    [
        ({"gpu-share": 0.5}, ["--gpus=1"], {"requires": {"gpus": 1, "gpu_share": 0.5}}),
        ({"image": "a", "output": "/app/out"}, ["--image-mode=docker"], {"outputs": ["/app/out"]}),
        ({"output": "out"}, ["--output=none"], {"outputs": ["none"]}),
        ({"publish": "a", "publish_if": "has_outputs"}, [], {"publish_if": "has_outputs"}),
    ],
)
def test_job_is_validated_only_after_the_merge(sent, command, file: Body, flags: list[str], fields: Body) -> None:
    body = sent(*command, *flags, file={"command": "train", "working-dir": "."} | file)
    assert {name: body[name] for name in fields} == fields


@pytest.mark.parametrize(
    ("file", "flags", "start"),
    [
        ({"at-once": 2}, [], "p2p.yaml: at-once: "),
        ({"at_once": 2}, [], "p2p.yaml: at_once: "),
        ({"at-once": 2}, ["--at-once=3"], "--at-once: "),
        ({"environment": "absent.txt"}, [], "p2p.yaml: environment: "),
    ],
)
def test_error_of_run_names_the_setting_as_it_was_written(
    sent, capsys, file: Body, flags: list[str], start: str
) -> None:
    assert sent("run", "-d", *flags, file={"command": "train"} | file) in (1, 2)
    assert f"p2pctl: {start}" in capsys.readouterr().err
