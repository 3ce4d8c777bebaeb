"""A failed attempt is explained by what its working directory lacks."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import pytest

from coordination import job_warnings
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.outputs import missing_files
from p2p.worker.outputs.missing_files import MissingFileSearch

NOT_SENT = {
    ".gitignore:1:data/": ["data/"],
    ".gitignore:2:*.pt": ["weights/best model.pt", "src/last.pt"],
    ".gitignore:3:gen/": ["src/gen/", "src/gen/*.py"],
    ".gitignore:4:wandb/": ["wandb/"],
    ".gitignore:5:*.jpg": ["images/**/*.jpg"],
    "sub/.p2pignore:1:_*": ["sub/_version.py", "sub/_fast.cpython-311-x86_64-linux-gnu.so"],
    "": [".env"],
    "environment": [".venv/"],
    "git-lfs": ["model.bin"],
    "credential": ["test.key"],
}


@pytest.fixture
def work(tmp_path: Path) -> Path:
    for name in ("weights", "src", "images/cat"):
        (tmp_path / "work" / name).mkdir(parents=True)
    (tmp_path / "work/src/train.py").touch()
    (tmp_path / "work/latest").symlink_to("src/last.pt")
    return tmp_path / "work"


def explained(work: Path, output: str, **fields: Any) -> list[str]:
    return job_warnings.messages(
        MissingFileSearch(
            ClaimedSpec({"not_sent": NOT_SENT, **fields}), work, [output.replace("WORK", str(work))]
        ).warnings()
    )


@pytest.mark.parametrize(
    ("output", "line"),
    [
        ("FileNotFoundError: [Errno 2] No such file or directory: 'data/train.csv'", "!/data/"),
        ("FileNotFoundError: [Errno 2] No such file or directory: b'./data'", "!/data/"),
        ("FileNotFoundError: [Errno 2] No such file or directory: 'WORK/src/../data/x'", "!/data/"),
        (f"No such file or directory: '/node/setup/{'a' * 32}/work/data/x'", "!/data/"),
        ("FileNotFoundError: [Errno 2] No such file or directory: 'weights/best model.pt'", "!/weights/best model.pt"),
        ("FileNotFoundError: data/x.txt not found.", "!/data/"),
        ("FileNotFoundError: File data/x.json does not exist", "!/data/"),
        ("FileNotFoundError: No such file or directory (os error 2): data/x.parquet", "!/data/"),
        ("FileNotFoundError: [Errno 2] Unable to open file (unable to open file: name = 'data/x.h5')", "!/data/"),
        ("FileNotFoundError: Found no valid file in images/cat.", "!/images/**/*.jpg"),
        ("ValueError: The provided filename src/last.pt does not exist", "!/src/last.pt"),
        ("OSError: data is not a local folder and is not a valid model identifier\nIf this is private…", "!/data/"),
        ("OSError: Cannot save file into a non-existent directory: 'wandb'", "!/wandb/"),
        ("AssertionError: data/train.bin", "!/data/"),
        ("\x1b[1;35mFileNotFoundError\x1b[0m: \x1b[35mdata/x\x1b[0m\ncleaning up", "!/data/"),
        ("cat: 'weights/best model.pt': No such file or directory", "!/weights/best model.pt"),
        ("grep: weights/best model.pt: No such file or directory", "!/weights/best model.pt"),
        ("find: \u2018data\u2019: No such file or directory", "!/data/"),
        ("ls: cannot access 'weights/*.pt': No such file or directory", "!/weights/best model.pt"),
        ("sh: 1: cd: can't cd to data", "!/data/"),
        ("sh: 1: .: cannot open ./.env: No such file", "!/.env"),
        ("cat: latest: No such file or directory", "!/src/last.pt"),
        ("cat: last.pt: No such file or directory", "!/src/last.pt"),
        ("cat: ../data/x: No such file or directory", "!/data/"),
        ("cat: images/cat/1.jpg: No such file or directory", "!/images/**/*.jpg"),
        ("ModuleNotFoundError: No module named 'gen'", "!/src/gen/"),
        ("ModuleNotFoundError: No module named 'sub._fast'", "!/_fast.cpython-311-x86_64-linux-gnu.so"),
        ("ImportError: cannot import name '_version' from 'sub' (unknown location)", "!/_version.py"),
    ],
)
def test_usual_messages_lead_to_the_line_that_sends_the_file(work: Path, output: str, line: str) -> None:
    (warning,) = explained(work, output)
    assert f"add the line '{line}'" in warning


@pytest.mark.parametrize(
    "output",
    [
        "ModuleNotFoundError: No module named 'wandb'",
        "FileNotFoundError: [Errno 2] No such file or directory: 'src/typo.py'",
        "FileNotFoundError: [Errno 2] No such file or directory: '/mnt/data/x'",
        "FileNotFoundError: [Errno 2] No such file or directory: 'data2/x'",
        "FileNotFoundError: no config in 'src'",
        "loading data/x\nZeroDivisionError: division by zero",
        "KeyError: 'data'",
        "files: model.bin\nZeroDivisionError: division by zero",
        "ValueError: bad data",
        pytest.param("No such file: 'a\0b' '" + "x" * 5_000, id="no valid path"),
    ],
)
def test_unrelated_failures_get_no_hint(work: Path, output: str) -> None:
    assert explained(work, output) == []


def test_hint_names_the_file_the_rule_and_the_remedy(work: Path) -> None:
    assert explained(work, "cat: ../data/x: No such file or directory", cwd="src") == [
        "missing from its working directory: 'data/x'. 'data/' was not sent because it is ignored by 'data/' (line 1 "
        "of .gitignore). To send it, add the line '!/data/' at the end of .p2pignore"
    ]
    assert explained(work, "No module named sub._version")[0].endswith("at the end of sub/.p2pignore")
    assert explained(work, "sh: 1: .venv/bin/python: not found")[0].endswith("Create it on the node with --setup")
    (warning,) = explained(work, "cat: test.key: No such file or directory")
    assert "it contains credentials. To send it, add the line '!/test.key' at the end of .p2pignore" in warning


def test_paths_that_the_job_has_created_or_gets_as_inputs_are_not_blamed(work: Path) -> None:
    assert explained(work, "data/x not found", inputs={"data": {}}) == []
    (work / "src/last.pt").touch()
    assert explained(work, "cannot load src/last.pt") == []


@pytest.mark.parametrize("output", ["UnpicklingError: invalid load key, 'v'.", "ValueError: WORK/model.bin is corrupt"])
def test_reading_an_lfs_pointer_is_explained(work: Path, output: str) -> None:
    (warning,) = explained(work, output)
    assert "'model.bin'" in warning and "git lfs pull" in warning


def test_invalid_json_is_blamed_only_on_json_pointers(work: Path) -> None:
    output = "JSONDecodeError: Expecting value: line 1 column 1 (char 0)"
    (warning,) = explained(work, output, not_sent={"git-lfs": ["model.bin", "tokenizer.json"]})
    assert warning.startswith(f"{job_warnings.LFS_POINTER.prefix}'tokenizer.json'. ")


def test_only_broken_links_are_named(work: Path) -> None:
    (warning,) = explained(work, "", links={"here": str(work), "gone": f"{work}/nowhere"})
    assert warning.startswith(f"{job_warnings.BROKEN_LINK.prefix}'gone' -> '{work}/nowhere'. ")


def test_file_system_that_hangs_does_not_hold_up_the_result(work: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    released = threading.Event()
    monkeypatch.setattr(missing_files, "_is_absent", lambda path: released.wait())
    monkeypatch.setattr(missing_files, "MAX_SECONDS", 0.01)
    job = LocalJob(id="id", attempt=1, spec=ClaimedSpec({"links": {"a": "/mnt"}}), directory=str(work.parent))
    try:
        assert missing_files.explain(job, "") == []
    finally:
        released.set()
