"""Windows of versions on real nodes, and the disk space of the versions that `keep` deletes."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import yaml

from p2p.api.routes.files import trimmed
from p2p.filestore.copying.bundles import SMALL_BYTES
from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, wait_until
from tests.support.windows import check_two_starts


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    settings = {**QUICK, "populator": {"interval_seconds": 0.2}}
    folder = tmp_path_factory.mktemp("windows")
    (folder / "jobs.yaml").write_text("kinds: {}")
    with ClusterProcesses(folder, 3, flags=["--jobs-file", str(folder / "jobs.yaml")], settings=settings) as cluster:
        yield cluster.start(voters=3)


def run(cluster: ClusterProcesses, *words: str | Path) -> str:
    said = p2pctl(*words, via=cluster["n1"])
    assert said.code == 0, said.err
    return said.out


def test_second_job_takes_over_the_unchanged_versions(cluster: ClusterProcesses, tmp_path: Path) -> None:
    check_two_starts(lambda *words: p2pctl(*words, via=cluster["n1"]), tmp_path, "--node", "n3")


@pytest.mark.campaign("variants")
def test_every_member_of_a_gang_gets_the_same_window(cluster: ClusterProcesses, tmp_path: Path) -> None:
    for text in ("old", "small ", "large".ljust(SMALL_BYTES + 1)):
        (tmp_path / "file").write_text(text)
        run(cluster, "files", "put", tmp_path / "file", "team/rows", "--copies", "1")
    script = 'test -d best; echo data/*/* best/* $(cat data/*/rows) > "$P2P_OUTPUT_DIR/rank$RANK"'
    inputs = {"data": "team/rows@last2", "best": "best@latest"}
    cluster["n1"].submit(command=["true"], publish="best", requires={"node": "absent"})
    job = cluster["n1"].submit(command=["sh", "-ec", script], inputs=inputs, nodes=3, requires={"cpus": 0.1})
    record = cluster["n1"].wait_for(job, "completed", "failed")
    assert (record["state"], record["attempt"]) == ("completed", 1), record["error"]
    run(cluster, "fetch", job, tmp_path / "got")
    seen = [(tmp_path / f"got/rank{rank}").read_text() for rank in range(3)]
    assert seen == 3 * ["data/00000002/rows data/00000003/rows best/* small large\n"]


@pytest.mark.campaign("variants")
def test_running_job_with_a_window_is_adopted_after_a_restart(cluster: ClusterProcesses, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("kept")
    run(cluster, "files", "put", tmp_path / "file", "adopted")
    worker, go = cluster.followers()[0], tmp_path / "go"
    script = f"until test -e {go}; do sleep 0.1; done; cat data/*/adopted"
    job = worker.submit(
        command=["sh", "-c", script], inputs={"data": "adopted@last9"}, requires={"node": worker.node_id}
    )
    wait_until(lambda: worker.job(job)["started_at"])
    worker.kill()
    worker.start()
    go.touch()
    record = worker.wait_for(job, "completed", "failed")
    assert (record["state"], record["attempt"], record["warnings"]) == ("completed", 1, []), record["error"]
    assert run(cluster, "logs", job) == "kept"


def jobs_on_disks(cluster: ClusterProcesses, what: bytes = b"output|log", folders: str = "files jobs") -> set[str]:
    """The jobs whose output or log is in a node's store or in the folder of an attempt."""
    found = set()
    for top in (node.data / folder for node in cluster.all for folder in folders.split()):
        for path in (Path(place, name) for place, _, names in os.walk(top) for name in names):
            with suppress(OSError):  # it was just deleted
                found.update(re.findall(rb"(?:%s) of ([\w-]+)\." % what, path.read_bytes()))
    return {job.decode() for job in found}


def test_files_and_logs_beyond_keep_leave_every_disk(cluster: ClusterProcesses, tmp_path: Path) -> None:
    script = 'printf "%s of $P2P_JOB_ID." log; printf "%s of $P2P_JOB_ID." output > "$P2P_OUTPUT_DIR/game"'
    kind = {"command": ["sh", "-c", script], "publish": "played", "keep": 2, "populate": {"after": {"go": 1}}}
    (tmp_path / "jobs.yaml").write_text(yaml.safe_dump({"kinds": {"play": kind}}))
    node, jobs = cluster["n1"], []

    def new_job() -> str | None:
        return next(
            (job["id"] for job in node.request("GET", "/jobs?kind=play")[1]["jobs"] if job["id"] not in jobs), None
        )

    own = node.submit(command=["sh", "-c", script], publish="played")
    node.wait_for(own, "completed")
    for number in range(4):
        (tmp_path / "go").write_text(str(number))
        run(cluster, "files", "put", tmp_path / "go", "go")
        if not number:
            run(cluster, "jobs", "apply", tmp_path / "jobs.yaml")
        jobs.append(wait_until(new_job))
        node.wait_for(jobs[-1], "completed")
        wait_until(lambda: jobs[-1] in jobs_on_disks(cluster, b"log", "files"))  # so no two logs share a stored file
    wait_until(lambda: node.request("GET", f"/jobs/{jobs[1]}")[0] == 404)
    wait_until(lambda: jobs_on_disks(cluster) == {own, *jobs[2:]}, seconds=10 * trimmed.PAUSE_SECONDS, longest=1.0)
    assert run(cluster, "logs", jobs[2]) == f"log of {jobs[2]}."
