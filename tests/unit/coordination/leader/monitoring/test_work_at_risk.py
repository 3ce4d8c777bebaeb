"""The record of a running job says what the loss of its host would cost, and warns when saves are not protected."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from coordination.job_warnings import WORK_AT_RISK
from coordination.leader.files.holders import FilesReport
from coordination.queue import commands as c
from p2p.cli import follow
from p2p.cli.output import jobs as show_jobs
from p2p.worker.attempt import protection
from p2p.worker.attempt.protection import Protection
from tests.unit.coordination.leader.retrying import test_rulings
from tests.unit.coordination.leader.test_new_leader import leading

MB, MINUTE = 10**6, 60_000


class Leader(test_rulings.Leader):
    async def begin(self, *hosts: str, others: tuple[str, ...] = ("n9",)) -> None:
        self.add(nodes=len(hosts))
        await self.start(*hosts)
        self.meet(*hosts, *others)

    def meet(self, *nodes: str) -> None:
        self.add_workers(*nodes)
        for node in nodes:
            self.holds(node, test_rulings.ROOT)

    def holds(self, node: str, *roots: str) -> None:
        self.dispatcher.files.report(FilesReport(node, "", 1, roots, whole=True))

    async def shown(self, **of_hosts: Protection) -> dict[str, Any]:
        for host, protected in of_hosts.items():
            report = protected.report("a", self.attempts["a"], 30.0 if host == "spot" else 0.0)
            await self.dispatcher.heartbeats.receive(host, [], first=False, saves=[report] if report else [])
        return dict(await self.operations().job("a"))

    async def codes(self, **of_hosts: Protection) -> list[str]:
        return [warning["code"] for warning in (await self.shown(**of_hosts))["warning_details"]]


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    made = SimpleNamespace(now=0.0, monotonic=lambda: made.now)
    monkeypatch.setattr(protection, "time", made)
    monkeypatch.setattr(follow, "time", made)
    return made


def saved(*times: float, recorded: float = -1.0, size: int = 400 * MB) -> Protection:
    made = Protection()
    for at in times:
        made.note_save(at, size)
    made.note_recorded(recorded)
    return made


async def test_a_job_that_has_never_saved_risks_its_whole_run(leader: Leader) -> None:
    await leader.begin("n1")
    leader.clock.advance(5 * MINUTE)
    record = await leader.shown(n1=Protection())
    says = "5 min of work: no checkpoint is on another node yet"
    assert record["at_risk"] == {"seconds": 300, "saves": None, "is_protected": False, "says": says}
    assert any(str(line).startswith("  at risk") and says in line for line in show_jobs.job(record, 0))


async def test_the_risk_starts_at_the_recorded_save_also_for_a_new_leader(leader: Leader) -> None:
    await leader.begin("n1")
    leader.clock.advance(5 * MINUTE)
    leader.save(2 * MINUTE)
    risk = (await leader.shown(n1=saved(60, 120, 180, 240, recorded=120)))["at_risk"]
    assert risk == {"seconds": 180, "saves": 2, "is_protected": True, "says": "3 min of work and 2 saves"}
    await leader.dispatcher.begin_term()
    leader.add_workers("n1", "n9")  # they have not reported their files, and the restarted host has missed saves
    assert (await leader.shown(n1=saved(240)))["at_risk"]["says"] == "3 min of work"


@pytest.mark.parametrize("others", [(), ("n9",)], ids=["one node", "the copy is lost"])
async def test_a_snapshot_on_the_host_alone_protects_nothing(leader: Leader, others: tuple[str, ...]) -> None:
    await leader.begin("n1", others=others)
    leader.clock.advance(5 * MINUTE)
    leader.save(4 * MINUTE)
    leader.holds("n9")
    risk = (await leader.shown(n1=saved(120, 240, recorded=240)))["at_risk"]
    assert (risk["says"], risk["is_protected"]) == ("5 min of work and 2 saves: no other node has its files", False)


@pytest.mark.parametrize("has_second_copies", [True, False])
async def test_a_new_snapshot_protects_before_its_copy_is_reported(leader: Leader, has_second_copies: bool) -> None:
    await leader.begin("n1")
    leader.dispatcher.files.has_second_copies = has_second_copies
    leader.clock.advance(5 * MINUTE)
    leader.save(5 * MINUTE)
    leader.holds("n9")
    assert (await leader.shown())["at_risk"]["is_protected"] is has_second_copies
    leader.clock.advance(MINUTE)
    assert not (await leader.shown())["at_risk"]["is_protected"]


async def test_a_restored_attempt_risks_only_its_own_time(leader: Leader) -> None:
    await leader.begin("n1")
    leader.clock.advance(60 * MINUTE)
    leader.save(59 * MINUTE)
    await leader.shown(n1=saved(1, 2, 3))
    await leader.fail("drained")
    assert "at_risk" not in await leader.shown()
    await leader.start("n9")
    leader.clock.advance(MINUTE)
    assert (await leader.shown())["at_risk"]["says"].startswith("60 s of work: no checkpoint of this attempt")
    leader.save(MINUTE)
    leader.apply(c.KeepResumeChecks(leader.clock.now, (c.ResumeCheck("a", 2, False, "'last.pt'", "", 1, ""),)))
    assert (await leader.shown())["at_risk"]["says"] == "60 s of work: it does not resume from its checkpoints"


async def test_a_gang_has_the_risk_of_its_slowest_member(leader: Leader) -> None:
    await leader.begin("n1", "n2")
    full = saved(1, 2, 3)
    full.short_of_disk = "no other node has room for 400 MB"
    record = await leader.shown(n1=saved(1, 2, 3, recorded=2), n2=full)
    assert record["at_risk"]["saves"] == 3
    ((code, message),) = [(warning["code"], warning["message"]) for warning in record["warning_details"]]
    assert code == "disks_behind" and message.startswith("on n2: ")
    assert "no other node has room for 400 MB, and 3 saves are at risk" in message


async def test_a_slow_link_is_reported_during_the_first_copy_and_until_it_recovers(leader: Leader, clock: Any) -> None:
    await leader.begin("n1")
    protected = saved(0)
    with protected.sending():
        clock.now = 11
        assert await leader.codes(n1=protected) == []
        protected.note_save(11, 400 * MB)
        clock.now = 12
        (warning,) = (await leader.shown(n1=protected))["warnings"]
        assert "every 11 s, but copying a save of 400 MB takes over 12 s, and 2 saves are at risk" in warning
        clock.now = 13
        protected.note_copy(13)
    protected.note_copy(1)  # the second save shares most parts with the first
    assert await leader.codes(n1=protected) == []


@pytest.mark.parametrize(
    ("host", "size", "codes"), [("spot", 400 * MB, ["notice_too_short"]), ("n1", 400 * MB, []), ("spot", 100, [])]
)
async def test_a_copy_that_outlasts_the_notice_is_reported(
    leader: Leader, clock: Any, host: str, size: int, codes: list[str]
) -> None:
    await leader.begin(host)
    protected, clock.now = saved(0, size=size), 32
    protected.note_copy(32)
    protected.note_recorded(0)
    clock.now = 60
    protected.note_copy(0.01)  # of a log
    assert await leader.codes(**{host: protected}) == codes


def test_following_a_job_prints_its_risk_rarely(clock: Any) -> None:
    lines: list[str] = []
    notice = follow.RiskNotice(lines.append)
    for clock.now in range(3 * 3600):  # it saves every minute, and stops doing so after an hour
        seconds = clock.now % 60 if clock.now < 3600 else clock.now - 3600
        notice.update({"at_risk": {"seconds": seconds, "is_protected": clock.now >= 60, "says": f"{seconds} s"}})
    assert [line.rpartition(": ")[2] for line in lines] == ["0 s", "900 s", "3600 s"]


def test_following_a_job_prints_once_that_its_work_is_unprotected() -> None:
    lines: list[str] = []
    notice = follow.WarningNotice(lines.append)
    for problems in ([], ["'a' is open"], [], ["'b' is open"]):
        details = [WORK_AT_RISK(problem) for problem in problems]
        warnings = {"warnings": [warning["message"] for warning in details], "warning_details": details}
        notice.update({"id": "j", "state": "running", "attempt": 1, **warnings})
    (line,) = lines
    assert "'a' is open" in line
