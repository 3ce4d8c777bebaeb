"""A healthy node keeps getting work when faulty jobs fail on it. A faulty node is cordoned, and later uncordoned."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from coordination.jobs.kinds import Kind
from coordination.leader.node_maintenance import AUTOMATIC, FIRST_PAUSE_MS, LACKING_MS
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.reads.tries import AttemptRun, Transition, TriedJob, WorkIdentity
from coordination.scheduling.blame import JOBS_OF_ONE, WELL_MS, FailureComparison, is_the_nodes_fault
from coordination.scheduling.fit import GpuOffer, Offer
from tests.unit.coordination.drive import T0
from tests.unit.coordination.leader.harness import LeaderWithWorkers

TYPO = b'{"command":["cat","/no/such/file"]}'


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LeaderWithWorkers]:
    """Six workers, with 30 jobs completed on n2, and more to come."""
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.add_workers("n1", "n2", "n3", "n4", "n5", "n6")
    await leader.run("n2", *(f"g{n}" for n in range(30)), ok=True)
    leader.healthy = "n2"
    yield leader
    leader.close()


async def later(leader: LeaderWithWorkers, ms: int) -> None:
    """Advance the clock, with all workers still claiming."""
    leader.clock.advance(ms)
    leader.add_workers("n1", "n2", "n3", "n4", "n5", "n6")
    leader.dispatcher.rounds.wake(everything=True)
    await leader.turn()


def cordoned(leader: LeaderWithWorkers) -> set[str]:
    return set(leader.dispatcher.maintenance.marks)


@pytest.mark.parametrize("together", [True, False])
async def test_jobs_with_a_typo_cordon_no_node(leader: LeaderWithWorkers, together: bool) -> None:
    jobs = [f"t{n}" for n in range(JOBS_OF_ONE + 5)]
    for some in [jobs] if together else [[job] for job in jobs]:
        leader.submit(*some, spec=TYPO, max_attempts=1)
    await leader.run("n1", *jobs, ok=False)
    assert cordoned(leader) == set()


async def test_array_with_a_typo_cordons_no_node(leader: LeaderWithWorkers) -> None:
    members = leader.submit_array("typo", JOBS_OF_ONE + 5, spec=TYPO, max_attempts=1)
    await leader.run("n1", *members, ok=False)
    assert cordoned(leader) == set()


async def test_partly_failing_array_counts_once(leader: LeaderWithWorkers) -> None:
    """The faulty members are consecutive, and a node on which one fails quickly is free for the next."""
    members = leader.submit_array("half", 20, spec=TYPO, max_attempts=1)
    await leader.run("n1", *members[10:], ok=False)
    await leader.run("n2", *members[:10], ok=True)
    assert cordoned(leader) == set()


async def test_jobs_that_also_failed_elsewhere_do_not_count_against_a_node(
    leader: LeaderWithWorkers,
) -> None:
    """Retries avoid the nodes where they failed, so they collect on an idle node."""
    jobs = [f"b{n}" for n in range(6)]
    for n, job in enumerate(jobs):
        await leader.run(f"n{n % 4 + 3}", job, ok=False)
    await leader.run("n1", *jobs, ok=False)
    assert cordoned(leader) == set()


async def test_missing_dependency_of_a_node_is_reported_until_a_job_succeeds_there(leader: LeaderWithWorkers) -> None:
    members = leader.submit_array("torch", 8, spec=b'{"command":["./train"]}')
    await leader.run("n1", *members, ok=False, cause="exit: ModuleNotFoundError: No module named 'torch'")
    assert not any(leader.dispatcher.maintenance.lacking.values()), "it may be missing everywhere"
    await leader.run("n2", *members, ok=True)
    await leader.turn(LACKING_MS)
    assert leader.dispatcher.maintenance.lacking == {"n1": "ModuleNotFoundError: No module named 'torch'"}
    leader.submit("well")
    await leader.run("n1", "well", ok=True)
    assert leader.dispatcher.maintenance.lacking == {}


async def test_array_missing_a_module_on_one_node_counts_once(leader: LeaderWithWorkers) -> None:
    """Other jobs may succeed on that node."""
    members = leader.submit_array("torch", JOBS_OF_ONE + 5, spec=b'{"command":["./train"]}')
    await leader.run("n1", *members, ok=False, cause="exit: ModuleNotFoundError: No module named 'torch'")
    await leader.run("n2", *members, ok=True)
    assert cordoned(leader) == set()


async def test_pinned_jobs_do_not_count_against_their_node(leader: LeaderWithWorkers) -> None:
    for n in range(6):
        leader.submit(f"p{n}", requires='{"cpus":1.0,"node":"n1"}')
    await leader.run("n1", *(f"p{n}" for n in range(6)), ok=False)
    assert cordoned(leader) == set()


async def test_jobs_that_fit_no_other_node_do_not_count_against_it(leader: LeaderWithWorkers) -> None:
    offer = Offer(node="n1", cpus=4, gpus=(GpuOffer(uuid="g", memory_mb=80_000, memory_free_mb=80_000),))
    leader.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8))
    for n in range(6):
        leader.submit(f"p{n}", requires='{"cpus":1.0,"gpus":1}')
    await leader.run("n1", *(f"p{n}" for n in range(6)), ok=False)
    assert cordoned(leader) == set()


async def test_similar_job_that_is_only_running_elsewhere_cordons_no_node(leader: LeaderWithWorkers) -> None:
    """Each size is too large for every node, but no two jobs share one, so it looks like a seed."""
    leader.dispatcher.kinds.by_name["train"] = Kind(command=["train"])
    for size in range(6):
        leader.submit(f"s{size}", kind="train", spec=b'{"command":["train","--size","%d"]}' % size, max_attempts=1)
    await leader.run("n1", "s1", "s2", "s3", "s4", "s5", ok=False)
    leader.give("s0", "n2")
    leader.apply(c.Begin(T0, "n2", (c.Began("s0", 1, T0),)))
    await later(leader, 2 * WELL_MS)
    assert cordoned(leader) == set()


async def test_sweep_over_several_folders_counts_once(leader: LeaderWithWorkers) -> None:
    for folder in "abcde":
        for size in (1, 999):
            spec = json.dumps({"command": ["train", str(size)], "cwd": f"/{folder}"})
            leader.submit(f"{folder}{size}", spec=spec.encode(), max_attempts=1)
    await leader.run("n1", *(f"{folder}999" for folder in "abcde"), ok=False)
    await leader.run("n2", *(f"{folder}1" for folder in "abcde"), ok=True)
    assert cordoned(leader) == set()


async def test_jobs_of_a_kind_that_differ_only_in_a_variable_count_once(leader: LeaderWithWorkers) -> None:
    leader.dispatcher.kinds.by_name["train"] = Kind(command=["train"])
    for size in range(6):
        spec = json.dumps({"command": ["train"], "env": {"SIZE": str(size)}})
        leader.submit(f"s{size}", kind="train", spec=spec.encode(), max_attempts=1)
    await leader.run("n1", "s1", "s2", "s3", "s4", "s5", ok=False)
    await leader.run("n2", "s0", ok=True)
    assert cordoned(leader) == set()


# -- detecting a faulty node -------------------------------------------------------------------------------------------


async def test_node_that_fails_many_members_of_one_array_is_cordoned(leader: LeaderWithWorkers) -> None:
    members = leader.submit_array("fine", 2 * JOBS_OF_ONE, spec=b'{"command":["./mine"]}', max_attempts=1)
    await leader.run("n1", *members[5 : 4 + JOBS_OF_ONE], ok=False)
    await leader.run("n2", *members[:5], ok=True)
    assert cordoned(leader) == set()
    await leader.run("n1", members[-1], ok=False)
    assert cordoned(leader) == {"n1"}


async def test_failing_parameter_sweep_is_counted_like_an_array(leader: LeaderWithWorkers) -> None:
    """The commands differ only in numbers, and one bad value does not implicate the node."""
    for n in range(JOBS_OF_ONE + 1):
        leader.submit(f"s{n}", spec=b'{"command":["train","--seed","%d"]}' % n, max_attempts=1)
    await leader.run("n1", *(f"s{n}" for n in range(1, JOBS_OF_ONE)), ok=False)
    await leader.run("n2", "s0", ok=True)
    assert cordoned(leader) == set()
    await leader.run("n1", f"s{JOBS_OF_ONE}", ok=False)
    assert cordoned(leader) == {"n1"}


async def test_failed_jobs_that_complete_elsewhere_count_against_the_node(leader: LeaderWithWorkers) -> None:
    """Each job runs a different command, so there is no earlier evidence."""
    jobs = ["mia", "ben", "lea", "tom", "eva"]
    for job in jobs:
        leader.submit(job, spec=b'{"command":["./%s"]}' % job.encode())
    await leader.run("n1", *jobs, ok=False)
    await leader.run("n2", *jobs[1:], ok=True)
    assert cordoned(leader) == set()
    await leader.run("n3", jobs[0], ok=True)
    assert cordoned(leader) == {"n1"}


async def test_failed_jobs_that_run_longer_elsewhere_count_against_the_node(leader: LeaderWithWorkers) -> None:
    """Training takes days to complete, but a faulty node can fail the whole queue in an hour."""
    jobs = ["mia", "ben", "lea", "tom", "eva"]
    for job in jobs:
        leader.submit(job, spec=b'{"command":["./%s"]}' % job.encode())
    await leader.run("n1", *jobs, ok=False)
    for job in jobs:
        leader.give(job, "n2")
        leader.apply(c.Begin(T0, "n2", (c.Began(job, 2, T0),)))
    await later(leader, WELL_MS - 1_000)
    assert cordoned(leader) == set()
    await later(leader, 2_000)
    assert cordoned(leader) == {"n1"}


@pytest.mark.parametrize(("kinds", "found"), [({"selfplay"}, True), (set[str](), False)])
def test_success_of_a_kind_with_its_own_command_is_evidence_for_other_seeds(kinds: set[str], found: bool) -> None:
    good, *bad = (WorkIdentity.of(f"j{n}", "selfplay", b'{"command":["play","%d"]}' % n) for n in range(6))
    steps = (Transition(T0, "failed", 1, "n1", "exit"),)
    tried = [TriedJob(f"j{n}", work, n, "boom", "{}", steps) for n, work in enumerate(bad)]
    comparison = FailureComparison("n1", tried, made_of_kinds=kinds, others_fail=False, now_ms=T0 + 3)
    evidence = comparison.evidence([AttemptRun("j9", "n2", good, T0 + 1, T0 + 1, T0 + 2)])
    assert is_the_nodes_fault(evidence, lambda need: True) is found


# -- automatic uncordoning ---------------------------------------------------------------------------------------------


async def test_automatic_cordon_expires(leader: LeaderWithWorkers) -> None:
    await leader.run("n1", *"abcde", ok=False)
    assert cordoned(leader) == {"n1"}
    await later(leader, FIRST_PAUSE_MS - 1_000)
    assert cordoned(leader) == {"n1"}
    await later(leader, 2_000)
    assert (cordoned(leader), leader.reported[-1]) == (set(), ("n1", ""))


async def test_automatic_cordon_does_not_outlast_a_corrected_clock(leader: LeaderWithWorkers) -> None:
    await leader.run("n1", *"abcde", ok=False)
    leader.clock.now -= 365 * 86_400_000
    await later(leader, 2_000)
    assert cordoned(leader) == set()


async def test_cordon_duration_doubles_until_a_job_succeeds(leader: LeaderWithWorkers) -> None:
    def pause() -> int:
        mark = leader.dispatcher.maintenance.marks["n1"]
        return mark.deadline_ms - mark.since_ms

    pauses = []
    for some in ("abcde", "fghij", "klmno"):
        leader.clock.advance(1)
        await leader.run("n1", *some, ok=False)
        pauses.append(pause())
        await later(leader, pause() + 1_000)
    assert [round(pause_ms / FIRST_PAUSE_MS) for pause_ms in pauses] == [1, 2, 4]
    await leader.run("n1", "well", ok=True)
    await leader.run("n1", *"pqrst", ok=False)
    assert round(pause() / FIRST_PAUSE_MS) == 1


async def test_new_leader_lifts_an_automatic_cordon_set_by_an_earlier_build(leader: LeaderWithWorkers) -> None:
    """That build set no deadline."""
    leader.apply(c.MarkNode(T0, "n1", True, False, 0, f"{AUTOMATIC}5 different jobs in a row failed on it"))
    leader.dispatcher.end_term()
    await leader.dispatcher.begin_term()
    assert cordoned(leader) == {"n1"}
    await later(leader, FIRST_PAUSE_MS + 1_000)
    assert cordoned(leader) == set()


async def test_an_operators_cordon_stays(leader: LeaderWithWorkers) -> None:
    await leader.run("n1", *"abcde", ok=False)
    await leader.dispatcher.maintenance.mark("n1", cordoned=True, reason="odd noises")
    await later(leader, 100 * FIRST_PAUSE_MS)
    assert leader.reason("n1") == "odd noises"


async def test_operators_drain_takes_over_an_automatic_cordon(leader: LeaderWithWorkers) -> None:
    await leader.run("n1", *"abcde", ok=False)
    await leader.dispatcher.maintenance.mark("n1", draining=True, reason="a new disk")
    await later(leader, 100 * FIRST_PAUSE_MS)
    assert leader.reason("n1") == "a new disk"
    await leader.dispatcher.maintenance.mark("n1", draining=False, reason="")
    assert cordoned(leader) == set()
