"""A healthy node on which bad jobs fail goes on getting work. A sick one is found out, and gets another chance."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from coordination.leader.node_maintenance import BY_ITSELF, FIRST_PAUSE_MS, LACKING_MS
from coordination.leader.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.reads.tries import CompletedJob, TriedJob
from coordination.scheduling.blame import JOBS_OF_ONE, WELL_MS, Elsewhere, is_the_nodes_fault
from coordination.scheduling.fit import GpuOffer, Offer
from tests.unit.coordination.drive import T0
from tests.unit.coordination.leader.harness import LeaderWithWorkers

TYPO = b'{"command":["cat","/no/such/file"]}'


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LeaderWithWorkers]:
    """Six workers; work goes well on the others."""
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.hire("n1", "n2", "n3", "n4", "n5", "n6")
    await leader.run("n2", *(f"g{n}" for n in range(30)), ok=True)
    yield leader
    leader.close()


async def later(leader: LeaderWithWorkers, ms: int) -> None:
    """All workers have asked for work meanwhile."""
    leader.clock.advance(ms)
    leader.hire("n1", "n2", "n3", "n4", "n5", "n6")
    leader.dispatcher.rounds.wake(everything=True)
    await leader.turn()


def cordoned(leader: LeaderWithWorkers) -> set[str]:
    return set(leader.dispatcher.maintenance.marks)


@pytest.mark.parametrize("together", [True, False])
async def test_a_typo_takes_no_node_away(leader: LeaderWithWorkers, together: bool) -> None:
    jobs = [f"t{n}" for n in range(JOBS_OF_ONE + 5)]
    for some in [jobs] if together else [[job] for job in jobs]:
        leader.submit(*some, spec=TYPO, max_attempts=1)
    await leader.run("n1", *jobs, ok=False)
    assert cordoned(leader) == set()


async def test_an_array_with_a_typo_takes_no_node_away(leader: LeaderWithWorkers) -> None:
    members = leader.submit_array("typo", JOBS_OF_ONE + 5, spec=TYPO, max_attempts=1)
    await leader.run("n1", *members, ok=False)
    assert cordoned(leader) == set()


async def test_an_array_of_which_some_are_bad_speaks_once(leader: LeaderWithWorkers) -> None:
    """They follow each other, and a node on which a job fails at once is free for the next."""
    members = leader.submit_array("half", 20, spec=TYPO, max_attempts=1)
    await leader.run("n2", *members[:10], ok=True)
    await leader.run("n1", *members[10:], ok=False)
    assert cordoned(leader) == set()


async def test_jobs_that_failed_on_others_too_gather_on_a_quiet_node_and_do_not_speak_against_it(
    leader: LeaderWithWorkers,
) -> None:
    """Retries keep away from where they failed."""
    jobs = [f"b{n}" for n in range(6)]
    for n, job in enumerate(jobs):
        await leader.run(f"n{n % 4 + 3}", job, ok=False)
    await leader.run("n1", *jobs, ok=False)
    assert cordoned(leader) == set()


async def test_what_jobs_lack_on_one_node_is_told_until_one_goes_well_there(leader: LeaderWithWorkers) -> None:
    members = leader.submit_array("torch", 8, spec=b'{"command":["./train"]}')
    await leader.run("n1", *members, ok=False, cause="exit: ModuleNotFoundError: No module named 'torch'")
    assert not any(leader.dispatcher.maintenance.lacking.values()), "it may be missing everywhere"
    await leader.run("n2", *members, ok=True)
    await leader.turn(LACKING_MS)
    assert leader.dispatcher.maintenance.lacking == {"n1": "ModuleNotFoundError: No module named 'torch'"}
    leader.submit("well")
    await leader.run("n1", "well", ok=True)
    assert leader.dispatcher.maintenance.lacking == {}


async def test_an_array_that_lacks_a_module_on_one_node_speaks_once(leader: LeaderWithWorkers) -> None:
    """Others may do well there."""
    members = leader.submit_array("torch", JOBS_OF_ONE + 5, spec=b'{"command":["./train"]}')
    await leader.run("n1", *members, ok=False, cause="exit: ModuleNotFoundError: No module named 'torch'")
    await leader.run("n2", *members, ok=True)
    assert cordoned(leader) == set()


async def test_what_is_pinned_to_a_node_speaks_against_nobody(leader: LeaderWithWorkers) -> None:
    for n in range(6):
        leader.submit(f"p{n}", requires='{"cpus":1.0,"node":"n1"}')
    await leader.run("n1", *(f"p{n}" for n in range(6)), ok=False)
    assert cordoned(leader) == set()


async def test_what_no_other_node_can_take_speaks_against_nobody(leader: LeaderWithWorkers) -> None:
    offer = Offer(node="n1", cpus=4, gpus=(GpuOffer(uuid="g", memory_mb=80_000, memory_free_mb=80_000),))
    leader.dispatcher.update_capacity(WorkerCapacity(offer, offer, 8))
    for n in range(6):
        leader.submit(f"p{n}", requires='{"cpus":1.0,"gpus":1}')
    await leader.run("n1", *(f"p{n}" for n in range(6)), ok=False)
    assert cordoned(leader) == set()


# -- a sick node is found --------------------------------------------------------------------------------------------


async def test_a_node_that_eats_one_large_array_is_found_out(leader: LeaderWithWorkers) -> None:
    members = leader.submit_array("fine", 2 * JOBS_OF_ONE, spec=b'{"command":["./mine"]}', max_attempts=1)
    await leader.run("n2", *members[:5], ok=True)
    await leader.run("n1", *members[5 : 4 + JOBS_OF_ONE], ok=False)
    assert cordoned(leader) == set()
    await leader.run("n1", members[-1], ok=False)
    assert cordoned(leader) == {"n1"}


async def test_a_node_that_eats_a_sweep_is_found_out_as_if_that_were_an_array(leader: LeaderWithWorkers) -> None:
    """Of commands that differ in figures only; one wrong figure is no reason yet."""
    for n in range(JOBS_OF_ONE + 1):
        leader.submit(f"s{n}", spec=b'{"command":["train","--seed","%d"]}' % n, max_attempts=1)
    await leader.run("n2", "s0", ok=True)
    await leader.run("n1", *(f"s{n}" for n in range(1, JOBS_OF_ONE)), ok=False)
    assert cordoned(leader) == set()
    await leader.run("n1", f"s{JOBS_OF_ONE}", ok=False)
    assert cordoned(leader) == {"n1"}


async def test_jobs_that_then_complete_elsewhere_speak_against_it(leader: LeaderWithWorkers) -> None:
    """Each of them runs something else, so nothing was known of it before."""
    jobs = ["mia", "ben", "lea", "tom", "eva"]
    for job in jobs:
        leader.submit(job, spec=b'{"command":["./%s"]}' % job.encode())
    await leader.run("n1", *jobs, ok=False)
    await leader.run("n2", *jobs[1:], ok=True)
    assert cordoned(leader) == set()
    await leader.run("n3", jobs[0], ok=True)
    assert cordoned(leader) == {"n1"}


async def test_jobs_that_then_run_elsewhere_for_longer_speak_against_it(leader: LeaderWithWorkers) -> None:
    """A training takes days, and a sick node eats all there is in an hour."""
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
def test_a_kind_that_says_what_is_run_goes_well_elsewhere_whatever_its_jobs_are(kinds: set[str], found: bool) -> None:
    tried = [TriedJob(f"j{n}", "selfplay", n, f'["play","{n}"]', "boom", "{}") for n in range(5)]
    elsewhere = Elsewhere("n1", [CompletedJob("j9", "n2", "selfplay", '["play","9"]')], kinds)
    assert is_the_nodes_fault("n1", tried, elsewhere, fits_another=lambda need: True, now_ms=T0) is found


# -- and gets another chance -----------------------------------------------------------------------------------------


async def test_a_node_that_was_cordoned_by_itself_gets_work_again_after_a_while(leader: LeaderWithWorkers) -> None:
    await leader.run("n1", *"abcde", ok=False)
    assert cordoned(leader) == {"n1"}
    await later(leader, FIRST_PAUSE_MS - 1_000)
    assert cordoned(leader) == {"n1"}
    await later(leader, 2_000)
    assert (cordoned(leader), leader.reported[-1]) == (set(), ("n1", ""))


async def test_the_next_time_it_is_for_longer_until_something_has_gone_well(leader: LeaderWithWorkers) -> None:
    def pause() -> int:
        mark = leader.dispatcher.maintenance.marks["n1"]
        return mark.deadline_ms - mark.since_ms

    pauses = []
    for some in ("abcde", "fghij", "klmno"):
        leader.clock.advance(1)
        await leader.run("n2", f"before-{some}", ok=True)
        await leader.run("n1", *some, ok=False)
        pauses.append(pause())
        await later(leader, pause() + 1_000)
    assert [round(one / FIRST_PAUSE_MS) for one in pauses] == [1, 2, 4]
    await leader.run("n1", "well", ok=True)
    await leader.run("n2", "before-pqrst", ok=True)
    await leader.run("n1", *"pqrst", ok=False)
    assert round(pause() / FIRST_PAUSE_MS) == 1


async def test_a_new_leader_ends_it_too_also_one_of_an_earlier_build(leader: LeaderWithWorkers) -> None:
    """That build set no time."""
    leader.apply(c.MarkNode(T0, "n1", True, False, 0, f"{BY_ITSELF}5 different jobs in a row failed on it"))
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


async def test_who_drains_it_takes_it_in_hand(leader: LeaderWithWorkers) -> None:
    await leader.run("n1", *"abcde", ok=False)
    await leader.dispatcher.maintenance.mark("n1", draining=True, reason="a new disk")
    await later(leader, 100 * FIRST_PAUSE_MS)
    assert leader.reason("n1") == "a new disk"
    await leader.dispatcher.maintenance.mark("n1", draining=False, reason="")
    assert cordoned(leader) == set()
