"""Versions that the last release has stored open unchanged, and follow the newer rules after the upgrade."""

from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.queue.tables.files import Outputs
from tests.support.platforms.builds import LATEST_RELEASE, unpack
from tests.support.repository import ROOT
from tests.unit.coordination.drive import Queue, new_job
from tests.unit.coordination.leader.test_first_copies import written_by_release
from tests.unit.coordination.queue.test_earlier_builds import applied
from tests.unit.coordination.queue.test_files_of_jobs import A, B, C, D

LANE = '{"features":["publish_outputs"]}'
SPEC = (
    b'{"publish":"net","publisher":{"user":"","only_own":false},"inputs":{"in":{"name":"net","version":1,"root":"%s"}}}'
)


def test_release_agrees_below_the_level_and_its_numbers_are_not_reused_after_the_upgrade(tmp_path):
    now, path = Queue().now, str(tmp_path / "state.db")

    def put(root, at=now):
        return c.PutFiles(at, "net", root, 1, 1, "data", (), 0, 0, numbers_once=True)

    def drop(version):
        return c.DropFiles(now, "net", version, by_hand=True)

    done = c.AttemptDone("a", 1, "w", True, None, None, 0, False, now, "exit", outputs=Outputs(D, 1, 1).packed())
    before = [put(A), put(B), drop(2), put(C), put(C, now + 5)]
    before += [c.Submit(now, (new_job("a", requires=LANE, spec=SPEC % A.encode()),), "", "")]
    before += [c.Claim(now, "w", (c.Pick(1, None),)), c.Finish(now, (done,), lineage=True)]
    entries = [(index, 1, c.encode(command, c.OPEN_HOSTS)) for index, command in enumerate(before, 1)]
    _, tables = written_by_release(unpack(LATEST_RELEASE, tmp_path / "build"), path, entries)
    assert tables.items() <= applied(ROOT, entries, at_once=7)[1].items()

    upgraded = QueueState(path)
    after = [(index, 1, c.encode(command)) for index, command in enumerate([drop(3), put(B)], len(entries) + 1)]
    results = [result for result, _ in upgraded.apply_batch(after)]
    upgraded.close()
    assert results == [1, {"name": "net", "version": 4, "created": True}]
