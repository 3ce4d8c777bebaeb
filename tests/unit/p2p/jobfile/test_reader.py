"""Hand-written job files: the requests they produce and the errors they cause."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from p2p.cli.client import CliClient
from p2p.cli.output.terminal import say
from p2p.cli.submit import jobs_file
from p2p.cli.submit.jobs_file import send_folders
from p2p.cli.submit.working_folder import WorkingFolder
from p2p.jobfile import reader
from p2p.system.errors import Usage

NOBODY = CliClient("http://nobody", None)  # never receives a request


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path / "jobs"


def sent(file: Path, text: str | bytes) -> list[dict[str, Any]]:
    """Return the job bodies that a file with this content produces."""
    file.write_bytes(text.encode() if isinstance(text, str) else text)
    return [job.body for job in reader.read(file, note=say)]


@pytest.mark.parametrize("word", ["NO", "010", "12:30", "1.10", "1e-4", "0x1f", "2026-01-31", "true", "7", "1.5"])
def test_scalars_stay_text_in_text_fields(file: Path, word: str) -> None:
    (job,) = sent(
        file,
        f"command: [echo, {word}, '{{zip}}']\nname: {word}{' ' if word != 'true' else 'r'}\n"
        f"env: {{A: {word}}}\nrequires: {{labels: {{zone: {word}}}}}\n",
    )
    assert (job["command"][1], job["env"], job["requires"]["labels"]) == (word, {"A": word}, {"zone": word})
    assert job["name"] == (word if word != "true" else "truer")


def test_params_keep_their_spelling(file: Path) -> None:
    for text in (
        "params: {zip: 01234, land: NO, n: 7, x: 0.5}",
        '{"params": {"zip": "01234", "land": "NO", "n": 7, "x": 0.5}}',
    ):
        (job,) = sent(
            file, "kind: selfplay\n" + text if text[0] == "p" else text.replace("{", '{"kind": "selfplay", ', 1)
        )
        assert job["params"] == {"zip": "01234", "land": "NO", "n": 7, "x": 0.5}
    (job,) = sent(file, '{"command": ["pip", 3.10], "params": {"v": 1.10}}')
    assert (job["command"], job["params"]) == (["pip", "3.10"], {"v": "1.10"})


def test_file_accepts_the_same_values_as_flags(file: Path) -> None:
    (job,) = sent(
        file,
        "command: [a]\narray: 10\ntimeout_seconds: 2h 30m\ngrace_seconds: 90\nnot_before: 20310131\npriority: 070\n"
        "preemptible: no\nno_retry_exit_codes: 2,64-78\ndepends_on: abc\n"
        "requires: {memory_mb: 16G, gpu_memory_mb: 16 GB, cpus: 1.50, min_compute_capability: 8.0}\n",
    )
    assert 1_927_500_000 < job.pop("not_before") < 1_927_670_000
    assert job == {
        "command": ["a"], "array": "1-10", "timeout_seconds": 9_000, "grace_seconds": 90, "priority": 70,
        "preemptible": False, "no_retry_exit_codes": ["2", "64-78"], "depends_on": ["abc"],
        "requires": {"memory_mb": 16_384, "gpu_memory_mb": 16_384, "cpus": 1.5, "min_compute_capability": "8.0"},
    }  # fmt: skip


def test_a_bare_tilde_is_the_home_also_through_an_anchor(file: Path) -> None:
    assert sent(file, "command: [pwd]\ncwd: ~\n") == [{"command": ["pwd"], "cwd": "~"}]
    merged = "x-all: &all {cwd: ~, priority: 7}\njobs:\n- {<<: *all, command: [pwd], x-why: because}\n"
    assert sent(file, merged) == [{"command": ["pwd"], "cwd": "~", "priority": 7}]


ONE_AND_TWO = [{"command": ["echo", "a b"]}, {"command": ["echo", "b"]}]


@pytest.mark.parametrize(
    "text",
    [
        '{"command": ["echo", "a b"]}\n{"command": ["echo", "b"]}\n',
        '[\n  // first\n  {"command": ["echo", "a b"]}, /* and */\n  {"command": ["echo", "b"],},\n]\n',
        '# jobs\n[{"command": ["echo", "a b"]}, {"command": ["echo", "b"]}]',
        json.dumps({"jobs": ONE_AND_TWO, "x-made-by": "a script"}),
        "- command: [echo, a b]\n- command: [echo, b]\n  env:\n    # A: 1\n",
    ],
    ids=["JSON Lines", "comments", "a comment first", "x-", "an empty section"],
)
def test_common_file_formats_and_encodings_are_accepted(file: Path, text: str) -> None:
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        assert sent(file, text.encode(encoding)) == ONE_AND_TWO
    assert sent(file, text.replace("\n", "\r\n")) == ONE_AND_TWO


def test_one_command_per_line_runs_as_in_a_shell_in_the_current_directory(file: Path) -> None:
    text = (
        "# a sweep\npython train.py --name 'a b' --seed 010\n\ncurl http://x/#part\nA=1 b > \"$HOME/c\"  # all of it\n"
    )
    assert [job["command"] for job in sent(file, text)] == [
        ["python", "train.py", "--name", "a b", "--seed", "010"],
        ["curl", "http://x/#part"],
        ["sh", "-c", 'A=1 b > "$HOME/c"  # all of it'],
    ]
    assert {job["cwd"] for job in sent(file, text)} == {str(file.parent)}


LAUGHS = "".join(f"a{n}: &a{n} [{', '.join([f'*a{n - 1}' if n else 'lol'] * 10)}]\n" for n in range(9))


@pytest.mark.parametrize(
    ("text", "line", "words"),
    [
        ('{"command": ["a"],\n "priority": 1, "priority": 9}', 2, "priority is there twice"),
        ("command: [a]\npriority: 1\npriority: 2", 3, "priority is there twice, first in line 2"),
        ('{"command": ["a"], "priority": NaN}', 1, "priority: must be a whole number, not 'NaN'"),
        (
            "- command: [a]\n- command: [b]\n  requires:\n    gpu: 1",
            4,
            "requires.gpu: unknown key `gpu`; did you mean `gpus`?",
        ),
        ('[{"command": ["a"]},\n {"command": ["\\ud83d\\ude00"],\n  "priority": 101}]', 3, "job #1: priority: "),
        ("defaults: &d {priority: 7}\njobs: [{<<: *d, command: [a]}]", 1, "must start with x-"),
        ("command: [a]\ndefaults: 5", 2, "must start with x-"),
        ("command: [a]\n" + LAUGHS, 6, "by its anchors"),
        ("command: [a]\ndepends_on: #0", 2, 'so put "#0" in quotes'),
        ("command: [a,\n  ~]", 2, 'put "", "~" and "null" in quotes'),
        ("command: [a]\ntimeout_seconds: soon", 2, "must be a time such as"),
        ('{"command": ["a"]}\n{"command": ["b"\n{"command": ["c"]}', 2, "is not JSON"),
        ("command: [é]".encode("cp1252"), 1, "save it as UTF-8"),
        ("#!/bin/sh\nls", 1, "is a script"),
        ("command,priority\nls,5", 1, "is a table"),
        ("time limit: 5\ncommand: [a]", 1, "unknown key `time limit`"),
        ("```yaml\ncommand: [a]\n```", 1, "remove the fence lines"),
        ("command:\u00a0[a]\nname: b", 2, "a no-break space"),
        ("ls\u00a0-l", 1, "a no-break space"),
        ("ls\nls \u201ca b\u201d", 2, "curly quotes"),
        ("kind: selfplay\nparams: {n: }", 2, "params.n: must be a valid string, not null"),
        ("ls\nls 'a", 2, "no closing quotation"),
        ("ls \\\n-l", 1, "continues on the next line"),
        ("command [ls]", 1, "`command: …`"),
    ],
    ids=lambda value: "" if isinstance(value, bytes) else str(value)[:40],
)
def test_error_names_the_line_and_the_correct_form(file: Path, text: str | bytes, line: int, words: str) -> None:
    with pytest.raises(Usage) as error:
        sent(file, text)
    assert error.value.sentence.startswith(f"--file: {file}:{line}: ")
    assert words in error.value.sentence


def test_python_source_is_not_read_as_a_list_of_commands(file: Path) -> None:
    with pytest.raises(Usage, match=r"train\.py:1: is neither YAML nor JSON"):
        sent(file.with_name("train.py"), "import torch\nprint(torch)\n")


@pytest.mark.parametrize("text", ["", "# later\n", "[]", "jobs:\n", "\n"])
def test_file_without_jobs_is_rejected(file: Path, text: str) -> None:
    with pytest.raises(Usage, match="contains no jobs"):
        sent(file, text)


def test_dependency_with_a_condition_is_linked_to_the_earlier_job(tmp_path: Path) -> None:
    file = tmp_path / "jobs.yaml"
    file.write_text('- command: [a]\n- command: [b]\n  depends_on: ["#0:ended"]\n')
    assert reader.read(file, note=say)[1].body["depends_on"] == ["#0:ended"]
    assert [jobs_file._link(dep, ["x", "y"]) for dep in ("#1:failed", "#3:ended", "x:ended")] == [
        "y:failed",
        "#1:ended",
        "x:ended",
    ]


# -- uploaded folders and files ----------------------------------------------------------------------------------------


def test_a_folder_of_many_jobs_is_sent_once(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(file.parent / "home"))
    for folder in ("code/sub", "home/mine"):
        (file.parent / folder).mkdir(parents=True)
        (file.parent / folder / "x").touch()
    went = []

    def send(working: WorkingFolder, client: object, jobs: object, *, yes: bool) -> dict[str, str]:
        went.append(working.top.resolve())
        return {"working_dir": f"{len(went)}" * 64}

    monkeypatch.setattr(WorkingFolder, "send", send)
    rows = ["- {command: [a], working_dir: code, cwd: sub}"] * 1_000
    rows += ["- {command: [a], working_dir: ~/mine}", "- {command: [a], working_dir: ~}", "- {command: [a]}"]
    file.write_text("\n".join([*rows, f"- {{command: [a], working_dir: {'e' * 64}}}"]))
    monkeypatch.chdir("/")  # folders are relative to the jobs file
    jobs = send_folders(NOBODY, reader.read(file, note=say), file, yes=False)
    assert went == [file.parent / "code", file.parent / "home/mine", file.parent / "home"]
    assert [job.body.get("working_dir", "")[:1] for job in jobs[999:]] == ["1", "2", "3", "", "e"]
    assert jobs[0].body["cwd"] == "sub"


@pytest.mark.parametrize(
    ("lines", "line", "words"),
    [
        (["working_dir: nowhere"], 3, "working_dir: nowhere does not exist"),
        (["working_dir: jobs"], 3, "working_dir: jobs is a file, not a folder"),
        (["working_dir: [code]"], 3, "working_dir: must be a valid string"),
        (["working_dir: code", "cwd: ../x"], 4, "cwd: with working_dir it is a path inside that folder"),
        (["working_dir: code", "cwd: none"], 4, "cwd: nothing in none is uploaded with working_dir"),
        (["inputs:", "  data/a.csv: good", "  data/b.csv: '@'"], 5, "inputs.data/b.csv"),
    ],
)
def test_invalid_folder_or_input_is_named_with_its_line(file: Path, lines: list[str], line: int, words: str) -> None:
    (file.parent / "code").mkdir()
    file.write_text("\n  ".join(["- command: [a]\n- command: [b]", *lines]))
    with pytest.raises(Usage) as refused:
        send_folders(NOBODY, reader.read(file, note=say), file, yes=False)
    assert refused.value.sentence.startswith(f"--file: {file}:{line}: job #1: ")
    assert words in refused.value.sentence
