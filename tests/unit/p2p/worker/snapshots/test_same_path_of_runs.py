"""A run sees its folder at the path that the uploaded files of an earlier run name, with real mounts."""

from __future__ import annotations

import os
import shutil

import pytest

from p2p.snapshots.listing import uploaded_project
from p2p.snapshots.restored import Contents
from p2p.transfer.project_manifest import ProjectManifest
from p2p.worker.folders import overlays
from p2p.worker.outputs.outside_files import OutsideFiles
from p2p.worker.outputs.undeclared import UndeclaredFiles
from p2p.worker.snapshots import same_path
from tests.support.warning_texts import text_of
from tests.unit.p2p.worker.behalf.conftest import confining  # noqa: F401
from tests.unit.p2p.worker.snapshots.test_same_path import hosts  # noqa: F401

pytestmark = pytest.mark.system

EARLIER = "1mb5yn2z3t5xsas817sa1.1"
RUN = {"working_dir": "0" * 64, "project": "1" * 64, "output_paths": ["."]}


def continued(job, earlier, file="sub/tracker.txt"):
    """Gives the job an upload with a file that names the `earlier` folder, and returns the warnings."""
    for folder in ((job.work / file).parent, job.outputs_folder, job.checkpoints_folder):
        folder.mkdir(parents=True, exist_ok=True)
    (job.work / file).write_text(f"{earlier}/work/artifacts")
    paths = [*(f"/data/jobs/unnamed.{number}" for number in range(20)), earlier]
    manifest = ProjectManifest({}, [*map(os.fsencode, paths)], brought=[os.fsencode(file)])
    (job.folder / uploaded_project.FILE).write_bytes(manifest.packed())
    return text_of(same_path.arrange(job, Contents(), is_alone=True))


async def second_run(hosts, host, name):  # noqa: F811
    script = f'read line || :; to=$(cat sub/tracker.txt); mkdir -p "$to"; echo weights > "$to/{name}.pt"'
    await hosts.prepare(host, ":")
    return hosts.allocations.add({"id": name, "attempt": 1, "command": ["sh", "-ec", script], **RUN})


@pytest.mark.parametrize("host", ["a", "b"])
async def test_concurrent_runs_each_write_into_their_own_folder(hosts, host):  # noqa: F811
    (earlier := hosts.folder / "a/jobs" / EARLIER).mkdir(parents=True)
    if host == "b":
        shutil.rmtree(hosts.folder / "a")
    jobs = [await second_run(hosts, host, name) for name in ("second", "third")]
    assert [continued(job, earlier) for job in jobs] == ["", ""]
    for process in [hosts.start(job) for job in jobs]:
        process.communicate()
    assert [[path.name for path in job.work.glob("artifacts/*")] for job in jobs] == [["second.pt"], ["third.pt"]]
    assert not (earlier / "work").exists()


async def test_path_that_only_a_log_names_is_not_mounted(hosts):  # noqa: F811
    job = await second_run(hosts, "a", "second")
    assert (continued(job, hosts.folder / "a/jobs" / EARLIER, "train.log"), job.launch.view) == ("", None)


async def test_without_a_mount_the_files_at_the_earlier_path_are_named(hosts, monkeypatch):  # noqa: F811
    monkeypatch.setattr(overlays, "probe_view", lambda view, user: "unshare: Operation not permitted")
    job, earlier = await second_run(hosts, "a", "second"), hosts.folder / "a/jobs" / EARLIER
    assert "which 'sub/tracker.txt' names, because the host does not allow" in continued(job, earlier)
    assert not earlier.exists(), "links would lead the writes of a concurrent run into this one"
    UndeclaredFiles().mark_start(job)
    job.started_ms = 1
    hosts.start(job).communicate()
    [warning] = await OutsideFiles(UndeclaredFiles(), lambda: None, {}).warnings(job, None)
    assert warning["fields"]["paths"] == [f"{earlier}/work/artifacts/second.pt"]


@pytest.mark.parametrize(
    ("path", "is_mounted"),
    [
        (f"node/jobs/{EARLIER}", True),
        (f"p2p-jobs-0123456789abcdef/jobs/{EARLIER}", True),
        (f"private/jobs/{EARLIER}", False),
        (f"private/p2p-jobs-0123456789abcdef/jobs/{EARLIER}", False),
        (f"node/homes/bob/{EARLIER}", False),
        (f"node/jobs/b.1/{EARLIER}", False),
        ("private/a.7", False),  # a path of the job's own attempts, but its submitter has named it
    ],
)
def test_submitter_of_a_confined_job_can_name_only_a_place_for_attempts(confining, monkeypatch, path, is_mounted):  # noqa: F811
    monkeypatch.setattr(overlays, "probe_view", lambda view, user: "")
    job = confining.job(**RUN)
    warning = continued(job, confining.folder / path)
    assert (job.launch.view is not None, "a confined job gets no mount" in warning) == (is_mounted, not is_mounted)
    assert (str(confining.folder / path) in job.seen_paths()) == is_mounted
