"""The view in which a job sees its ``hf://`` inputs."""

from __future__ import annotations

import asyncio
import os
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from coordination.jobs.field_types import inputs_by_path
from p2p.features.slurm.commands.exports import exported
from p2p.runner.containers import hub_home
from p2p.system import units
from p2p.system.tasks import cancel_all
from p2p.transfer.sending.scan import scan
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.inputs import hub_caches
from p2p.worker.inputs.hub_caches import HubCaches
from tests.unit.p2p.transfer.trees import written

REPOSITORY, COMMIT, OLDER = "models--org--model", "c" * 40, "0" * 40


def test_url_without_a_path_gets_one_that_needs_no_parent_directory() -> None:
    url = "hf://org/model@v2"
    assert units.inputs([url]) == inputs_by_path([url]) == {".hf-org--model@v2": url}


def view_over(folder: Path, cached: dict[str, bytes], inside: str = "") -> tuple[Path, Path]:
    """A view with one input, over a cache that has these files."""
    written(base := folder / "home/hub", cached)
    tree = written(place := folder / "job/work/model", {"weights": b"input"}).tree
    if inside:
        tree = scan(place := place / "weights").tree
    placed = [REPOSITORY, "main", COMMIT, inside], tree, place
    hub_caches.build_view(folder / "job/view/hub", base, [placed])
    return folder / "job/view/hub", base


def contents(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_input_is_shown_beside_other_revisions_and_never_enters_the_cache(tmp_path: Path) -> None:
    cached = {f"{REPOSITORY}/refs/main": OLDER.encode(), f"{REPOSITORY}/snapshots/{OLDER}/weights": b"older"}
    view, base = view_over(tmp_path, cached)
    top = view / REPOSITORY
    assert (top / "refs/main").read_text() == COMMIT
    assert [(top / "snapshots" / revision / "weights").read_text() for revision in (COMMIT, OLDER)] == [
        "input",
        "older",
    ]
    hub_caches.keep_downloads(view, base)
    assert contents(base) == cached


@pytest.mark.parametrize(("cached_file", "shown"), [("weights", OLDER), ("config.json", COMMIT)])
def test_single_file_hides_no_cached_file(tmp_path: Path, cached_file: str, shown: str) -> None:
    cached = {f"{REPOSITORY}/refs/main": OLDER.encode(), f"{REPOSITORY}/snapshots/{OLDER}/{cached_file}": b"older"}
    view, base = view_over(tmp_path, cached, "config.json")
    ref = view / REPOSITORY / "refs/main"
    assert ref.read_text() == shown
    ref.write_text(COMMIT)  # as the library does when it is online
    hub_caches.keep_downloads(view, base)
    assert contents(base) == cached


async def test_no_start_waits_for_the_downloads_of_a_finished_job(tmp_path: Path, monkeypatch: Any) -> None:
    began, release = threading.Event(), threading.Event()
    monkeypatch.setattr(HubCaches, "_on_view", lambda *_: (began.set(), release.wait()))
    monkeypatch.setattr(hub_caches, "CHECK_SECONDS", 0.0)
    caches = HubCaches(tmp_path, list)
    job: Any = SimpleNamespace(spec=ClaimedSpec({"inputs": {"m": {"url": "hf://org/model"}}}), ended=True)
    caches.watch(job)
    keeping = asyncio.create_task(caches.run())
    try:
        await asyncio.to_thread(began.wait)
        for start in (caches.prepare(job), caches.add_files(job)):
            with pytest.raises(StopIteration):  # it does not suspend
                start.send(None)
    finally:
        release.set()
        await cancel_all([keeping])


def test_stale_note_that_a_file_is_missing_does_not_hide_the_input(tmp_path: Path) -> None:
    view, _ = view_over(tmp_path, {f"{REPOSITORY}/.no_exist/{COMMIT}/weights": b""})
    assert not (view / REPOSITORY / ".no_exist" / COMMIT / "weights").exists()


def test_downloads_are_kept_without_partial_files(tmp_path: Path) -> None:
    view, base = view_over(tmp_path, {"version.txt": b"1"})
    top = view / REPOSITORY
    written(top / "blobs", {"1": b"own", "2.incomplete": b"ha"})
    (top / "snapshots" / COMMIT / "more").symlink_to("../../blobs/1")
    hub_caches.keep_downloads(view, base)
    kept = {f"{REPOSITORY}/{path}": b"own" for path in ("blobs/1", f"snapshots/{COMMIT}/more")}
    assert contents(base) == kept | {"version.txt": b"1"}


def test_cache_of_a_user_is_not_deleted_while_that_user_has_a_job(tmp_path: Path) -> None:
    ann, bob = (SimpleNamespace(spec=ClaimedSpec({"user": name}), user=None) for name in ("ann", "bob"))
    jobs: list[Any] = [ann, bob]
    for folder in (folders := [hub_caches.cache_of_user(tmp_path, job) for job in jobs]):
        written(folder, {"hub/blob": b"123"})
    jobs.remove(bob)
    parts = HubCaches(tmp_path, lambda: jobs).measure()
    assert sorted((part.size.bytes, part.delete()) for part in parts) == [(3, False), (3, True)]
    assert list(map(os.path.exists, folders)) == [True, False]


@pytest.mark.parametrize("home", ["empty", "with a cache", "mounted"])
def test_container_gets_a_link_and_no_variable(tmp_path: Path, monkeypatch: Any, home: str) -> None:
    env = {"HOME": f"{tmp_path}/home", "P2P_JOB_DIR": "/job", hub_home.VARIABLE: f"{tmp_path}/of-user"}
    monkeypatch.setattr(hub_home, "mount_points", lambda: ["/", *[env["HOME"]] * (home == "mounted")])
    usual = tmp_path / "home/.cache/huggingface/hub"
    if home == "with a cache":
        written(usual, {"version.txt": b"1"})
    assert hub_home.applied(env) == env
    assert (usual.is_symlink(), usual.parent.exists()) == (home == "empty", home != "mounted")


@pytest.mark.parametrize(("home", "sent"), [("/of-node", {}), ("/own", {"HF_HUB_CACHE": "/own"})])
def test_sbatch_in_a_job_does_not_export_the_cache_that_its_node_chose(home: str, sent: dict[str, str]) -> None:
    env = {hub_home.VARIABLE: "/of-node", "HF_HUB_CACHE": home}
    assert exported(["ALL"], env, read_by_script=(), shares_files=True).variables == sent
