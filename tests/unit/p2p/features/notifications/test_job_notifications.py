"""Which notifications the queue adds for a job, and how the leader delivers them."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from config import settings
from coordination.errors import InvalidInput, Refused
from coordination.queue import commands as c
from coordination.reads.notifications import shown
from p2p.features.notifications.destinations import Destinations
from p2p.features.notifications.sender import GIVE_UP_MS, PAGE, NotificationSender
from tests.support.servers.smtp_server import SmtpServer
from tests.unit.coordination.drive import dump
from tests.unit.coordination.leader.test_new_leader import LocalLeader, leading
from tests.unit.p2p.monitoring.alerting.receiver import Receiver


class Leader(LocalLeader):
    async def submit(self, notify: str, **fields: Any) -> str:
        job = {"command": ["true"], "notify": notify, "user": "ann", "retry_backoff_seconds": 0, **fields}
        return str((await self.dispatcher.submitter.submit([job], batch=False, key="", digest=""))["ids"][0])

    def run(self, id: str, *, ok: bool = True) -> None:
        """Runs one attempt, whose start and result share an entry."""
        now, seq = self.clock.now_ms(), self.reader.numbers.of(id)
        (claimed,) = self.apply(c.Claim(now, "w", (c.Pick(seq, None),)))
        error = None if ok else "exit code 1: Traceback\nValueError: https://ann:hunter2@example.org"
        done = c.AttemptDone(id, claimed.attempt, "w", ok, None, error, int(not ok), True, now, "exit")
        self.apply(c.Finish(now, (done,)))

    def notifications(self, id: str) -> list[dict[str, Any]]:
        return [shown(notification) for notification in self.reader.notifications.of_job(id, 100)][::-1]

    def events(self, id: str) -> list[str]:
        return [notification["event"] for notification in self.notifications(id)]

    def prune(self) -> None:
        now = self.clock.now_ms()
        self.apply(c.Prune(now, ("completed", "failed", "cancelled"), now + 1, -1, 100))

    def sender(self, destinations: Destinations, node: str = "n1") -> NotificationSender:
        return NotificationSender(self.dispatcher, destinations, node, Counter())


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as leader:
        yield leader


@pytest.fixture
def server() -> Iterator[SmtpServer]:
    with SmtpServer() as server:
        yield server


def destinations(server: SmtpServer | None = None, alerts: dict[str, Any] | None = None, **smtp: Any) -> Destinations:
    if server is not None:
        smtp |= {"host": "127.0.0.1", "port": server.port, "security": "none", "sender": "p2p@example.org"}
    values = {"node_id": "n1", "host": "127.0.0.1", "data_dir": "data", "smtp": smtp, "alerts": alerts or {}}
    return Destinations(settings.build(values), {"ann": {"address": "ann@example.org"}}.get)


@pytest.mark.parametrize(
    ("notify", "attempts", "events"),
    [
        ("end,fail", [False, False, False], ["fail"]),
        ("end", [False, False, False], ["fail"]),
        ("fail", [False, True], []),
        ("BEGIN,end", [False, True], ["begin", "end"]),
    ],
)
async def test_job_notifies_once_per_event(
    leader: Leader, notify: str, attempts: list[bool], events: list[str]
) -> None:
    id = await leader.submit(notify)
    for ok in attempts:
        leader.run(id, ok=ok)
    assert leader.events(id) == events


async def test_message_has_the_user_and_the_masked_error_and_a_manual_retry_notifies_again(leader: Leader) -> None:
    id = await leader.submit("begin,end", name="fit", max_attempts=1)
    leader.run(id, ok=False)
    message = leader.notifications(id)[1]["message"]
    assert message.startswith(f"Job {id} (fit) of ann failed on w after ") and "exit code 1: ValueError" in message
    assert "hunter2" not in message
    await leader.dispatcher.operator.retry(id, key="")
    leader.run(id)
    assert leader.events(id) == ["begin", "fail", "begin", "end"]


async def test_array_sends_one_message_with_its_counts(leader: Leader) -> None:
    id = await leader.submit("begin,fail", array="1-4%1", max_attempts=1, name="run {array_index}")
    leader.run(f"{id}.1", ok=False)
    leader.run(f"{id}.2")
    assert leader.events(id) == ["begin"]
    await leader.dispatcher.operator.cancel([id], "enough", key="")
    assert [notification["message"] for notification in leader.notifications(id)] == [
        f"Array {id} (run 1-4%1) of ann started",
        f"Array {id} (run 1-4%1) of ann failed: 1 completed, 1 failed, 2 cancelled (enough)",
    ]
    assert len(dump(leader.state)["notifications"]) == 2


async def test_failed_dependency_counts_as_a_failure_and_a_cancellation_does_not(leader: Leader) -> None:
    first, cancelled = await leader.submit("", max_attempts=1), await leader.submit("fail")
    array = await leader.submit("fail", depends_on=[first], array=2)
    last = await leader.submit("fail", depends_on=[array])
    await leader.dispatcher.operator.cancel([cancelled], "enough", key="")
    leader.run(first, ok=False)
    assert [leader.events(id) for id in (first, cancelled, array, last)] == [[], [], ["fail"], ["fail"]]


async def test_field_is_found_in_a_batch_of_similar_jobs_and_nowhere_else(leader: Leader) -> None:
    jobs = [
        {"command": ["echo", f'"notify":[{n}]'], "env": {"notify": "x"}, "notify": ["end"] * (n % 2)} for n in range(30)
    ]
    ids = (await leader.dispatcher.submitter.submit(jobs, batch=True, key="", digest=""))["ids"]
    await leader.dispatcher.operator.cancel(ids, "enough", key="")
    assert [leader.events(id) for id in ids] == [[], ["end"]] * 15


@pytest.mark.parametrize("notify", ["done", "a@example.org", "end,https://example.org/@a", "end,a@b.org\nBcc: c@d.org"])
async def test_field_takes_only_events_and_addresses(leader: Leader, notify: str) -> None:
    with pytest.raises(InvalidInput, match="notify"):
        await leader.submit(notify)


async def test_each_user_gets_their_own_mail(leader: Leader, server: SmtpServer) -> None:
    ids = [await leader.submit("end"), await leader.submit("end", user="bob"), await leader.submit("end,cy@a.org")]
    for id in ids:
        leader.run(id)
    assert await leader.sender(destinations(server, user_domain="lab.org")).send_pending() is None
    assert [mail.recipients for mail in server.received] == [["ann@example.org"], ["bob@lab.org"], ["cy@a.org"]]
    assert server.subjects("bob@lab.org") == [f"[p2p] Job {ids[1]} of bob completed"]
    assert f"p2pctl results {ids[0]}" in server.received[0].message.get_content()
    assert await leader.sender(destinations(server)).send_pending() is None and len(server.received) == 3


async def test_outage_delays_only_its_channel_and_loses_nothing(leader: Leader, server: SmtpServer) -> None:
    ids = [await leader.submit("end", name="<!channel>") for _ in range(PAGE + 1)]
    await leader.dispatcher.operator.cancel(ids, "enough", key="")
    server.responses[""] = "421 busy"
    async with Receiver() as chat:
        routes = destinations(server, {"webhooks": [chat.url]})
        sender = leader.sender(routes)
        assert await sender.send_pending() == 1.0
        assert len(chat.taken) == len(ids) and "&lt;!channel&gt;) of ann" in chat.taken[0]["text"]
        assert [
            (delivery["state"], "421 busy" in str(delivery["error"]))
            for delivery in leader.notifications(ids[-1])[0]["deliveries"]
        ] == [
            ("pending", True),
            ("sent", False),
        ]
        leader.prune()
        server.responses.clear()
        assert await sender.send_pending() == 1.0 and not server.received
        assert await leader.sender(routes, "n2").send_pending() is None
        await routes.close()
    assert len(server.received) == len(chat.taken) == len(ids)
    assert not dump(leader.state)["notifications"] and not dump(leader.state)["watched"]


async def test_next_leader_repeats_an_unrecorded_delivery_with_the_same_id(leader: Leader, server: SmtpServer) -> None:
    leader.run(await leader.submit("end"))

    async def deposed(command: c.Command) -> None:
        raise Refused(503, "not the leader")

    with pytest.MonkeyPatch.context() as patch, pytest.raises(Refused):
        patch.setattr(leader.dispatcher, "propose", deposed)
        await leader.sender(destinations(server)).send_pending()
    await leader.sender(destinations(server), "n2").send_pending()
    first, second = server.received
    assert first.message["Message-ID"] == second.message["Message-ID"]


async def test_bad_addresses_are_reported_and_block_no_other_mail(leader: Leader, server: SmtpServer) -> None:
    server.responses = {"rcpt to:<full": "452 mailbox full", "rcpt to:<gone": "550 no such user"}
    ids = [await leader.submit(f"end,{to}") for to in ("full@a.org", "gone@a.org", "eve@b.org,cy@a.org", "bob@a.org")]
    await leader.dispatcher.operator.cancel(ids, "enough", key="")
    sender = leader.sender(destinations(server, allowed_domains=["A.org"]))
    await sender.send_pending()
    assert [leader.notifications(id)[0]["state"] for id in ids] == ["pending", "failed", "failed", "sent"]
    assert [mail.recipients for mail in server.received] == [["cy@a.org"], ["bob@a.org"]]
    leader.clock.advance(GIVE_UP_MS)
    await sender.send_pending()
    (delivery,) = leader.notifications(ids[0])[0]["deliveries"]
    assert delivery["state"] == "failed" and "452 mailbox full" in delivery["error"]
    assert await sender.send_pending() is None
    leader.prune()
    assert not dump(leader.state)["notifications"]


async def test_notification_without_a_destination_waits_for_one(leader: Leader, server: SmtpServer) -> None:
    leader.run(id := await leader.submit("end"))
    await leader.sender(destinations()).send_pending()
    assert "no notification channel" in leader.notifications(id)[0]["deliveries"][0]["error"]
    await leader.sender(destinations(server), "n2").send_pending()
    assert leader.notifications(id)[0]["deliveries"] == [
        {"to": "e-mail to ann@example.org", "state": "sent", "error": None}
    ]


async def test_mail_stays_pending_under_a_leader_without_a_mail_server(leader: Leader, server: SmtpServer) -> None:
    leader.run(id := await leader.submit("end"))
    server.responses[""] = "421 busy"
    await leader.sender(destinations(server)).send_pending()
    await leader.sender(destinations(alerts={"command": ["true"]}), "n2").send_pending()
    assert [delivery["error"] for delivery in leader.notifications(id)[0]["deliveries"]] == [
        None,
        "not configured on n2",
    ]


def test_submission_warns_if_delivery_is_impossible(server: SmtpServer) -> None:
    def warnings(routes: Destinations, user: str, *addresses: str) -> str:
        return " ".join(routes.describe([(user, ("end", *addresses))])["warnings"])

    command = {"command": ["true"]}
    assert "no notification can be sent" in warnings(destinations(), "bob")
    assert "no notification can be sent" in warnings(destinations(alerts=command | {"job_channels": ["email"]}), "bob")
    assert "no e-mail is sent: the cluster has no mail server" in warnings(
        destinations(alerts=command), "bob", "a@b.org"
    )
    assert "bob has no e-mail address; set one with p2pctl jobs notify" in warnings(destinations(server), "bob")
    assert not warnings(destinations(server), "ann") and not warnings(destinations(alerts=command), "bob")
