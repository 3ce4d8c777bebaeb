"""Each way in which a confined job's code starts, with real processes."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
import uv

from p2p.features.environments.host import Pythons
from p2p.features.environments.scratch import LOG, Scratch
from p2p.job_folder.folder_paths import FolderView
from p2p.runner.client import RunnerClient
from p2p.system.job_user import JobUser
from p2p.worker.folders import overlays
from tests.support.patience import HUNG
from tests.support.platforms.programs import lack, needs

pytestmark = pytest.mark.system

PRELOADED = """
#include <fcntl.h>
#include <stdlib.h>
__attribute__((constructor)) static void run(void) { creat(getenv("CLOSED") ?: "", 0666); creat("loaded", 0666); }
"""


@pytest.fixture
def variables(new_worker):
    """They make every program try to create a file in a closed folder."""
    needs("gcc")
    library, closed = new_worker.top / "shared/preloaded.so", new_worker.top / "closed/file"
    for file in (library, closed):
        file.parent.mkdir()
        file.parent.chmod(0o777)
    subprocess.run(["gcc", "-shared", "-fPIC", "-o", library, "-x", "c", "-"], input=PRELOADED.encode(), check=True)
    return {"LD_PRELOAD": str(library), "CLOSED": str(closed)}


async def run_job(worker, job):
    reports = asyncio.Queue()
    runner = RunnerClient(worker.data / "runner", on_report=reports.put_nowait, on_lost=lambda: None)
    await runner.connect()
    try:
        await runner.start([worker.specs.of(job, worker.settings.work)])
        while (report := (await reports.get())[-1]).state != "exited":
            pass
        await runner.ack([job.key])
    finally:
        await runner.shutdown()
    assert report.error is None
    return (job.folder / "stdout").read_text()


async def run_build(worker, job, *command):
    scratch = Scratch(job, worker.data / f"build-{job.id}")
    scratch.make_folder()
    scratch.job.work.mkdir()
    os.chown(scratch.job.work, *(job.user[1:3] if job.user else (-1, -1)))
    code = await scratch.execute(command, worker.specs.environment_of(scratch.job, "/"), seconds=HUNG)
    output = (worker.data / f"build-{job.id}" / LOG).read_text()
    assert code == 0, output
    return output


@pytest.mark.parametrize("abi", [1, 4])
@pytest.mark.parametrize("way", ["job", "overlay", "build", "job as another user", "build as another user"])
async def test_no_variable_of_the_job_takes_effect_before_the_restriction(new_worker, variables, way, abi):
    if "user" in way and os.getuid():
        lack("only root can change its user")
    user = JobUser.named("nobody") if "user" in way else None
    worker = new_worker(abi=abi, user=user, shared_paths=[f"{new_worker.top}/shared"])
    command = ["/bin/sh", "-c", "ls loaded; echo > ~/kept; echo > ${TMPDIR:-/tmp}/file; echo >> /dev/stderr"]

    async def run(name):
        job = worker.job(name, confined=name == "confined", command=command, env=variables)
        if way == "overlay":
            job.work.mkdir(parents=True)
            job.launch.mounts = [overlays.OverlayMount(f"{worker.top}/shared", str(job.work), f"{job.folder}/scratch")]
        return await (run_build(worker, job, *command) if "build" in way else run_job(worker, job))

    assert (await run("confined")).startswith("loaded")
    assert (worker.data / "homes/ann/kept").stat().st_uid == (user.uid if user else os.getuid())
    assert not Path(variables["CLOSED"]).exists()
    command[-1] = "true"
    await run("control")
    assert Path(variables["CLOSED"]).exists()


@pytest.mark.parametrize("abi", [1, 4])
async def test_job_finds_its_folder_at_each_earlier_path_and_no_socket_beside_those(new_worker, abi):
    worker, top = new_worker(abi=abi), new_worker.top
    earlier = (f"{top}/other-node/jobs/job.1", f"{top}/absent/jobs/job.2")
    (top / "other-node/jobs").mkdir(parents=True)
    sockets = [f"{top}/other-node/jobs/s", f"{top}/other-node/s"]
    job = worker.job(command=["true"])
    paths = " ".join(f"{path}/file" for path in (*earlier, job.directory))
    job = worker.job(command=["sh", "-c", f"mv $(mktemp) file; ls {paths}; ! test -S $0 -o -S $1", *sockets])
    job.make_folder()
    job.launch.view = FolderView(job.directory, earlier)
    with (
        socket.create_server(sockets[0], family=socket.AF_UNIX),
        socket.create_server(sockets[1], family=socket.AF_UNIX),
    ):
        assert len((await run_job(worker, job)).split()) == 3


async def test_uv_installs_where_landlock_would_forbid_renames_between_folders(new_worker):
    (wheels := new_worker.top / "wheels").mkdir()
    with zipfile.ZipFile(wheels / "one-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("one.py", "print('installed')")
        wheel.writestr("one-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: one\nVersion: 1\n")
        wheel.writestr("one-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("one-1.dist-info/RECORD", "")
    worker = new_worker(abi=1, shared_paths=[str(wheels)])
    script = f"$0 --no-config pip install --python $1 --target . --no-index --find-links {wheels} one && $1 -m one"
    assert "installed" in await run_build(worker, worker.job(), "sh", "-c", script, uv.find_uv_bin(), sys.executable)


def test_python_that_a_members_build_names_runs_confined_and_for_no_other_user(new_worker):
    worker = new_worker(abi=new_worker.newest)
    job, pythons = worker.job(), Pythons(worker.data / "pythons")
    job.make_folder()
    (program := Path(job.home, "python")).write_text(
        f"""#!/bin/sh\necho > {worker.data}/ran; echo '["{job.home}/python", "abi", [3, 11]]'"""
    )
    program.chmod(0o755)
    found = pythons.of(job).add(str(program), {"PATH": "/absent"}, job)
    admins = worker.job(confined=False)
    assert found.abi == "abi"
    assert pythons.of(admins).find(found._replace(path="/absent"), False, env={"PATH": "/absent"}, job=admins) is None
    assert not (worker.data / "ran").exists()
