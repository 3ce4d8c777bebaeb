"""Fetches the data for `top` on background threads, so that keys respond immediately.

Each refresh reads ``/status`` and one page of jobs. Node marks, job history and alerts are read less often. Another
thread reads the latest usage sample of each visible node. The pause after a refresh grows with its duration, which
limits `top` to a tenth of a core on any cluster. If the node does not respond, other members are tried.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any
from urllib.parse import quote, urlencode

from coordination.http.endpoint import NETWORK_ERRORS
from coordination.http.pool import ConnectionPool
from coordination.http.target import Target
from coordination.jobs.received import AnyRecord, as_record, get_record
from p2p.cli.call import JsonObject, usage_errors
from p2p.cli.client import OTHER_CONTEXT, CliClient
from p2p.cli.jobs import row_notes
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output import status_rows, terminal
from p2p.cli.output.shapes import plain, plain_lines, rows, table
from p2p.cli.output.terminal import Table
from p2p.cli.parallel import at_once
from p2p.cli.top import picture
from p2p.cli.top.picture import NodeUsageSample, Picture
from p2p.system.errors import CliError, CommandFailed, TargetUnreachable, UnknownResult

CONNECT_SECONDS = 1.5
ANSWER_SECONDS = 3.0
PACE = 10.0  # minimum pause after a refresh, as a multiple of its duration
LONGEST_REST_SECONDS = 30.0
MOST_CACHED = 100  # responses
CACHE_SECONDS, ALERTS_SECONDS, SAMPLES_SECONDS = 15.0, 4.0, 5.0
MAX_ADDRESSES, TRIED_AT_ONCE = 8, 3
MAX_SAMPLED = 40
MAX_MEMBERS = 100  # in the detail view of an array
LOG_LINES, LOG_BYTES = 200, 256 << 10
WHICH = {  # job filter -> its states, in display order
    "unfinished": ("running", "claimed", "pending", "waiting"),
    "running": ("running",),
    "pending": ("pending",),
    "waiting": ("waiting",),
    "failed": ("failed",),
    "completed": ("completed",),
}
STATES = tuple(WHICH)


@dataclass(frozen=True, slots=True, kw_only=True)
class Detail:
    """One job or one node in detail, as lines."""

    kind: str
    id: str
    lines: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class TopState:
    """The newest data. `trouble` is why the last refresh failed; empty if it did not."""

    picture: Picture | None = None
    trouble: str = ""
    address: str = ""
    message: str = ""
    detail: Detail | None = None


class Fetcher:
    """Fetches data in the background after `start`. Only `once`, `refresh` and `sample` block.

    `changed` is called on the fetcher's threads after each change of `state`.
    """

    def __init__(
        self, url: str | Target, token: str | None = None, *, interval: float, owner: dict[str, str] | None = None
    ) -> None:
        """`owner` has the query parameters that select one user's jobs."""
        self._owner = f"&{urlencode(owner)}" if owner else ""
        self._target, self._interval = Target.of(url, token), interval
        self.changed: Callable[[], None] = lambda: None
        given = CliClient(self._target).connection.nodes
        self._addresses, self._scheme = [node.url for node in given], given[0].scheme
        self._pool = ConnectionPool()
        self._lock = threading.Lock()
        self._state = TopState(address=self._addresses[0])
        self._wake, self._wake_samples = threading.Event(), threading.Event()
        self._stopped = False
        self._to_cancel: list[str] = []
        self._samples: dict[str, NodeUsageSample] = {}
        self._cache: dict[str, tuple[float, JsonObject]] = {}
        # What to fetch; written by the screen's thread, read by ours.
        self.paused = False
        self.jobs_state, self.jobs_wanted = STATES[0], 50
        self.visible: tuple[str, ...] = ()
        self.looked_at: tuple[str, str] | None = None

    @property
    def state(self) -> TopState:
        with self._lock:
            return self._state

    def _set(self, **changes: Any) -> None:
        with self._lock:
            self._state = replace(self._state, **changes)
        self.changed()

    def start(self) -> None:
        for work in (self._refresh_loop, self._sample_loop):
            threading.Thread(target=work, daemon=True).start()

    def stop(self) -> None:
        """Signal the threads to exit, which takes at most one request timeout. Does not wait for them."""
        self._stopped = True
        self.poke()

    def poke(self) -> None:
        """Starts a refresh now."""
        self._wake.set()
        self._wake_samples.set()

    def cancel(self, job: str) -> None:
        """Cancel the job in the background, and report the result in `state.message`."""
        with self._lock:
            self._to_cancel.append(job)
        self.poke()

    def clear_message(self) -> None:
        """Remove the message after a key press."""
        with self._lock:
            self._state = replace(self._state, message="")

    def once(self) -> TopState:
        """Fetch one snapshot with usage samples. Raises Unreachable or Failed if no node responds."""
        self.refresh()
        if self.state.picture is None:
            hint = OTHER_CONTEXT if self._target.context else "set --url or P2P_URL to a node that runs"
            raise TargetUnreachable(self.state.trouble or "no node responds", hint)
        found = self.state.picture
        self.visible = tuple(row.node for row in found.nodes[:MAX_SAMPLED])
        self.sample()
        self.refresh()
        return self.state

    # -- refreshing --------------------------------------------------------------------------------------------------

    def _refresh_loop(self) -> None:
        while not self._stopped:
            begun = time.monotonic()
            self._cancel_jobs()
            if not self.paused:
                self.refresh()
            took = time.monotonic() - begun
            self._wake.wait(min(max(self._interval, took * PACE), LONGEST_REST_SECONDS))
            self._wake.clear()

    def _cancel_jobs(self) -> None:
        with self._lock:
            jobs, self._to_cancel = self._to_cancel, []
        for job in jobs:
            try:
                response = self._client(self.state.address).post(f"/jobs/{quote(job, safe='')}/cancel", {})
                self._set(message=f"{job} is {plain(response.get('state'), 20) or 'cancelled'}")
            except CliError as error:
                outcome = "may have been cancelled" if isinstance(error, UnknownResult) else "was not cancelled"
                self._set(message=f"{job} {outcome}: {plain(error.sentence)}")

    def _client(self, address: str) -> CliClient:
        with usage_errors():
            target = self._target.at(address)
        return CliClient(
            target, seconds=ANSWER_SECONDS, connect_seconds=CONNECT_SECONDS, slack_seconds=0.5, pool=self._pool
        )

    def refresh(self) -> None:
        """Query the node that responded last, then others. Never raises."""
        trouble = ""
        for address in self._addresses[:TRIED_AT_ONCE]:
            try:
                client = self._client(address)
                status = client.get("/status?consistency=stale")
            except CliError as error:
                trouble = trouble or plain(error.sentence)
                continue
            self._update(address, client, status)
            return
        self._addresses = [*self._addresses[1:], self._addresses[0]]  # others come first next time
        self._set(trouble=trouble)

    def _update(self, address: str, client: CliClient, status: JsonObject) -> None:
        jobs_state = self.jobs_state
        marks = table(self._cached(client, "/nodes").get("nodes"))
        found = picture.of_status(status, time.monotonic(), marks, dict(self._samples))
        page, trouble = self._jobs(client, jobs_state)
        shown = row_notes.with_array_warnings(
            lambda path: self._cached(client, path, ALERTS_SECONDS), list(map(as_record, rows(page.get("jobs"))))
        )
        found = replace(
            found,
            ends=picture.ends(self._cached(client, f"/work_queue/history?minutes={picture.MINUTES}")),
            jobs=picture.jobs({"jobs": shown}, time.time(), found.nodes),
            jobs_state=jobs_state,
            more_jobs=page.get("cursor") is not None,
            jobs_trouble=trouble,
            alerts=status_rows.alerts(self._cached(client, "/alerts", ALERTS_SECONDS))[:100],
        )
        self._remember_addresses(address, found)
        detail = self._detail(client, found)
        self._set(picture=found, trouble="", address=address, detail=detail)

    def _cached(self, client: CliClient, path: str, every: float = CACHE_SECONDS) -> JsonObject:
        """Cache the response of an endpoint for `every` seconds. Empty if the node rejects the request."""
        at, page = self._cache.get(path, (float("-inf"), {}))
        if time.monotonic() - at >= every:
            try:
                page = client.get(path)
            except CommandFailed:
                page = {}
            except CliError:
                pass  # keep the previous response
            self._cache.pop(path, None)
            self._cache[path] = (time.monotonic(), page)
            if len(self._cache) > MOST_CACHED:
                del self._cache[next(iter(self._cache))]
        return page

    def _jobs(self, client: CliClient, which: str) -> tuple[JsonObject, str]:
        """The requested number of rows, one per job or array, and a warning if they may be stale."""
        states = WHICH[which]
        query = f"&state={which}" if len(states) == 1 else ""
        page, trouble = self._page(client, f"/job_list?limit={self.jobs_wanted}{query}{self._owner}")
        found = rows(page.get("jobs"))
        wanted = found if query else [row for row in found if row.get("state") in states]
        return {"jobs": wanted, "cursor": page.get("cursor") if len(wanted) == len(found) else None}, trouble

    def _page(self, client: CliClient, path: str) -> tuple[JsonObject, str]:
        """A page of jobs, and a warning if it may be stale."""
        try:
            return client.get(path), ""
        except CliError as error:
            why = plain(error.sentence)
        try:
            return client.get(f"{path}&consistency=stale"), f"from a stale copy: {why}"
        except CliError:
            return {}, why

    def _remember_addresses(self, address: str, found: Picture) -> None:
        """Remembers the addresses of other members, voters first, because they have a copy of the queue."""
        first = sorted((r for r in found.nodes if r.state == "alive" and r.address), key=lambda r: r.role == "worker")
        learnt = [f"{self._scheme}://{row.address}" for row in first]
        self._addresses = list(dict.fromkeys([address, *learnt, *self._addresses]))[:MAX_ADDRESSES]

    # -- one job or node ---------------------------------------------------------------------------------------------

    def _detail(self, client: CliClient, found: Picture) -> Detail | None:
        wanted = self.looked_at
        if wanted is None:
            return None
        kind, id = wanted
        lines = _node_lines(found, id) if kind == "node" else self._job_lines(client, id)
        return Detail(kind=kind, id=id, lines=tuple(lines))

    def _job_lines(self, client: CliClient, id: str) -> list[str]:
        try:
            record = get_record(client.get, id)
            lines = _flat(show_jobs.job(record, time.time()))
            if "counts" in record:
                return [*lines, *self._member_lines(client, id)]
        except CliError as error:
            return [plain(error.sentence)]
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            return [f"its record cannot be read: {type(error).__name__}"]
        for stream in ("stdout", "stderr"):
            lines += ["", f"{stream}:", *(f"  {line}" for line in self._log(client, id, stream))]
        return lines

    def _member_lines(self, client: CliClient, array: str) -> list[str]:
        """The members of an array, with failed and running ones first."""
        found: list[AnyRecord] = []
        for state in ("failed", "running", "claimed", "pending", "completed"):
            path = f"/jobs?array={quote(array, safe='')}&state={state}&limit={MAX_MEMBERS}"
            found += map(as_record, rows(client.get(path).get("jobs")))
            if len(found) >= MAX_MEMBERS:
                break
        table = show_jobs.table(found, time.time()).without(("KIND", "AGE", "FILES", "COMMAND"))
        return ["", f"runs, {len(found)} of them:", *terminal.aligned(table)]

    def _log(self, client: CliClient, id: str, stream: str) -> list[str]:
        path = f"/jobs/{quote(id, safe='')}/logs?stream={stream}&tail={LOG_LINES}"
        try:
            with client.stream(path, silence=ANSWER_SECONDS) as answer:
                text = answer.read(LOG_BYTES).decode(errors="replace")
        except CliError as error:
            return [f"({plain(error.sentence)})"]
        except NETWORK_ERRORS:
            return ["(the connection was lost)"]
        return plain_lines(text, LOG_LINES) or ["(nothing)"]

    # -- samples -----------------------------------------------------------------------------------------------------

    def _sample_loop(self) -> None:
        while not self._stopped:
            if not self.paused and self.state.picture is not None:
                self.sample()
                self.changed()
            self._wake_samples.wait(SAMPLES_SECONDS if self.state.picture is not None else 0.2)
            self._wake_samples.clear()

    def sample(self) -> None:
        """Fetches the newest usage of the living nodes on the screen, and drops that of all others."""
        found = self.state.picture
        alive = {row.node for row in found.nodes if row.state == "alive"} if found is not None else set()
        chosen = [node for node in self.visible[:MAX_SAMPLED] if node in alive]
        client = self._client(self.state.address)

        def ask(node: str) -> NodeUsageSample | None:
            with contextlib.suppress(CliError):
                return picture.sample(client.get(f"/nodes/{quote(node, safe='')}/history?minutes=1"))
            return None

        answers = at_once([partial(ask, node) for node in chosen], time.monotonic() + ANSWER_SECONDS)
        self._samples = {node: answer for node, answer in zip(chosen, answers, strict=True) if answer is not None}


def _flat(shown: list[str | Table]) -> list[str]:
    """Lines and tables as lines."""
    lines: list[str] = []
    for block in shown:
        lines += terminal.aligned(block) if isinstance(block, Table) else [block]
    return lines


def _node_lines(found: Picture, node: str) -> list[str]:
    row = next((row for row in found.nodes if row.node == node), None)
    if row is None:
        return ["this node is no longer in the cluster"]
    facts = [
        ("state", f"{row.state} {row.mark}".strip()),
        ("role", row.role),
        ("address", row.address or "accepts no connections"),
        ("version", row.version),
        ("cpus", f"{row.cpus:g}" if row.cpus is not None else ""),
        ("memory", f"{row.memory_mb} MB" if row.memory_mb is not None else ""),
        ("jobs", str(row.jobs)),
        ("driver", row.gpu_error),
    ]
    lines = [f"  {name + ':':<12} {value}" for name, value in facts if value]
    now = row.sample.gpus if row.sample is not None else {}
    if row.gpus:
        table = Table(
            ("GPU", "MODEL", "MEMORY", "USED", "BUSY", "HEALTH"),
            [
                [
                    gpu.uuid,
                    gpu.model,
                    f"{gpu.memory_mb} MB",
                    _or_dash(now.get(gpu.uuid, (None, gpu.used_mb))[1], " MB"),
                    _or_dash(now.get(gpu.uuid, (gpu.utilization, None))[0], "%"),
                    "ok" if gpu.healthy else gpu.why or "not offered",
                ]
                for gpu in row.gpus
            ],
        )
        lines += ["", *terminal.aligned(table)]
    standing = [alert for alert in found.alerts if alert.node == node]
    if standing:
        lines += ["", *(f"  {alert.severity}: {alert.name}: {alert.message}" for alert in standing)]
    return lines


def _or_dash(value: float | None, unit: str) -> str:
    return "-" if value is None else f"{value:.0f}{unit}"
