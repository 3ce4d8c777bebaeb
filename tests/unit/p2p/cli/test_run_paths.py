"""The paths of this machine in the arguments of ``p2pctl run``."""

from __future__ import annotations

from pathlib import Path

import pytest

from coordination.jobs.values.start_paths import START, made_absolute
from p2p.cli.run.local_paths import LocalPaths
from p2p.cli.submit.working_folder import WorkingFolder

FILES = {
    ".gitignore": "data/\nout/\nempty/\n*.bin\n",
    "sub/train.py": "",
    "data/a b": "1",
    "data/shard.bin": "1",
    "out/model": "1",
    "partly/README": "",
    "partly/train.bin": "1",
    ".venv/pyvenv.cfg": "",
    ".venv/bin/python": "",
    ".netrc": "login",
    "../other/set/a": "1",
    "../other/.aws/credentials": "login",
}


@pytest.fixture(params=["project", "my (new) project"])
def top(tmp_path: Path, request: pytest.FixtureRequest) -> Path:
    (top := tmp_path / request.param / "empty").mkdir(parents=True)
    for name, text in FILES.items():
        (top.parent / name).parent.mkdir(parents=True, exist_ok=True)
        (top.parent / name).write_text(text)
    (top.parent / "disk.bin").symlink_to("../other")
    return top.parent


def paths_of(top: Path, *, inputs=(), is_shared: bool = True) -> LocalPaths:
    return LocalPaths(WorkingFolder(top), "sub", brought=["out/model"], inputs=inputs, is_on_a_node=lambda _: is_shared)


@pytest.mark.parametrize(
    "word",
    [
        "@",
        "@/sub",
        "@/sub/train.py",
        "--out=@/new/{lr}/",
        "+trainer.dir=@/out",
        "-I@/sub",
        "files=[@/out/model,@/sub/train.py]",
        "sqlite:///@/study.db",
        "file://@/mlruns",
        "@/empty",
        "@/sub/.",
        "PYTHONPATH=@/sub:/usr/lib:@",
        "cd /; python '@/sub/train.py' >@/log",
    ],
)
def test_path_inside_the_project_becomes_the_same_path_in_the_copy(top: Path, word: str) -> None:
    paths = paths_of(top)
    revised = paths.revised(word.replace("@", str(top)))
    assert made_absolute(revised, "/job/work/sub").replace("/job/work", "@") == word
    assert list(paths.notes("p2pctl")) == []


@pytest.mark.parametrize(
    "word",
    [
        "@2/a",
        "host:@/sub",
        "https://host@/sub",
        "/usr/bin",
        "/tmp",
        "..",
        "@/.netrc",
        "a/b",
        "@/../other/.aws/credentials",
    ],
)
def test_other_words_stay_and_get_no_note(top: Path, word: str) -> None:
    paths, word = paths_of(top), word.replace("@", str(top))
    assert (paths.revised(word), list(paths.notes("p2pctl"))) == (word, [])


@pytest.mark.parametrize(
    ("word", "advice"),
    [
        ("@/data", "--input data` and write data in"),
        ("--set=@/data/a b", "--input a-b`"),
        ("@/data/*/train/*.jpg", "--input data`"),
        ("@/data/shard", "--input data`"),
        ("@/disk.bin/new/model", "disk.bin is not uploaded"),
        ("@/partly", "--input partly`"),
        ("@/../other/set", "other/set set`"),
        ("data=../../other/set", "in place of ../../other/set"),
        ("../data", "--input data`"),
        ("@/.venv/bin/python", "Python environment"),
    ],
)
def test_data_that_is_not_uploaded_keeps_its_path_and_gets_a_note(top: Path, word: str, advice: str) -> None:
    paths, word = paths_of(top), word.replace("@", str(top))
    assert paths.revised(word) == word
    (note,) = paths.notes("p2pctl")
    assert advice in note


def test_inputs_and_partly_uploaded_folders_that_no_node_has_are_in_the_copy(top: Path) -> None:
    paths = paths_of(top, inputs=["data"], is_shared=False)
    assert [paths.revised(f"{top}/{name}") for name in ("data", "partly")] == [f"{START}/../data", f"{START}/../partly"]


def test_ignored_folder_of_a_new_file_is_created_in_the_copy(top: Path) -> None:
    working = WorkingFolder(top)
    paths = LocalPaths(working, "", brought=[], inputs=[], is_on_a_node=lambda _: True)
    assert paths.revised(f"{top}/data/new") == f"{START}/data/new"
    assert working.has("data") and not working.has("data/a b")


@pytest.mark.parametrize("is_shared", [True, False])
def test_path_that_would_not_come_back_stays_on_a_shared_disk(top: Path, is_shared: bool) -> None:
    outputs = [f"{top}/sub/a", "b/*.pt"]
    paths = LocalPaths(
        WorkingFolder(top), "sub", brought=[], inputs=[], outputs=outputs, is_on_a_node=lambda _: is_shared
    )
    assert all(paths.revised(f"{top}/sub/{name}").startswith(START) for name in ("a/model", "b", "b/1.pt"))
    assert paths.revised(f"{top}/sub/model") == (f"{top}/sub/model" if is_shared else f"{START}/model")
    assert ["--output" in note for note in paths.notes("p2pctl")] == ([True] if is_shared else [])


def test_percent_encoded_file_url_leads_to_the_copy(top: Path) -> None:
    assert made_absolute(paths_of(top).revised((top / "my runs").as_uri()), "/work/sub") == "file:///work/my%20runs"


def test_line_of_shell_keeps_relative_paths_if_the_copy_needs_quotes() -> None:
    assert made_absolute(f"cat {START}/a", "/my jobs/work") == f"cat {START}/a"
    assert made_absolute(f"{START}/a", "/my jobs/work") == "/my jobs/work/a"
