"""Links that lead out of a working directory: how they are found, validated and created."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.kinds import Kinds
from coordination.leader.submitting.submission import Submission
from p2p.transfer.sending import outside_links
from p2p.transfer.sending.scan import scan
from p2p.transfer.sending.working_dir import WorkingDir
from p2p.transfer.tree import BadTree

ROOT = "0" * 64


@pytest.fixture
def work(tmp_path: Path) -> Path:
    (tmp_path / "work/sub").mkdir(parents=True)
    (tmp_path / "outside").mkdir()
    return tmp_path / "work"


def test_links_that_lead_out_move_from_the_tree_to_the_job(work: Path, tmp_path: Path) -> None:
    (tmp_path / "alias").symlink_to("outside")
    targets = {"absent": "/mnt/nowhere/", "sub/up": "../../alias/x", "inside": "sub", "absolute": work / "sub"}
    for path, target in targets.items():
        (work / path).symlink_to(target)
    directory = WorkingDir(work)
    links = {"absent": "/mnt/nowhere", "sub/up": f"{tmp_path.resolve()}/alias/x"}
    assert directory.job_fields(ROOT) == {"working_dir": ROOT, "links": links}
    assert [entry.path for entry in scan(work, directory.paths).tree.entries] == [b"absolute", b"inside"]


def test_job_names_what_is_not_sent(work: Path) -> None:
    (work / ".gitignore").write_text("sub/\n")
    assert "not_sent" in WorkingDir(work).job_fields(ROOT)


def test_too_many_links_are_rejected_before_the_upload(work: Path) -> None:
    for number in range(outside_links.MAX_LINKS + 1):
        (work / f"{number}.jpg").symlink_to(f"/mnt/{number}.jpg")
    with pytest.raises(BadTree, match=r"101 links.*one link to a directory"):
        WorkingDir(work)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"links": {"../x": "/mnt"}}, "not a path inside"),
        ({"links": {"x": "relative"}}, "links"),
        ({"links": {"a": "/mnt", "./a/b": "/srv"}}, "'a/b' is inside 'a'"),
        ({"working_dir": None}, "there is none"),
        ({"inputs": {"a/data/x": "name"}}, "the input at 'a/data/x'"),
        ({"inputs": {"a": "name"}}, "the input at 'a'"),
        ({"outputs": "data/out", "cwd": "a"}, "the output 'data/out'"),
        ({"outputs": "a/data"}, "the output 'a/data'"),
        ({"not_sent": {"rule": ["x" * 4_000]}}, "at most 4,000 characters"),
    ],
)
def test_invalid_jobs_are_rejected(fields: dict[str, Any], message: str) -> None:
    job = {"command": ["true"], "working_dir": ROOT, "links": {"a/data": "/mnt/data"}}
    Submission(Kinds({}, {}), 0, batch=False).add({**job, "outputs": "a", "inputs": {"a/data2": "name"}})
    with pytest.raises(InvalidInput, match=message):
        Submission(Kinds({}, {}), 0, batch=False).add(job | fields)


def test_no_link_is_created_or_removed_through_another(work: Path, tmp_path: Path) -> None:
    (work / "alias").symlink_to("data")
    with pytest.raises(OSError, match="'alias' is not a directory"):
        outside_links.create(work, {"data": str(tmp_path / "outside"), "alias/new/x": "/mnt"})
    assert list((tmp_path / "outside").iterdir()) == []
    (tmp_path / "outside/x").symlink_to("/mnt")
    outside_links.remove(work, {"alias/x": "/mnt", "data": str(tmp_path / "outside"), "sub": "/mnt"})
    assert (tmp_path / "outside/x").is_symlink()
    assert sorted(path.name for path in work.iterdir()) == ["alias", "sub"]


def test_existing_path_is_never_replaced(work: Path) -> None:
    with pytest.raises(OSError, match="that path exists"):
        outside_links.create(work, {"sub": "/mnt"})
    outside_links.create(work, {"sub": "/mnt", "new/data": "/mnt"}, may_exist=True)
    assert not (work / "sub").is_symlink()
    assert (work / "new/data").readlink() == Path("/mnt")
