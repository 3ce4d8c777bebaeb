"""``p2pctl``, `Client` and the operators' API report the same outcome for the same failures, over real sockets."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace

import pytest

from coordination.daemon_manager import get_daemon_manager
from coordination.errors import NodeUnreachable, OutcomeUnknown, Refused
from coordination.http import connection
from coordination.work_queue import get_work_queue
from p2p import Client
from p2p.client.watcher import JobWatcher
from tests.support.cli import DONE, REFUSED, UNKNOWN, UNREACHABLE, USAGE
from tests.support.inside import p2pctl
from tests.support.ports import free_port
from tests.support.servers.scripted_node import CRASH, HANG_UP, reply, scripted

CREATED = reply(201, id="j1", created=True)
NO_LEADER = reply(503, detail="there is no leader now; nothing was done")
TIMED_OUT = reply(504, detail="the leader gave no answer: it may have been done")
Submit = Callable[[str], str]  # takes the URLs, and returns the job's id or the kind of failure


@pytest.fixture(autouse=True)
def fast_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each pause between retries takes no time and advances the layer's clock by ten seconds."""
    pauses: list[float] = []
    monkeypatch.setattr(connection, "time", SimpleNamespace(monotonic=lambda: 10.0 * len(pauses), sleep=pauses.append))
    monkeypatch.setattr(JobWatcher, "add", lambda *arguments, **options: None)


@pytest.fixture(params=["p2pctl", "Client", "work_queue"])
def submit(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Submit:
    def run(urls: str) -> str:
        if request.param == "p2pctl":
            said = p2pctl("submit", "--no-cwd", "--", "true", P2P_URL=urls)
            assert said.code != UNKNOWN or "nothing was done" not in said.err
            return {DONE: said.out.strip(), REFUSED: "refused", UNREACHABLE: "unreachable", UNKNOWN: "unknown"}[
                said.code
            ]
        monkeypatch.setenv("P2P_URL", urls)
        try:
            if request.param == "Client":
                return Client(working_dir=None).submit(["true"]).id
            return get_work_queue().add_job(command=["true"])
        except (Refused, NodeUnreachable, OutcomeUnknown) as error:
            return {NodeUnreachable: "unreachable", OutcomeUnknown: "unknown"}.get(type(error), "refused")

    return run


def dead_url() -> str:
    return f"http://127.0.0.1:{free_port()}"


@pytest.mark.parametrize(
    ("steps", "outcome"),
    [
        pytest.param([TIMED_OUT, CREATED], "j1", id="504, then success"),
        pytest.param([HANG_UP, NO_LEADER, CREATED], "j1", id="lost, 503, then success"),
        pytest.param([HANG_UP, NO_LEADER], "unknown", id="lost, then 503"),
        pytest.param([CRASH], "unknown", id="lost, then down"),
        pytest.param([TIMED_OUT, reply(429, detail="full")], "unknown", id="504, then 429"),
        pytest.param([HANG_UP, reply(401, detail="wrong token")], "unknown", id="lost, then 401"),
        pytest.param([HANG_UP, b"HTTP/1.1 404 X\r\nContent-Length: 2\r\n\r\nno"], "unknown", id="lost, then no node"),
        pytest.param([HANG_UP, reply(409, detail="no")], "refused", id="lost, then 409"),
        pytest.param([reply(507, detail="the disk is full")], "refused", id="507"),
    ],
)
def test_outcome_of_a_submit(submit: Submit, steps: list[bytes], outcome: str) -> None:
    with scripted(*steps) as node:
        assert submit(node.url) == outcome
    assert len(set(node.keys)) == 1 and node.keys[0]


@pytest.mark.parametrize("first", [CRASH, NO_LEADER, TIMED_OUT], ids=["crash", "503", "504"])
def test_submit_fails_over_with_the_same_key(submit: Submit, first: bytes) -> None:
    with scripted(first) as a, scripted(CREATED) as b:
        assert submit(f"{dead_url()},{a.url}, {b.url}") == "j1"
    assert a.keys == b.keys


def test_rejection_by_the_next_node_does_not_hide_a_lost_write(submit: Submit) -> None:
    with scripted(CRASH) as a, scripted(NO_LEADER) as b:
        assert submit(f"{a.url},{b.url}") == "unknown"


def test_no_node_is_reported_without_retries(submit: Submit) -> None:
    assert submit(f"{dead_url()},{dead_url()}") == "unreachable"
    assert connection.time.monotonic() == 0  # type: ignore[attr-defined]


def test_write_without_a_key_is_not_resent_to_any_node(monkeypatch: pytest.MonkeyPatch) -> None:
    with scripted(HANG_UP) as a, scripted(reply(purged=1)) as b:
        p2pctl("jobs", "purge-failed", P2P_URL=f"{a.url},{b.url}").refused(UNKNOWN, "it may have been done")
        monkeypatch.setenv("P2P_URL", f"{a.url},{b.url}")
        with pytest.raises(OutcomeUnknown) as caught:
            get_work_queue().purge_failed_jobs()
    assert (len(a.requests), b.requests, caught.value.idempotency_key) == (2, [], None)


@pytest.mark.parametrize(
    "words",
    ["nodes daemons", "nodes daemons stop x", "nodes clean", "nodes clean --caches", "cluster events --after 7"],
)
def test_node_specific_command_does_not_fail_over(words: str) -> None:
    with scripted(reply()) as other:
        p2pctl(*words.split(), P2P_URL=f"{dead_url()},{other.url}").refused(UNREACHABLE, "no other URL was tried")
    assert other.requests == []


def test_node_specific_call_stays_on_the_first_node_after_a_failover(monkeypatch: pytest.MonkeyPatch) -> None:
    with scripted(reply(pending=3)) as other:
        monkeypatch.setenv("P2P_URL", f"{dead_url()},{other.url}")
        assert get_work_queue().get_pending_count() == 3
        with pytest.raises(NodeUnreachable, match="no other URL was tried"):
            get_daemon_manager().restart_daemon("queue_populator")
    assert len(other.requests) == 1


@pytest.mark.parametrize("urls", ["a:1,", "a:1,ftp://b", "a:1 b:2"])
def test_every_url_of_a_list_is_checked(urls: str) -> None:
    p2pctl("jobs", P2P_URL=urls).refused(USAGE, "is not a node URL")


def test_write_is_not_sent_on_a_socket_that_the_node_has_closed() -> None:
    with scripted(reply().replace(b"Connection: close\r\n", b"")) as node:
        kept = connection.Connection(node.url, None)
        kept.get("/jobs")
    with pytest.raises(NodeUnreachable):
        kept.post("/jobs", {})
