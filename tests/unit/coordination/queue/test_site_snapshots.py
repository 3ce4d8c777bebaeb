"""The queue keeps an old snapshot for as long as the leader asks for it, because it is at another site."""

from __future__ import annotations

from dataclasses import replace

from coordination.queue.tables.snapshots import recorded
from tests.unit.coordination.drive import Queue, connection, new_job
from tests.unit.coordination.queue.test_files_of_jobs import A, B, C, D
from tests.unit.coordination.queue.test_snapshot_ranking import keeping, state

E = "e" * 64


def test_snapshot_is_kept_for_as_long_as_the_entries_name_it():
    queue, kept = Queue(), []
    queue.submit(new_job("a"))
    queue.claim("a")
    for save, (root, *also_keeps) in enumerate([(A,), (B,), (C,), (D, A, B), (E, B), (A,)], 1):
        queue.apply(replace(keeping(queue.now, 1, state(root, save)), also_keeps=tuple(also_keeps)))
        kept.append([snapshot.roots[0] for snapshot in recorded(connection(queue.state).execute, 1)])
    assert kept[3:] == [[D, C, B], [E, D, B], [A, E]]
