"""A job that submits another from its own folder gets a notice that other nodes lack that folder."""

import pytest

from p2p.cli.submit import submission


@pytest.fixture
def work(tmp_path, monkeypatch):
    work = tmp_path / "job" / "work"
    work.mkdir(parents=True)
    (tmp_path / "link").symlink_to(work.parent)
    monkeypatch.setenv("P2P_JOB_DIR", str(tmp_path / "link"))
    monkeypatch.chdir(work)
    submission._say_once.cache_clear()
    return work


def start(cwd=None):
    return submission.folder_of(cwd, no_cwd=False, has_command=True)


def test_job_folder_is_inherited_with_one_notice(work, capsys):
    assert [start(), start()] == [str(work)] * 2
    assert capsys.readouterr().err.count("--working-dir .") == 1


def test_explicit_cwd_in_the_job_folder_is_kept_with_a_notice(work, capsys):
    assert start(".") == str(work)
    assert "only on this node" in capsys.readouterr().err


def test_directory_outside_the_job_folder_is_inherited(work, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert (start(), capsys.readouterr().err) == (str(tmp_path), "")
