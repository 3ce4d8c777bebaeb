"""The files of calls come back as a process pool would have written them, or the call fails and nothing is lost."""

from __future__ import annotations

import shutil
import time
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import unquote

import pytest

from p2p.client import earlier_calls
from p2p.client.calls import FilesNotReturned, PackedCall, packed, value_of
from p2p.client.folder_watch import FINE_TICK_NS, changed_at
from p2p.client.pinned_folder import FolderVersion
from p2p.client.returning.returned_files import watch_settings
from p2p.client.returning.stashed_files import bring_back
from p2p.transfer.sending.choose import choose
from p2p.transfer.sending.scan import scan
from tests.unit.p2p.client.test_calls import ran

FILES = {"work/model": "old", "work/data/a": "a", "work/log": "0\n"}
IMPORTS = "import os, shutil, sqlite3; from pathlib import Path\n"


class Project:
    """Each job starts in a copy of the first version of `top`, and its calls are statements."""

    def __init__(self, folder):
        self.folder, self.top, self.jobs = folder, folder / "top/work", 0
        for name, text in FILES.items():
            (folder / "top" / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / "top" / name).write_text(text)
        shutil.copytree(self.top, folder / "uploaded")
        entries = {entry.path: entry for entry in scan(self.top).tree.entries}
        (self.top / "ignored").write_text("mine")
        self.version = FolderVersion(self.top, {"working_dir": "root"}, entries, time.time_ns())

    def run(self, *statements, is_shared=True, **fields):
        self.jobs += 1
        job = self.folder / f"node{self.jobs}/work"
        shutil.copytree(self.folder / "uploaded", job)
        settings = watch_settings(self.version, fields, "")
        settings["inputs"] += ["job", "left", "saved"]  # `ran` puts the job's own folders there
        if not is_shared:
            settings["program_folder"] = (str(self.folder / "elsewhere"), 0)
        calls = [PackedCall.of(exec, (IMPORTS + statement, {}), {}) for statement in statements]
        _, stderr, outcomes = ran(job, packed([calls], [], settings))
        assert len(outcomes) == len(calls), stderr
        node = Mock(stream=lambda path, silence: (job / "left" / unquote(path.partition("/files/")[2])).open("rb"))
        bring_back(outcomes, {"id": f"job{self.jobs}", "outputs": []}, self.version, node)
        return [*map(value_of, outcomes)]

    def edit(self, name, text):
        """Writes until the file's coarse time is after that of the upload."""
        (self.top / name).write_text(text)
        while changed_at((self.top / name).stat())[0] < self.version.at_ns + FINE_TICK_NS:
            (self.top / name).write_text(text)


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path.resolve())


def contents(top):
    found = {path.relative_to(top).as_posix(): path for path in top.rglob("*")}
    return {
        name: str(path.readlink()) if path.is_symlink() else path.is_dir() or (path.read_bytes(), path.stat().st_mode)
        for name, path in found.items()
    }


@pytest.mark.parametrize("has_inotify", [True, False])
def test_calls_leave_the_same_files_as_they_do_locally(project, monkeypatch, has_inotify):
    statements = [
        "Path('model').write_text('new')",
        "Path('model').write_text('NEW')",
        "os.makedirs('out/empty'); os.system('echo 1 > out/é; chmod +x out/é; ln -s é out/latest')",
        "with open('log', 'a') as file: file.write('1')",
        "os.system('echo 2 >> log')",
        "os.rename('out', 'moved'); Path('moved/empty/b').touch()",
        "Path('moved/empty/b').write_text('b')",
        "shutil.rmtree('data'); Path('data').write_text('a file')",
        "os.remove('model'); os.mkdir('model'); Path('model/weights').write_text('w')",
        "shutil.rmtree('moved'); os.makedirs('moved/empty')",
        "Path('moved/empty/c').write_text('c')",
        "pass",
    ]
    shutil.copytree(project.top, local := project.folder / "local")
    monkeypatch.chdir(local)
    for statement in statements:
        exec(IMPORTS + statement, {})
    project.run("pass" if has_inotify else "import sys; sys.modules['ctypes'] = None", *statements)
    assert contents(project.top) == contents(local)


def test_caches_environments_and_undeclared_paths_stay_behind(project):
    before = contents(project.top)
    project.run("os.system('mkdir __pycache__ env; touch __pycache__/a env/pyvenv.cfg')")
    assert contents(project.top) == before
    project.run("os.system('touch out output')", outputs=["out"])
    assert contents(project.top).keys() - before.keys() == {"out"}


def test_appends_of_different_copies_add_up_and_the_last_overwrite_wins(project):
    project.edit("log", "edited\n")
    for number in "12":
        project.run(f"print({number}, file=open('log', 'a')); Path('ignored').write_text('{number}')")
    assert [(project.top / name).read_text() for name in ("log", "ignored")] == ["edited\n1\n2\n", "2"]


@pytest.mark.parametrize("change", ["Path('model').write_text('new')", "os.remove('model')"])
def test_edited_file_stays_and_the_calls_files_are_kept_apart(project, change):
    project.edit("model", "own")
    with pytest.raises(FilesNotReturned, match=r"model in .* differs.*p2p-runs/job1"):
        project.run(f"{change}; Path('other').write_text('new')")
    assert (project.top / "model").read_text() == "own" and not (project.top / "other").exists()
    assert (project.top / "p2p-runs/job1/other").read_text() == "new"


@pytest.mark.parametrize(
    "update",
    [
        "Path('ignored').exists() or Path('ignored').write_text('from the start')",
        "list(Path().glob('ign*')) or Path('ignored').write_text('from the start')",
        "os.system('echo 1 >> ignored')",
        "sqlite3.connect('ignored').execute('create table t (a)')",
    ],
)
def test_change_that_depends_on_an_outdated_copy_fails(project, update):
    with pytest.raises(FilesNotReturned, match=r"ignored in .* differs"):
        project.run(update)
    assert (project.top / "ignored").read_text() == "mine"


def test_two_copies_may_create_the_same_file_but_not_update_it_alike(project):
    create = "Path('cache').exists() or Path('cache').write_text('1')"
    update = "Path('model').write_text(Path('model').read_text() + '1')"
    project.run(create, update)
    with pytest.raises(FilesNotReturned, match=r": model in .* differs"):
        project.run(create, update)


def test_call_that_raises_brings_back_its_files(project):
    with pytest.raises(ZeroDivisionError):
        project.run("Path('model').write_text('new'); 1 / 0")
    assert (project.top / "model").read_text() == "new"


def test_write_beside_the_copy_fails_the_call(project):
    with pytest.raises(FilesNotReturned, match=r"it wrote .*node1/beside on its node"):
        project.run("Path('../beside').write_text('lost')")


def test_write_to_the_programs_path_fails_unless_the_program_sees_it(project):
    path = Path(project.folder, "elsewhere/model")
    path.parent.mkdir()
    project.run(f"Path('{path}').write_text('1')", is_shared=False)
    with pytest.raises(FilesNotReturned, match="elsewhere/model on its node"):
        project.run(f"Path('{path}').write_text('2')", f"os.remove('{path}')", is_shared=False)


def test_write_into_an_input_fails_the_call_unless_it_is_a_cache(project):
    project.run("Path('data/labels.cache').write_text('1'); Path('data/a.lock').touch()", inputs=["data@1"])
    with pytest.raises(FilesNotReturned, match=r"it wrote .*data/index on its node"):
        project.run("Path('data/index').write_text('lost')", inputs=["data@1"])


def test_later_uploads_have_the_ignored_files_that_calls_made(project, monkeypatch):
    def uploaded():
        earlier_calls.add_files(project.top, chosen := choose(project.top))
        return {path.decode() for path in chosen.sizes} - {"model", "data/a", "log", ".gitignore", ".p2pignore"}

    (project.top / ".gitignore").write_text("out\nignored\n")
    (project.top / ".p2pignore").write_text("unwanted\n")
    project.run("os.system('mkdir out; cd out; echo 1 | tee a edited unwanted'); print(1, file=open('ignored', 'a'))")
    (project.top / "out/edited").write_text("private")
    assert uploaded() == {"out/a"}
    monkeypatch.setattr(earlier_calls, "LARGE_BYTES", 1)
    assert uploaded() == set()
