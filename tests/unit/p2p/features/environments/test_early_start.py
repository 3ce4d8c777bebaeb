"""A first job starts before its environment is stored, and others still get exactly what the build produced."""

from __future__ import annotations

import asyncio
import errno
import subprocess
import threading
from types import SimpleNamespace

import pytest

from config.settings import WorkerSettings
from p2p.features.environments import installation
from p2p.worker.folders import overlays
from p2p.worker.inputs import copies
from tests.support.patience import HUNG
from tests.support.platforms.programs import lack
from tests.unit.p2p.features.environments.test_environments import PROJECT, REQUIREMENTS, index  # noqa: F401

MODULE = ".venv/lib/*/site-packages/tiny.py"
SHOW = "python -c 'import tiny; print(tiny.NAME)'"
PATCH = f'for file in {MODULE}; do echo "NAME = 2" >> $file; done'


@pytest.fixture(autouse=True)
def storing(monkeypatch, make_node):
    """Holds the storing of every result until `may_run` is set, and then raises the `errors` in turn."""
    state = SimpleNamespace(may_run=threading.Event(), errors=[])
    store = installation.Installation.store

    def held(self):
        assert state.may_run.wait(HUNG), "the job waits for the store"
        if state.errors:
            raise state.errors.pop()
        return store(self)

    monkeypatch.setattr(installation.Installation, "store", held)
    monkeypatch.setattr(installation, "LARGE_BYTES", 0)
    monkeypatch.setattr(copies, "REUSED_BYTES", 0)
    yield state
    state.may_run.set()


@pytest.fixture
def nodes(make_node):
    found = make_node("n1"), make_node("another-node")
    for node in found:
        node.project["requirements.txt"] = "tiny"
    return found


def in_mode(mode, tmp_path):
    if mode == "overlay" and (problem := overlays.probe(tmp_path / "index", tmp_path / "probe", is_volatile=True)):
        lack(problem)
    return {**REQUIREMENTS, "env": {"P2P_INPUT_MODE": mode}}


async def stored(node, storing):
    storing.may_run.set()
    await asyncio.gather(*node.setup.storing)
    await asyncio.gather(*node.setup._runs._tasks)


async def has_asked(node, times):
    while times:
        times -= (await node.files.leader.asked.get()).node == node.files.node


def output_of(node, job):
    spec = node.start_specs.of(job, WorkerSettings())
    return subprocess.check_output(spec.argv, cwd=job.work, env=dict(spec.env), text=True).strip()


@pytest.mark.parametrize("mode", ["copy", "overlay"])
async def test_others_wait_for_the_store_and_get_none_of_the_first_jobs_changes(nodes, storing, mode, tmp_path):
    first, other = nodes
    job = in_mode(mode, tmp_path)
    assert await first.run(f"tiny; {PATCH}; {SHOW}; rm -r .venv/*; touch .venv/new", **job) == "WORK/.venv\n2"
    later = asyncio.gather(*(node.run(f"{SHOW}; test ! -e .venv/new", **job) for node in nodes))
    await has_asked(other, 2)
    await stored(first, storing)
    assert await later == ["tiny", "tiny"]
    first.work.tidy()
    assert (first.builds, other.builds, list(first.folder.glob("setup/*/installed"))) == (1, 0, [])


@pytest.mark.parametrize("mode", ["copy", "overlay"])
async def test_rerun_does_not_wait_for_the_store_and_gets_none_of_the_first_jobs_changes(nodes, mode, tmp_path):
    node, job = nodes[0], in_mode(mode, tmp_path)
    await node.run(f"{PATCH}; touch .venv/new", **job)
    node.project["train.py"] = "print(2)"
    assert (await node.run(f"{SHOW}; test ! -e .venv/new; python train.py", **job), node.builds) == ("tiny\n2", 1)


async def test_rerun_shares_the_unstored_result_only_with_the_lock_file_of_its_build(node):
    node.project["pyproject.toml"] = PROJECT
    show_lock = ["uv", "run", "cat", "uv.lock"]
    lock = (await node.start(node.job(show_lock))).stdout
    for builds, text in enumerate([lock, f"{lock}# edited"], 1):
        node.project["uv.lock"] = text
        assert ((await node.start(node.job(show_lock))).stdout, node.builds) == (text, builds)


@pytest.mark.parametrize("change", ["source", "e/file", "e/added"])
async def test_rerun_rejects_an_unstored_result_after_a_change(node, storing, change, monkeypatch):
    job = {"setup": "mkdir e; touch e/pyvenv.cfg; cp source e/file", "env": {"P2P_INPUT_MODE": "overlay"}}
    node.project["source"] = "first"
    await node.run(**job)
    if change == "source":
        node.project["source"] = "second"
    else:
        (next(node.folder.glob("setup/*/installed/work")) / change).write_text("changed")
    get = node.cache.get
    monkeypatch.setattr(node.cache, "get", lambda *arguments: storing.may_run.set() or get(*arguments))
    assert await node.run("cat e/*", **job) == node.project["source"]


async def test_lower_layer_is_ready_before_the_next_job(node, storing, tmp_path):
    await node.run(setup="mkdir e; touch e/pyvenv.cfg e/file", env=in_mode("overlay", tmp_path)["env"])
    await stored(node, storing)
    assert list(node.files.store.folders.glob("*/e/file"))


async def test_absolute_link_leads_to_the_jobs_own_file(node, storing):
    setup = "mkdir e; touch e/pyvenv.cfg; echo built > e/file; ln -s $PWD/e/file e/link"
    job = {"setup": setup, "env": {"P2P_INPUT_MODE": "overlay"}}
    assert await node.run("echo mine > e/link; cat e/file", **job) == "mine"
    await stored(node, storing)
    assert (await node.run("cat e/link", **job), node.builds) == ("built", 1)


@pytest.mark.parametrize(
    "fault",
    [
        "restart",
        *(pytest.param(fault, marks=pytest.mark.campaign("crashes")) for fault in ("full disk", "changed file")),
    ],
)
async def test_interrupted_storing_spares_the_running_job_and_the_next_one_builds(nodes, storing, fault, tmp_path):
    first, other = nodes
    await first.work.make(job := first.job(SHOW, **in_mode("overlay", tmp_path)))
    waiting = asyncio.create_task(other.run(SHOW, **REQUIREMENTS))
    await has_asked(other, 1)
    if fault == "restart":
        await first.setup.stop()
        first.restart()
    elif fault == "full disk":
        storing.errors.append(OSError(errno.ENOSPC, "No space left on device"))
    else:
        next(first.folder.glob("setup/*/installed/work/.venv/bin/tiny")).write_text("changed")
    await stored(first, storing)
    first.work.tidy()
    assert (output_of(first, job), await waiting, other.builds) == ("tiny", "tiny", 1)


async def test_job_is_warned_if_its_result_cannot_be_stored(node, storing):
    storing.errors.append(OSError(errno.ENOSPC, "No space left on device"))
    await node.work.make(job := node.job(setup="echo built > made"))
    await stored(node, storing)
    assert "could not be stored" in job.environment.warnings[0]["message"]
    assert (await node.run("cat made", setup="echo built > made"), node.builds) == ("built", 2)


async def test_result_is_stored_although_its_job_is_cancelled_while_it_is_placed(node, storing, monkeypatch):
    making = asyncio.create_task(node.work.make(node.job(setup="echo built > made")))
    loop = asyncio.get_running_loop()
    monkeypatch.setattr(node.setup._placer, "place_unstored", lambda *_: loop.call_soon_threadsafe(making.cancel))
    await asyncio.wait([making])
    await stored(node, storing)
    assert (making.cancelled(), await node.run("cat made", setup="echo built > made"), node.builds) == (
        True,
        "built",
        1,
    )


@pytest.mark.campaign("crashes")
async def test_spare_copy_waits_for_the_store(nodes, storing):
    first, spare = nodes
    await first.run(**REQUIREMENTS)
    ahead = SimpleNamespace(is_spare=True, bring=spare.files.ensure)
    copying = asyncio.create_task(spare.setup.prefetch(spare.job(**REQUIREMENTS), ahead))
    await has_asked(spare, 2)
    await stored(first, storing)
    await copying
    assert spare.files.store.cached.by_id().keys() == first.files.store.cached.by_id().keys()


async def test_first_jobs_copy_passes_to_the_next_job(nodes, storing, tmp_path):
    first = await nodes[0].run(f"stat -c %i {MODULE}", **in_mode("copy", tmp_path))
    await stored(nodes[0], storing)
    assert await nodes[0].run(f"stat -c %i {MODULE}", **in_mode("copy", tmp_path)) == first


async def test_files_in_the_first_jobs_overlay_stay_writable(nodes, storing, tmp_path):
    node = nodes[0]
    await node.work.make(job := node.job("find .venv -type f ! -perm -u+w", **in_mode("overlay", tmp_path)))
    await stored(node, storing)
    assert output_of(node, job) == ""
