"""What ``p2pctl run`` does with results that the comparison with a shell cannot produce."""

from __future__ import annotations

import errno
import json
import os
import sqlite3
import tempfile
import time
from contextlib import closing
from pathlib import Path

import pytest

from p2p.merge import afresh, brought_files, other_versions, three_way
from p2p.merge.job_changes import ProjectChanges
from p2p.merge.ledger import Brought, ProjectLedger, memory_of, note_start, started_ns, started_unasked
from p2p.merge.plan import RunToMerge
from p2p.merge.three_way import Merge
from p2p.system import portable
from p2p.transfer.fetching.results import AttemptChoice, left_by
from p2p.transfer.project_manifest import ProjectManifest
from p2p.transfer.sending.choose import choose
from p2p.transfer.tree import BadTree
from tests.cluster.shell.operations import tick
from tests.unit.p2p.cli.cluster_files import fake_node

DB = b"SQLite format 3\0"


class Project:
    def __init__(self, node, top):
        self.node, self.top, self.jobs, self.stored = node, top, 0, {}
        self.between = lambda: None

    def write(self, files):
        for path, content in files.items():
            (self.top / path).parent.mkdir(parents=True, exist_ok=True)
            (self.top / path).write_bytes(content)
        return files

    def submit(self, left_out="*"):
        """Without this, a merge is like that of ``--attach`` on another machine."""
        self.write({".p2pignore": left_out.encode()})
        tick()
        note_start("j", self.top)

    def trim(self):
        with (ledger := ProjectLedger(self.top)).updated():
            return list(other_versions.trim(ledger, (), lambda job: self.stored.get(job, ()), str))

    def files(self):
        """The versions that were moved aside are below ``moved/``."""
        tops = {"": self.top, "moved/": ProjectLedger(self.top).earlier}
        found = ((prefix, top, path) for prefix, top in tops.items() for path in top.rglob("*") if path.is_file())
        found = (item for item in found if item[0] + item[2].name not in ("moved/.gitignore", ".p2pignore"))
        return {f"{prefix}{path.relative_to(top)}": path.read_bytes() for prefix, top, path in found}

    def bring(
        self,
        uploaded,
        *ranks,
        state="completed",
        raw=None,
        is_described=True,
        fields=None,
        is_afresh=False,
        **described,
    ):
        """Merges the result of a new job, whose members have left these files."""
        self.jobs, fields = self.jobs + 1, fields or {}
        manifest = ProjectManifest(**{"times": {}, "is_complete": True} | described)
        project = {"project": self.node.add({"project": raw or manifest.packed()})} if is_described else {}
        record = {
            "id": "j", "state": state, "attempt": 1, "finished_at": 1.0, "nodes": len(ranks), "output_paths": ["."],
            "working_dir": self.node.add(uploaded)["root"],
            "outputs": [
                {"attempt": 1, "rank": rank, "ok": True, **self.node.add(files), **project}
                for rank, files in enumerate(ranks)
            ],
            **fields,
        }  # fmt: skip
        changes = ProjectChanges(record, left_by(record, self.top, AttemptChoice()), self.node.address)
        number, ledger = str(self.jobs), ProjectLedger(self.top)
        self.stored[number], self.node.sent = [new.entry for new in changes.written.values()], 0
        self.stored[number] += changes.uploaded.values()
        run = RunToMerge(fields.get("id", number), number, "python train.py", 0, changes.start, number, is_apart=False)
        with ledger.updated():
            run = run._replace(started_ns=started_ns("j", self.top), is_unasked=started_unasked("j"))
            merge = Merge(changes, ledger, run._replace(is_afresh=is_afresh))
            merge.download(self.node.address, lambda size: lambda done: None)
            self.between()
            return merge.apply()

    def upload(self, *arguments, continues=False):
        chosen, command = choose(self.top), ["python", "train.py", *arguments]
        ledger = ProjectLedger(self.top)
        brought_files.revise(chosen, ledger, command, "", () if continues else afresh.own_files(ledger, command))
        return sorted(map(os.fsdecode, chosen.sizes))


def before(job, files):
    return {f"moved/before-{job}/{path}": content for path, content in files.items()}


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "project").mkdir()
    with fake_node() as node:
        yield Project(node, tmp_path / "project")


def test_version_that_the_job_never_saw_moves_to_its_run_with_its_sqlite_log(project):
    project.bring({}, {"a.db": DB + b"1", "a.db-wal": b"log", "old": b"1"})
    project.bring({}, {"a.db": DB + b"2"})
    assert project.files() == {"a.db": DB + b"2", "old": b"1", "moved/1/a.db": DB + b"1", "moved/1/a.db-wal": b"log"}


def test_sqlite_log_follows_its_database_away_from_the_users(project):
    project.write({"a.db": DB + b"mine"})
    project.bring({}, {"a.db": DB + b"1", "a.db-wal": b"log"})
    assert project.files() == {"a.db": DB + b"mine", "p2p-runs/1/a.db": DB + b"1", "p2p-runs/1/a.db-wal": b"log"}


def test_database_and_a_later_runs_log_move_together(project):
    project.bring({}, {"a.db": DB + b"1"}, times={b"a.db": 10**9})
    project.bring({"a.db": DB + b"1"}, {"a.db": DB + b"1", "a.db-wal": b"log"})
    project.bring({}, {"a.db": DB + b"3"})
    assert project.files() == {"a.db": DB + b"3", "moved/2/a.db": DB + b"1", "moved/2/a.db-wal": b"log"}


def test_database_does_not_land_beside_a_log_that_the_job_never_saw(project):
    local = project.write({"a.db": DB + b"1", "a.db-shm": b"index", "a.db-wal": b"ignored"})
    project.bring({"a.db": DB + b"1", "a.db-shm": b"index"}, {"a.db": DB + b"2"}, deleted=[b"a.db-shm"])
    assert project.files() == local | {"p2p-runs/1/a.db": DB + b"2"}


@pytest.mark.parametrize("changed", ["a.db", "a.db-wal"])
def test_log_of_the_job_does_not_land_beside_a_database_that_has_changed(project, changed):
    local = project.write({"a.db": DB + b"1", changed: b"mine"})
    project.bring({"a.db": DB + b"1"}, {"a.db": DB + b"1", "a.db-wal": b"log"})
    assert project.files() == local | {"p2p-runs/1/a.db": DB + b"1", "p2p-runs/1/a.db-wal": b"log"}


def test_checkpoint_that_moves_keeps_the_files_that_both_runs_wrote_alike(project):
    for model in (b"1", b"1", b"3"):
        project.bring({}, {"config": b"same", "model": model})
    assert project.files() == {"config": b"same", "model": b"3", "moved/2/config": b"same", "moved/2/model": b"1"}


def test_read_only_folder_protects_its_names_but_not_their_contents(project, monkeypatch):
    uploaded = project.write({"data/a": b"old", "data/b": b"old"})
    (project.top / "data").chmod(0o555)
    monkeypatch.setattr(os, "access", lambda path, mode: bool(Path(path).stat().st_mode & 0o200))  # even for root
    project.bring(uploaded, {"data/a": b"new", "data/c": b"new"}, deleted=[b"data/b"])
    assert project.files() == {
        "data/a": b"new",
        "data/b": b"old",
        "p2p-runs/1/data/c": b"new",
        "moved/before-1/data/a": b"old",
    }
    assert (project.top / "data").stat().st_mode & 0o777 == 0o555


def test_file_that_cannot_be_written_does_not_stop_the_others(project):
    project.write({"a": b"mine", "p2p-runs": b"a file"})
    merged = project.bring({}, {"a": b"1", "model": b"1"})
    assert ([*merged.failed], merged.arrived) == (["a"], ["model"])


def test_rename_that_changes_only_the_case_is_downloaded_where_case_is_ignored(project):
    uploaded = project.write({"Model": b"1"})
    (project.top / "model").hardlink_to(project.top / "Model")
    project.between = (project.top / "model").unlink  # as the deletion of Model does there
    project.bring(uploaded, {"model": b"1"}, deleted=[b"Model"])
    assert project.files() == {"model": b"1", "moved/before-1/Model": b"1"}


def test_start_with_braces_in_its_name_is_no_placeholder(project):
    uploaded = project.write({"README": b"top", "{{name}}/README": b"below"})
    project.bring(uploaded, {"README": b"below", "new": b"1"}, fields={"cwd": "{{name}}"})
    assert project.files() == uploaded | {"{{name}}/new": b"1"}


def test_outputs_of_a_source_do_not_revert_the_users_files(project):
    uploaded = project.write({"train.py": b"edited", "log": b"1"})
    left = {"train.py": b"of the source", "log": b"2", "model": b"1"}
    project.bring(uploaded, left, times={b"log": 10**9}, fields={"from": {".": {}}})
    assert project.files() == left | {"train.py": b"edited", "moved/before-1/log": b"1"}


def test_users_ignored_files_among_those_of_a_run_are_named(project):
    project.write({".gitignore": b"out/", "out/trial": b"mine"})
    assert project.bring({}, {"out/run/model": b"1"}).unseen == ["out/trial"]
    project.write({".p2pignore": b"!/out/raw/", "out/raw/data": b"sent"})
    chosen = choose(project.top)
    brought_files.revise(chosen, ProjectLedger(project.top), ["eval"], "")
    assert [omitted.pattern for omitted in chosen.omitted] == ["out/trial"]


def test_ignored_folder_of_a_run_is_uploaded_after_it_has_become_empty(project):
    project.write({".gitignore": b"out/"})
    project.bring({}, {"out/version_0/model": b"1"})
    (project.top / "out/version_0/model").unlink()
    assert project.upload(continues=True) == [".gitignore", "out/version_0"]


def test_files_go_to_the_top_if_the_start_has_become_a_file(project):
    project.write({"sub": b"mine"})
    project.bring({"sub/script": b"1"}, {"model": b"1"}, fields={"cwd": "sub"})
    assert project.files() == {"sub": b"mine", "p2p-runs/1/sub/model": b"1"}


def test_ignored_result_is_still_uploaded_after_concurrent_runs_have_changed_it(project):
    project.write({".gitignore": b"out/"})
    project.bring({}, {"out/table": b"a"})
    for rows in (b"ab", b"ac"):
        project.bring({"out/table": b"a"}, {"out/table": rows})
    assert project.upload(continues=True) == [".gitignore", "out/table"]


def test_ignored_result_is_uploaded_again_after_its_deletion_was_undone(project):
    project.write({".gitignore": b"out/"})
    project.bring({}, shard := {"out/shard": b"1"})
    project.bring(shard, {}, deleted=[b"out", b"out/shard"])
    project.write(shard)
    assert project.upload(continues=True) == [".gitignore", "out/shard"]


def test_results_that_moved_behind_a_link_are_not_uploaded(project, tmp_path):
    project.bring({}, {"out/model": b"1"})
    (project.top / "out").rename(tmp_path / "disk")
    (project.top / "out").symlink_to(tmp_path / "disk")
    assert project.upload(continues=True) == ["out"]


def test_folder_of_another_clusters_job_is_not_overwritten(project):
    project.bring({}, {"model": b"1"})
    project.write({ProjectLedger(project.top).earlier / "1/model": b"other"})
    project.bring({}, {"model": b"2"})
    assert project.files() == {"model": b"2", "moved/1/model": b"other", "moved/1~2/model": b"1"}


def test_versions_of_a_project_on_another_disk_stay_in_it_and_are_not_uploaded(project):
    with tempfile.TemporaryDirectory(dir="/dev/shm") as top:
        if Path(top).stat().st_dev == project.top.stat().st_dev:
            pytest.skip("the tests' temporary directory is in /dev/shm too")
        project.top = Path(top)
        for model in (b"1", b"2"):
            project.bring({}, {"model": model})
        assert (project.top / "p2p-runs/earlier/1/model").read_bytes() == b"1"
        assert choose(project.top).files == 1


def test_stale_log_goes_with_its_database_even_if_the_outputs_are_incomplete(project):
    uploaded = project.write({"a.db": DB + b"1", "a.db-wal": b"log"})
    project.bring(uploaded, {"a.db": DB + b"2"}, deleted=[b"a.db-wal"], is_complete=False)
    assert project.files() == {"a.db": DB + b"2", "moved/before-1/a.db": DB + b"1", "moved/before-1/a.db-wal": b"log"}


def test_log_that_equals_the_previous_one_comes_back_with_its_database(project):
    for content in (b"1", b"2"):
        project.bring({}, {"a.db": DB + content, "a.db-wal": b"log"})
    assert project.files() == {
        "a.db": DB + b"2",
        "a.db-wal": b"log",
        "moved/1/a.db": DB + b"1",
        "moved/1/a.db-wal": b"log",
    }


def test_edit_during_the_download_of_a_file_that_was_equal_is_reported(project):
    project.bring({}, {"config": b"same"})
    project.between = lambda: project.write({"config": b"my edit"})
    assert [*project.bring({}, {"config": b"same"}).failed] == ["config"]


def test_version_that_cannot_be_moved_stays_and_the_jobs_goes_beside_it(project):
    project.bring({}, {"model": b"1"})
    ProjectLedger(project.top).earlier.touch()
    assert [*project.bring({}, {"model": b"2"}).not_moved] == ["model"]
    assert project.files() == {"model": b"1", "p2p-runs/2/model": b"2"}


@pytest.mark.parametrize("how", [{"is_complete": False}, {"is_described": False}])
def test_incomplete_outputs_delete_nothing(project, how):
    uploaded = project.write({"shard": b"1", "file": b"2"})
    project.bring(uploaded, {"file/below": b"3"}, deleted=[b"shard"], **how)
    assert project.files() == uploaded | {"p2p-runs/1/file/below": b"3"}


def test_attaching_again_does_not_repeat_a_deletion_that_was_undone(project):
    for expected in ({}, {"shard": b"1"}):
        project.bring(project.write({"shard": b"1"}), {}, deleted=[b"shard"], fields={"id": "same"})
        assert project.files() == expected | {"moved/before-1/shard": b"1"}


def test_failed_gang_deletes_nothing(project):
    uploaded = project.write({"shard": b"1"})
    assert project.bring(uploaded, {}, {}, state="failed", deleted=[b"shard"]).not_deleted == ["shard"]


def test_gang_member_that_changes_a_file_wins_over_one_that_leaves_or_deletes_it(project):
    uploaded = project.write({"a": b"old", "b": b"old"})
    project.bring(uploaded, {"a": b"old", "c": b"0"}, {"a": b"new", "b": b"new", "c": b"1"}, deleted=[b"b"])
    assert project.files() == {"a": b"new", "b": b"new", "c": b"0", "rank-1/c": b"1"} | before(1, uploaded)


def test_renamed_file_is_not_downloaded(project):
    project.bring(project.write({"inbox/a": b"data"}), {"done/a": b"data"}, deleted=[b"inbox", b"inbox/a"])
    assert (project.node.sent, [path.name for path in project.top.iterdir()]) == (0, ["done"])


def test_manifest_reaches_nothing_that_was_not_uploaded(project, tmp_path):
    (outside := tmp_path / "outside").mkdir()
    (outside / "file").write_text("mine")
    (project.top / "link").symlink_to(outside)
    project.write({"ignored": b"mine"})
    paths = [b"../outside/file", b"link/file", b"ignored", os.fsencode(outside / "file")]
    links = {b"out": b"../outside", b"../outside/new": b"file"}
    project.bring({}, {"link/new": b"1"}, deleted=paths, times=dict.fromkeys(paths, 5), links=links, has_modes=True)
    assert [(path.name, path.stat().st_mtime > 1) for path in outside.iterdir()] == [("file", True)]
    assert project.files() == {"ignored": b"mine", "p2p-runs/1/link/new": b"1"}
    with pytest.raises(BadTree, match="corrupt"):
        project.bring({}, {}, raw=ProjectManifest({b"a": "late"}).packed())


def test_times_of_a_fast_clock_keep_their_order_and_precede_the_next_edit(project):
    hour = 3_600 * 10**9
    times = {b"first": (now := time.time_ns()) + hour, b"second": now + 2 * hour, b"set": now + 9 * hour}
    project.bring({}, {"first": b"1", "second": b"2", "set": b"3"}, times=times, clock_ns=now + 2 * hour)
    first, second, chosen = ((project.top / name).stat().st_mtime_ns for name in ("first", "second", "set"))
    assert now < first < second < time.time_ns() and chosen == times[b"set"]


def test_names_that_windows_cannot_store_keep_their_times(project, monkeypatch):
    monkeypatch.setattr(portable, "LINUX", False)
    monkeypatch.setattr(portable, "WINDOWS", True)
    project.bring({}, {"0-link": "12:30", "12:30": b"1"}, times={b"12:30": 10**18})
    assert [(path.name, path.stat().st_mtime_ns) for path in project.top.iterdir()] == [("12%3A30", 10**18)]


def test_result_that_was_edited_before_the_submission_is_replaced_and_named(project):
    project.bring({}, {"table": b"1"})
    edited = project.write({"table": b"edit"})
    assert project.bring(edited, {"table": b"edit 2"}).replaced == ["table"]
    assert project.files() == {"table": b"edit 2"} | before(2, edited)


def test_result_that_was_edited_with_the_same_size_and_time_stays(project):
    project.bring({}, {"edited": b"1", "private": b"1"})
    before = (project.top / "edited").stat()
    tick()
    project.write({"edited": b"x"})
    os.utime(project.top / "edited", ns=(before.st_atime_ns, before.st_mtime_ns))
    (project.top / "private").chmod(0o600)
    project.bring({}, {"edited": b"2", "private": b"2"})
    assert project.files() == {"edited": b"x", "p2p-runs/2/edited": b"2", "private": b"2", "moved/1/private": b"1"}


def test_digest_of_an_earlier_version_does_not_make_a_result_an_edit(project):
    project.bring({}, {"model": b"1"}, times={b"model": 10**9})
    second_file = memory_of(project.top) / "merges.json"
    earlier = second_file.read_bytes()
    tick()
    project.bring({}, {"model": b"2"}, times={b"model": 2 * 10**9})
    second_file.write_bytes(earlier)  # as after a crash between the two writes
    assert ProjectLedger(project.top).is_unchanged("model")


def test_stored_ledger_without_digests_still_knows_its_results(project):
    project.write({"model": b"1"})
    memory_of(project.top).mkdir(parents=True)
    row = [1, (project.top / "model").stat().st_mtime_ns, "7", "python train.py", "", False]
    (memory_of(project.top) / "brought.json").write_text(json.dumps({"model": row}))
    (memory_of(project.top) / "merges.json").write_text('{"changed": {}, "earlier": {}, "former": {}, "results": []}')
    project.bring({}, {"model": b"2"})
    assert project.files() == {"model": b"2", "moved/7/model": b"1"}


def test_job_that_starts_afresh_gets_only_the_results_that_it_names(project):
    uploaded = project.write({"data/raw": b"0"})
    project.bring(uploaded, {**uploaded, "data/cache": b"1", "out/last": b"1", "out/best": b"1", "log": b"1"})
    assert project.upload("--data", "data") == ["data/cache", "data/raw"]
    assert project.upload("--resume", "out/last") == ["data/raw", "out/last"]
    project.write({"a": b"mine", "b": b"mine"})
    project.bring({}, {"a": b"2", "b": b"2"})
    assert project.upload("p2p-runs/2/a") == ["a", "b", "data/raw", "p2p-runs/2/a", "p2p-runs/2/b"]


@pytest.mark.parametrize("argument", ["{}", "--ckpt={}", "ckpt='{}'", "--set=ckpt={}", "ckpt=out/epoch\\=1.ckpt"])
def test_checkpoint_is_recognized_with_equals_signs_in_its_name(project, argument):
    project.bring({}, {"out/epoch=1.ckpt": b"1", "log": b"1"})
    assert project.upload(argument.format("out/epoch=1.ckpt")) == ["out/epoch=1.ckpt"]


def test_moved_versions_beyond_the_limit_are_deleted_only_if_the_cluster_has_them(project, monkeypatch):
    monkeypatch.setattr(other_versions, "LIMIT_BYTES", 12)
    for number in range(1, 7):
        merged = project.bring({}, {"model": b"run%d" % number}, times={b"model": number * 10**9})
    del project.stored["1"]
    project.write({ProjectLedger(project.top).earlier / "2/model": b"mine"})
    with (ledger := ProjectLedger(project.top)).updated():
        (line,) = other_versions.trim(ledger, merged.moved.values(), lambda job: project.stored.get(job, ()), str)
    assert "job 3's" in line
    assert sorted(Path(path).parent.name for path in project.files()) == ["", "1", "2", "4", "5"]


def test_only_a_file_that_is_untouched_since_the_submission_is_replaced(project):
    project.write({"trial": b"mine", "edited": b"old!", "best": b"mine", "edited-during-upload": b"mine"})
    (project.top / "trial").chmod(0o600)
    project.submit()
    project.write({"edited": b"mine"})
    os.utime(project.top / "edited", (1, 1))
    (project.top / "best").rename(project.top / "renamed")
    left = dict.fromkeys(["edited", "edited-during-upload", "renamed", "trial"], b"job")
    merged = project.bring({"edited-during-upload": b"old"}, left)
    assert ([*merged.kept], merged.moved_untouched) == ([*left][:3], {"trial": "before-1/trial"})
    assert project.files().items() >= {"trial": b"job", "moved/before-1/trial": b"mine"}.items()
    assert (project.top / "trial").stat().st_mode & 0o777 == 0o600


def test_file_that_the_job_did_not_get_is_replaced_only_if_a_run_made_it_or_the_user_left_it_out(project):
    project.bring({}, {"result": b"1"})
    rules = {".gitignore": b"*.csv", "sub/.p2pignore": b"*.log\n!kept.log"}
    local = dict.fromkeys(["a.csv", "out/a.csv", "result", "sub/a.log", "sub/kept.log"], b"mine")
    project.write(rules | local | {"equal.csv": b"job"})
    project.submit(left_out="out/")
    merged = project.bring({}, dict.fromkeys([*local, "equal.csv"], b"job"))
    assert merged.not_given == [*merged.kept] == ["a.csv", "sub/kept.log"]
    assert [*merged.moved_untouched] == ["out/a.csv", "result", "sub/a.log"]
    assert project.files().items() >= {"a.csv": b"mine", "p2p-runs/2/a.csv": b"job"}.items()


def test_stored_start_from_before_the_question_still_replaces_an_ignored_file(project, tmp_path):
    project.write({"a.csv": b"mine"})
    project.submit(left_out="")
    next((tmp_path / "state").rglob("j-continues")).unlink()
    assert project.bring({}, {"a.csv": b"job"}).moved_untouched == {"a.csv": "before-1/a.csv"}


def test_files_of_tools_that_the_job_did_not_get_stay_and_are_no_conflict(project):
    local = project.write(dict.fromkeys(["wandb/debug.log", ".coverage", "a.egg-info/PKG-INFO", "train.log"], b"mine"))
    project.submit(left_out="")
    merged = project.bring({}, dict.fromkeys(local, b"job"))
    assert (merged.kept.keys(), merged.not_given) == (local.keys(), ["train.log"])


def test_empty_folder_of_an_earlier_run_is_sent_but_is_nothing_to_continue_from(project):
    (project.top / "data").mkdir()
    with (ledger := ProjectLedger(project.top)).updated():
        ledger.note("data", Brought(0, 0, "1", "train", ""))
    assert brought_files.revise(chosen := choose(project.top), ledger, ["train"], "").sent == []
    assert b"data" in chosen.sizes


def test_edit_of_an_uploaded_file_is_no_conflict(project):
    project.write({"notes": b"mine"})
    merged = project.bring({"notes": b"old"}, {"notes": b"job"})
    assert ([*merged.kept], merged.not_given) == (["notes"], [])


def test_withheld_files_move_aside_when_those_of_a_fresh_start_come_back(project):
    first = {"out/1/model": b"old", "out/2/model": b"old", "out/a.db": DB, "out/a.db-wal": b"log"}
    project.bring({}, first | {"base": b"named", "edited": b"old"})
    project.submit(left_out="")
    project.write(mine := {"edited": b"mine", "out/notes": b"mine"})
    uploaded = {"base": b"named"}
    assert not project.bring(uploaded, uploaded, is_afresh=True).moved
    project.bring(uploaded, left := uploaded | {"out/1/model": b"new"}, is_afresh=True)
    assert project.files() == left | mine | {f"moved/1/{path}": first[path] for path in first}
    assert not (project.top / "out/2").exists()


def test_file_that_is_edited_during_the_job_becomes_newer_than_its_results(project):
    uploaded = project.write({"edited": b"old", "saved-again": b"old", "unchanged": b"old"})
    project.submit()
    tick()
    project.write({"edited": b"new", "saved-again": b"old"})
    tick()
    project.bring(uploaded, uploaded | {"report": b"1"}, times={b"report": (written_ns := time.time_ns())})
    assert [name for name in uploaded if (project.top / name).stat().st_mtime_ns > written_ns] == ["edited"]


def test_untouched_repository_environment_and_link_to_a_disk_stay(project, tmp_path):
    local = project.write({".git/config": b"mine", "env/pyvenv.cfg": b"mine", "env/bin/pip": b"mine"})
    (project.top / "out").symlink_to(tmp_path / "disk")
    project.submit()
    left = dict.fromkeys([*local, "out/model"], b"job")
    assert project.bring({}, left).kept.keys() == left.keys()


def test_both_names_of_a_hard_link_are_replaced(project):
    project.write({"best": b"trial"})
    (project.top / "last").hardlink_to(project.top / "best")
    project.submit()
    left = {"best": b"1", "last": b"2"}
    project.bring({}, left)
    assert project.files() == left | before(1, dict.fromkeys(left, b"trial"))


def test_files_that_change_after_the_plan_stay(project, monkeypatch):
    uploaded = project.write({"changed": b"old", "deleted": b"old", "a.db": DB})
    edits = dict.fromkeys(["changed", "deleted", "new", "a.db-wal"], b"mine")
    original = three_way._Applier.apply
    monkeypatch.setattr(three_way._Applier, "apply", lambda self, plan: project.write(edits) and original(self, plan))
    left = {"changed": b"job", "new": b"job", "a.db": DB + b"job"}
    assert project.bring(uploaded, left, deleted=[b"deleted"]).not_deleted == ["deleted"]
    assert project.files() == uploaded | edits | {f"p2p-runs/1/{path}": left[path] for path in left}


def test_files_that_are_only_named_like_a_database_are_merged_separately(project):
    project.write({"trading": b"mine", "lab": b"old", "lab-journal": b"mine"})
    merged = project.bring({"lab": b"old"}, {"trading": b"job", "trading-journal": b"job", "lab": b"job"})
    assert (merged.arrived, [*merged.kept]) == (["lab", "trading-journal"], ["trading"])


def killed_database(folder, row):
    """The files of a real database whose only row is still in its log."""
    folder.mkdir()
    with closing(sqlite3.connect(folder / "study", isolation_level=None)) as database:
        database.executescript(f"PRAGMA journal_mode = WAL; CREATE TABLE rows AS SELECT '{row}'")
        return {path.name: path.read_bytes() for path in folder.iterdir()}


@pytest.mark.parametrize("is_uploaded", [False, True])
def test_database_of_a_trial_moves_aside_with_its_log(project, tmp_path, is_uploaded):
    trial = project.write(killed_database(tmp_path / "trial", "trial"))
    project.submit()
    project.bring(trial if is_uploaded else {}, killed_database(tmp_path / "job", "job"))
    for folder, row in ((project.top, "job"), (ProjectLedger(project.top).earlier / "before-1", "trial")):
        with closing(sqlite3.connect(folder / "study")) as database:
            assert database.execute("SELECT * FROM rows").fetchall() == [(row,)]


def test_reading_a_database_is_no_change_to_it(project):
    of_reader = {"a.db-shm": b"index", "a.db-wal": b""}
    uploaded = project.write({"a.db": DB})
    assert project.bring(uploaded, uploaded | of_reader).arrived == [*of_reader]
    project.write({"a.db-shm": b"the user's viewer"})
    assert project.bring(uploaded, {"a.db": DB + b"job"}).arrived == ["a.db"]


def test_deleted_database_stays_if_its_log_has_changed(project):
    local = project.write({"a.db": DB, "a.db-wal": b"mine"})
    assert project.bring({"a.db": DB}, {}, deleted=[b"a.db"]).not_deleted == ["a.db"]
    assert project.files() == local


def fail_to_write(monkeypatch, name, error):
    original = three_way.move

    def move(source, target):
        if target.name == name:
            raise error
        original(source, target)

    monkeypatch.setattr(three_way, "move", move)


@pytest.mark.parametrize("names", [["a.db"], ["a.db", "a.db-wal"]])
def test_old_version_returns_if_the_new_one_cannot_be_written(project, monkeypatch, names):
    local = project.write(dict.fromkeys(names, DB + b"mine"))
    project.submit()
    fail_to_write(monkeypatch, names[-1], OSError(errno.ENOSPC, "full"))
    assert project.bring({}, dict.fromkeys(names, DB + b"job")).failed == dict.fromkeys(names, "full")
    assert {path: content for path, content in project.files().items() if not path.startswith(".")} == local


def test_repeated_merge_names_the_files_that_an_interrupted_one_has_moved(project, monkeypatch):
    project.write({"a": b"trial"})
    project.submit()
    with monkeypatch.context() as patch:
        fail_to_write(patch, "b", KeyboardInterrupt)
        with pytest.raises(KeyboardInterrupt):
            project.bring({}, {"a": b"1", "b": b"2"})
    project.jobs = 0
    assert project.bring({}, {"a": b"1", "b": b"2"}).moved_untouched == {"a": "before-1/a"}


def test_file_without_a_local_copy_is_replaced_only_if_it_was_uploaded(project):
    project.write({"ignored": b"mine", "sent": b"mine", ProjectLedger(project.top).earlier: b""})
    project.submit()
    assert [*project.bring({"sent": b"mine"}, {"ignored": b"job", "sent": b"job"}).not_moved] == ["ignored", "sent"]
    assert project.files() == {"ignored": b"mine", "sent": b"job", "p2p-runs/1/ignored": b"job"}


@pytest.mark.parametrize("limit", ["LIMIT_BYTES", "MOST_FILES"])
def test_limits_never_delete_what_exists_only_here(project, monkeypatch, limit):
    monkeypatch.setattr(other_versions, limit, 0)
    only_here = project.write({"trial": b"mine", "a.db": DB, "a.db-wal": b"my log"})
    uploaded = project.write({"sent": b"sent", "a.db": DB})
    project.submit()
    left = {"trial": b"job", "sent": b"job", "a.db": DB + b"job"}
    project.bring(uploaded, left)
    deleted, rest = project.trim()
    assert "p2pctl fetch --code 1 DIR" in deleted and "not seen to have the rest" in rest
    assert project.files() == left | before(1, only_here)
