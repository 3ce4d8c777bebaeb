"""The queue counts no streak while a voter runs the last release, and does after the upgrade."""

from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.reads.streaks import StreakReads
from tests.support.platforms.builds import LATEST_RELEASE, unpack
from tests.support.repository import ROOT
from tests.unit.coordination.drive import Queue, connection, new_job
from tests.unit.coordination.leader.test_first_copies import written_by_release
from tests.unit.coordination.queue.test_earlier_builds import applied


def test_release_agrees_below_the_level_and_its_schedule_is_counted_after_the_upgrade(tmp_path):
    now, path = Queue().now, str(tmp_path / "state.db")

    def failing_run(seq):
        failed = c.AttemptDone(f"j{seq}", 1, "w", False, None, "boom", 1, False, now, "exit")
        return [
            c.RunSchedule(now, "nightly", seq, seq + 1, (new_job(f"j{seq}"),), "", is_counted=True),
            c.Claim(now, "w", (c.Pick(seq, None),)),
            c.Finish(now, (failed,)),
        ]

    commands = [c.PutSchedule(now, "nightly", '{"cron": "0 3 * * *"}', "api", 1), *failing_run(1)]
    entries = [(index, 1, c.encode(command, c.OPEN_HOSTS)) for index, command in enumerate(commands, 1)]
    _, tables = written_by_release(unpack(LATEST_RELEASE, tmp_path / "build"), path, entries)
    ours = applied(ROOT, entries, at_once=7)[1]
    assert tables.items() <= ours.items()
    assert not ours.get("streaks") and not ours.get("scheduled_jobs")

    upgraded = QueueState(path)
    upgraded.apply_batch([(index, 1, c.encode(command)) for index, command in enumerate(failing_run(2), 5)])
    (streak,) = StreakReads(connection(upgraded).execute).all()
    assert (streak.name, streak.failures, streak.job, streak.error) == ("nightly", 1, "j2", "boom")
    upgraded.close()
