"""A client's later jobs get the program's own changes to the working directory, but not other edits of its sources."""

from __future__ import annotations

import importlib
import os
import shutil
import subprocess
import sys
import tokenize
from contextlib import suppress
from unittest.mock import Mock

import pytest

from coordination.errors import InvalidInput, NodeUnreachable
from p2p.client import call_writes, folder_watch, pinned_folder
from p2p.client.own_writes import unrecorded as by_unknown_writer
from p2p.client.pinned_folder import ExecutorFolder, PinnedFolder
from p2p.transfer.sending import sender
from p2p.transfer.sending.sender import Sender, SentTree

FILES = {"config.txt": "1", "train.py": "1", "lib/model.py": "1", "conf.yaml": "1", "run.log": "1"}


class Project:
    """A folder with a client, and a node that keeps the contents that it has received."""

    def __init__(self, top):
        self.top, self.objects, self.trees, self.reads = top, {}, {}, 0
        self.write(FILES)
        self.folder = PinnedFolder(Mock(address=lambda: Mock(headers={})), top)

    def write(self, files):
        for name, text in files.items():
            (self.top / name).parent.mkdir(exist_ok=True)
            (self.top / name).write_text(text)

    def upload(self, link, scanned, copies):
        self.reads += 1
        files = [entry for entry in scanned.tree.entries if entry.is_file]
        for entry in files:
            if entry.object not in self.objects:
                self.objects[entry.object] = scanned.files[entry.object].read_text()
        self.trees[scanned.tree.root] = {entry.path.decode(): self.objects[entry.object] for entry in files}
        return SentTree(scanned.tree, 0, {})

    def job_files(self, executor=None):
        return self.trees[(executor.version(self.folder).fields if executor else self.folder.fields())["working_dir"]]

    def settle(self):
        """Submits until no file is too recent to trust its timestamp."""
        while not self.folder._watch.is_reliable:
            self.job_files()


@pytest.fixture(params=["stat", "inotify"])
def project(request, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(folder_watch, "FEW_PATHS", 0 if request.param == "inotify" else 1000)
    monkeypatch.setattr(folder_watch, "SWEEP_SECONDS", 1e6)
    (tmp_path / "top").mkdir()
    made = Project(tmp_path.resolve() / "top")
    monkeypatch.setattr(Sender, "_upload", made.upload)
    assert made.job_files() == FILES
    made.settle()
    return made


def test_own_changes_arrive_without_a_warning(project, caplog, monkeypatch):
    monkeypatch.chdir(project.top / "lib")
    with open("draft", "w") as file:  # noqa: PTH123 - a relative path
        file.write("2")
    os.replace("draft", "model.py")  # noqa: PTH105
    project.write({"config.txt": "2", "new/made.py": "2", "run.log": "2"})
    (project.top / "train.py").unlink()
    changed = dict.fromkeys(("config.txt", "lib/model.py", "new/made.py", "run.log"), "2")
    assert project.job_files() == {"conf.yaml": "1", **changed}
    monkeypatch.chdir(project.top)
    shutil.rmtree("lib")
    assert "lib/model.py" not in project.job_files()
    assert caplog.messages == []


def test_file_that_a_call_returns_during_an_upload_causes_no_warning(project, caplog):
    call_writes.note(project.top / "model.pt")
    with by_unknown_writer():
        project.write({"model.pt": "1"})
    assert ("model.pt" in project.job_files(), caplog.messages) == (True, [])


def test_edited_sources_stay_pinned_while_own_changes_arrive(project, caplog):
    with by_unknown_writer():
        project.write({"train.py": "edited", "conf.yaml": "edited"})
        (project.top / "lib/model.py").unlink()
    for value in "23":
        project.write({"config.txt": value})
        assert project.job_files() == FILES | {"config.txt": value}
    (warning,) = caplog.messages
    assert all(word in warning for word in ("train.py", "conf.yaml", "model.py", "refresh_working_dir"))
    project.folder.refresh()
    assert project.job_files() == {"config.txt": "3", "train.py": "edited", "conf.yaml": "edited", "run.log": "1"}


def test_no_change_arrives_if_everything_is_pinned(project, caplog):
    project.folder = PinnedFolder(Mock(address=lambda: Mock(headers={})), project.top, pins=True)
    assert project.job_files() == FILES
    project.write({"new.txt": "2"})
    assert project.job_files() == FILES
    project.write({"config.txt": "2"})
    assert project.job_files() == FILES
    (warning,) = caplog.messages
    assert "config.txt has changed" in warning


def test_data_of_an_unknown_writer_arrives_with_a_warning_despite_equal_size_and_mtime(project, caplog):
    before = (project.top / "config.txt").stat()
    with by_unknown_writer():
        project.write({"config.txt": "2"})
        os.utime(project.top / "config.txt", ns=(before.st_atime_ns, before.st_mtime_ns))
    assert project.job_files() == FILES | {"config.txt": "2"}
    project.settle()
    with by_unknown_writer():
        project.write({"lib/new.bin": "2"})
    assert project.job_files()["lib/new.bin"] == "2"
    assert ["may have made it" in message for message in caplog.messages] == [True, True]


def test_after_a_child_process_changed_settings_arrive_and_changed_code_stays_pinned(project, caplog):
    subprocess.run("printf 2 | tee train.py conf.yaml lib/model.py", shell=True, cwd=project.top, check=True)
    assert project.job_files() == FILES | {"conf.yaml": "2"}
    withheld, guessed = caplog.messages
    assert "train.py have changed, but" in withheld and "conf.yaml has changed, and" in guessed


def test_folder_is_not_read_again_for_a_growing_log_or_without_changes(project):
    with by_unknown_writer():
        project.write({"run.log": "12"})
    assert project.job_files() == FILES
    project.settle()
    reads = project.reads
    for text in ("123", "1234"):
        with by_unknown_writer():
            project.write({"run.log": text})
        assert project.job_files() == FILES
    assert project.reads == reads
    project.write({"run.log": "own"})
    assert project.job_files()["run.log"] == "own"


def test_folder_that_has_grown_too_large_keeps_its_version_with_a_warning(project, caplog, monkeypatch):
    monkeypatch.setattr(sender, "LARGE_BYTES", 100)
    project.write({"train.py": "2", "results.bin": "x" * 100})
    assert project.job_files() == project.job_files() == FILES
    (warning,) = caplog.messages
    assert "earlier version" in warning and ".p2pignore" in warning
    (project.top / "results.bin").unlink()
    assert project.job_files() == FILES | {"train.py": "2"}


def test_own_change_arrives_after_a_failed_upload(project, monkeypatch):
    project.write({"train.py": "2"})
    with monkeypatch.context() as patch, suppress(NodeUnreachable):
        patch.setattr(Sender, "_upload", Mock(side_effect=NodeUnreachable("down")))
        project.job_files()
    assert project.job_files() == FILES | {"train.py": "2"}


def test_executor_keeps_the_files_of_its_first_call_and_warns(project, caplog, monkeypatch):
    monkeypatch.setattr(pinned_folder, "CHECK_SECONDS", 0)
    executor = ExecutorFolder()
    project.write({"config.txt": "2"})
    assert project.job_files(executor)["config.txt"] == project.job_files(executor)["config.txt"] == "2"
    assert caplog.messages == []
    project.write({"config.txt": "3"})
    assert project.job_files(executor)["config.txt"] == "2"
    (warning,) = caplog.messages
    assert "config.txt has changed, but this executor" in warning
    assert project.job_files(ExecutorFolder())["config.txt"] == "3"


@pytest.fixture
def model(project, monkeypatch):
    """The module of lib/model.py."""
    monkeypatch.syspath_prepend(project.top / "lib")
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setattr(pinned_folder, "CHECK_SECONDS", 0)
    yield importlib.import_module("model")
    del sys.modules["model"]


def edit_model(project, text):
    with by_unknown_writer():
        project.write({"lib/model.py": text})


def maybe_reload_module(module):
    """Reads the source as IPython's autoreload does before it patches a module in place."""
    tokenize.open(module.__file__).close()


@pytest.mark.parametrize("reload", [importlib.reload, maybe_reload_module])
def test_jobs_get_the_version_of_a_module_that_the_program_has_loaded(project, model, caplog, reload):
    executor = ExecutorFolder()
    assert project.job_files(executor) == FILES
    edit_model(project, "2")
    assert project.job_files(executor) == project.job_files() == FILES
    assert not executor.is_outdated()
    reload(model)
    edit_model(project, "3")
    for _ in range(2):
        assert project.job_files() == FILES | {"lib/model.py": "2"}
    assert executor.is_outdated() and project.job_files(executor) == FILES
    assert caplog.messages == []
    project.folder.check_modules()
    assert "model.py has changed" in caplog.text, "a command would import the edit"


@pytest.mark.parametrize("reload", [importlib.reload, maybe_reload_module])
def test_module_with_a_syntax_error_is_not_sent(project, model, reload):
    edit_model(project, "(")
    with suppress(SyntaxError):
        reload(model)
    assert project.job_files() == FILES


def test_reload_of_an_unchanged_module_keeps_an_executors_workers(project, model):
    project.job_files(executor := ExecutorFolder())
    importlib.reload(model)
    assert not executor.is_outdated()


def test_reloaded_module_that_cannot_be_uploaded_is_an_error(project, model, monkeypatch):
    monkeypatch.setattr(sender, "LARGE_BYTES", 100)
    edit_model(project, "2" * 100)
    importlib.reload(model)
    for _ in range(2):
        with pytest.raises(InvalidInput, match="p2pignore"):
            project.job_files()
