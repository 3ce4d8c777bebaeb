"""The survivors of a gang keep their ranks, and with ``restore: own`` each host fetches only the files of its rank."""

from __future__ import annotations

from coordination.leader.files.holders import FilesReport
from coordination.leader.next_hosts import KEPT_MS
from coordination.leader.snapshots.offers import Candidate, SnapshotOffer
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from tests.unit.coordination.leader.placing.test_next_hosts import SPEC, SUSPECT, leader  # noqa: F401 - a fixture
from tests.unit.coordination.scheduling.virtual_cluster import box

ROOTS = ("0" * 64, "1" * 64)


async def test_each_host_fetches_its_own_files_and_the_holder_of_the_lost_ones_takes_over(leader):  # noqa: F811
    await leader.start("job", "x", "lost", spec={**SPEC, "restore": "own"})
    await leader.add(*map(box, "abx"))
    for rank, (root, holder) in enumerate(zip(ROOTS, "ab", strict=True)):
        candidate = Candidate(1, Snapshot(Outputs(root, 1 << 30, 1), resumes=True).packed(), 0, 0, 0)
        await leader.dispatcher.snapshots.offer([SnapshotOffer("job", 1, rank, 2, False, (candidate,))])
        await leader.dispatcher.file_queries.report_files(FilesReport(holder, "life", 1, (root,), whole=True))
    await leader.pass_time(SUSPECT)
    fetched = {
        host: [member["root"] for member in hint.job["snapshots"][0]["members"]]
        for host, hints in leader.hints.items()
        for hint in hints
    }
    assert fetched == {"x": [ROOTS[0]], "b": [ROOTS[1]]}


async def test_survivor_keeps_its_rank_when_a_new_node_arrives_much_later(leader):  # noqa: F811
    await leader.start("job", "lost", "x")
    await leader.add(box("x"))
    await leader.pass_time(SUSPECT)
    await leader.lapse()
    await leader.pass_time(KEPT_MS)
    await leader.add(box("new"))
    await leader.pass_time(0)
    assert await leader.hosts("job") == ["new", "x"]
