"""Job numbers in responses, in lookups and in the jobs that workers get."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

from coordination.leader.term.rounds import for_worker
from coordination.queue import commands as c
from tests.unit.p2p.api.team import Team, team  # noqa: F401

TRUE = {"command": ["true"]}


async def test_submission_returns_the_number_also_when_it_is_repeated(team: Team) -> None:
    bodies = [TRUE | {"unique_key": "u"}, TRUE | {"array": "3,5,9"}, TRUE]
    for _ in range(2):
        got = [await team.do("ann", "POST", "/jobs", body, Idempotency_Key=f"k{n}") for n, body in enumerate(bodies)]
        assert [job["number"] for job in got] == [1, 2, 6]
        team.nodes.queue.state.recent_numbers.clear()  # as after a restart
    assert (await team.do("ann", "POST", "/jobs", bodies[0]))["number"] == 1


async def test_every_number_of_an_array_leads_to_its_record(team: Team) -> None:
    job, array = await team.submit("ann"), await team.submit("ann", array="3,5,9%1")  # only member 3 has a row
    for number, id in enumerate([job, array, f"{array}.3", f"{array}.5", f"{array}.9"], 1):
        [found] = (await team.do("vic", "GET", f"/job_ids?number={number}"))["ids"]
        record = await team.job(id)
        assert (found["id"], found["number"], record["number"]) == (id, number, number)
        assert "." not in id or record["array"]["number"] == 2
    for query in ("number=0", "number=6", "number=1&user=bob", "number=1&prefix=z"):
        assert (await team.do("vic", "GET", f"/job_ids?{query}"))["ids"] == []
    assert [row["number"] for row in (await team.do("vic", "GET", "/job_list"))["jobs"]] == [2, 1]


async def test_worker_gets_the_numbers_of_the_job_and_its_array(team: Team) -> None:
    await team.submit("ann")
    await team.submit("ann", array="3,5")
    claim = c.Claim(team.nodes.a.clock.now_ms(), "w", (c.Pick(1, None), c.Pick(4, None)))
    plain, member = (for_worker(job, ()) for job in await team.nodes.a.dispatcher.propose(claim))
    assert (plain["number"], plain["array"]) == (1, None)
    assert (member["number"], member["array"]["number"], member["array"]["index"]) == (4, 2, 5)
