"""A worker's tasks use paths of the driver's host. tests/lab/test_part_files.py does this with Dask and Ray."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from p2p.features.engines.driver_paths import describe, redirected
from p2p.features.engines.job import EngineMember

TASK = """
import os, pathlib, pickle, shutil, sys
out = sys.argv[1]
with open(f"{out}/parts/0.tmp", "w") as file:  # only the driver has created the directory
    file.write("zero")
os.replace(f"{out}/parts/0.tmp", f"{out}/parts/0")
pathlib.Path(out, "parts/1").write_text("one")
os.close(os.open(os.fsencode(f"{out}/low/2"), os.O_CREAT | os.O_WRONLY))
os.makedirs(f"{out}/deep/er")
shutil.copy2(f"{out}/parts/0", f"{out}/deep/er/3")
shutil.copytree(f"{out}/deep", f"{out}/scratch")
shutil.rmtree(f"{out}/scratch")
assert sorted(os.listdir(f"{out}/parts")) == ["0", "1"]
assert pickle.loads(pickle.dumps(open)) is open
"""
PARTS = ["deep/er/3", "low/2", "parts/0", "parts/1"]


@pytest.fixture
def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> EngineMember:
    (work := tmp_path / "own/j.1/work").mkdir(parents=True)
    monkeypatch.chdir(work)
    return EngineMember(job="j", attempt="1", node="n2", folder=work.parent, rank=1, size=2)


def elsewhere(folder: Path, cwd: Path | None = None) -> dict[str, str]:
    return {"folder": str(folder), "cwd": str(cwd or folder / "work"), "marker": "engine-0"}


def python(env: Mapping[str, str], program: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", program, *map(str, arguments)]
    return subprocess.run(command, env={**os.environ, **env}, capture_output=True, text=True, check=False)


def files_in(folder: Path) -> list[str]:
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file())


@pytest.mark.parametrize("place", ["outputs", "work/out"])
def test_files_for_an_inaccessible_folder_of_the_driver_go_to_the_members_own(member: EngineMember, place: str) -> None:
    theirs = Path("/dev/null/jobs/j.1")  # not even root can create it
    with redirected(member, elsewhere(theirs), {}) as env:
        done = python(env, TASK, theirs / place)
    assert done.returncode == 0, done.stderr
    assert files_in(member.folder / place) == PARTS
    assert done.stderr.count("other nodes cannot read these files") == 1


def test_start_directory_in_another_home_is_translated(member: EngineMember) -> None:
    with redirected(member, elsewhere(Path("/dev/null/j.1"), Path("/dev/null/project")), {}) as env:
        assert python(env, TASK, "/dev/null/project/out").returncode == 0
        assert "NotADirectoryError" in python(env, TASK, "/dev/null/project-2").stderr
    assert files_in(Path("out")) == PARTS


def test_missing_parent_outside_the_job_is_still_an_error(member: EngineMember, tmp_path: Path) -> None:
    with redirected(member, elsewhere(Path("/dev/null/j.1")), {}) as env:
        assert "FileNotFoundError" in python(env, TASK, tmp_path / "typo").stderr


def test_native_code_writes_through_a_link_that_is_removed_afterwards(member: EngineMember, tmp_path: Path) -> None:
    theirs = tmp_path / "other/jobs/j.1"
    with redirected(member, elsewhere(theirs), {}):
        subprocess.run(["mkdir", "-p", theirs / "outputs/parts"], check=True)
    assert (member.folder / "outputs/parts").is_dir() and not (tmp_path / "other").exists()


def test_member_fails_if_native_code_creates_the_start_directory_of_the_driver(
    member: EngineMember, tmp_path: Path
) -> None:
    driver = elsewhere(Path("/dev/null/j.1"), tmp_path / "project")
    with pytest.raises(SystemExit, match="which is not kept"), redirected(member, driver, {}):
        (tmp_path / "project/parts").mkdir(parents=True)


def test_shared_folder_of_the_driver_is_used_directly(member: EngineMember, tmp_path: Path) -> None:
    (shared := tmp_path / "shared/j.1").mkdir(parents=True)
    driver = describe(EngineMember(job="j", attempt="1", node="n1", folder=shared))
    with redirected(member, driver, {}) as env:
        assert python(env, "import sys; open(sys.argv[1], 'w').close()", shared / "part").returncode == 0
    assert (shared / "part").exists()


def test_sitecustomize_of_the_user_still_runs(member: EngineMember, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text("print('mine')")
    with redirected(member, elsewhere(Path("/dev/null/j.1")), {"PYTHONPATH": str(tmp_path)}) as env:
        assert python(env, "").stdout == "mine\n"
