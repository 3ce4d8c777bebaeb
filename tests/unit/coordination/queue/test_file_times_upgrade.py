"""The queue stores no modification times while a voter runs the last release, and does after the upgrade."""

from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.queue.tables.files import Outputs
from coordination.reads.files.names import FileReads
from tests.support.platforms.builds import LATEST_RELEASE, unpack
from tests.support.repository import ROOT
from tests.unit.coordination.drive import Queue, connection, new_job
from tests.unit.coordination.leader.test_first_copies import written_by_release
from tests.unit.coordination.queue.test_earlier_builds import applied
from tests.unit.coordination.queue.test_files_of_jobs import A, B, C, D

LANE = '{"features":["publish_outputs"]}'
SPEC = b'{"publish":"net","publisher":{"user":"","only_own":false}}'


def test_release_agrees_below_the_level_and_new_files_have_times_after_the_upgrade(tmp_path):
    now, path = Queue().now, str(tmp_path / "state.db")

    def storing(seq, uploaded, left):
        outputs = Outputs(left, 1, 1).packed(times="LEFT")
        done = c.AttemptDone(f"j{seq}", 1, "w", True, None, None, 0, False, now, "exit", outputs=outputs)
        return [
            c.PutFiles(now, "net", uploaded, 1, 1, "data", (), 0, 0, times="SENT"),
            c.Submit(now, (new_job(f"j{seq}", requires=LANE, spec=SPEC),), "", ""),
            c.Claim(now, "w", (c.Pick(seq, None),)),
            c.Finish(now, (done,), projects=True, times=True),
        ]

    entries = [(index, 1, c.encode(command, c.OPEN_HOSTS)) for index, command in enumerate(storing(1, A, B), 1)]
    _, tables = written_by_release(unpack(LATEST_RELEASE, tmp_path / "build"), path, entries)
    ours = applied(ROOT, entries, at_once=7)[1]
    assert tables.items() <= ours.items()
    assert not ours.get("output_times") and not ours.get("version_times")

    upgraded = QueueState(path)
    upgraded.apply_batch([(index, 1, c.encode(command)) for index, command in enumerate(storing(2, C, D), 5)])
    reads = FileReads(connection(upgraded).execute)
    assert [version.times for version in reads.versions("net")] == ["LEFT", "SENT", "", ""]
    assert [left.times for seq in (1, 2) for left in reads.left_by(seq)] == ["", "LEFT"]
    upgraded.close()
