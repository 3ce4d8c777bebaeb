"""The audit log, and the names in job histories."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from coordination.errors import Refused
from coordination.queue import commands as c
from coordination.queue.tables import audit as audit_table
from p2p.loops import audit_log
from tests.unit.p2p.api.boxes import boxes
from tests.unit.p2p.api.team import team  # noqa: F401


async def audited(team, query=""):
    await team.nodes.b.context.audit.turn()
    page = await team.do("ada", "GET", f"/audit?{query}")
    return [(record["user"], record["action"], record["target"]) for record in reversed(page["records"])]


async def test_each_write_is_recorded_once_with_its_user_and_target(team):
    job = await team.submit("ann", env={"HF_TOKEN": "hunter2"})
    assert (await team.ask("bob", "POST", f"/jobs/{job}/cancel")).status == 403
    await team.do("ann", "POST", f"/jobs/{job}/cancel", X_P2P_Direct="1")
    await team.do("ann", "POST", "/secrets/KEY", {"value": "hunter2"})
    await team.do("cluster", "POST", "/quotas", {"user": "ann", "gpus": 4}, P2P_User="dev")
    await team.do("ada", "POST", "/clean")
    assert await audited(team) == [
        ("ann", "POST /jobs", f"id={job}"),
        ("ann", f"POST /jobs/{job}/cancel", ""),
        ("ann", "POST /secrets/KEY", ""),
        ("dev", "POST /quotas", "user=ann gpus=4"),
        ("ada", "POST /clean", ""),
    ]
    newest = (await team.do("ada", "GET", "/audit?user=dev"))["records"][0]
    assert (newest["via"], newest["address"], newest["node"]) == ("cluster", "127.0.0.1", "b")
    assert len(await audited(team, f"q={job}")) == 2


async def test_response_follows_the_record(team):
    await team.do("ada", "POST", "/users/ann", {"role": "viewer"})
    assert isinstance(team.nodes.queue.commands[-1], c.Audit)


async def test_record_waits_for_the_next_leader(team):
    await team.do("ada", "GET", "/whoami")  # the follower learns the token
    team.nodes.depose()
    await team.do("ada", "POST", "/clean")
    await team.nodes.elect(team.nodes.a)
    assert await audited(team) == [("ada", "POST /clean", "")]


async def test_record_that_cannot_be_delivered_goes_to_the_nodes_log(team, caplog, monkeypatch):
    async def reject(*_):
        raise Refused(503, "the journal is too slow")

    monkeypatch.setattr(audit_log, "journal", reject)
    await team.do("ada", "POST", "/clean")
    team.nodes.b.context.audit.close()
    assert "'user': 'ada'" in caplog.text


async def test_submissions_do_not_displace_other_writes(team, monkeypatch):
    monkeypatch.setattr(audit_table, "KEPT", 2)
    await team.do("ada", "POST", "/clean")
    jobs = [await team.submit("ann") for _ in range(4)]
    assert [target for _, _, target in await audited(team)] == ["", f"id={jobs[2]}", f"id={jobs[3]}"]
    cursor = (await team.do("ada", "GET", "/audit?limit=2"))["cursor"]
    assert await audited(team, f"cursor={cursor}") == [("ada", "POST /clean", "")]


async def test_repeated_delivery_is_stored_once(team):
    record = c.AuditRecord("1", 1, "ann", "token", "::1", "b", "POST /clean", "", 200)
    for _ in range(2):
        await audit_log.journal(team.nodes.a.dispatcher, [record])
    assert len(await audited(team)) == 1


async def test_cluster_without_a_token_records_nothing(tmp_path):
    async with boxes(tmp_path, "a") as nodes:
        await nodes.elect(nodes.a)
        assert (await nodes.a.ask("POST", "/clean", {})).status == 200
        page = (await nodes.a.ask("GET", "/audit")).body
    assert (page["records"], page["enabled"]) == ([], False)


async def test_history_names_who_cancelled(team):
    for who, path, body, reason in (
        ("ann", "/jobs/{}/cancel", {}, "by ann"),
        ("ada", "/jobs/{}/cancel", {"reason": "wrong data"}, "wrong data (by ada)"),
        ("cluster", "/jobs/{}/cancel", {}, "by dev with the cluster token"),
        ("cluster", "/jobs/{}/cancel", {"reason": "wrong data"}, "wrong data"),
        ("ann", "/work_queue/clear", {}, "cleared by ann"),
        ("ada", "/work_queue/clear", {}, "cleared by ada"),
    ):
        job = await team.submit("ann")
        await team.do(who, "POST", path.format(job), body, P2P_User="dev")
        assert (await team.job(job))["history"][-1]["reason"] == reason


async def test_drain_for_removal_is_distinguished_from_a_plain_drain(team, monkeypatch):
    monkeypatch.setattr("p2p.api.routes.node.check_known", lambda *_: None)
    await team.do("ada", "POST", "/nodes/b/drain")
    await team.do("ada", "POST", "/nodes/b/drain", {"remove": True})
    assert [target for _, _, target in await audited(team)] == ["", "remove=True"]
