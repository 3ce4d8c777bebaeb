"""A large environment's first job does not wait for bytecode, and later jobs on all nodes get it."""

from __future__ import annotations

import asyncio
import os
import re
import threading
import zipfile
from types import SimpleNamespace

import pytest

from p2p.features.environments import capture, installation, late_bytecode, modules, runs
from p2p.features.environments.build import Build
from p2p.worker.folders import overlays
from p2p.worker.inputs import copies
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.servers.package_index import make_wheel

JOB = {"environment": "requirements.txt"}
# Prints the value in the module, and whether Python has used bytecode for it.
IMPORT = "python -B -v -c 'import big.m1 as m; print(m.VALUE)' 2> said; grep -c 'code object from.*m1.*pyc' said || :"


@pytest.fixture(autouse=True)
def wheels(tmp_path, monkeypatch):
    (folder := tmp_path / "wheels").mkdir()
    make_wheel(folder, "large")
    with zipfile.ZipFile(folder / "large-1.0-py3-none-any.whl", "a") as wheel:
        for number in range(modules.FEW + 1):
            wheel.writestr(f"big/m{number}.py", f"VALUE = {number}\n")
        wheel.writestr("big/template.py", "{{ not python }}")
        wheel.writestr("big/tests/test_big.py", "")
    for name, value in (("UV_FIND_LINKS", folder), ("UV_OFFLINE", 1), ("PIP_EXTRA_INDEX_URL", "")):
        monkeypatch.setenv(name, str(value))
    monkeypatch.delenv("UV_CACHE_DIR", raising=False)
    monkeypatch.setattr(late_bytecode, "DELAY_SECONDS", 0)
    monkeypatch.setattr(late_bytecode, "ASK_SECONDS", 3600)


@pytest.fixture
def nodes(make_node):
    found = make_node("n1"), make_node("another-node")
    for node in found:
        node.project["requirements.txt"] = "large"
    return found


@pytest.fixture
def compiler(monkeypatch):
    """Holds the compiler until `may_run` is set, and counts its runs."""
    state, lay_out = SimpleNamespace(may_run=threading.Event(), runs=0), late_bytecode.LateBytecode._lay_out

    def held(*arguments):
        state.may_run.wait()
        state.runs += 1
        return lay_out(*arguments)

    monkeypatch.setattr(late_bytecode.LateBytecode, "_lay_out", held)
    yield state
    state.may_run.set()


async def compiled(*nodes):
    await asyncio.gather(*(task for node in nodes for task in node.setup.bytecode.tasks))


@pytest.mark.parametrize("mode", ["copy", "overlay"])
async def test_bytecode_is_made_once_after_the_start_and_without_a_jobs_patches(
    nodes, compiler, mode, monkeypatch, tmp_path
):
    if mode == "overlay" and (problem := overlays.probe(tmp_path / "wheels", tmp_path / "probe")):
        pytest.skip(problem)
    monkeypatch.setattr(copies, "REUSED_BYTES", 0)
    job = {**JOB, "env": {"P2P_INPUT_MODE": mode}}
    patch = "for file in .venv/lib/*/site-packages/big/m1.py; do echo 'VALUE = 7' > $file; done"
    for node in nodes:
        assert await node.run(f"{patch}; {IMPORT}", **job) == "7\n0"
    compiler.may_run.set()
    await compiled(*nodes)
    for node in nodes:
        assert await node.run(f"{IMPORT}; find .venv -name 'test_big*.pyc'", **job) == "1\n1"
    assert await nodes[1].run(f"{patch}; {IMPORT}", **job) == "7\n0"
    assert (compiler.runs, [node.builds for node in nodes]) == (1, [1, 0])


@pytest.mark.parametrize("is_stored", [True, False])
@pytest.mark.parametrize("mode", ["copy", "overlay"])
async def test_next_job_reuses_the_bytecode_of_unpatched_modules_while_the_compiler_runs(
    nodes, compiler, mode, is_stored, monkeypatch, tmp_path
):
    if mode == "overlay" and (problem := overlays.probe(tmp_path / "wheels", tmp_path / "probe")):
        pytest.skip(problem)
    monkeypatch.setattr(copies, "REUSED_BYTES", 0)
    if not is_stored:  # the head start of the first job never ends
        monkeypatch.setattr(installation, "LARGE_BYTES", 0)
        monkeypatch.setattr(runs, "wait_for_event", lambda *_: asyncio.wait_for(asyncio.Event().wait(), HUNG))
    node, job = nodes[0], {**JOB, "env": {"P2P_INPUT_MODE": mode, "PYTHONDONTWRITEBYTECODE": ""}}
    # The patch keeps the size and the time, so Python would accept its bytecode for the original.
    patch = 'm=$(echo .venv/lib/*/site-packages/big/m2.py); cp -p "$m" old; echo "VALUE = 7" > "$m"; touch -r old "$m"'
    both = "python -c 'from big import m1, m2; print(m1.VALUE, m2.VALUE)'"
    assert await node.run(f"{patch}; {both}", **job) == "1 7"
    for _ in range(2):
        assert await node.run(f"{IMPORT}; {both}", **job) == "1\n1\n1 2"
    assert compiler.runs == 0


async def test_interrupted_compilation_is_repeated_and_a_fresh_node_gets_its_result(nodes, monkeypatch):
    first, fresh = nodes
    monkeypatch.setattr(late_bytecode, "DELAY_SECONDS", 3600)
    await first.run(**JOB)
    await first.setup.stop()
    first.restart()
    monkeypatch.setattr(late_bytecode, "DELAY_SECONDS", 0)
    await first.run(**JOB)
    await compiled(first)
    await fresh.work.make(job := fresh.job(IMPORT, env={"P2P_INPUT_MODE": "copy"}, **JOB))
    assert list(job.work.glob(".venv/lib/*/site-packages/big/__pycache__/m1.*.pyc"))
    assert [path.name for path in first.folder.glob("setup/*/_*")] == []


async def test_exit_of_a_job_does_not_flush_the_disk_for_its_overlay(nodes, tmp_path):
    kernel = [int(number) for number in re.findall(r"\d+", os.uname().release)[:2]]
    if overlays.probe(tmp_path / "wheels", tmp_path / "probe") or kernel < [5, 10]:
        pytest.skip("needs volatile overlays")
    assert "volatile" in await nodes[0].run(
        "grep $PWD/.venv /proc/self/mounts", env={"P2P_INPUT_MODE": "overlay"}, **JOB
    )


async def test_prefetch_brings_the_bytecode(nodes):
    first, spare = nodes
    await first.run(**JOB)
    await compiled(first)
    await spare.setup.prefetch(spare.job(**JOB), SimpleNamespace(is_spare=True, bring=spare.files.ensure))
    assert {held.root for held in first.files.store.held()} == {held.root for held in spare.files.store.held()}


async def test_build_reports_its_phases(nodes, monkeypatch):
    node, phases = nodes[0], []

    def report_before(owner, name):
        step = getattr(owner, name)

        def held(*arguments, **options):
            if builds:
                phases.append(builds[0].phase())
                wait_until(lambda: job.doing == f"building its environment requirements.txt: {phases[-1]}")
            return step(*arguments, **options)

        monkeypatch.setattr(owner, name, held)

    monkeypatch.setattr(modules, "FEW", 10_000)
    builds, job = [], node.job(**JOB)
    monkeypatch.setattr(runs, "Build", lambda *arguments: builds.append(Build(*arguments)) or builds[0])
    for owner, name in ((capture, "changes"), (installation, "scan"), (node.files.store, "add")):
        report_before(owner, name)
    await node.work.make(job)
    assert re.fullmatch(
        r"installing packages; compiling (\d+) of \1 modules; hashing 0 bytes of .*; storing \d+ files, .*",
        "; ".join(phases),
    )
