"""A job's setup command runs once per node, before jobs run in copies of the prepared folder."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from p2p.files.scan import scan
from p2p.worker.agent import job_setup
from p2p.worker.agent.job_setup import JobSetup, SetupFailed
from p2p.worker.allocations import LocalJob
from tests.support.nodes import wait_until
from tests.unit.p2p.filestore.on_threads import FilesOnThreads


class SetupNode:
    """A node's folders, and the project folder `mine` that the jobs use."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.files, self.mine = folder, FilesOnThreads(folder / "files"), folder / "mine"
        self.setup = JobSetup(
            self.files, folder / "setup", lambda job: {"PATH": os.environ["PATH"], "P2P_JOB_ID": job.id}
        )  # type: ignore[arg-type]
        self.mine.mkdir()
        (self.mine / "train.py").write_text("print(1)")

    def job(self, id: str, line: str | None = None, **more: Any) -> LocalJob:
        scanned = scan(self.mine)
        self.files.store.add(scanned.tree, scanned.files, link=False)
        fields = {"working_dir": scanned.tree.root, "setup": line, "command": ["true"], **more}
        return LocalJob(id=id, attempt=1, description=fields, directory=f"{self.folder}/jobs/{id}.1")


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[SetupNode]:
    node = SetupNode(tmp_path)
    yield node
    node.files.stop()


async def test_concurrent_jobs_share_one_setup_run(node: SetupNode) -> None:
    line = f"echo x >> {node.folder}/runs; cat train.py > made; echo ${{P2P_JOB_ID-nobody}} >> made"
    found = await asyncio.gather(*(node.setup.folder_for(node.job(f"j{n}", line)) for n in range(30)))
    assert (node.folder / "runs").read_text() == "x\n"
    assert len(set(found)) == 1 and found[0] is not None
    assert (found[0] / "made").read_text() == "print(1)nobody\n", "setup runs without a job's variables"
    later = JobSetup(node.files, node.folder / "setup", lambda job: {})  # type: ignore[arg-type]
    later.tidy()
    assert await later.folder_for(node.job("later", line)) == found[0], "after a restart of the node too"
    assert (node.folder / "runs").read_text() == "x\n"


async def test_failed_setup_runs_once_fails_all_jobs_and_is_retried_later(
    node: SetupNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    line = f"echo x >> {node.folder}/runs; echo first; echo 'no compiler' >&2; exit 3"
    jobs = [node.job(f"j{n}", line) for n in range(30)]
    ends = await asyncio.gather(*map(node.setup.folder_for, jobs), return_exceptions=True)
    assert {type(end) for end in ends} == {SetupFailed}
    (sentence,) = set(map(str, ends))
    assert sentence.startswith("its setup failed with exit code 3: ") and sentence.endswith("first\nno compiler")
    assert {(job.folder / "stderr").read_text() for job in jobs} == {"first\nno compiler\n"}
    with pytest.raises(SetupFailed):
        await node.setup.folder_for(node.job("next", line))
    assert (node.folder / "runs").read_text() == "x\n"
    monkeypatch.setattr(job_setup, "REMEMBERED_SECONDS", 0.0)
    await asyncio.gather(node.setup.folder_for(node.job("later", line)), return_exceptions=True)
    assert (node.folder / "runs").read_text() == "x\nx\n"
    assert (jobs[0].folder / "stderr").read_text() == "first\nno compiler\n", "each job has its own copy of the log"


async def test_setup_is_killed_when_the_last_waiting_job_is_cancelled(node: SetupNode) -> None:
    pids = node.folder / "pids"
    line = f"setsid sh -c 'sleep 1000 & wait' & sleep 1000 & echo $! $$ > {pids}.new; mv {pids}.new {pids}; wait"
    first, second = (asyncio.create_task(node.setup.folder_for(node.job(id, line))) for id in ("a", "b"))
    await asyncio.to_thread(wait_until, pids.exists)
    first.cancel()
    await asyncio.wait([first])
    main = int(pids.read_text().split()[1])
    assert Path(f"/proc/{main}").exists(), "the other one still waits"
    second.cancel()
    await asyncio.wait([second])
    work = str(node.folder)
    assert [pid for pid in Path("/proc").glob("[0-9]*") if _folder_of(pid).startswith(work)] == []


def _folder_of(pid: Path) -> str:
    try:
        return str((pid / "cwd").readlink())
    except OSError:
        return ""


async def test_setup_is_subject_to_the_jobs_time_limit(node: SetupNode) -> None:
    with pytest.raises(SetupFailed, match=r"its setup was killed after 0\.5 s, the time limit of the job: sleep 1000"):
        await node.setup.folder_for(node.job("a", "sleep 1000", timeout_seconds=0.5))


async def test_folders_that_no_job_has_used_for_long_are_deleted(node: SetupNode) -> None:
    found = [await node.setup.folder_for(node.job("a", f"echo {n}")) for n in range(job_setup.KEPT + 2)]
    folders = [folder.parent for folder in found if folder is not None]
    made = (folders[0] / "done").stat().st_mtime
    for age, folder in enumerate(folders):
        os.utime(folder / "done", (0, made - 2 * job_setup.YOUNG_SECONDS - age))
    (interrupted := node.folder / "setup/interrupted/work").mkdir(parents=True)
    os.utime(folders[0] / "done", (0, 0))
    node.setup.tidy()
    assert [folder.exists() for folder in folders] == [False, *[True] * (job_setup.KEPT - 1), False, False]
    assert not interrupted.exists()
