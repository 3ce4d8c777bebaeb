"""Windows of versions on real nodes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from p2p.filestore.copying.bundles import SMALL_BYTES
from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, wait_until
from tests.support.windows import check_two_starts


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    settings = {**QUICK, "populator": {"interval_seconds": 0.2}}
    with ClusterProcesses(tmp_path_factory.mktemp("windows"), 3, flags=[], settings=settings) as cluster:
        yield cluster.start(voters=3)


def run(cluster: ClusterProcesses, *words: str | Path) -> str:
    said = p2pctl(*words, via=cluster["n1"])
    assert said.code == 0, said.err
    return said.out


def test_second_job_takes_over_the_unchanged_versions(cluster: ClusterProcesses, tmp_path: Path) -> None:
    check_two_starts(lambda *words: p2pctl(*words, via=cluster["n1"]), tmp_path, "--node", "n3")


def test_every_member_of_a_gang_gets_the_same_window(cluster: ClusterProcesses, tmp_path: Path) -> None:
    for text in ("old", "small ", "large".ljust(SMALL_BYTES + 1)):
        (tmp_path / "file").write_text(text)
        run(cluster, "files", "put", tmp_path / "file", "team/rows", "--copies", "1")
    script = 'test -d best; echo data/*/* best/* $(cat data/*/rows) > "$P2P_OUTPUT_DIR/rank$RANK"'
    inputs = {"data": "team/rows@last2", "best": "best@latest"}
    job = cluster["n1"].submit(command=["sh", "-ec", script], inputs=inputs, nodes=3, requires={"cpus": 0.1})
    record = cluster["n1"].wait_for(job, "completed", "failed")
    assert (record["state"], record["attempt"]) == ("completed", 1), record["error"]
    run(cluster, "fetch", job, tmp_path / "got")
    seen = [(tmp_path / f"got/rank{rank}").read_text() for rank in range(3)]
    assert seen == 3 * ["data/00000002/rows data/00000003/rows best/* small large\n"]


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
