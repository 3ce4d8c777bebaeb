"""The metrics endpoint: names, bounded label sets, formats, and isolation of failing collectors."""

from __future__ import annotations

import asyncio
import re
import socket
import subprocess
import threading
from concurrent.futures import Future
from typing import Any

import pytest
from prometheus_client import generate_latest
from prometheus_client.openmetrics.exposition import generate_latest as generate_open
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_open
from prometheus_client.parser import text_string_to_metric_families as parse

from coordination.events import Event
from coordination.events import EventType as E
from p2p.monitoring.prometheus import exposition
from p2p.monitoring.prometheus.catalogue import CATALOGUE, FAMILIES, MAX_KINDS, OTHER, REASONS
from p2p.monitoring.prometheus.exposition import Exposition
from p2p.monitoring.prometheus.lag import LoopLagMeter
from p2p.monitoring.prometheus.parts import EventCounts, reason_of
from p2p.monitoring.prometheus.renderer import KnownLabels, Renderer, text_of
from p2p.system.histograms import HistogramSnapshot
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs

# -- names -------------------------------------------------------------------------------------------------------------


def a_page_of_everything() -> Renderer:
    page = Renderer()
    for family in FAMILIES:
        labels = tuple(f"some {label}" for label in family.labels)
        if family.sort == "histogram":
            page.add_histogram(family.name, HistogramSnapshot((0.1, 1.0), (1, 2, 3), 2.5), *labels)
        else:
            page.add(family.name, 1, *labels)
    return page


def test_promtool_accepts_every_metric() -> None:
    promtool = needs("promtool")
    body = text_of(a_page_of_everything().families(), generate_latest)
    done = subprocess.run([promtool, "check", "metrics"], input=body, capture_output=True, timeout=HUNG)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b"")


def test_names_are_unique_and_follow_the_conventions() -> None:
    assert len(CATALOGUE) == len(FAMILIES)
    for family in FAMILIES:
        assert re.fullmatch(r"p2p_[a-z0-9_]+", family.name), family.name
        assert (family.sort == "counter") == family.name.endswith("_total"), family.name
        assert family.sort != "histogram" or family.name.endswith("_seconds"), family.name
        assert family.help and not family.help.endswith("."), family.name
        assert not {"job", "id", "attempt", "address", "error", "path"} & set(family.labels), family.name


def test_metric_outside_the_catalogue_is_rejected() -> None:
    with pytest.raises(KeyError):
        Renderer().add("p2p_made_up", 1)
    with pytest.raises(AssertionError):
        Renderer().add("p2p_jobs", 1, "pending")  # a label is missing


def test_both_formats_have_the_same_samples() -> None:
    page = a_page_of_everything().families()
    plain, openly = text_of(page, generate_latest), text_of(page, generate_open)
    told = [
        {(s.name, tuple(sorted(s.labels.items()))): s.value for f in parser(body.decode()) for s in f.samples}
        for parser, body in ((parse, plain), (parse_open, openly))
    ]
    assert told[0] == told[1] and len(told[0]) > len(FAMILIES)


# -- labels ------------------------------------------------------------------------------------------------------------


def test_kinds_beyond_the_limit_share_one_label_and_labels_are_stable() -> None:
    words = KnownLabels(MAX_KINDS)
    first = [words(f"kind-{n}") for n in range(MAX_KINDS)]
    assert first == [f"kind-{n}" for n in range(MAX_KINDS)]
    assert {words(f"more-{n}") for n in range(10_000)} == {OTHER}
    assert [words(f"kind-{n}") for n in range(MAX_KINDS)] == first


def test_label_limit_holds_across_threads() -> None:
    words, told = KnownLabels(8), set[str]()
    threads = [
        threading.Thread(target=lambda t=t: told.update(words(f"{t}-{n}") for n in range(500)))  # type: ignore[misc]
        for t in range(8)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(told) == 9 and OTHER in told


def test_samples_with_the_same_labels_are_summed() -> None:
    page = Renderer()
    for n in (1, 2):
        page.add("p2p_loop_turns_total", n, "a")
        page.add_histogram("p2p_job_wait_seconds", HistogramSnapshot((1.0,), (n, 2 * n), float(n)), OTHER)
    text = text_of(page.families(), generate_latest).decode()
    assert 'p2p_loop_turns_total{loop="a"} 3.0' in text
    assert f'p2p_job_wait_seconds_count{{kind="{OTHER}"}} 6.0' in text
    assert f'p2p_job_wait_seconds_bucket{{kind="{OTHER}",le="1.0"}} 3.0' in text


@pytest.mark.parametrize(
    ("cause", "told"),
    [
        ("exit", "exit"),
        ("exit: code 64 is not retried", "exit"),
        ("timeout", "timeout"),
        ("lease_lapsed", "lease_lapsed"),
        ("made_up_by_an_outside_worker", OTHER),
        ('"}\n# HELP x', OTHER),
        ("", OTHER),
    ],
)
def test_reasons_are_a_fixed_set(cause: str, told: str) -> None:
    assert reason_of(cause) == told
    assert told in REASONS


def test_events_are_counted_by_type_kind_and_cause() -> None:
    counts = EventCounts(KnownLabels(2))

    def event(type: E, kind: str, **fields: Any) -> tuple[int, Event]:
        return 1, Event(type, 0, {"job": "j", "kind": kind, **fields})

    counts.on_events(
        [
            event(E.WORK_QUEUED, "a"),
            event(E.WORK_CLAIMED, "a"),
            event(E.WORK_STARTED, "a"),
            event(E.WORK_RETRIED, "a", cause="exit"),
            event(E.WORK_FAILED, "a", cause="exit"),
            event(E.WORK_TIMEOUT, "a", cause="timeout"),  # accompanies a failure event, which is the one counted
            event(E.WORK_RELEASED, "b"),
            event(E.WORK_CLAIMED, "c"),
            event(E.WORK_CLAIMED, "d"),
            (2, Event(E.NODE_JOINED, 0, {"node": "n"})),
        ]
    )
    assert counts.attempts == {("claimed", "a"): 1, ("started", "a"): 1, ("released", "b"): 1, ("claimed", OTHER): 2}
    assert counts.failed == {("a", "exit"): 2}


# -- the endpoint ------------------------------------------------------------------------------------------------------


class FakeNode:
    """The minimum of a node that `Exposition` needs. Each test supplies the collectors."""

    def __init__(self, *, votes: bool = True) -> None:
        self._votes, self.asked = votes, list[Future[Any]]()

    def votes(self) -> bool:
        return self._votes

    def read(self, question: Any) -> Future[Any]:
        self.asked.append(Future())
        return self.asked[-1]


@pytest.fixture
def only(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Replace all collectors with an empty mapping for the test to fill."""
    parts: dict[str, Any] = {}
    monkeypatch.setattr(exposition, "ON_THE_LOOP", parts)
    monkeypatch.setattr(exposition, "IN_A_THREAD", {})
    monkeypatch.setattr(exposition.work, "add_attempts", lambda parts, page: None)
    monkeypatch.setattr(exposition, "QUEUE_SECONDS", 0.05)
    return parts


async def values(page: Exposition) -> dict[str, float]:
    body, _ = await page.page()
    return {s.name + "".join(s.labels.values()): s.value for f in parse(body.decode()) for s in f.samples}


async def test_failing_collector_is_omitted_entirely_and_counted(only: dict[str, Any]) -> None:
    def half(parts: Any, page: Renderer) -> None:
        page.add("p2p_leases", 3)
        raise RuntimeError("half way")

    only["desk"] = half
    only["http"] = lambda parts, page: page.add("p2p_event_listeners", 2)
    page = Exposition(FakeNode(votes=False))  # type: ignore[arg-type]
    for n in (1, 2):
        told = await values(page)
        assert "p2p_leases" not in told and told["p2p_event_listeners"] == 2
        assert (told["p2p_scrape_errors_totaldesk"], told["p2p_scrape_errors_totalhttp"]) == (n, 0)


async def test_collector_of_a_feature_is_rendered_and_has_an_error_count(only: dict[str, Any]) -> None:
    of_feature = {"extra": lambda parts, page: page.add("p2p_leases", 3)}
    told = await values(Exposition(FakeNode(votes=False), {}, of_feature))  # type: ignore[arg-type]
    assert (told["p2p_leases"], told["p2p_scrape_errors_totalextra"]) == (3, 0)


async def test_busy_reader_omits_only_the_queue_metrics(only: dict[str, Any]) -> None:
    only["http"] = lambda parts, page: page.add("p2p_event_listeners", 2)
    node = FakeNode()
    told = await values(Exposition(node))  # type: ignore[arg-type]
    assert told["p2p_event_listeners"] == 2 and told["p2p_scrape_errors_totalqueue"] == 1
    assert "process_open_fds" in told and not any(name.startswith("p2p_jobs") for name in told)
    assert node.asked[0].cancelled(), "an abandoned query must not run later"


async def test_non_voter_has_no_queue_metrics(only: dict[str, Any]) -> None:
    node = FakeNode(votes=False)
    told = await values(Exposition(node))  # type: ignore[arg-type]
    assert not node.asked and told["p2p_scrape_errors_totalqueue"] == 0


@pytest.mark.parametrize(
    ("accept", "is_open"),
    [
        ("*/*", False),
        ("application/openmetrics-text", True),
        ("application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.4,*/*;q=0.1", True),
        ("application/openmetrics-text;version=x,,;;=", False),
    ],
)
async def test_openmetrics_is_served_on_request(only: dict[str, Any], accept: str, is_open: bool) -> None:
    body, kind = await Exposition(FakeNode(votes=False)).page(accept)  # type: ignore[arg-type]
    assert kind.startswith("application/openmetrics-text; version=1.0.0" if is_open else "text/plain; version=0.0.4")
    assert body.endswith(b"# EOF\n") is is_open


async def test_concurrent_scrapes_share_one_response(only: dict[str, Any]) -> None:
    made = []
    only["http"] = lambda parts, page: made.append(page)
    page = Exposition(FakeNode(votes=False))  # type: ignore[arg-type]
    plain = await asyncio.gather(*(page.page() for _ in range(50)))
    assert len(made) == 1 and len(set(plain)) == 1
    await page.page()
    assert len(made) == 2, "a later scrape collects again"


async def test_cancelled_scrape_does_not_affect_the_others(only: dict[str, Any]) -> None:
    node = FakeNode()
    page = Exposition(node)  # type: ignore[arg-type]
    first, second = asyncio.create_task(page.page()), asyncio.create_task(page.page())
    await asyncio.sleep(0)
    first.cancel()
    assert (await second)[0].startswith(b"# HELP")


async def test_stop_cancels_a_scrape_in_progress(only: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exposition, "QUEUE_SECONDS", 60.0)
    page = Exposition(FakeNode())  # type: ignore[arg-type]
    asking = asyncio.create_task(page.page())
    await asyncio.sleep(0)
    async with asyncio.timeout(HUNG):
        await page.stop()
        with pytest.raises(asyncio.CancelledError):
            await asking


@pytest.mark.wall_clock
async def test_blocked_event_loop_is_detected() -> None:
    lag = LoopLagMeter()
    lag.start()
    try:
        async with asyncio.timeout(HUNG):
            threading.Event().wait(0.7)  # on the event loop, on purpose
            while lag.lags.look().cumulative[-1] < 2:  # measurement continues
                await asyncio.sleep(0.01)
        seen = lag.lags.look()
        assert lag.worst_seconds() > 0.25
        assert seen.cumulative[-1] > seen.cumulative[seen.bounds.index(0.25)]
    finally:
        lag.stop()


@pytest.mark.wall_clock
async def test_request_received_while_the_loop_was_blocked_is_known_to_be_old(monkeypatch: pytest.MonkeyPatch) -> None:
    """Checked on a real socket, for the first request that is read after the loop resumes."""
    told: asyncio.Future[float] = asyncio.get_running_loop().create_future()

    async def read(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        told.set_result(lag.seconds_in_socket())
        writer.close()

    server = await asyncio.start_server(read, "127.0.0.1", 0)
    monkeypatch.setattr("p2p.monitoring.prometheus.lag.LONG_PAUSE_SECONDS", 1.0)
    lag = LoopLagMeter()
    assert lag.long_pause()[1] == float("inf")
    lag.start()
    try:
        with socket.create_connection(server.sockets[0].getsockname()) as caller:
            caller.sendall(b"an order\n")
            threading.Event().wait(1.5)  # on the event loop, on purpose
            async with asyncio.timeout(HUNG):
                assert await told >= 1.0
                assert lag.long_pause()[0] >= 1.0
                while lag.seconds_in_socket():
                    await asyncio.sleep(0.01)
    finally:
        lag.stop()
        server.close()
