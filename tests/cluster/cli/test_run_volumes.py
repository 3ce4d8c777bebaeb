"""``p2pctl run`` where the node's file system, or the client's, stores less than a Linux disk."""

from __future__ import annotations

import os
import subprocess
from types import SimpleNamespace

import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import node_offering
from tests.support.volumes import exfat, fixed_modes

OLD_NS = 1_600_000_001_123_456_789
FILES = {"key": 0o600, "frozen": 0o444, "tool": 0o755, "README": 0o644, "Data/x": 0o640}


class Disks:
    """A node, and its folder of jobs, on which a test can mount a volume."""

    def __init__(self, node, jobs):
        self.node = node
        self.jobs = jobs

    def run(self, project, script, *options, code=0):
        said = p2pctl("run", *options, "--", "sh", "-c", script, via=self.node, cwd=project)
        assert said.code == code, said.err
        return said


@pytest.fixture(scope="module")
def disks(tmp_path_factory):
    folder = tmp_path_factory.mktemp("volumes")
    jobs = folder / "data/n1/jobs"
    jobs.mkdir(parents=True)
    with node_offering(folder, {"cpus": 8, "memory_mb": 8_000, "gpus": []}) as node:
        yield Disks(node, jobs.resolve())


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return make_project(tmp_path / "project")


def make_project(top):
    (top / "empty").mkdir(parents=True)
    (top / "Data").mkdir(mode=0o700)
    for path, mode in FILES.items():
        (top / path).write_text(path)
        (top / path).chmod(mode)
    for path in top.rglob("*"):
        os.utime(path, ns=(OLD_NS, OLD_NS))
    return top


def state(top):
    found = {str(path.relative_to(top)): path.lstat() for path in top.rglob("*")}
    return {path: (oct(status.st_mode), status.st_mtime_ns == OLD_NS) for path, status in found.items()}


def in_shell(tmp_path, script):
    subprocess.run(["sh", "-c", script], cwd=make_project(tmp_path / "shell"), check=True)
    return state(tmp_path / "shell")


def test_fixed_modes_and_rounded_times_stay_on_the_node_also_after_a_retry(disks, project, tmp_path):
    script = "mkdir -p out/empty; echo 1 > out/a.ckpt; echo >> tool; mv key moved; cp /bin/true built"
    again = "n=$(cat out/a.ckpt); echo $((n + 1)) > out/a.ckpt"
    with exfat(disks.jobs):
        said = disks.run(project, f"test -e moved || {{ {script}; exit 1; }}; {again}", "--max-attempts", 2)
    assert state(project) == in_shell(tmp_path, f"{script}; {again}")
    assert "ignores chmod" in said.err


def test_rename_of_letter_case_comes_back_from_a_volume_that_ignores_case(disks, project, tmp_path):
    script = "mv Data t; mv t data; mv README t; mv t readme"
    with exfat(disks.jobs):
        said = disks.run(project, script)
    assert state(project) == in_shell(tmp_path, script)
    assert "ignores letter case" in said.err


@pytest.mark.parametrize(("addition", "problem"), [("mkdir data; touch data/y", "letter case"), ("ln -s key l", "key")])
def test_job_does_not_start_on_a_volume_that_cannot_hold_its_project(disks, project, addition, problem):
    subprocess.run(["sh", "-c", addition], cwd=project, check=True)
    before = state(project)
    with exfat(disks.jobs):
        said = disks.run(project, "rm -r data", "--max-attempts", 1, code=120)
    assert problem in said.err
    assert state(project) == before


def test_files_come_back_to_a_volume_that_rejects_chmod(disks, project):
    with fixed_modes(project, chmod="deny"):
        disks.run(project, "echo 1 > model")
    assert (project / "model").read_text() == "1\n"


def test_output_dir_replaces_only_files_that_a_run_has_brought(disks, project, tmp_path):
    for text in ("1", "2"):
        script = f"mkdir -p logs; echo {text} > logs/run; cd $P2P_OUTPUT_DIR; printf {text} | tee README > model"
        said = disks.run(project, script, "--output", "logs")
        assert (project / "README").read_text() == "README"
        assert [path.read_text() for path in (project / "P2P_OUTPUT_DIR").iterdir()] == [text, text]
    number = said.err.partition("this is job ")[2].partition(",")[0]
    p2pctl("fetch", number, tmp_path / "fetched", via=disks.node)
    assert (tmp_path / "fetched/README").read_text() == "2"


def test_copy_in_the_output_dir_leaves_its_original_as_it_is(disks, project):
    before = state(project)
    disks.run(project, "cat key > $P2P_OUTPUT_DIR/key; rm key")
    assert state(project) == before


def test_output_dir_does_not_replace_an_ignored_file(disks, project):
    (project / ".p2pignore").write_text("README\n")
    disks.run(project, "echo job > $P2P_OUTPUT_DIR/README")
    assert (project / "README").read_text() == "README"
    assert [path.read_text() for path in project.glob("p2p-runs/*/README")] == ["job\n"]


@pytest.fixture
def windows_names(monkeypatch):
    for module in ("p2p.transfer.fetching.local_names", "p2p.merge.job_changes"):
        monkeypatch.setattr(f"{module}.portable", SimpleNamespace(WINDOWS=True, LINUX=False))


@pytest.mark.usefixtures("windows_names")
def test_renamed_results_and_skipped_links_continue_under_their_original_names(disks, project):
    (project / "train.sh").write_text("""
        old=$(cat last/step); new=$((old + 1)); echo $new $(cat a A)
        mkdir -p at:$new; echo $new > at:$new/step; rm -rf at:$old; ln -sfn at:$new last
        echo a >> a; echo A >> A""")
    outputs = [disks.run(project, "sh train.sh").out for _ in range(3)]
    assert outputs == ["1\n", "2 a A\n", "3 a a A A\n"]
    assert {path.name for path in project.glob("[aAl]*")} == {"A", "a~2", "at%3A3"}
    assert disks.run(project, "cat at%3A3/step").out == "3\n"
    assert disks.run(project, "sh train.sh", "--no-continue").out == "1\n"


@pytest.mark.usefixtures("windows_names")
def test_result_does_not_replace_one_that_an_older_release_has_renamed(disks, project):
    (project / "at%3A1").write_text("500")
    disks.run(project, "printf 1 > at:1")
    assert {path.name: path.read_text() for path in project.glob("at*")} == {"at%3A1": "500", "at%3A1~2": "1"}
