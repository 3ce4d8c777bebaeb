"""What a job records about its git checkout, and the version files that an upload gets."""

from __future__ import annotations

import json
import subprocess
import time
from pathlib import Path

import pytest

from coordination.jobs import provenance
from coordination.jobs.job import JobSpec
from p2p.transfer.sending import git_state, scm_version
from p2p.transfer.sending.choose import choose
from p2p.transfer.sending.working_dir import WorkingDir
from tests.support.patience import HUNG

SCM = '[project]\nname = "tool"\n[tool.setuptools_scm]\n'


def git(folder: Path, *words: str) -> str:
    command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=false", *words]
    return subprocess.run(command, cwd=folder, check=True, capture_output=True, text=True).stdout.strip()


def commit(folder: Path, files: dict[str, str]) -> str:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    git(folder, "add", ".")
    git(folder, "commit", "--allow-empty", "-m", "change")
    return git(folder, "rev-parse", "HEAD")


@pytest.fixture
def repo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(git_state, "STATUS_SECONDS", HUNG)  # or a busy machine would leave out `dirty`
    git(tmp_path, "init", "--initial-branch=main", "repo")
    return tmp_path / "repo"


def test_state_follows_the_checkout(repo: Path) -> None:
    assert git_state.state_of(repo) == {"branch": "main", "dirty": False}
    head = commit(repo, {"sub/train.py": "1"})
    git(repo, "remote", "add", "origin", "https://ada:password@example.org/repo.git")
    (repo / "slurm-1.out").touch()
    assert git_state.state_of(repo / "sub") == {"commit": head, "branch": "main", "dirty": False}
    git(repo, "worktree", "add", "-b", "side", "../side")
    (repo / "sub/train.py").write_text("22")
    assert git_state.state_of(repo.parent / "side") == {"commit": head, "branch": "side", "dirty": False}
    git(repo, "checkout", "--detach")
    state = git_state.state_of(repo)
    assert state == JobSpec.model_validate({"command": ["true"], "git": state}).git == {"commit": head, "dirty": True}
    assert provenance.variables(state) == {"P2P_GIT_COMMIT": head, "P2P_GIT_DIRTY": "1"}


def test_nothing_is_recorded_without_git(repo: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (repo.parent / "broken").mkdir()
    (repo.parent / "broken/.git").write_text("gitdir: /nowhere")
    assert git_state.state_of(repo.parent / "broken") is None
    monkeypatch.setenv("PATH", "")
    assert git_state.state_of(repo) is None


def test_slow_status_leaves_out_only_dirty(repo: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    head, output = commit(repo, {}), git_state.git.output

    def slow_status(folder: Path, arguments: list[str], *, seconds: float) -> str:
        return output(folder, arguments, seconds=0 if "status" in arguments else None)

    monkeypatch.setattr(git_state.git, "output", slow_status)
    assert git_state.state_of(repo) == {"commit": head, "branch": "main"}


def test_many_jobs_run_git_once_and_only_for_local_folders(repo: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (repo / "sub").mkdir()
    calls: list[Path] = []
    monkeypatch.setattr(git_state, "state_of", lambda folder: calls.append(folder) or {"dirty": False})
    monkeypatch.chdir(repo)
    local = [{"cwd": str(repo)}, {"cwd": str(repo / "sub")}, {"cwd": str(repo)}]
    others = [{}, {"cwd": "~"}, {"cwd": str(repo / "absent")}, {"cwd": "sub", "working_dir": "0" * 64}]
    git_state.add_to([*local, *others])
    assert len(calls) == 1
    assert ["git" in job for job in (*local, *others)] == [True] * 3 + [False] * 4


def test_job_of_an_upload_has_the_git_state(repo: Path) -> None:
    assert WorkingDir(repo).job_fields("root")["git"]["branch"] == "main"


def added(folder: Path) -> dict[str, str]:
    files = scm_version.added_files(folder, set(choose(folder).sizes))
    return {path.decode(): content.decode() for path, content in files.items()}


def test_clean_project_gets_an_archival_file_and_other_projects_get_nothing(repo: Path) -> None:
    others = {"vendor/pyproject.toml": SCM, "plain/pyproject.toml": "# no setuptools-scm\nroot = '..'"}
    head = commit(repo, {"pyproject.toml": SCM, **others})
    assert added(repo)[".git_archival.txt"].endswith(f"describe-name: 0.0-1-g{head[:9]}\n")
    git(repo, "tag", "v1.2")
    git(repo, "tag", "nightly")
    assert list(added(repo)) == [".git_archival.txt", "scm_file_list.json"]
    assert json.loads(added(repo)["scm_file_list.json"]) == {"files": sorted(["pyproject.toml", *others])}
    assert added(repo)[".git_archival.txt"].endswith(f"describe-name: v1.2-0-g{head[:9]}\n")


# The versions are those that setuptools-scm 10 and hatch-vcs print in the checkout.
@pytest.mark.parametrize(
    ("tag", "options", "version"),
    [
        ("v1.2.0", "", "1.2.1.dev0+g{node}.d20260304"),
        ("tool-2.0rc1", "", "2.0rc2.dev0+g{node}.d20260304"),
        ("v3.0.dev0", 'local_scheme = "no-local-version"', "3.0.dev0"),
        ("v1.2.0", 'version_scheme = "post-release"', None),
    ],
)
def test_dirty_project_with_the_default_rules_gets_its_version(
    repo: Path, monkeypatch: pytest.MonkeyPatch, tag: str, options: str, version: str | None
) -> None:
    monkeypatch.setattr(time, "gmtime", lambda: time.strptime("2026-03-04", "%Y-%m-%d"))
    head = commit(repo, {"pyproject.toml": SCM + options, "tool.py": ""})
    git(repo, "tag", tag)
    (repo / "tool.py").write_text("changed")
    wanted = version and f"Metadata-Version: 1.0\nName: tool\nVersion: {version.format(node=head[:9])}\n"
    assert added(repo).get("PKG-INFO") == wanted


def test_project_in_a_subfolder_gets_the_version_of_the_checkout_that_it_names(repo: Path) -> None:
    commit(repo, {"python/pyproject.toml": SCM + 'root = ".."'})
    git(repo, "tag", "v4.1")
    assert added(repo)["python/PKG-INFO"] == added(repo / "python")["PKG-INFO"]
    assert added(repo)["python/PKG-INFO"].endswith("Version: 4.1\n")
