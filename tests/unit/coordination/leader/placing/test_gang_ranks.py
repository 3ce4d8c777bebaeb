"""The survivors of a gang keep their ranks, and with ``restore: own`` each host fetches only the files of its rank."""

from __future__ import annotations

import pytest

from coordination.leader.files.holders import FilesReport
from coordination.leader.placing.next_hosts import KEPT_MS
from coordination.leader.snapshots.offers import FUTILE, CandidateSnapshot, OfferedSnapshots
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from tests.unit.coordination.leader.placing.test_next_hosts import SPEC, SUSPECT, leader  # noqa: F401 - a fixture
from tests.unit.coordination.scheduling.virtual_cluster import box

ROOTS = ("0" * 64, "1" * 64)


async def test_each_host_fetches_its_own_files_and_the_holder_of_the_lost_ones_takes_over(leader):  # noqa: F811
    await leader.start("job", "x", "lost", spec={**SPEC, "restore": "own"})
    await leader.add(*map(box, "abx"))
    for rank, (root, holder) in enumerate(zip(ROOTS, "ab", strict=True)):
        candidate = CandidateSnapshot(1, Snapshot(Outputs(root, 1 << 30, 1), resumes=True).packed(), 0, 0, 0)
        await leader.dispatcher.snapshots.offer([OfferedSnapshots("job", 1, rank, 2, False, (candidate,))])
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


@pytest.mark.parametrize("has_newer", [False, True])
async def test_survivors_copies_are_futile_once_the_lost_members_last_snapshot_is_recorded(leader, has_newer):  # noqa: F811
    async def is_futile(rank, save, *, ended=False):
        age_ms = leader.clock.mono - saved_at[save]
        candidate = CandidateSnapshot(
            save + 1, Snapshot(Outputs(f"{rank}{save}" * 32, 1, 1)).packed(), age_ms, age_ms, age_ms
        )
        receipt = await leader.dispatcher.snapshots.offer([OfferedSnapshots("job", 1, rank, 2, ended, (candidate,))])
        return receipt.waits_ms == [FUTILE]

    await leader.start("job", "x", "lost")
    await leader.add(box("x"))
    saved_at = [leader.clock.mono - 1, leader.clock.mono]
    for rank, save in [(0, 0), (1, 0), (1, int(has_newer))]:
        await is_futile(rank, save)
    await leader.pass_time(2 * SUSPECT)
    assert not await is_futile(0, 0, ended=True), "the other member may return"
    await leader.lapse()
    assert await is_futile(0, 0, ended=True) != has_newer
    assert await is_futile(0, 1, ended=True)
