"""Bugs that replace one of the real rules at a time, to show that each check of the year can fail."""

from __future__ import annotations

from coordination.alerts import AlertBook
from coordination.jobs import due_times
from coordination.leader.auto_submit import iterations
from coordination.leader.copies.file_queries import FileQueries
from coordination.leader.files.holders import FileHolders
from coordination.leader.monitoring import recurring_work
from coordination.queue import pruning
from coordination.queue.versions import keeping
from coordination.space import fleet_plan, holds, node_plan
from tests.simulation.learning.bugs import Bug, trims_only_jobs
from tests.simulation.learning.scenario import HOUR


def ignores_repeated_hour(cron, zone, now_ms, real=due_times.due_after):
    return real(cron, zone, now_ms - HOUR * 1000)


def remembers_all_roots(self, real=FileHolders.take_changes):
    changed = real(self)
    vars(self).setdefault("roots", set()).update(changed)
    return changed


async def needs_nothing(self, roots):
    return set()


BUGS = {
    "loop_stays_paused": Bug(iterations, "repeat_in", lambda *_: None, "^not resumed: league"),
    "keeps_due_time": Bug(due_times, "corrected", lambda cron, zone, due_ms, *_, **__: due_ms, "^not resumed: nightly"),
    "ignores_repeated_hour": Bug(due_times, "due_after", ignores_repeated_hour, "^due in the past"),
    "watches_no_kind": Bug(recurring_work, "_of_kinds", lambda _: (), "^no alert: selfplay"),
    "watches_no_schedule": Bug(recurring_work, "_of_schedules", lambda _: (), "^no alert: nightly"),
    "clears_no_alert": Bug(AlertBook, "_may_clear", lambda *_: False, "^alert not cleared"),
    "needs_nothing": Bug(FileQueries, "needed", needs_nothing, "^files lost"),
    "leaves_descent": Bug(pruning, "_OF_JOBS", tuple(set(pruning._OF_JOBS) - {"job_descent"}), "job_descent still has"),
    # Beside a user who fills the disks:
    "holds_nobody": Bug(holds, "choose", lambda *_, **__: {}, "^stopped for space"),
    "deletes_unfetched": Bug(fleet_plan.JobResultTrees, "may_go", True, "^unfetched result deleted"),
    # After some months:
    "trims_only_jobs": Bug(keeping, "surplus", trims_only_jobs, "^growth"),
    "keeps_all_folders": Bug(node_plan, "recent_folders", lambda folders, *_, **__: folders, "^growth: inodes"),
    "leaves_rows": Bug(pruning, "_OF_JOBS", tuple(set(pruning._OF_JOBS) - {"history"}), "^growth: database"),
    "remembers_all_roots": Bug(FileHolders, "take_changes", remembers_all_roots, "^growth: memory of FileHolders"),
}
