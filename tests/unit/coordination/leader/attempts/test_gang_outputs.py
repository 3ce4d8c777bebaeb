"""A gang fails only for a declared output that none of its ranks has written."""

from coordination.job_warnings import OUTPUT_ABSENT
from coordination.leader.attempts.gang_outputs import GangOutputs
from coordination.queue.commands import AttemptDone


def reports(*absent_by_rank):
    outputs, judged = GangOutputs(), []
    for rank, absent in enumerate(absent_by_rank):
        warning = OUTPUT_ABSENT(str(absent), absent=absent, rank=rank, nodes=len(absent_by_rank))
        done = AttemptDone("a", 1, f"n{rank}", True, None, None, 0, True, 1, "exit")
        done = done._replace(error=warning["message"], details={"warnings": [warning]}) if absent else done
        judged.append(outputs.judged(done))
    return judged


def test_output_that_no_rank_has_written_fails_the_last_report_without_a_retry():
    first, last = reports(["model", "shard"], ["model"])
    assert (first.ok, last.ok, last.retryable) == (True, False, False)
    assert last.error.endswith("it did not write a declared output: 'model'")


def test_any_rank_may_write_an_output():
    assert all(done.ok for absent in ([["model"], []], [["a"], ["b"]]) for done in reports(*absent))


def test_other_ranks_get_no_warning():
    assert reports([], ["model"])[1].error is None
