"""The key `components` of a job file."""

from __future__ import annotations

import codecs
import json
from pathlib import Path
from typing import Any

import pytest

from p2p.cli.output.terminal import say
from p2p.cli.submit import jobs_file, submission
from p2p.jobfile import reader
from p2p.jobfile.job_flags import of_flags
from p2p.system.errors import Usage

SELF_PLAY = """\
components:
  learner: {command: python learn.py, gpus: 1, ports: [9999]}
  players: {command: python play.py, gpus: 0, count: 30, needs: [learner], follow: {models: learner}}
"""


class Node:
    """Gives each job its name as its id."""

    def __init__(self) -> None:
        self.batches: list[list[dict[str, Any]]] = []

    def post_once(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        self.batches.append(body["jobs"])
        return {"ids": [job["name"] for job in body["jobs"]], "created": [True] * len(body["jobs"])}


def read(tmp_path: Path, text: str | bytes, **changes: Any) -> list[reader.FileJob]:
    (tmp_path / "job.yaml").write_bytes(text.encode() if isinstance(text, str) else text)
    return reader.read(tmp_path / "job.yaml", of_flags(changes, say), note=say)


def bodies(tmp_path: Path, text: str | bytes, **changes: Any) -> list[dict[str, Any]]:
    return [job.body for job in read(tmp_path, text, **changes)]


def test_components_become_a_job_and_an_array_that_run_in_the_folder_of_the_file(tmp_path, capsys) -> None:
    learner, players = read(tmp_path, SELF_PLAY)
    assert (learner.folder, players.folder) == (tmp_path, tmp_path)
    assert f"uploading {tmp_path} for learner, players" in capsys.readouterr().err
    assert learner.body == {
        "name": "learner",
        "command": ["python", "learn.py"],
        "requires": {"gpus": 1},
        "working_dir": reader.NOT_SENT,
        "component": {"name": "learner", "ports": [9999]},
    }
    assert (players.body["name"], players.body["array"]) == ("learner/players", "0-29")
    role = {"name": "players", "of": "#0", "needs": ["learner"], "follow": {"models": "learner"}}
    assert players.body["component"] == role


@pytest.mark.parametrize("top", ["no-cwd: true", "cwd: /data", "image: python:3.12"])
def test_nothing_is_uploaded_for_components_that_have_a_place_to_run(tmp_path, top) -> None:
    assert [job.folder for job in read(tmp_path, f"{top}\n{SELF_PLAY}")] == [None, None]


def test_components_inherit_the_top_of_the_job_and_their_own_keys_win_in_any_spelling(tmp_path) -> None:
    text = """\
name: game
notify: end
publish: model
requires: {gpus: 1, gpu_memory_mb: 16G, cpus: 4}
time-limit: 1h
env: {A: top, B: top, C: top}
outputs: [logs]
command: play
components:
  learner: {command: learn, output: models}
  players: {gpus: 0, timeout_seconds: 60, env: [B=own], secret: C, count: 2}
"""
    learner, players = bodies(tmp_path, text)
    assert (learner["name"], learner["publish"], learner["outputs"]) == ("game", "model", ["logs", "models"])
    assert learner["requires"] == {"gpus": 1, "gpu_memory_mb": 16384, "cpus": 4}
    assert (players["name"], players["command"], players["timeout_seconds"]) == ("game/players", ["play"], 60)
    assert players["requires"] == {"gpus": 0, "cpus": 4}
    assert (players["env"], players["secrets"]) == ({"A": "top", "B": "own"}, {"C": "C"})
    assert not players.keys() & {"notify", "publish"}


def test_options_apply_to_every_component_except_those_about_the_whole_job(tmp_path) -> None:
    learner, players = bodies(tmp_path, SELF_PLAY, name="go", publish="model", priority=7)
    assert (learner["name"], learner["publish"], learner["priority"]) == ("go", "model", 7)
    assert (players["name"], players.get("publish"), players["priority"]) == ("go/players", None, 7)
    with pytest.raises(Usage, match="--array: is not possible for a job with components"):
        read(tmp_path, SELF_PLAY, array="1-3")


@pytest.mark.parametrize(("output", "notes"), [(".", 1), ("models", 1), ("models/best", 1), ("report", 0)])
def test_outputs_of_the_job_that_it_only_follows_are_named(tmp_path, output, notes) -> None:
    text = "components:\n  judge: {follow: {models: learner}}\n  learner: {}\n  players: {follow: {models: learner}}"
    said: list[str] = []
    submission.warn_about_outputs(bodies(tmp_path, f"command: x\noutput: {output}\n{text}"), said.append)
    assert ["models" in line and "fetch JOB/learner" in line for line in said] == [True] * notes


def test_a_single_port_or_name_needs_no_list(tmp_path) -> None:
    text = "command: x\ncomponents:\n  on: {ports: 9999, count: 1}\n  no: {ports: '2000, 2001'}\n  c: {needs: on}\n"
    on, no, last = bodies(tmp_path, text)
    assert (on["component"], "array" in on) == ({"name": "on", "ports": [9999]}, False)
    assert (no["component"]["ports"], last["component"]["needs"]) == ([2000, 2001], ["on"])


@pytest.mark.parametrize(
    "saved",
    [
        codecs.BOM_UTF8 + SELF_PLAY.replace("\n", "\r\n").encode(),
        SELF_PLAY.encode("utf-16"),
        f"---\n# self-play\n{SELF_PLAY}  x-note: ignored".encode(),
        json.dumps({"components": {"learner": {"command": "a"}, "players": {"command": "b"}}}, indent="\t").encode(),
    ],
    ids=["Notepad", "PowerShell", "notes", "JSON"],
)
def test_files_are_read_as_editors_save_them(tmp_path, saved) -> None:
    assert [body["name"] for body in bodies(tmp_path, saved)] == ["learner", "learner/players"]


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        ("  a: {needs: b}\n  b:\n    needs: a", 3, "the components form a cycle: a needs b needs a"),
        ("  learner: {}\n  b:\n    needs: [lerner]", 5, "no component named 'lerner'; did you mean 'learner'?"),
        ("  a: {}\n  b:\n    follow: {m: c}", 5, "no component named 'c'"),
        ("  a: {}\n  b:\n    follow: a", 5, "follow: maps a folder to a component"),
        ("  a: {}\n  b:\n    follow: {../m: a}", 5, "follow"),
        ("  a: {}\n  b:\n    count: 0", 5, "count: must be a whole number, at least 1"),
        ("  a: {}\n  b:\n    count: 2.5", 5, "count: must be a whole number"),
        ("  a: {}\n  b:\n    count: 100000000000000", 5, "at most 1,000 copies"),
        ("  a:\n    count: 2\n    ports: 9999", 5, "a port leads to one copy"),
        ("  a: {ports: 2000}\n  b:\n    ports: [2000]", 5, "2000 is also a port of a"),
        ("  a: {}\n  b:\n    count: 2\n    ports: 2000", 6, "a port leads to one copy"),
        ("  a:\n    ports:\n    - 2000\n    - http", 4, "ports: must be a whole number, not 'http'"),
        ("  a: {}\n  a: {}", 4, "a is there twice, first in line 3"),
        ("  a: {}\n  b:", 4, "components.b: a component is a mapping"),
        ("  a: {}\n  1: {}", 4, "a component's name starts with a letter"),
        ("  - a: {}", 2, "components: must map names to jobs"),
        ("", 2, "components: must map names to jobs"),
        ("  a: {}\nneeds: a", 4, "needs: belongs to one component under `components`"),
        ("  a: {}\n  b:\n    need: a", 5, "did you mean `needs`?"),
        ("  a: {}\n  b:\n    depends_on: a", 5, "use `needs`"),
        ("  a: {}\n  b:\n    from: a", 5, "use `follow`"),
        ("  a: {}\n  b:\n    array: 3", 5, "`count` gives a component copies"),
        ("  a: {}\n  b:\n    name: c", 5, "this component is called JOB/b"),
        ("  a:\n    components: {b: {}}", 4, "cannot have components of its own"),
        ("  a: {}\n  b:\n    gpus: many", 5, "components.b.gpus"),
        ("  a: {gpus: 1}\ngpus: many", 4, "gpus"),
        ("  a: {}\n  b:\n    cache: true", 5, "component b: cache: is not possible for a component"),
        ("  a: {}\nworking-dir: nowhere", 4, "nowhere does not exist"),
    ],
)
def test_a_mistake_is_reported_with_its_line(tmp_path, text, line, message) -> None:
    with pytest.raises(Usage) as error:
        read(tmp_path, f"command: x\ncomponents:\n{text}\n")
    assert f"job.yaml:{line}: " in error.value.sentence
    assert message in error.value.sentence


def test_a_component_without_a_command_is_reported_at_its_name(tmp_path) -> None:
    with pytest.raises(Usage, match=r"job.yaml:3: component b: .*needs a command"):
        read(tmp_path, "components:\n  a: {command: x}\n  b: {count: 2}\n")


def test_components_are_one_step_of_a_pipeline_and_stay_in_one_request(tmp_path, monkeypatch) -> None:
    text = """\
- {name: report, command: r, from: train}
- name: train
  command: t
  no-cwd: true
  components: {a: {}, b: {}, c: {from: prepare}}
- {name: prepare, command: p}
- {name: clean, command: c, depends_on: ["#1", "#2"]}
"""
    monkeypatch.setattr(jobs_file, "BATCH_JOBS", 3)
    node: Any = Node()
    assert jobs_file.submit(node, read(tmp_path, text), tmp_path)["ids"] == ["report", "train", "prepare", "clean"]
    [prepare], [_, b, c], [report, clean] = node.batches
    assert (b["component"]["of"], c["component"]["of"], c["from"]) == ("#0", "#0", {"prepare": {"job": "prepare"}})
    assert (prepare["name"], report["from"]) == ("prepare", {"train": {"job": "train"}})
    assert clean["depends_on"] == ["train", "prepare"]
