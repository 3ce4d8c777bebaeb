"""The messages of a worker's calls to the leader, byte for byte as nodes of the releases send and expect them."""

from __future__ import annotations

import inspect
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import msgpack
import pytest

from coordination.errors import Refused
from coordination.job_warnings import INPUTS
from coordination.jobs.values.images import Pin
from coordination.leader.attempts.attempt_notes import WorkerNote
from coordination.leader.attempts.attempt_reports import LiveMetrics
from coordination.leader.attempts.hangs import HangAnswer
from coordination.leader.attempts.heartbeats import Beat, LiveWarning
from coordination.leader.components import readiness
from coordination.leader.components.following import (
    Announcement,
    FolderOffer,
    FollowerNews,
    Poll,
    Receipt,
    Serial,
    Ticket,
)
from coordination.leader.files.cached_trees import CacheOffer, CacheReport, CacheRequest, CacheTurn, ListedCacheEntry
from coordination.leader.files.departures import DepartureOrder, Remaining
from coordination.leader.files.holders import FilesReport
from coordination.leader.files.lost import Absence
from coordination.leader.permissions.job_secrets import SecretValues
from coordination.leader.placing.grants import Rights
from coordination.leader.placing.next_hosts import Hint
from coordination.leader.snapshots.offers import OfferedSnapshots
from coordination.leader.snapshots.recorder import OldSnapshots, SnapshotReceipt
from coordination.leader.term.leases import ActivityReport, AttemptId, ComponentReport, HangReport
from coordination.leader.term.route_checks import ProbeListener, ProbeResult, RouteProbe
from coordination.leader.versions import live_files
from coordination.queue import commands as c
from coordination.queue.tables.url_pins import UrlPin
from coordination.queue.versions.making import SaveHistory, SaveOutcome
from coordination.reads.files.spare_snapshots import Spare
from coordination.reads.progress import BarProgress
from coordination.space.amounts import Space, StoreSpace
from p2p.worker import dispatcher_client
from p2p.worker.dispatcher_client import DispatcherClient, serve
from tests.unit.coordination.leader.harness import LeaderWithWorkers


class Case(NamedTuple):
    method: str
    name: str
    arguments: dict[str, Any]
    result: Any = None
    response: dict[str, Any] = {}  # noqa: RUF012 - never changed
    request: dict[str, Any] | None = None  # if it differs from `arguments`


DONE = ("j", 1, "w", True, b"1", None, 0, True, 5, "exit", 0, None)
FILES = ("n", "life", 2, ("r",), (), True, False)
JOB, ATTEMPT, SPARE = {"id": "j", "attempt": 1}, AttemptId("j", 1), c.SpareSnapshot("j", 1, 2)
ROOTS, OFFER = {"roots": ["r"]}, CacheOffer("i", "r", b"", ("n",))
REMAINING = {"reasons": ["why"], "blocked": False, "vote": False, "jobs": 1, "files": 0, "bytes": 0}
URL_PIN = UrlPin("r", "mark")
LISTENER, PIN = ProbeListener(1, b"key", ("host",)), Pin("digest", "id", "n")
WARNING, NO_BEATS = INPUTS("why", paths=["a"]), {"worker": "w", "first": False, "whole": False, "beats": []}
NEEDS = readiness.ReadinessAnswer("j", 1, "", [readiness.NeededPort(2_000, "server", "s", 1, "n", readiness.FORWARD)])
RUNNING = {"worker": "w", "job": "j", "attempt": 1}
CASES = [
    Case(
        "window",
        "window",
        RUNNING | {"path": "models", "has": "1"},
        live_files.WindowNews("1-2", [(2, "r", "")]),
        {"versions": "1-2", "lacking": [(2, "r", "")]},
    ),
    Case(
        "published_paths",
        "published",
        RUNNING,
        SaveHistory([(b"out/1", 5, True)], 0),
        {"saves": [(b"out/1", 5, True)], "forgotten_us": 0},
    ),
    Case(
        "publish",
        "publish",
        RUNNING | {"saves": [c.SavedPath(b"out/1", "r", 1, 1, "", 5, "content")]},
        live_files.Receipt([SaveOutcome(3)], 200, ""),
        {"outcomes": [SaveOutcome(3)], "keep": 200, "pause": ""},
    ),
    Case(
        "heartbeat",
        "heartbeat",
        {"worker": "w", "beats": [Beat(ActivityReport("j", 1), 5)], "first": False, "whole": True, "moving": {ATTEMPT}},
        ([ATTEMPT], []),
        {"stale": ["j"], "cancelled": [], "attempts": [[ATTEMPT], []]},
        {
            "worker": "w",
            "first": False,
            "whole": True,
            "beats": [("j", 1, -1.0, -1, -1, False, None, 5)],
            "moving": [ATTEMPT],
        },
    ),
    Case(
        "keep",
        "keep",
        {"worker": "w", "saved": (c.Began("j", 1, 5, b"1"),)},
        request={"worker": "w", "saved": [("j", 1, 5, b"1")]},
    ),
    Case("finish", "finish", {"items": (c.AttemptDone(*DONE),)}, [None], {"answers": [None]}, {"items": [DONE]}),
    # The details have a key of their own, because a leader rejects longer rows.
    Case(
        "finish",
        "finish",
        {"items": (c.AttemptDone(*DONE), c.AttemptDone(*DONE, details={"warnings": [WARNING]}))},
        [None, None],
        {"answers": [None, None]},
        {"items": [DONE, DONE], "details": [None, {"warnings": [WARNING]}]},
    ),
    Case(
        "heartbeat",
        "heartbeat",
        {**NO_BEATS, "moving": set(), "warnings": [LiveWarning("j", 1, "why", [WARNING])]},
        ([], []),
        {"stale": [], "cancelled": [], "attempts": [[], []]},
        {**NO_BEATS, "moving": [], "warnings": [("j", 1, "why")], "details": [[WARNING]]},
    ),
    Case(
        "send_metrics",
        "metrics",
        {"items": [LiveMetrics("j", 1, b"{}", ["why"], [WARNING])]},
        request={"items": [("j", 1, b"{}", ["why"])], "details": [[WARNING]]},
    ),
    Case("note_resume", "resume", {"job": "j", "attempt": 1, "arguments": [], "warnings": "", "details": [WARNING]}),
    Case(
        "next_probes",
        "probes",
        {"worker": "w", "listener": LISTENER},
        [RouteProbe("n", LISTENER)],
        {"probes": [("n", LISTENER)], "over": False},
    ),
    Case(
        "report_components",
        "components",
        {"worker": "w", "reports": [ComponentReport("j", 1, "network", True, [2_000], [], False)]},
        [NEEDS],
        {"answers": [NEEDS]},
    ),
    Case("may_connect", "may_connect", {"node": "n", "job": "j", "port": 2_000}, True, {"may": True}),
    Case("report_routes", "routes", {"worker": "w", "results": [ProbeResult("n", ("host",))]}),
    Case("describe", "describe", {"keys": [ATTEMPT]}, {ATTEMPT: JOB}, {"jobs": [JOB]}),
    Case(
        "secrets_of",
        "secrets",
        {"job": "j", "attempt": 1, "worker": "w"},
        SecretValues({"A": "b"}, "v", {"sealed": "c"}),
        {"values": [("A", "b")], "version": "v", "credentials": [("sealed", "c")]},
    ),
    Case("leave", "leave", {"worker": "w", "seconds": 1.5}),
    Case(
        "send_metrics",
        "metrics",
        {"items": [LiveMetrics("j", 1, b"{}", ["why"])]},
        request={"items": [("j", 1, b"{}", ["why"])]},
    ),
    Case(
        "send_metrics",
        "metrics",
        {"items": [LiveMetrics("j", 1, None, [], bar=BarProgress(0.5, "step 1 of 2", 9.0))]},
        request={"items": [("j", 1, None, [])], "bars": [(0.5, "step 1 of 2", 9.0)]},
    ),
    Case("keep_logs", "logs", {"worker": "w", "root": "r", "items": [c.AttemptLog("j", 1, 0, 9, 5, True)]}),
    Case(
        "reach_rungs",
        "rungs",
        {"job": "j", "attempt": 1, "values": [c.Rung(1, 0.5)], "trend": 0.1},
        True,
        {"stop": True},
    ),
    Case("note_resume", "resume", {"job": "j", "attempt": 1, "arguments": ["-r"], "warnings": ""}),
    Case("pin_url", "url", {"job": "j", "attempt": 1, "url": "u", "found": URL_PIN}, URL_PIN, {"pin": URL_PIN}),
    Case("pin_image", "image", {"job": "j", "attempt": 1, "pulled": PIN, "replaces": False}, PIN, {"pin": PIN}),
    Case("note_attempts", "notes", {"worker": "w", "clock_ms": 5, "items": [WorkerNote("j", 2, {"started": 1})]}),
    Case(
        "report_hangs",
        "hangs",
        {"worker": "w", "reports": [HangReport("j", 1, 0, 61.0, 61.0, 2.0, "p", "it spins")]},
        [HangAnswer(restart="it spins")],
        {"answers": [(False, None, 0.0, "it spins")]},
    ),
    Case("keep_resume_checks", "resume_checks", {"items": [c.ResumeCheck("j", 2, True, "", "", 1, "")]}),
    Case(
        "offer_snapshots",
        "snapshots",
        {"offers": [OfferedSnapshots("j", 1, 0, 1, False, (), is_copying=True)]},
        SnapshotReceipt([3], 5, [7]),
        {"serials": [3], "clock_ms": 5, "waits_ms": [7], "ranks": True},
        {"offers": [("j", 1, 0, 1, False, ())], "copying": [True]},
    ),
    Case(
        "old_snapshots",
        "old_snapshots",
        {"node": "n"},
        OldSnapshots(["r"], [Spare(SPARE, ("s",))]),
        {"superseded": ["r"], "spare": [(SPARE, ["s"])]},
    ),
    Case(
        "announce_edition",
        "edition",
        {"worker": "w", "announcement": Announcement("j", 1, 0, "models", "late", 2, ["r"], "'a'", 9, 3, Ticket(4, 5))},
        Receipt(2, Ticket(4, 6)),
        {"number": 2, "ticket": (4, 6)},
    ),
    Case(
        "editions",
        "editions",
        {"worker": "w", "poll": Poll("j", 1, "models", {"copy0": Serial(1, 1, 2)}, ["k"])},
        FollowerNews([FolderOffer("k", 0, Serial(2, 1, 3), ["r"], "n", "'a'")], ["k"], ["late"], must_wait=True),
        {"offers": [("k", 0, (2, 1, 3), ["r"], "n", "'a'")], "newer": ["k"], "late": ["late"], "must_wait": True},
    ),
    Case("drop_snapshots", "drop_snapshots", {"node": "n", "items": [SPARE]}),
    Case(
        "departure",
        "departure",
        {"node": "n", "remaining": Remaining(**REMAINING), "removal_ms": 5},
        DepartureOrder(5, 1, ("n",)),
        {"removal_ms": 5, "jobs": 1, "leaving": ["n"]},
        {"node": "n", "remaining": REMAINING, "removal_ms": 5},
    ),
    Case(
        "report_files",
        "files",
        {"report": FilesReport(*FILES, 9)},
        True,
        {"taken": True},
        {"report": FILES, "free_bytes": 9},
    ),
    Case(
        "report_files",
        "files",
        {"report": FilesReport(*FILES, 9, StoreSpace(Space(90, 80), Space(7, 6), Space(2, 2), True))},
        True,
        {"taken": True},
        {"report": FILES, "free_bytes": 9, "space": [[90, 80], [7, 6], [2, 2], True]},
    ),
    Case(
        "report_cache",
        "cache",
        {"report": CacheReport("n", True, (ListedCacheEntry("i", ("t",)),), ("x",))},
        False,
        {"taken": False},
    ),
    Case(
        "cache_turn",
        "cache_turn",
        {"request": CacheRequest("n", "k", "wants")},
        CacheTurn((OFFER,), "m"),
        {"offers": [OFFER], "maker": "m"},
    ),
    Case(
        "tree_rights",
        "tree_rights",
        {"node": "n", "root": "r", "attempts": [ATTEMPT]},
        Rights(True, False, False),
        {"may_read": True, "may_deposit": False, "has_deposited": False},
    ),
    Case("note_deposit", "deposit", {"node": "n", "root": "r", "holder": "h"}),
    Case("next_versions", "next_versions", {"worker": "w", "names": ["model"]}, ["r"], ROOTS),
    Case("hints", "hints", {"worker": "w"}, [Hint(JOB, ["n"])], {"hints": [(JOB, ["n"], False)]}),
    Case("holders", "holders", ROOTS, {"r": ["n"]}, {"holders": {"r": ["n"]}}),
    Case("needed_files", "needed_files", ROOTS, {"r"}, {"needed": ["r"]}),
    Case("surplus_files", "surplus_files", {"node": "n", **ROOTS, "named": True}, {"r"}, {"surplus": ["r"]}),
    Case(
        "missing_files",
        "missing_files",
        ROOTS,
        {"r": Absence("lost", ("n",))},
        {"missing": [("r", "lost", ["n"], True)]},
    ),
]


def received(body: Any) -> Any:
    return msgpack.unpackb(msgpack.packb(body))


class AnyPart:
    """A dispatcher on which every method of every part returns `result`."""

    def __init__(self, result: Any) -> None:
        self.result, self.calls = result, []

    def __getattr__(self, name: str) -> AnyPart:
        return self

    def check_leads(self) -> None: ...

    async def __call__(self, **arguments: Any) -> Any:
        self.calls.append(arguments)
        return self.result


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
async def test_worker_sends_the_request_and_reads_the_response(case: Case) -> None:
    async def call(name: str, body: Any, seconds: float, *lists: str) -> Any:
        assert (name, msgpack.packb(body)) == (case.name, msgpack.packb(case.request or case.arguments))
        assert all(isinstance(case.response[key], list) for key in lists)
        return received(case.response)

    follower: Any = SimpleNamespace(leads=False)
    client = DispatcherClient("b", follower, follower, follower)
    client._call = call
    assert await getattr(client, case.method)(**case.arguments) == case.result


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
async def test_leader_reads_the_request_and_sends_the_response(case: Case) -> None:
    leader: Any = AnyPart(case.result)
    response = await serve(leader, case.name, received(case.request or case.arguments), lambda: False)
    assert leader.calls == [case.arguments]
    assert msgpack.packb(response) == msgpack.packb(case.response)


async def test_rejected_result_has_its_status_message_and_field() -> None:
    leader: Any = AnyPart([Refused(409, "why", field="attempt")])
    assert await serve(leader, "finish", {"items": [DONE]}, lambda: False) == {"answers": [[409, "why", "attempt"]]}


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_declared_call_has_the_argument_names_of_the_leaders_method(case: Case, tmp_path: Path) -> None:
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    inspect.signature(dispatcher_client.CALLS[case.name].method(leader.dispatcher)).bind(**case.arguments)
    leader.close()


async def test_untrusted_node_deposits_again_what_a_new_leader_does_not_know() -> None:
    responses, deposited = [{"not_deposited": {"r": ["j", 1]}}, {"answers": [None]}], []

    async def request(*_: Any) -> Any:
        return responses.pop(0)

    async def deposit(*what: Any) -> None:
        deposited.append(what)

    follower: Any = SimpleNamespace(leads=False)
    client = DispatcherClient("b", follower, follower, follower, deposit)
    client._request = request
    assert (await client.finish((c.AttemptDone(*DONE),)), deposited) == ([None], [("r", ATTEMPT)])


def test_every_call_has_a_case() -> None:
    assert {case.name for case in CASES} == dispatcher_client.CALLS.keys()
