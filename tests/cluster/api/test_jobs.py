"""Submitting, reading and changing jobs through ``/jobs``. See test_one_node for jobs that actually run."""

from __future__ import annotations

import time
from typing import Any

from tests.support.nodes import NodeProcess

NO_JOB = "1m0000000000000000000"


def sh(script: str, **more: Any) -> dict[str, Any]:
    return {"command": ["sh", "-c", script], **more}


def key(value: str) -> dict[str, str]:
    return {"Idempotency-Key": value}


# -- submitting --------------------------------------------------------------------------------------------------------


def test_submit_returns_201_with_id_location_and_idempotency_key(idle_node: NodeProcess) -> None:
    status, headers, told = idle_node.exchange("POST", "/jobs", sh("true", priority=7, group="g1"))
    assert (status, set(told)) == (201, {"id", "number", "created"})
    assert told["created"] is True
    assert headers["location"] == f"/jobs/{told['id']}"
    assert len(headers["idempotency-key"]) >= 16
    assert int(headers["x-p2p-index"]) > 0
    record = idle_node.job(told["id"])
    assert (record["state"], record["priority"], record["group"], record["kind"]) == ("pending", 7, "g1", "command")
    assert (record["attempt"], record["worker"], record["max_attempts"]) == (0, None, 3)
    assert abs(record["created_at"] - time.time()) < 3_600


def test_a_batch_gets_its_ids_in_order(idle_node: NodeProcess) -> None:
    status, _, told = idle_node.exchange("POST", "/jobs", {"jobs": [sh("true", priority=n) for n in range(5)]})
    assert (status, told["created"]) == (201, [True] * 5)
    assert [idle_node.job(job)["priority"] for job in told["ids"]] == [0, 1, 2, 3, 4]


def test_large_batch_is_atomic(idle_node: NodeProcess) -> None:
    """A batch larger than 64 KiB is parsed one job at a time."""
    before = idle_node.request("GET", "/work_queue_status")[1]["pending"]
    jobs = [sh("true", env={"LONG": "x" * 2_000}) for _ in range(50)]
    status, told = idle_node.request("POST", "/jobs", {"jobs": [*jobs, sh("true", priority=101)]})
    assert (status, told["field"]) == (422, "jobs[50].priority")
    assert idle_node.request("GET", "/work_queue_status")[1]["pending"] == before
    status, told = idle_node.request("POST", "/jobs", {"jobs": jobs})
    assert (status, len(set(told["ids"]))) == (201, 50)
    assert idle_node.request("GET", "/work_queue_status")[1]["pending"] == before + 50


def test_same_key_and_body_return_the_first_response_with_200(idle_node: NodeProcess) -> None:
    for body, name in ((sh("true"), "id"), ({"jobs": [sh("true"), sh("false")]}, "ids")):
        status, headers, first = idle_node.exchange("POST", "/jobs", body, headers=key(f"again-{name}"))
        assert (status, headers["idempotency-key"]) == (201, f"again-{name}")
        for _ in range(3):
            status, _, again = idle_node.exchange("POST", "/jobs", body, headers=key(f"again-{name}"))
            assert (status, again[name]) == (200, first[name])
            assert not any(again["created"]) if name == "ids" else again["created"] is False


def test_key_generated_by_the_node_is_idempotent_too(idle_node: NodeProcess) -> None:
    _, headers, first = idle_node.exchange("POST", "/jobs", sh("true"))
    status, told = idle_node.request("POST", "/jobs", sh("true"), headers=key(headers["idempotency-key"]))
    assert (status, told["id"]) == (200, first["id"])
    assert idle_node.request("POST", "/jobs", sh("true"))[1]["id"] != first["id"]


def test_same_key_with_another_body_is_rejected_and_adds_nothing(idle_node: NodeProcess) -> None:
    assert idle_node.request("POST", "/jobs", sh("true"), headers=key("two-faced"))[0] == 201
    before = idle_node.request("GET", "/work_queue_status")[1]["totals"]
    status, headers, told = idle_node.exchange("POST", "/jobs", sh("false"), headers=key("two-faced"))
    assert (status, told["field"]) == (422, "Idempotency-Key")
    assert headers["content-type"] == "application/problem+json"
    assert idle_node.request("GET", "/work_queue_status")[1]["totals"] == before


def test_key_repeats_a_submission_after_the_checkout_has_changed(idle_node: NodeProcess) -> None:
    """Clients add `git` automatically, so the user's command is still the same."""
    states = [{"git": {"commit": "a" * 40, "branch": 'x"}', "dirty": False}}, {"git": {"dirty": True}}, {}]
    told = [idle_node.request("POST", "/jobs", sh("true", **state), headers=key("moved-on")) for state in states]
    assert [(status, body.get("id")) for status, body in told] == [(code, told[0][1]["id"]) for code in (201, 200, 200)]


def test_key_cannot_be_reused_for_another_job(idle_node: NodeProcess) -> None:
    first, second = idle_node.submit(**sh("true")), idle_node.submit(**sh("true"))
    for _ in range(2):
        assert idle_node.request("POST", f"/jobs/{first}/cancel", {}, headers=key("cancel-it"))[0] == 200
    status, told = idle_node.request("POST", f"/jobs/{second}/cancel", {}, headers=key("cancel-it"))
    assert (status, told["field"]) == (422, "Idempotency-Key")
    assert idle_node.job(second)["state"] == "pending"


def test_a_unique_key_has_one_unfinished_job(idle_node: NodeProcess) -> None:
    status, told = idle_node.request("POST", "/jobs", sh("true", unique_key="only"))
    assert status == 201
    assert idle_node.request("POST", "/jobs", sh("false", unique_key="only")) == (
        200,
        {"id": told["id"], "number": told["number"], "created": False},
    )
    status, batch = idle_node.request("POST", "/jobs", {"jobs": [sh("true"), sh("true", unique_key="only")]})
    assert (status, batch["created"], batch["ids"][1]) == (201, [True, False], told["id"])
    idle_node.request("POST", f"/jobs/{told['id']}/cancel", {})
    status, after = idle_node.request("POST", "/jobs", sh("true", unique_key="only"))
    assert status == 201 and after["id"] != told["id"]
    status, refused = idle_node.request("POST", f"/jobs/{told['id']}/retry", {})
    assert (status, refused["field"]) == (409, "unique_key")


# -- reading -----------------------------------------------------------------------------------------------------------


def test_cursor_pagination_lists_every_job_once_during_submissions(idle_node: NodeProcess) -> None:
    made: list[str] = []
    for n in range(3):
        jobs = [sh("true", group=f"page{n}") for _ in range(20)]
        made += idle_node.request("POST", "/jobs", {"jobs": jobs})[1]["ids"]
    for query, wanted in (
        ("", None),
        ("group=page1&", made[20:40]),
        ("state=pending&group=page2&", made[40:]),
        ("kind=command&group=page0&state=pending&", made[:20]),
        ("group=nobody&", []),
        ("state=completed&", []),
    ):
        seen: list[str] = []
        cursor: str | None = ""
        while cursor is not None:
            status, page = idle_node.request("GET", f"/jobs?{query}limit=7" + (f"&cursor={cursor}" if cursor else ""))
            assert status == 200 and len(page["jobs"]) <= 7
            seen += [job["id"] for job in page["jobs"]]
            cursor = page["cursor"]
            if query == "":
                idle_node.submit(**sh("true", group="late"))
        assert len(seen) == len(set(seen))
        if wanted is None:
            assert [job for job in seen if job in set(made)] == made[::-1]
        else:
            assert seen == wanted[::-1]
    idle_node.request("POST", "/work_queue/clear", {})


def test_a_listing_filters_by_kind_alias_and_state(idle_node: NodeProcess) -> None:
    gauntlet = idle_node.submit(kind="gauntlet")
    assert idle_node.job(gauntlet)["kind"] == "evaluation"
    for query in ("kind=gauntlet", "kind=evaluation", "kind=evaluation&state=pending"):
        assert [job["id"] for job in idle_node.request("GET", f"/jobs?{query}")[1]["jobs"]] == [gauntlet]
    assert idle_node.request("GET", "/jobs?kind=evaluation&state=failed")[1]["jobs"] == []
    idle_node.request("POST", f"/jobs/{gauntlet}/cancel", {})


def test_pending_reason_reports_that_no_worker_has_claimed(idle_node: NodeProcess) -> None:
    assert idle_node.job(idle_node.submit(**sh("true")))["why_pending"] == "no worker has asked for work yet"


# -- changing ----------------------------------------------------------------------------------------------------------


def test_allowed_actions_depend_on_the_job_state(idle_node: NodeProcess) -> None:
    job = idle_node.submit(**sh("true"))

    def ask(verb: str) -> tuple[int, Any]:
        return idle_node.request("POST", f"/jobs/{job}/{verb}", {"reason": "a whim"} if verb != "retry" else {})

    for verb in ("release", "retry"):
        status, told = ask(verb)
        assert (status, told["field"]) == (409, "state")
        assert "is pending" in told["detail"]
    status, told = ask("cancel")
    assert (status, told["id"], told["state"], told["reason"]) == (200, job, "cancelled", "a whim")
    for verb in ("cancel", "release"):
        assert ask(verb)[0] == 409
    status, told = ask("retry")
    assert (status, told["state"], told["failed_attempts"]) == (200, "pending", 0)
    assert ask("retry")[0] == 409
    assert [step["state"] for step in idle_node.job(job)["history"]] == ["pending", "cancelled", "pending"]
    for verb in ("cancel", "release", "retry"):
        assert idle_node.request("POST", f"/jobs/{NO_JOB}/{verb}", {})[0] == 404
