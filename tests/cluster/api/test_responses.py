"""Responses match the OpenAPI document, for every operation, with real jobs, GPUs, arrays and errors."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination.events import EVENTS, EventType
from tests.cluster.streams import streaming
from tests.support.described import Described
from tests.support.nodes import node_offering, wait_until
from tests.support.secured import secured_node

RESOURCES = {
    "cpus": 16,
    "memory_mb": 8000,
    "gpus": [{"model": "A100", "memory_mb": 40_000}, {"model": "A100", "memory_mb": 40_000}],
    "labels": {"zone": "eu"},
}
NOT_ASKED_HERE = {
    ("POST", "/admin/shutdown"): "it stops the node: test_api_status",
    ("GET", "/events"): "it is a stream: test_every_event_has_its_documented_fields",
    ("POST", "/admin/voters/add"): "it needs more than one node: test_monitoring",
    ("POST", "/admin/voters/remove"): "likewise",
    ("POST", "/admin/leadership/transfer"): "likewise",
    ("POST", "/admin/election/start"): "likewise",
    ("GET", "/invites"): "it needs a cluster with TLS: test_fleet_join",
    ("POST", "/invites"): "likewise",
    ("DELETE", "/invites/{node}"): "likewise",
    ("GET", "/join.py"): "likewise",
    ("GET", "/join.sh"): "likewise",
    ("GET", "/join"): "likewise",
    ("GET", "/join/release"): "likewise",
    ("POST", "/join"): "likewise",
    ("GET", "/join/pool/release"): "it needs a machine of a pool: test_pool_nodes",
    ("POST", "/join/pool"): "likewise",
    ("POST", "/join/pool/report"): "likewise",
    ("GET", "/whoami"): "it needs a cluster with a token: test_roles",
    ("GET", "/audit"): "likewise",
    ("GET", "/users"): "likewise",
    ("POST", "/users"): "likewise",
    ("POST", "/users/{name}/stop"): "likewise",
    ("POST", "/users/{name}"): "likewise",
    ("DELETE", "/users/{name}"): "likewise",
    ("POST", "/users/{name}/tokens"): "likewise",
    ("DELETE", "/users/{name}/tokens"): "likewise",
    ("DELETE", "/users/{name}/tokens/{id}"): "likewise",
}


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Described]:
    with node_offering(tmp_path_factory.mktemp("answers"), RESOURCES) as node:
        yield Described(node)


def sh(line: str, **more: Any) -> dict[str, Any]:
    return {"command": ["sh", "-c", line], **more}


def submitted(api: Described, **job: Any) -> str:
    return str(api.ask("POST", "/jobs", job, status=201)["id"])


def no_more_games(api: Described) -> None:
    """Stop the populator and clear its jobs, which would take every core from the tests that follow."""
    assert api.node.request("POST", "/daemons/queue_populator/stop")[0] == 200
    assert api.node.request("POST", "/work_queue/clear", {"include_running": True})[0] == 200


def over(api: Described, job: str, *states: str) -> None:
    wait_until(lambda: api.node.job(job)["state"] in states)


def test_services(api: Described) -> None:
    job = submitted(api, command=["true"], service=True, name="web", not_before="+1h")
    assert api.ask("GET", "/services/web")["ready"] is False
    api.ask("POST", f"/jobs/{job}/cancel")
    api.ask("GET", "/services/web", status=404)


def test_secrets(api: Described) -> None:
    assert api.ask("POST", "/secrets/KEY?user=ann", {"value": "a value"})["user"] == "ann"
    assert [secret["name"] for secret in api.ask("GET", "/secrets")["secrets"]] == ["KEY"]
    api.ask("POST", "/secret-releases", {"pool": "none"}, status=404)
    api.ask("DELETE", "/secrets/KEY?shared=1", status=404)
    api.ask("DELETE", "/secrets/KEY?user=ann")


def test_jobs_in_every_state(api: Described) -> None:
    done = submitted(api, **sh("echo out; echo '{\"a\": 1}' > $P2P_JOB_DIR/result.json"), name="a job of its own")
    failed = submitted(api, **sh("echo no >&2; exit 3", max_attempts=1))
    retried = submitted(api, **sh("exit 3", max_attempts=3, retry_backoff_seconds=600))
    running = submitted(
        api, **sh('echo \'{"step": 1, "total": 4}\' > $P2P_JOB_DIR/progress.json; sleep 600', requires={"gpus": 1})
    )
    hopeless = submitted(api, **sh("true", requires={"gpus": 9}))
    waiting = submitted(api, **sh("true", depends_on=[hopeless]))
    gang = submitted(api, **sh("true", nodes=3))
    for job, state in ((done, "completed"), (failed, "failed"), (retried, "waiting"), (running, "running")):
        over(api, job, state)
        api.ask("GET", f"/jobs/{job}")
    assert [[job["id"] for job in gpu["jobs"]] for gpu in api.ask("GET", "/gpus")["gpus"]] in (
        [[running], []],
        [[], [running]],
    )
    wait_until(lambda: api.node.job(running).get("progress") == {"step": 1, "total": 4})
    for job in (running, hopeless, waiting, gang):
        assert api.ask("GET", f"/jobs/{job}?consistency=stale")["id"] == job
    assert api.ask("GET", "/jobs?limit=2")["cursor"]
    assert len(api.ask("GET", "/jobs")["jobs"]) >= 7
    rows = api.ask("GET", "/job_list?limit=3")
    assert (rows["jobs"][0]["id"], rows["jobs"][0]["how_far"]["says"]) == (running, "step 1 of 4")
    assert len(api.ask("GET", f"/job_list?cursor={rows['cursor']}&consistency=stale")["jobs"]) >= 4
    api.ask("GET", "/job_list?cursor=7", status=422)
    assert [job["id"] for job in api.ask("GET", "/jobs?q=of+its+own")["jobs"]] == [done]
    assert [job["id"] for job in api.ask("GET", f"/job_ids?prefix={done[:-1]}")["ids"]] == [done]
    assert api.ask("GET", "/job_ids?limit=1&consistency=stale")["more"]
    assert api.ask("GET", f"/job_ids?prefix={done}x")["ids"] == []
    assert len(api.ask("GET", "/job_names?last=1")["jobs"]) == 1
    assert [job["id"] for job in api.ask("GET", f"/curves?jobs={done},{running}")["jobs"]] == [done, running]
    assert api.ask("GET", f"/results?jobs={done},{running}&sort=duration")["total"] == 2
    assert api.ask("GET", f"/jobs/{done}/reports?after=1")["job"] == done
    ended = api.ask("GET", f"/jobs?ended_after=0&jobs={done},{running}&wait=300")
    assert [job["id"] for job in ended["jobs"]] == [done]
    assert api.ask("GET", f"/jobs?ended_after={ended['cursor']}&jobs={done}")["jobs"] == []
    api.ask("GET", "/work_queue/failures")
    found = api.ask("GET", "/work_queue/failed_attempts?node=n1&hours=1")
    assert {attempt["job"] for attempt in found["attempts"]} >= {failed, retried}
    assert found["nodes"][0]["node"] == "n1"
    assert api.ask("GET", "/config_drift")["not_compared"] == []
    assert api.ask("GET", "/work_queue/slow_nodes")["nodes"] == []
    reasons = api.ask("GET", "/work_queue/reasons")
    assert reasons["failed"]
    assert reasons["pending"]
    api.ask("GET", f"/jobs/{done}/logs")
    api.ask("GET", f"/jobs/{done}/logs", status=206, headers={"Range": "bytes=0-1"})
    api.ask("GET", f"/jobs/{done}/logs?offset=999", status=416)
    assert api.ask("GET", f"/jobs/{running}/processes")["processes"][0]["command"].startswith("sh -c")
    assert api.ask("GET", f"/jobs/{running}/ports")["ports"] == []
    assert api.ask("GET", f"/jobs/{running}/entrance")["attempt"] == 1
    api.ask("GET", f"/jobs/{done}/entrance", status=409)
    assert api.ask("GET", f"/jobs/{done}/processes")["processes"] == []
    assert api.ask("POST", f"/jobs/{running}/stack")["text"] == "none of its processes is Python"
    assert api.ask("GET", f"/jobs/{done}/spec")["spec"]["command"]
    api.ask("POST", f"/jobs/{done}/stack", status=409)
    api.ask("POST", f"/jobs/{running}/signal", {"signal": 10}, status=409)
    api.ask("GET", f"/jobs/{done}/stack", status=404)
    assert api.ask("POST", f"/jobs/{failed}/retry")["state"] in ("pending", "claimed", "running", "failed")
    assert api.ask("POST", f"/jobs/{running}/release", {"reason": "elsewhere"})["history"]
    assert api.ask("POST", f"/jobs/{hopeless}/cancel")["state"] == "cancelled"
    assert api.ask("GET", f"/jobs/{waiting}")["state"] == "cancelled"
    assert api.ask("POST", f"/jobs/{hopeless}/rerun")["state"] == "pending"
    api.ask("POST", f"/jobs/{hopeless}/cancel")
    api.ask("POST", f"/jobs/{done}/cancel", status=409)
    api.ask("GET", "/jobs/no-such-job", status=404)
    for job in (running, retried, gang):
        api.ask("POST", f"/jobs/{job}/cancel")


def test_repeated_submissions(api: Described) -> None:
    key = {"Idempotency-Key": "once"}
    first = api.ask("POST", "/jobs", sh("true"), status=201, headers=key)
    assert api.ask("POST", "/jobs", sh("true"), status=200, headers=key)["id"] == first["id"]
    assert api.ask("POST", "/jobs", sh("false"), status=422, headers=key)["field"] == "Idempotency-Key"
    api.ask("POST", "/jobs", {"jobs": [sh("true"), sh("true")]}, status=201)
    assert api.ask("POST", "/jobs", {"comand": ["true"]}, status=422)["field"] == "comand"


def test_numbers_are_accepted_in_exponent_and_float_notation(api: Described) -> None:
    api.ask("GET", f"/jobs?cursor={1 << 60}")
    api.ask("GET", "/work_queue/stuck?threshold_seconds=1.5E-07")
    job = submitted(api, **sh("true", priority=60.0, requires={"gpus": 0.0, "cpus": 1}))
    assert api.ask("GET", f"/jobs/{job}")["priority"] == 60


def test_job_outputs_and_named_files(api: Described) -> None:
    job = submitted(api, **sh("mkdir $P2P_OUTPUT_DIR/d; cd $P2P_OUTPUT_DIR; printf abcde > 'd/a b'; ln -s d/a\\ b l"))
    over(api, job, "completed")
    told = api.ask("GET", f"/jobs/{job}/files")
    [left] = told["left"]
    assert ([file["path"] for file in told["files"]], left["nodes"]) == (["d/a b", "l"], ["n1"])
    path = told["files"][0]["href"]
    assert api.ask("GET", path) == "abcde"
    assert api.ask("GET", path, status=206, headers={"Range": "bytes=3-"}) == "de"
    api.ask("GET", path, status=416, headers={"Range": "bytes=6-"})
    api.ask("GET", f"/jobs/{job}/files/none", status=404)
    body = {"name": "data/x", "root": left["root"], "size": left["size"], "files": 1, "tags": ["small"]}
    assert api.ask("POST", "/files", body)["version"] == 1
    api.ask("POST", "/files", {**body, "root": "ab" * 32}, status=409)
    assert api.ask("GET", "/files?prefix=data")["files"][0]["nodes"] == ["n1"]
    assert api.ask("GET", "/files/data/x@1")["versions"][0]["root"] == left["root"]
    assert api.ask("POST", "/files/data/x@1/tags", {"add": ["good"], "pinned": True})["version"]["pinned"]
    assert api.ask("POST", "/files/data/x/rollback", {"version": 1})["withdrawn"] == []
    api.ask("POST", "/files/data/x/rollback", {"version": 2}, status=404)
    api.ask("GET", "/download/data/x")
    api.ask("GET", "/download/data/x@1", status=206, headers={"Range": "bytes=1-2"})
    assert [row["name"] for row in api.ask("GET", "/summary", headers={"Accept": "application/json"})["names"]]
    assert "data/x" in api.ask("GET", "/summary?since=7d&all=1")
    assert api.ask("GET", "/history?since=7d")["publications"]
    assert api.ask("GET", "/missing-files")["missing"] == []
    assert api.ask("GET", "/file-usage")["names"] == [{"name": "data/x", "versions": 1, "size": left["size"]}]
    assert api.ask("POST", "/delete-job-files", {"ids": [job]})["jobs"] == 1
    assert api.ask("GET", f"/jobs/{job}")["files_deleted"]["logs"]
    api.ask("POST", "/delete-job-files", {"ids": ["none"]}, status=404)
    api.ask("DELETE", "/files/data/x", status=409)
    api.ask("POST", "/files/data/x@1/tags", {"pinned": False})
    assert api.ask("DELETE", "/files/data/x")["dropped"] == 1
    api.ask("GET", "/files/data/x", status=404)


def test_arrays_and_their_members(api: Described) -> None:
    body, key = sh("sleep 600", array="0-4%2", requires={"cpus": 0.1}), {"Idempotency-Key": "an array"}
    array = api.ask("POST", "/jobs", body, status=201, headers=key)["id"]
    number = api.node.job(array)["number"]
    assert api.ask("POST", "/jobs", body, headers=key) == {"id": array, "number": number, "created": False, "count": 5}
    assert api.ask("POST", "/jobs", {"jobs": [sh("true"), sh("true", array="1-2")]}, status=201)["counts"] == [None, 2]
    wait_until(lambda: api.node.job(array)["counts"]["running"] == 2)
    assert api.ask("GET", f"/jobs/{array}")["requires"] == {"cpus": 0.1}
    assert api.ask("GET", f"/jobs/{array}.0")["array"] == {"id": array, "number": number, "index": 0, "size": 5}
    assert api.ask("GET", f"/jobs/{array}.4")["state"] == "waiting"
    assert len(api.ask("GET", f"/jobs?array={array}")["jobs"]) >= 2
    assert [job["id"] for job in api.ask("GET", "/job_list?state=running")["jobs"]] == [array]
    assert f"/jobs/{array}.INDEX/logs" in api.ask("GET", f"/jobs/{array}/logs", status=409)["detail"]
    api.ask("GET", f"/jobs/{array}.9/logs", status=404)
    api.ask("POST", f"/jobs/{array}/cancel")


def test_queue_status_and_recovery_operations(api: Described) -> None:
    for path in (
        "/work_queue_status",
        "/work_assignment_status",
        "/work_queue/stuck?threshold_seconds=0",
        "/populator",
    ):
        api.ask("GET", path)
    assert len(api.ask("GET", "/work_queue/history?minutes=3")["minutes"]) == 3
    for name, body in (
        ("clear", {"include_running": True}),
        ("purge_failed", {"max_age_hours": 0}),
        ("retry_failed", {"limit": 1}),
        ("clear_inactive_workers", {}),
        ("release_stuck", {}),
    ):
        api.ask("POST", f"/work_queue/{name}", body)
    for name in ("keep", "fetched"):
        assert api.ask("POST", f"/retention/{name}", {"ids": ["none"]})["unknown"] == ["none"]
    api.ask("POST", "/populator/populate", {"force": False})
    api.ask("GET", "/populator")
    api.ask("GET", "/flows")
    no_more_games(api)


def test_definition(api: Described) -> None:
    text = api.ask("GET", "/definition")
    assert api.ask("POST", "/definition?dry_run=1", {"text": "kinds: {selfplay: {}}"})["changes"]
    assert api.ask("POST", "/definition", {"text": text})["version"] == 1
    api.ask("POST", "/definition", {"text": "kinds: 7"}, status=422)
    assert api.ask("POST", "/definition/revert", {"version": 1})["replaced"] == 0
    api.ask("POST", "/definition/revert", {"version": 2}, status=404)
    assert api.ask("GET", "/definition/history")["versions"][0]["in_force"]
    assert api.ask("DELETE", "/definition")["version"] == 0
    no_more_games(api)


def test_daemons_and_alerts(api: Described) -> None:
    for daemon in api.ask("GET", "/daemons"):
        api.ask("POST", f"/daemons/{daemon}/stop")
        api.ask("POST", f"/daemons/{daemon}/start")
    api.ask("POST", "/daemons/queue_populator/restart")
    api.ask("POST", "/daemons/none/stop", status=404)
    assert api.ask("POST", "/clean")["free_mb"] > 0
    assert api.ask("POST", "/alerts", {"name": "backup", "severity": "info"})["raised"]
    assert "backup" in [alert["alert"] for alert in api.ask("GET", "/alerts")["alerts"]]
    assert api.ask("GET", "/work_queue_status")["alerts"]
    assert api.ask("POST", "/alerts/clear", {"name": "backup"})["cleared"]
    no_more_games(api)


def test_backup(api: Described) -> None:
    assert api.ask("POST", "/admin/backup")["archive"] is None
    assert api.ask("GET", "/admin/archive")["url"] is None


def test_notifications(api: Described) -> None:
    assert api.ask("POST", "/notifications/address", {"user": "ann", "email": "ann@example.org"})["problems"]
    id = api.ask(
        "POST", "/jobs", {"command": ["true"], "user": "ann", "notify": "end", "not_before": "+1h"}, status=201
    )["id"]
    api.ask("POST", f"/jobs/{id}/cancel", {})
    assert api.ask("GET", "/notifications?user=ann")["notifications"]


def test_graph(api: Described) -> None:
    jobs = [{"command": ["true"], "not_before": "+1h"}, {"command": ["true"], "array": 2, "depends_on": ["#0"]}]
    first, _ = api.ask("POST", "/jobs", {"jobs": jobs}, status=201)["ids"]
    api.ask("POST", f"/jobs/{first}/cancel", {})
    assert api.ask("GET", f"/jobs/{first}/graph")["edges"]
    api.ask("GET", "/jobs/nothing/graph", status=404)


def test_pools(api: Described) -> None:
    scripts = {"up": "false", "down": "true", "list": "true"}
    pool = {"name": "rented", "provider": "command", "resources": {"cpus": 8}, "max_nodes": 0, "options": scripts}
    api.ask("POST", "/pools", pool)
    api.ask("POST", "/pools", pool, status=409)
    assert api.ask("POST", "/pools/rented", {"price_per_hour": 2, "budget": 50})["pools"][0]["budget"] == 50
    assert api.ask("POST", "/pools/rented/pause")["pools"][0]["status"] == "paused"
    api.ask("POST", "/pools/rented/resume")
    assert api.ask("GET", "/pools")["pools"][0]["options"] == scripts
    assert api.ask("DELETE", "/pools/rented?force=1")["abandoned"] == []
    api.ask("DELETE", "/pools/rented", status=404)


def test_confinement(api: Described) -> None:
    assert api.ask("POST", "/confinement", {"allow": "mac"})["allowed"] == ["mac"]
    assert api.ask("GET", "/confinement")["nodes"]
    api.ask("POST", "/confinement", {"disallow": "other"}, status=409)


def test_quotas(api: Described) -> None:
    assert api.ask("POST", "/quotas", {"user": "ann", "gpus": 0.5, "jobs": "unlimited"})["users"]
    api.ask("GET", "/quotas")
    api.ask("DELETE", "/quotas/ann")
    api.ask("DELETE", "/quotas/ann", status=404)


def test_schedules(api: Described) -> None:
    api.ask("POST", "/schedules", {"name": "s", "cron": "* * * * *", "job": sh("true", env={"A_TOKEN": "x"})})
    assert api.ask("GET", "/schedules/s")["schedule"]["job"]["env"] == {"A_TOKEN": "***"}
    api.ask("GET", "/schedules")
    assert api.ask("POST", "/schedules/s/pause")["next_due_at"] is None
    assert api.ask("POST", "/schedules/s/resume")["next_due_at"]
    api.ask("POST", "/schedules/none/pause", status=404)
    api.ask("DELETE", "/schedules/s")
    api.ask("DELETE", "/schedules/s", status=404)


def test_node_status_cordon_and_drain(api: Described) -> None:
    for path in ("/", "/health", "/ready", "/status", "/status?brief=1", "/nodes", "/metrics", "/openapi.json"):
        api.ask("GET", path)
    for verb in ("cordon", "uncordon", "drain"):
        api.ask("POST", f"/nodes/n1/{verb}", {"reason": "a test"})
    api.ask("GET", "/ready", status=503)
    api.ask("GET", "/nodes")
    api.ask("POST", "/nodes/n1/undrain")
    api.ask("POST", "/nodes/n9/drain", status=404)
    api.ask("POST", "/nodes/n1/cordon", {"deadline_seconds": 5}, status=422)
    wait_until(lambda: api.node.request("GET", "/nodes/n1/history")[1]["at"])
    api.ask("GET", "/nodes/n1/history")
    assert [gpu["index"] for gpu in wait_until(lambda: api.ask("GET", "/gpus/timeline?hours=1")["gpus"])] == [0, 1]
    assert api.ask("GET", "/directory?path=/no/such/folder") == {"exists": False}
    api.ask("GET", "/package-settings")
    api.ask("GET", "/withheld-variables")
    assert api.ask("GET", "/gpus/hours?by=user&days=1")["present_hours"] > 0
    assert api.ask("GET", "/costs?by=job&days=1&limit=5")["rows"] == []
    api.ask("GET", "/nodes/n1/files")
    api.ask("GET", "/dashboard")
    api.ask("GET", "/dashboard/app.js")
    api.ask("GET", "/dashboard/none.js", status=404)
    assert api.ask("GET", "/admin/voters")["leader"] == "n1"


def test_openapi_document_supports_etags(api: Described) -> None:
    _, headers, _ = api.node.exchange("GET", "/openapi.json")
    api.ask("GET", "/openapi.json", status=304, headers={"If-None-Match": headers["etag"]})
    api.ask("GET", "/openapi.json", headers={"If-None-Match": '"another"'})
    assert api.node.exchange("GET", "/openapi.json")[1]["etag"] == headers["etag"]


def test_external_worker(api: Described) -> None:
    api.ask("POST", "/nodes/n1/cordon")
    room = {"worker": "w1", "resources": {"cpus": 4, "labels": {"only": "w1"}}, "max_jobs": 2, "wait_seconds": 10}
    jobs = [submitted(api, **sh("true", requires={"labels": {"only": "w1"}}, max_attempts=1)) for _ in range(2)]
    claimed = api.ask("POST", "/worker/claim", room)["jobs"]
    while len(claimed) < 2:
        claimed += api.ask("POST", "/worker/claim", {**room, "max_jobs": 2 - len(claimed)})["jobs"]
    assert {job["id"] for job in claimed} == set(jobs)
    mine = [{"id": job["id"], "attempt": job["attempt"]} for job in claimed]
    api.ask("POST", "/worker/heartbeat", {"worker": "w1", "jobs": [*mine, {"id": "x", "attempt": 1}]})
    api.ask("POST", "/worker/complete", {**mine[0], "worker": "w1", "result": {"a": [1]}})
    api.ask("POST", "/worker/fail", {**mine[1], "worker": "w1", "error": "no", "exit_code": 1})
    api.ask("POST", "/worker/complete", {"id": "x", "attempt": 1, "worker": "w1"}, status=404)
    api.ask("POST", "/worker/complete", {**mine[0], "attempt": 9, "worker": "w1"}, status=409)
    api.ask("POST", "/worker/complete", {"items": [{"id": "x", "attempt": 1, "worker": "w1"}]})
    api.ask("POST", "/worker/fail", {"items": [{"id": "x", "attempt": 1, "worker": "w1", "error": "no"}]})
    api.ask("POST", "/nodes/n1/uncordon")


def test_removal_and_readmission(api: Described) -> None:
    api.ask("POST", "/worker/claim", {"worker": "w2", "resources": {"cpus": 0.001}, "wait_seconds": 0})
    assert api.ask("POST", "/nodes/w2/remove")["lock_out"]["locked"]
    assert list(api.ask("GET", "/admin/removed-nodes")["removed"]) == ["w2"]
    assert api.ask("POST", "/nodes/w2/readmit", {"new_certificate": False})["was_removed"]
    api.ask("POST", "/nodes/n1/remove", status=409)
    api.ask("POST", "/nodes/n9/readmit", status=404)


def test_ca_and_token_rotation(api: Described, tmp_path: Path) -> None:
    new = {"token": "0123456789abcdef" * 4}
    api.ask("GET", "/ca.pem", status=404)
    api.ask("POST", "/admin/token/prepare", new, status=409)
    with secured_node(tmp_path) as node:
        secured = Described(node)
        assert secured.ask("GET", "/ca.pem").startswith("-----BEGIN CERTIFICATE-----")
        secured.ask("POST", "/admin/token/activate", new, status=409)
        secured.ask("POST", "/admin/token/prepare", new)
        secured.ask("POST", "/admin/token/activate", {**new, "grace_seconds": 600})
    api.asked |= secured.asked


def test_every_operation_was_called(api: Described) -> None:
    """Must run after the other tests in this file."""
    if len(api.asked) < 20:
        pytest.skip("the tests before this one were not run")
    assert api.operations - api.asked == set(NOT_ASKED_HERE)


def check_events(told: list[dict[str, Any]]) -> None:
    for event in told:
        fields = set(event) - {"event", "at"}
        declared = EVENTS[EventType(event["event"])].fields
        always = {field for field, said in declared.items() if not re.search(r"\bif\b", said)}
        assert always <= fields <= set(declared), event


def test_every_event_has_its_documented_fields(api: Described) -> None:
    here = {"gpus": 1}  # otherwise the retry is reserved for w1 of an earlier test, which still counts as active
    failed = api.node.submit(**sh("exit 3", max_attempts=2, retry_backoff_seconds=0, requires=here))
    api.node.wait_for(failed, "failed")
    slow = api.node.submit(**sh("sleep 600", timeout_seconds=0.2, max_attempts=1, grace_seconds=0))
    api.node.wait_for(slow, "failed")
    held = api.node.submit(**sh("sleep 600"))
    api.node.wait_for(held, "running")
    for verb in ("release", "cancel"):
        assert api.node.request("POST", f"/jobs/{held}/{verb}")[0] == 200
    api.node.request("POST", "/alerts", {"name": "told"})
    api.node.request("POST", "/alerts/clear", {"name": "told"})
    api.node.request("POST", "/daemons/queue_populator/restart")
    work = ("QUEUED", "CLAIMED", "STARTED", "FAILED", "RETRIED", "TIMEOUT", "RELEASED", "CANCELLED")
    others = {"NODE_JOINED", "LEADER_ELECTED", "ALERT_RAISED", "ALERT_CLEARED", "DAEMON_RESTARTED"}
    wanted = {f"WORK_{what}" for what in work} | others
    with streaming(api.node, "/events?after=0") as stream:
        assert stream.response.headers["Content-Type"] == "text/event-stream"
        stream.until(lambda: wanted <= {event["event"] for event in stream.events})
    check_events(stream.events)
    no_more_games(api)
