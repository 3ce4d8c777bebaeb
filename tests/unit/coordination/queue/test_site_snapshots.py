"""The queue keeps an old snapshot for as long as the leader asks for it, because it is at another site."""

from __future__ import annotations

from dataclasses import replace

from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.queue.tables.snapshots import recorded
from tests.support.platforms.builds import LATEST_RELEASE, unpack
from tests.support.repository import ROOT
from tests.unit.coordination.drive import Queue, connection, new_job
from tests.unit.coordination.leader.test_first_copies import written_by_release
from tests.unit.coordination.queue.test_earlier_builds import applied
from tests.unit.coordination.queue.test_files_of_jobs import A, B, C, D
from tests.unit.coordination.queue.test_snapshot_ranking import keeping, state

E = "e" * 64


def test_release_agrees_below_the_level_and_its_snapshot_can_be_kept_after_the_upgrade(tmp_path):
    now, path = Queue().now, str(tmp_path / "state.db")

    def saving(root, save, *also_keeps):
        return replace(keeping(now, 1, state(root, save)), also_keeps=also_keeps)

    before = [c.Submit(now, (new_job("a"),), "", ""), c.Claim(now, "w1", (c.Pick(1, None),))]
    before += [saving(root, save, A) for save, root in enumerate((A, B, C), 1)]
    entries = [(index, 1, c.encode(command, c.FLAWS - 1)) for index, command in enumerate(before, 1)]
    _, tables = written_by_release(unpack(LATEST_RELEASE, tmp_path / "build"), path, entries)
    assert tables.items() <= applied(ROOT, entries, at_once=7)[1].items()

    upgraded, kept = QueueState(path), []
    for index, command in enumerate([saving(D, 4, A, B), saving(E, 5, B), saving(A, 6)], len(entries) + 1):
        upgraded.apply_batch([(index, 1, c.encode(command))])
        kept.append([snapshot.roots[0] for snapshot in recorded(connection(upgraded).execute, 1)])
    upgraded.close()
    assert kept == [[D, C, B], [E, D, B], [A, E]]
