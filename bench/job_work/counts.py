"""Reads the work that the nodes of a cluster have logged."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import closing

from bench.file_jobs import PLAY
from bench.job_work import counted_node
from coordination.http.link import Link, address
from p2p.transfer.sending.scan import scan
from p2p.transfer.sending.upload import upload
from tests.support.nodes import ClusterProcesses

PREFIX = (sys.executable, "-P", counted_node.__file__)  # for `NodeProcess.prefix`
KINDS = ("requests", "thread hops", "new threads", "new connections", "fsyncs", "journal entries")
WAITING = (
    ("requests", "GET /jobs/ID"),
    ("requests", "GET /events"),
    ("thread hops", "QueueReader.asked.<locals>.ask"),
)

Work = Counter[tuple[str, str]]  # by kind and name


def work_so_far(cluster: ClusterProcesses) -> Work:
    work = Work()
    for node in cluster.all:
        for line in (node.folder / counted_node.LOG).read_text().splitlines():
            kind, _, name = line.partition("\t")
            work[kind, name] += 1
    return work


def work_of_lone_jobs(cluster: ClusterProcesses) -> Iterator[Work]:
    """Runs jobs with files on a follower, one at a time, and yields the work that all of them so far have needed.

    A node's periodic work and a busy machine add to some jobs, but not to all. The result therefore falls to the work
    of an undisturbed job. The requests with which this function waits are left out.
    """
    root = _upload_project(cluster)
    least = None
    while True:
        leader = cluster.leader()
        follower = next(node for node in cluster.all if node is not leader)
        before = work_so_far(cluster)
        job = leader.submit(
            command=["sh", "play.sh"], working_dir=root, outputs=["games"], requires={"node": follower.node_id}
        )
        record = leader.wait_for(job, "completed", "failed")
        assert record["outputs"], record
        work = work_so_far(cluster) - before
        for waiting in WAITING:
            del work[waiting]
        least = work if least is None else least & work
        yield least


def _upload_project(cluster: ClusterProcesses) -> str:
    project = cluster.folder / "lone-project"
    project.mkdir()
    (project / "play.sh").write_text(PLAY)
    scanned = scan(project)
    for node in cluster.all:
        with closing(Link(address(node.node_id, node.address, token=None, tls=None))) as link:
            upload(link, scanned)
    return scanned.tree.root


def by_kind(work: Work) -> dict[str, int]:
    return {kind: sum(count for key, count in work.items() if key[0] == kind) for kind in KINDS}
