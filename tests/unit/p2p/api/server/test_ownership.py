"""A member changes only their own jobs, named files and schedules, also through a node that forwards the request."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

import json
from unittest.mock import AsyncMock

import pytest

from coordination.leader.auto_submit.schedules import Scheduler
from coordination.queue import commands as c
from p2p.access.users import Users
from p2p.api.routes.files import names as files
from p2p.api.routes.files import version_changes
from p2p.api.server.bodies import SMALL_BYTES
from tests.unit.p2p.api.team import Team, team  # noqa: F401

TRUE = {"command": ["true"]}
NIGHTLY = {"name": "nightly", "cron": "@daily", "job": TRUE}


def fail_all(team: Team) -> None:
    """Runs every pending job, and lets it fail."""
    queue = team.nodes.queue
    jobs = queue.reader.jobs(filters={"state": "pending"}, limit=100, before=None)[0]
    queue.commit(c.encode(c.Claim(queue.state.now_ms, "w", tuple(c.Pick(job["number"], None) for job in jobs))))
    ends = (c.AttemptDone(job["id"], 1, "w", False, None, "no", 1, False, 1, "exit") for job in jobs)
    queue.commit(c.encode(c.Finish(queue.state.now_ms, tuple(ends))))


async def test_token_determines_the_user_of_jobs_batches_and_arrays(team: Team) -> None:
    batch = {"jobs": [TRUE, TRUE | {"name": "alike"}, TRUE | {"user": "ann"}, TRUE | {"array": "0-1"}]}
    large = {"jobs": [TRUE, {"command": ["x" * SMALL_BYTES]}]}
    ids = [(await team.do("ann", "POST", "/jobs", TRUE, P2P_User="bob"))["id"]]
    for body in (batch, large):
        ids += (await team.do("ann", "POST", "/jobs", body, P2P_User="bob"))["ids"]
    assert {(await team.job(id))["user"] for id in (*ids, f"{ids[4]}.1")} == {"ann"}


async def test_only_the_cluster_token_chooses_the_user(team: Team) -> None:
    as_bob = TRUE | {"user": "bob"}
    # The leader copies a job from the previous request if the bodies are alike.
    first = await team.do("cluster", "POST", "/jobs", as_bob, P2P_User="ann")
    assert (await team.job(first["id"]))["user"] == "bob"
    large = {"jobs": [{"command": ["x" * SMALL_BYTES]}, as_bob]}
    for who in ("ann", "ada"):
        for body, field in ((as_bob, "user"), ({"jobs": [TRUE, as_bob]}, "jobs[1].user"), (large, "jobs[1].user")):
            refused = await team.ask(who, "POST", "/jobs", body)
            assert (refused.status, refused.body["field"]) == (403, field)
    assert team.nodes.jobs() == [first["id"]]


async def test_caller_header_is_ignored_with_a_users_token(team: Team) -> None:
    claimed = {"X_P2P_Caller": "name=ada&role=ADMIN&via=cluster"}
    assert (await team.ask("ann", "GET", "/users", **claimed)).status == 403
    assert (await team.do("ann", "GET", "/whoami", **claimed))["user"] == "ann"


async def test_member_cannot_change_the_jobs_of_others(team: Team) -> None:
    job, array = await team.submit("ann"), await team.submit("ann", array="0-5000")
    for id in (job, array, f"{array}.0", f"{array}.5000"):
        for method, path, body in (
            *(("POST", f"/jobs/{id}/{verb}", {}) for verb in ("cancel", "release", "retry")),
            ("POST", "/retention/keep", {"ids": [id], "pinned": False}),
            ("POST", "/delete-job-files", {"ids": [id]}),
            ("POST", f"/jobs/{id}/stack", {}),
            ("GET", f"/jobs/{job}/entrance", None),
            ("GET", f"/enter/a/{id}/1/command", None),
            ("GET", f"/ports/a/{id}/1/8888/{'a' * 16}", None),
        ):
            refused = await team.ask("bob", method, path, body)
            assert refused.status == 403, (path, refused.body)
    assert "belongs to ann" in (await team.ask("bob", "POST", f"/jobs/{array}.5000/cancel")).detail
    assert (await team.ask("ann", "POST", f"/jobs/{job}/stack")).status == 409
    assert (await team.do("ann", "POST", f"/jobs/{job}/cancel"))["state"] == "cancelled"
    assert (await team.do("ada", "POST", f"/jobs/{job}/retry"))["state"] == "pending"
    assert (await team.ask("bob", "POST", "/jobs/unknown/cancel")).status == 404


async def test_job_without_a_user_is_for_admins(team: Team) -> None:
    refused = await team.ask("ann", "POST", f"/jobs/{await team.submit('cluster')}/cancel")
    assert (refused.status, "only an admin" in refused.detail) == (403, True)


async def test_bulk_operations_of_a_member_spare_other_users(team: Team) -> None:
    anns, bobs = await team.submit("ann"), await team.submit("bob")
    fail_all(team)
    for path in ("/work_queue/retry_failed", "/work_queue/clear"):
        assert (await team.ask("ann", "POST", path, {"user": "bob"})).status == 403
    assert await team.do("ann", "POST", "/work_queue/retry_failed") == {"retried": 1, "user": "ann"}
    assert await team.do("ada", "POST", "/work_queue/retry_failed") == {"retried": 1}
    assert await team.do("ann", "POST", "/work_queue/clear") == {"cleared": 1, "user": "ann"}
    assert [(await team.job(id))["state"] for id in (anns, bobs)] == ["cancelled", "pending"]


async def test_fetch_by_another_member_does_not_release_the_outputs(team: Team) -> None:
    anns, bobs = await team.submit("ann"), await team.submit("bob")
    fail_all(team)
    marked = await team.do("bob", "POST", "/retention/fetched", {"ids": [anns, bobs]})
    assert marked == {"ids": [bobs], "unknown": [], "of_others": [anns]}


async def test_idempotency_keys_are_per_user(team: Team) -> None:
    ids = [(await team.do(who, "POST", "/jobs", TRUE, Idempotency_Key="k"))["id"] for who in ("ann", "bob", "ann")]
    assert ids[0] == ids[2] != ids[1]
    for who, id in zip(("ann", "bob"), ids, strict=False):
        cancelled = await team.ask(who, "POST", f"/jobs/{id}/cancel", Idempotency_Key="c")
        assert (cancelled.body["state"], cancelled.headers["idempotency-key"]) == ("cancelled", "c")


async def test_unique_keys_are_per_user(team: Team) -> None:
    anns, bobs, shared = [await team.submit(who, unique_key="sweep") for who in ("ann", "bob", "cluster")]
    assert [(await team.job(id))["unique_key"] for id in (anns, bobs, shared)] == ["@ann/sweep", "@bob/sweep", "sweep"]
    assert await team.submit("ann", unique_key="sweep") == await team.submit("ann", unique_key="@ann/sweep") == anns
    assert await team.submit("bob", unique_key="@ann/sweep") not in (anns, bobs)
    refused = await team.ask("ann", "POST", "/jobs", TRUE | {"unique_key": "k" * 200})
    assert (refused.status, refused.detail) == (422, "must have at most 195 characters")


@pytest.mark.parametrize("query", ["", "?consistency=stale"])
async def test_environment_values_are_hidden_from_other_users(team: Team, query: str) -> None:
    env = {"env": {"DSN": "private"}}
    job, array = await team.submit("ann", **env), await team.submit("ann", array="0-1", **env)
    await team.do("ann", "POST", "/schedules", NIGHTLY | {"job": TRUE | env})
    for path in (f"/jobs/{job}", f"/jobs/{array}", "/jobs", "/job_list", "/schedules", "/schedules/nightly"):
        shown = {who: "private" in json.dumps(await team.do(who, "GET", path + query)) for who in team.tokens}
        assert shown == {"cluster": True, "ann": True, "ada": True, "bob": False, "vic": False}, path


async def test_no_read_of_a_viewer_shows_or_matches_an_environment_value(team: Team) -> None:
    job = {"command": ["psql", "pg://app:private@db"], "env": {"DSN": "private"}}
    batch = {"script": "#!/bin/sh\n", "environment": {"DSN": "private"}}
    ids = [await team.submit(who, **job) for who in ("ann", "cluster")]  # the second has no owner
    array = await team.submit("ann", array="0-5000", **job)
    await team.do("ann", "POST", "/schedules", NIGHTLY | {"job": job | {"slurm": batch}})
    of_jobs = [f"/jobs/{id}{part}" for id in (*ids, array, f"{array}.5000") for part in ("", "/spec", "/graph")]
    lists = ["/jobs?limit=3", "/job_list", "/schedules", "/schedules/nightly", f"/results?jobs={ids[0]}"]
    for path in (*of_jobs, *lists, f"/jobs/{ids[0]}/spec?unmasked=1"):
        shown = await team.ask("vic", "GET", path, P2P_User="ann")
        assert (shown.status, "private" in json.dumps(shown.body)) == (200, False), path
    assert (await team.do("vic", "GET", "/jobs?q=private"))["jobs"] == []


async def test_schedule_and_its_runs_belong_to_the_user(team: Team) -> None:
    await team.do("ann", "POST", "/schedules", NIGHTLY)
    for method, path, body in (
        ("POST", "/schedules", NIGHTLY),
        ("POST", "/schedules/nightly/pause", None),
        ("DELETE", "/schedules/nightly", None),
        ("POST", "/schedules", NIGHTLY | {"name": "other", "job": TRUE | {"user": "ann"}}),
    ):
        assert (await team.ask("bob", method, path, body)).status == 403, path
    for verb in ("pause", "resume"):
        due = (await team.do("ada", "POST", f"/schedules/nightly/{verb}"))["next_due_at"]
    dispatcher = team.nodes.a.dispatcher
    dispatcher.now_ms = lambda: int(due * 1000)
    assert await Scheduler(dispatcher).run_due() == 1
    assert (await team.job(team.nodes.jobs()[0]))["user"] == "ann"
    assert (await team.do("ada", "DELETE", "/users/ann"))["schedules"] == ["nightly"]


async def test_named_files_belong_to_whoever_stored_the_first_version(team: Team, monkeypatch) -> None:
    async def free_nothing(*_):
        return {}

    monkeypatch.setattr(files, "_check_there", AsyncMock())
    monkeypatch.setattr(version_changes, "free_trees", free_nothing)

    async def put(who: str, digit: str, name: str = "data") -> int:
        return (await team.ask(who, "POST", "/files", {"name": name, "root": digit * 64, "size": 1, "files": 1})).status

    async def owner() -> str:
        return (await team.do("vic", "GET", "/files/data"))["versions"][0]["user"]

    assert [await put("ann", "1"), await put("bob", "2"), await put("bob", "1"), await put("ada", "3")] == [
        200, 403, 403, 200,
    ]  # fmt: skip
    assert [(await team.ask("bob", "DELETE", f"/files/{name}")).status for name in ("data", "data@1")] == [403, 403]
    await team.do("ann", "DELETE", "/files/data@1")
    assert await owner() == "ann"
    await team.do("ann", "DELETE", "/files/data@2")
    assert (await put("cluster", "4"), await owner(), await put("ann", "5")) == (200, None, 403)
    assert await put("ann", "6", "loops/chess") == 403


async def test_new_name_with_the_prefix_of_another_user_is_rejected(team: Team, monkeypatch) -> None:
    monkeypatch.setattr(files, "_check_there", AsyncMock())

    async def create(who: str, name: str) -> set[int]:
        requests = {
            "/jobs": TRUE | {"publish": name},
            "/files": {"name": name, "root": "1" * 64, "size": 1, "files": 1},
            "/schedules": NIGHTLY | {"name": name},
        }
        return {(await team.ask(who, "POST", path, body)).status for path, body in requests.items()}

    assert await create("bob", "ann/words") == {403}
    for who, name in (("ann", "ann/words"), ("bob", "ann"), ("bob", "eve/words"), ("ada", "ann/gift")):
        assert await create(who, name) == {200, 201}, name
    await Users(team.nodes.a.context.access).add("eve", "member", None)
    assert (await create("bob", "eve/words"), await create("bob", "eve/more")) == ({200, 201}, {403})


async def test_schedule_above_the_quota_gets_a_warning(team: Team) -> None:
    team.nodes.a.dispatcher.placement.set_quotas(100, {"bob": {"gpus": 1}})
    body = NIGHTLY | {"job": TRUE | {"requires": {"gpus": 2}}}
    (warning,) = (await team.do("bob", "POST", "/schedules", body))["warnings"]
    assert "quota" in warning and "warnings" not in await team.do("bob", "POST", "/schedules", NIGHTLY)
