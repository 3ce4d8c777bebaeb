"""The leader's calls with a worker's credential: the table of `tests.support.worker_scope`, and what a lie can do."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter

from __future__ import annotations

import json
import time
from typing import Any

import pytest

from coordination.jobs.lane import url_tag
from coordination.leader.files.lost import Absence
from coordination.leader.untrusted.calls import NOT_DEPOSITED
from coordination.queue import commands as c
from coordination.queue.tables.snapshots import Snapshot
from p2p.worker import dispatcher_client
from tests.support import worker_scope as scope
from tests.support.route_policies import harmless_request
from tests.support.worker_scope import ATTEMPT, CALLS, CLOSED, NODE, Subject, offer, room, tree
from tests.unit.p2p.api.boxes import TOKEN
from tests.unit.p2p.api.rented import CREDENTIAL, Rented, rented  # noqa: F401 - a fixture


def named(limit: str) -> list[str]:
    return [name for name, row in CALLS.items() if row.limit == limit]


def test_every_call_and_every_open_route_has_a_row() -> None:
    assert CALLS.keys() == {*dispatcher_client.CALLS, "claim", "room"}
    assert scope.OPEN_ROUTES.keys() == scope.DECLARED_OPEN


async def test_every_other_route_is_refused(rented: Rented) -> None:
    for route in scope.CLOSED_ROUTES:
        method, path, headers = harmless_request(route)
        refused = await rented.nodes.a.ask(method, path, headers=headers | {"Authorization": f"Bearer {CREDENTIAL}"})
        assert (refused.status, "is an untrusted node" in refused.detail) == (403, True), route
    # tests/cluster/access/test_roles.py sends the same requests with the cluster token.


async def has_effect(rented: Rented, name: str, subject: Subject, token: str = CREDENTIAL) -> bool:
    def state() -> tuple[str, int]:
        naming = [command for command in rented.nodes.queue.commands if subject.job in repr(command)]
        return repr(rented.leader.leases.by_job.get(subject.job)), len(naming)

    before, row = state(), CALLS[name]
    response = await rented.call(name, row.body(subject), token)
    assert response.status in (200, 403, 409), (name, response.body)
    return state() != before or (row.reveals is not None and (row.reveals or subject.root) in repr(response.body))


async def test_call_acts_only_on_the_callers_own_attempt(rented: Rented) -> None:
    own, other = rented.own, rented.other
    await rented.leader.grants.note_deposit("rented", own.result, "b")
    rented.leader.files.missing = dict.fromkeys((own.root, other.root), Absence("away"))
    for name in sorted(named(ATTEMPT), key=lambda name: name == "finish"):
        assert not await has_effect(rented, name, other), name
        assert not await has_effect(rented, name, other._replace(node="rented")), name
        assert await has_effect(rented, name, own), name
        assert await has_effect(rented, name, other, TOKEN), name


async def test_call_cannot_name_another_node_and_the_rest_are_closed(rented: Rented) -> None:
    rented.leader.rounds.planner.gangs.routes.measurable.clear()  # so that `probes` does not wait
    for name in sorted(named(NODE) + named(CLOSED), key=lambda name: name in ("claim", "room")):
        row = CALLS[name]
        assert (await rented.call(name, row.body(rented.other))).status == 403, name
        assert (await rented.call(name, row.body(rented.own))).status == (row.status if row.limit == NODE else 403), (
            name
        )
        assert (await rented.call(name, row.body(rented.other), TOKEN)).status == row.status, name
    assert (await rented.call("claim", {**room("rented"), "worker": "theirs", "wait_seconds": 0})).status == 403


async def test_files_and_secrets_end_with_the_attempt_but_its_late_logs_are_kept(rented: Rented) -> None:
    await rented.admin("POST", f"/jobs/{rented.own.job}/cancel", {})
    await rented.nodes.elect(rented.nodes.a)  # a new leader knows only the queue
    await rented.leader.grants.note_deposit("rented", rented.own.result, "b")
    effects = {name: await has_effect(rented, name, rented.own) for name in ("secrets", "needed_files", "logs")}
    assert effects == {"secrets": False, "needed_files": False, "logs": True}


async def test_secret_that_is_withdrawn_after_the_claim_is_not_delivered(rented: Rented) -> None:
    await rented.admin("POST", "/secret-releases?shared=1", {"pool": "far", "withdraw": True})
    refused = await rented.call("secrets", CALLS["secrets"].body(rented.own))
    assert refused.status == 409 and "KEY is not released" in str(refused.body)


async def test_root_that_was_not_deposited_is_not_recorded(rented: Rented) -> None:
    own, theirs = rented.own, rented.other.root
    entries, wanted = len(rented.nodes.queue.commands), {"not_deposited": {theirs: [own.job, 1]}}
    for name in ("snapshots", "logs", "edition"):
        assert (await rented.call(name, CALLS[name].body(own._replace(result=theirs)))).body == wanted
    assert (await rented.finish(own, outputs=tree(theirs).packed())).body == wanted
    assert len(rented.nodes.queue.commands) == entries
    assert NOT_DEPOSITED in (await rented.admin("GET", f"/jobs/{own.job}"))["warning_details"]

    saved = json.dumps({"name": "last", **tree(theirs)._asdict()}).encode()
    assert (await rented.call("keep", {"worker": "rented", "saved": [[own.job, 1, 5, b"7", saved]]})).status == 422
    await rented.finish(own, ok=False, saved=saved)
    assert (await rented.admin("GET", f"/jobs/{own.job}"))["checkpoints"] == []


async def test_last_save_of_a_cancelled_attempt_needs_a_deposit_too(rented: Rented) -> None:
    own, theirs = rented.own, rented.other.root
    await rented.admin("POST", f"/jobs/{own.job}/cancel", {})
    offer = CALLS["publish"].body(own) | {"saves": [[b"out/1", theirs, 1, 1, "", time.time_ns() // 1_000, ""]]}
    assert (await rented.call("publish", offer)).body == {"not_deposited": {theirs: [own.job, 1]}}


async def test_member_of_a_gang_offers_only_its_own_part_of_a_snapshot(rented: Rented) -> None:
    for side in (rented.own, rented.other):
        await rented.finish(side)
    gang = (await rented.admin("POST", "/jobs", {"command": ["true"], "nodes": 2}))["id"]
    seq, members = rented.nodes.queue.reader.job(gang)["number"], (c.Place("theirs", None), c.Place("rented", None))
    await rented.leader.propose(c.ClaimGang(rented.leader.now_ms(), seq, members))
    await rented.leader.grants.note_deposit("rented", root := "e" * 64, "b")

    async def snapshot_after(rank: int, nodes: int, token: str = CREDENTIAL) -> Any:
        await rented.call("snapshots", {"offers": [offer(gang, root, rank, nodes)], "copying": [False]}, token)
        return (await rented.admin("GET", f"/jobs/{gang}"))["snapshot"]

    assert [await snapshot_after(*place) for place in ((0, 1), (0, 2), (1, 2))] == [None] * 3
    assert await snapshot_after(0, 2, TOKEN)


async def test_malformed_reports_do_not_reach_the_journal(rented: Rented) -> None:
    own, entries = rented.own, len(rented.nodes.queue.commands)
    deep = b"[" * 5_000 + b"]" * 5_000
    for fields in (
        *({"result": result} for result in (b"{", b"NaN", b"1e999", deep, "1".encode("utf-16"), "text", 7)),
        *({"exit_code": code} for code in ("1", 1 << 63, 1.5, [1])),
        *({"cause": cause} for cause in ("exit is not retried", None, b"exit")),
        {"error": 7}, {"ok": "yes"}, {"checkpoint": b"{"}, {"started_ms": 1 << 52}, {"attempt": "1"},
        {"gpu_memory_mb": "8"}, {"outputs": deep}, {"outputs": b"{}"},
    ):  # fmt: skip
        response = await rented.finish(own, **fields)
        assert response.status == 422 or response.body["answers"][0][0] == 422, fields
    huge = Snapshot(tree(own.result), saved_after_ms=1 << 70).packed()
    for name, body in (
        ("keep", {"worker": "rented", "saved": [[own.job, 1, 5, b"{"]]}),
        ("keep", {"worker": "rented", "saved": [[own.job, 1, [5]]]}),
        ("heartbeat", {"worker": "rented", "first": False, "beats": [[own.job, 1, 1.0, 1, 1, True, None, {}]]}),
        ("heartbeat", {"worker": "rented", "first": False, "beats": [[own.job, 1, "1", 1, 1, True, None, 5]]}),
        ("snapshots", {"offers": [[own.job, 1, 0, 1, False, [[1, huge, 0, 0, None]]]], "copying": [False]}),
        ("logs", {"worker": "rented", "root": "", "items": [[own.job, 1, 0, 1, 1 << 52, True]]}),
        ("leave", {"worker": "rented", "seconds": float("nan")}),
    ):
        assert (await rented.call(name, body)).status == 422, (name, body)
    assert len(rented.nodes.queue.commands) == entries

    beat = [own.job, 1, 1.0, 1, 1, True, b"{", 5]
    assert (await rented.call("heartbeat", {"worker": "rented", "first": False, "beats": [beat]})).body["stale"] == []
    assert (await rented.admin("GET", f"/jobs/{own.job}"))["progress"] is None
    assert (await rented.finish(own, metrics=b'{"loss":["a"]}')).body == {"answers": [None]}
    assert rented.nodes.queue.commands[-1].items[0].metrics is None


async def test_pool_and_labels_come_from_the_record_and_a_bad_offer_stops_no_round(rented: Rented) -> None:
    await rented.call("room", {**room("rented", labels={"site": "vault", "pool": "own"}), "host": "169.254.0.1"})
    capacity = rented.leader.rounds.capacities["rented"]
    assert (capacity.pool, capacity.total.labels, capacity.host) == ("far", {"site": "far", "pool": "far"}, "")
    for field, value in (
        ("cpus", float("inf")),
        ("memory_mb", "1"),
        ("gpus", [{"uuid": "a", "compute_capability": "", "links": []}]),
    ):
        body = room("rented")
        body["room"][1][field] = value
        assert (await rented.call("room", body)).status == 422, field


async def test_node_is_no_holder_and_its_lack_of_space_deletes_nothing(rented: Rented) -> None:
    report = ["rented", "life", 1, [rented.other.root], [], True, False]
    await rented.call("files", {"report": report, "free_bytes": 0, "lacking_bytes": 1 << 40})
    files = rented.leader.files
    assert (files.ever_had(rented.other.root), files.space) == (set(), {})
    assert not files.is_on("rented", rented.other.root)


async def test_cache_is_offered_only_from_trusted_nodes_and_only_for_its_own_job(rented: Rented) -> None:
    async def report(node: str, key: str, url: str, token: str) -> None:
        await rented.call("cache", {"report": [node, False, [[key, [url_tag(url)], key, key * 64, b""]], []]}, token)

    async def turn(node: str, key: str, token: str) -> tuple[list[str], str]:
        body = (await rented.call("cache_turn", {"request": [node, key, "wants", []]}, token)).body
        return [root for _, root, *_ in body["offers"]], body["maker"]

    await rented.finish(rented.own)
    await rented.start("rented", inputs={"data": (url := "https://example.org/data")})
    for node, token in (("rented", CREDENTIAL), ("theirs", TOKEN)):
        await rented.call("cache", {"report": [node, True, [], []]}, token)
    await report("rented", "a", url, CREDENTIAL)
    assert await turn("rented", "a", CREDENTIAL) == ([], "")
    assert await turn("theirs", "a", TOKEN) == ([], "theirs")

    await report("theirs", "b", url, TOKEN)
    await report("theirs", "c", "https://example.org/other", TOKEN)
    assert [(await turn("rented", key, CREDENTIAL))[0] for key in "bc"] == [["b" * 64], []]
    assert await rented.leader.grants.readable("rented") & {"b" * 64, "c" * 64} == {"b" * 64}


async def test_image_that_the_node_has_pulled_is_not_pinned(rented: Rented) -> None:
    await rented.finish(rented.own)
    own, other = await rented.start("rented", image="train:2"), "sha256:" + "2" * 64
    body = {"job": own.job, "attempt": 1, "pulled": [other, other, "rented"], "replaces": True}
    assert (await rented.call("image", body)).body == {"pin": None}
    submitted = await rented.admin("POST", "/jobs", {"command": ["true"], "image": "train:2"})
    assert any("untrusted nodes do not record" in warning for warning in submitted["warnings"])


async def test_trusted_only_step_does_not_reuse_the_result_of_an_untrusted_node(rented: Rented) -> None:
    await rented.finish(rented.own)
    await rented.finish(step := await rented.start("rented", cache=True))
    again = {"command": ["true"], "working_dir": step.root, "cache": True}
    assert (await rented.admin("POST", "/jobs", again))["id"] == step.job
    assert (await rented.admin("POST", "/jobs", {**again, "trusted_only": True}))["id"] != step.job


@pytest.mark.parametrize(
    ("warning", "code"),
    [
        ({"code": "inputs", "fields": {"paths": ["a"]}, "message": "why"}, "inputs"),
        ({"code": "inputs", "fields": {"paths": [b"a"]}, "message": "why"}, "other"),
        ({"code": "inputs", "fields": {"paths": ["a" * 70_000]}, "message": "why"}, "other"),
        ({"code": ["inputs"], "fields": {}, "message": "why"}, "other"),
        ({"code": "inputs", "fields": {}}, "other"),
        (7, "other"),
    ],
)
async def test_result_with_invalid_details_is_recorded_from_its_text(rented: Rented, warning: Any, code: str) -> None:
    row = [rented.own.job, 1, "rented", True, None, "why", 0, True, 5, "exit"]
    assert (await rented.call("finish", {"items": [row], "details": [{"warnings": [warning]}]})).status == 200
    record = await rented.admin("GET", f"/jobs/{rented.own.job}")
    assert [(details["code"], details["message"]) for details in record["warning_details"]] == [(code, "why")]


async def test_valid_bar_is_shown_until_the_job_reports_progress(rented: Rented) -> None:
    job, entries = rented.own.job, len(rented.nodes.queue.commands)

    async def shown_after(share: float) -> Any:
        await rented.call("metrics", {"items": [[job, 1, None, []]], "bars": [[share, "step 1 of 2", None]]})
        return (await rented.admin("GET", f"/jobs/{job}"))["how_far"]

    assert await shown_after(7.0) is None
    assert await shown_after(0.5) == {"share": 0.5, "says": "step 1 of 2", "seconds_left": None}
    assert len(rented.nodes.queue.commands) == entries
    rented.leader.leases.by_job[job].bar_at -= 600_000
    assert (await rented.admin("GET", f"/jobs/{job}"))["how_far"] is None
    rented.leader.leases.by_job[job].progress = b"0.1"
    assert (await shown_after(0.5))["says"] == "10%"
