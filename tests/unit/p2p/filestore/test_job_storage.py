"""Where job folders are stored when the data folder is inside a project."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from p2p.filestore.storing import job_storage
from p2p.filestore.storing.job_storage import FOLDERS, PROJECT_FILES
from p2p.worker.folders.job_folders import FolderOutcomes, JobFolders


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(job_storage, "LAST_RESORT", tmp_path / "var/tmp")
    return tmp_path / "home"


@pytest.fixture
def data(home: Path) -> Path:
    """A data folder in a checkout, which still contains the folder of one attempt."""
    (home / "checkout/.git").mkdir(parents=True)
    data = home / "checkout/data/n1"
    for name in (*FOLDERS, "jobs/a.1"):
        (data / name).mkdir(parents=True)
    (data / "jobs/a.1/stdout").write_text("hello")
    return data


def prepare(data: Path, home: Path, **env: str) -> Path:
    """Returns where the job folders really are."""
    data.mkdir(parents=True, exist_ok=True)
    job_storage.prepare(data, "n1", {"HOME": str(home), **env})
    return (data / "jobs").resolve()


@pytest.mark.parametrize("atomic", [True, False])
def test_existing_folders_move_to_the_state_folder_and_keep_their_paths(
    data: Path, home: Path, monkeypatch: pytest.MonkeyPatch, atomic: bool
) -> None:
    if not atomic:
        monkeypatch.setattr(job_storage, "_RENAME_EXCHANGE", 1 << 30)  # rejected, as by NFS
    jobs = prepare(data, home)
    assert jobs.parents[1] == home / ".local/state" and jobs.parent.stat().st_mode & 0o077 == 0
    assert {(data / name).resolve().parent for name in FOLDERS} == {jobs.parent}
    assert prepare(data, home, XDG_STATE_HOME=str(home / "other")) == jobs, "the place is chosen once"
    assert (data / "jobs/a.1/stdout").read_text() == "hello"


@pytest.mark.parametrize("name", PROJECT_FILES)
def test_project_file_counts_in_any_parent_except_the_home_folder(home: Path, name: str) -> None:
    fleet, inside = home / "p2p-fleet/data/n1", home / "project/sub/data/n1"
    (home / "project").mkdir(parents=True)
    (home / name).touch()
    (home / "project" / name).touch()
    assert prepare(fleet, home) == fleet / "jobs"
    assert not prepare(inside, home).is_relative_to(home / "project")


def test_jobs_leave_a_home_folder_that_has_the_environment_of_the_node(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "prefix", str(home / ".venv"))
    assert prepare(home / "data/n1", home).parents[1] == job_storage.LAST_RESORT


def test_state_folder_inside_a_project_is_not_used(data: Path, home: Path) -> None:
    assert prepare(data, home, XDG_STATE_HOME=str(home / "checkout/state")).parents[1] == home


def test_file_system_of_the_data_folder_is_preferred(data: Path, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_storage, "_device", lambda path: -1 if ".local" in path.parts else data.stat().st_dev)
    assert prepare(data, home).parents[1] == home


def test_node_warns_if_there_is_no_place_outside(home: Path, caplog: pytest.LogCaptureFixture) -> None:
    (home / ".git").mkdir(parents=True)
    (home.parent / "var").touch()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(job_storage, "ROOT", home)
        assert prepare(home / "data/n1", home) == home / "data/n1/jobs"
    assert "job folders stay inside the project" in caplog.text


def test_attempts_on_another_file_system_are_linked_until_they_expire(
    data: Path, home: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(job_storage, "_same_mount", lambda *_: False)
    jobs = prepare(data, home)
    assert not jobs.is_relative_to(data) and "another file system" in caplog.text
    assert (data / "jobs/a.1/stdout").read_text() == "hello"
    assert not (data / "files/folders").is_symlink(), "inputs are hard links to the store"
    assert JobFolders(jobs).make_room((), 1 << 62) == 1
    assert not list(jobs.iterdir()) and not list((data / "jobs.earlier").iterdir())


def test_outcomes_move_to_another_file_system_and_do_not_depend_on_the_old_one(
    data: Path, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    FolderOutcomes(data / "jobs").note_end(data / "jobs/a.1", failed=True)
    monkeypatch.setattr(job_storage, "_same_mount", lambda *_: False)
    jobs = prepare(data, home)
    shutil.rmtree(data / "jobs.earlier")
    assert FolderOutcomes(jobs).read() == {"a.1": {"failed"}}


def test_copy_of_a_data_folder_gets_its_own_job_folders(data: Path, home: Path) -> None:
    jobs = prepare(data, home)
    copy = shutil.copytree(data, data.with_name("copy"), symlinks=True)
    assert prepare(copy, home) != jobs
    assert (data / "jobs/a.1/stdout").read_text() == "hello"


def test_moved_data_folder_takes_its_job_folders_along(data: Path, home: Path) -> None:
    storage = prepare(data, home).parent
    moved = data.rename(home / "big-disk")
    assert prepare(moved, home) == moved / "jobs"
    assert (moved / "jobs/a.1/stdout").read_text() == "hello" and not storage.exists()


@pytest.mark.parametrize("deleted", ["storage", "data"])
def test_node_starts_after_either_folder_was_deleted(data: Path, home: Path, deleted: str) -> None:
    jobs = prepare(data, home)
    shutil.rmtree(jobs.parent if deleted == "storage" else data)
    assert prepare(data, home) == jobs
    assert all((data / name).is_dir() for name in FOLDERS)


def test_link_made_by_the_user_is_kept(data: Path, home: Path) -> None:
    (data / "jobs").rename(home / "scratch")
    (data / "jobs").symlink_to(home / "scratch")
    assert prepare(data, home) == home / "scratch"


def prepare_with_token(installation: Path, home: Path, **more: object) -> Path | None:
    data = installation / "data/n1"
    (data / "jobs").mkdir(parents=True, exist_ok=True)
    return job_storage.prepare(data, "n1", {"HOME": str(home)}, credentials=[data, installation / "config"], **more)


def test_jobs_leave_an_installation_that_holds_credentials(home: Path) -> None:
    (attempt := home / "p2p-fleet/data/n1/jobs/a.1").mkdir(parents=True)
    storage = prepare_with_token(home / "p2p-fleet", home)
    assert storage.parent == home / ".local/state" and attempt.resolve() == storage / "jobs/a.1"
    assert not [path for path in storage.iterdir() if path.is_symlink()]


def test_jobs_do_not_leave_their_disk_because_of_credentials(
    home: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(job_storage, "_device", lambda path: "volume" in path.parts)
    assert prepare_with_token(home / "volume", home) is None
    assert "beside the node's credentials" in caplog.text


def test_link_from_the_storage_to_the_data_folder_is_replaced(data: Path, home: Path) -> None:
    owner = prepare(data, home).parent / job_storage.OWNER
    owner.unlink()
    owner.symlink_to(data)
    assert (prepare(data, home) / "a.1/stdout").read_text() == "hello" and not owner.is_symlink()


@pytest.mark.parametrize("same_mount", [True, False])
def test_storage_moves_to_where_the_job_user_can_enter_it(
    data: Path, home: Path, monkeypatch: pytest.MonkeyPatch, same_mount: bool
) -> None:
    monkeypatch.setattr(job_storage, "SYSTEM_STATE", home.parent / "var/lib")
    before = prepare(data, home)
    monkeypatch.setattr(job_storage, "_same_mount", lambda *_: same_mount)
    user = SimpleNamespace(can_reach=lambda path: not path.is_relative_to(home))
    for _ in range(2):
        assert prepare_with_token(home / "checkout", home, user=user).parent == job_storage.SYSTEM_STATE
        assert (data / "jobs").readlink().is_relative_to(job_storage.SYSTEM_STATE)
        assert (data / "jobs/a.1/stdout").read_text() == (before / "a.1/stdout").read_text() == "hello"
