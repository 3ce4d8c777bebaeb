"""Particular situations in which ``p2pctl run`` replaces or deletes the user's files.

The campaign repeats those of bug reports about other tools.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cluster.shell import rules
from tests.cluster.shell.operations import survey
from tests.cluster.shell.projects import Outcome, in_shell, p2pctl
from tests.support.nodes import NodeProcess

CAMPAIGN = pytest.mark.campaign("properties")
REPORTS = {  # the user's commands, and the job's
    # A file moves into a folder that takes its name.
    "syncthing-580": ("echo 1 > vars", "mv vars old; mkdir vars; mv old vars/vars"),
    # A folder is renamed while another has the same contents. Each file must get a copy.
    "syncthing-5835": ("mkdir a; for n in 1 2 3 4 5; do echo $n > a/$n; done; cp -r a b", "mv a a2; mv b b2"),
    # Only the letter case of a folder changes.
    "syncthing-4756": ("mkdir Foo; echo 1 > Foo/a", "mv Foo foo"),
}


def sh(script: str, top: Path) -> None:
    top.mkdir(exist_ok=True)
    assert in_shell(["sh", "-ec", script], top).code == 0


def run(node: NodeProcess, top: Path, *words: str) -> Outcome:
    outcome = p2pctl(node, top, "run", *words)
    assert outcome.code == 0, outcome.err
    return outcome


def test_ignored_file_is_replaced_only_after_the_user_has_left_it_out(node: NodeProcess, home: Path) -> None:
    sh("echo out/ > .gitignore; mkdir out; echo trial > out/model", home)
    here = survey(home)
    (home / "train.sh").write_text("d=ou; mkdir -p ${d}t; echo real > ${d}t/model")  # nothing names the file
    refused = p2pctl(node, home, "run", "sh", "train.sh")
    assert (refused.code, (home / "out/model").read_text()) == (1, "trial\n"), refused.err
    assert "add /out/model instead" in refused.err
    sh("echo /out/model > .p2pignore", home)
    outcome = run(node, home, "--attach", "last")
    assert (home / "out/model").read_text() == "real\n"
    assert not list(rules.nothing_is_lost(here, survey(home), outcome.err))
    assert run(node, home, "cat", "out/model").out == "real\n"


@CAMPAIGN
def test_file_in_the_output_dir_does_not_replace_an_ignored_one(node: NodeProcess, home: Path) -> None:
    sh("echo config.json > .gitignore; echo mine > config.json", home)
    outcome = run(node, home, "--output", "logs", "sh", "-c", 'mkdir logs; echo job > "$P2P_OUTPUT_DIR/config.json"')
    assert (home / "config.json").read_text() == "mine\n", outcome.err
    assert "job\n" in {entry.content for entry in survey(home).values()}


@CAMPAIGN
@pytest.mark.parametrize("report", REPORTS)
def test_renames_are_as_in_a_shell_and_each_old_file_has_a_copy(node: NodeProcess, home: Path, report: str) -> None:
    setup, script = REPORTS[report]
    sh(f"{setup}; {script}", home / "shell")
    sh(setup, home / "project")
    here = survey(home / "project")
    outcome = run(node, home / "project", "sh", "-c", script)
    assert not rules.differing(survey(home / "shell"), survey(home / "project"))
    copies = outcome.err.partition("kept a copy in ")[2].partition(" (")[0]
    assert copies and not rules.differing(here, survey(copies)), outcome.err


@CAMPAIGN
def test_ignored_file_keeps_its_folder_when_the_job_renames_that(node: NodeProcess, home: Path) -> None:
    """Mutagen's issue 114."""
    sh("echo '*.log' > .gitignore; mkdir exp; echo 1 > exp/model; echo mine > exp/notes.log", home)
    assert "kept exp/, which the job deleted" in run(node, home, "mv", "exp", "done").err
    assert [*survey(home)] == [".gitignore", "done", "done/model", "exp", "exp/notes.log"]


@CAMPAIGN
def test_changed_and_added_files_in_a_folder_of_results_survive(node: NodeProcess, home: Path) -> None:
    """DVC's issues 2802 and 2803."""
    command = ["--no-continue", "sh", "-c", "rm -rf out; mkdir out; echo job > out/foo"]
    sh("echo out/ > .gitignore", home)
    run(node, home, *command)
    sh("echo changed > out/foo; echo added > out/bar; echo /out/bar > .p2pignore", home)
    here = survey(home)
    outcome = run(node, home, *command)
    assert [(home / "out" / name).read_text() for name in ("foo", "bar")] == ["job\n", "added\n"], outcome.err
    assert not list(rules.nothing_is_lost(here, survey(home), outcome.err)), outcome.err
