"""``events``: prints a node's recent events, and follows new ones."""

from __future__ import annotations

import json
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Annotated, Any

import typer

from coordination.errors import CoordinationError
from coordination.http.connection import is_transient
from coordination.http.endpoint import NETWORK_ERRORS
from coordination.http.events import EventStream, StreamedEvent
from p2p.cli.call import Invocation, JsonObject, command, flag, option
from p2p.cli.client import READ_SECONDS, CliClient, cli_error, cli_errors
from p2p.cli.complete import a_job
from p2p.cli.follow import Contact
from p2p.cli.ids import full_id
from p2p.cli.job_numbers import numbering
from p2p.cli.output import events as show_events
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.system.errors import TargetUnreachable, Usage

app = typer.Typer()
REMEMBERED_SECONDS = 20.0  # the time limit for reading a node's history
PING_SECONDS = 40.0  # a node sends something at least every 15 s
AGAIN_SECONDS = 0.3
OF_A_MEMBER = ("job", "attempt", "worker", "exit_code", "ran_ms", "started_ms", "waited_ms")


@command(app, "events")
def events(
    call: Invocation,
    follow: Annotated[bool, flag("--follow -f", "Keep printing new events as they occur.")] = False,
    last: Annotated[int, option("--last", "N", "Number of recent events to print.")] = 20,
    after: Annotated[int | None, option("--after", "N", "Print the retained events after event number N.")] = None,
    type: Annotated[
        list[str] | None, option("--type", "EVENT", "Event type to show, such as WORK_FAILED. Repeatable.")
    ] = None,
    job: Annotated[str | None, option("--job", "ID", "Show only events of this job.", a_job)] = None,
    of: Annotated[
        str | None, option("--of", "SORT", "Event category: `jobs`, or `nodes` (includes leaders and alerts).")
    ] = None,
) -> None:
    """Print a node's recent events, and follow new ones with -f. A node retains the last 2,000 job events.

    On a terminal, job events are listed separately from node, leader, daemon and alert events. Each list has the last N
    events, and the events of one array share a line with a count. In a pipe, or with -f, --after, --job or --type, the
    events are printed one per line in chronological order. A terminal shows sentences, and a pipe gets all fields.

    With --json, each event is a JSON document on its own line, with its number. If the connection is lost, -f resumes
    after the last event, through another node if --url lists several. Each node numbers its events itself, so --after
    uses only the first URL.
    """
    if last < 0:
        raise Usage("--last: must be 0 or more")
    if of not in (None, "jobs", "nodes"):
        raise Usage("--of: must be jobs or nodes")
    client = call.client(replace(call.target(), any_order=False))  # --after needs the first node's numbers
    job = full_id(client, job) if job is not None else None
    wanted = EventFilter(type or [], job, of)
    stream = EventStream(client.connection, after=after or 0)
    first, broken = _history(client, stream)
    plain = call.as_json or follow or type or job or after is not None
    numbered = numbering(client.get)
    if terminal.is_terminal(sys.stdout) and not plain:
        terminal.show(map(numbered, by_category((event.body for event in first if wanted(event)), last)))
        if broken is not None:
            raise broken
        return
    for event in deque(filter(wanted, first), maxlen=last if after is None else None):
        _print(event, numbered, as_json=call.as_json)
    if broken is not None and not follow:
        raise broken
    if follow:
        if broken is not None:
            say(f"{broken.sentence}; retrying")
        try:
            for event in filter(wanted, _new_events(client, stream)):
                _print(event, numbered, as_json=call.as_json)
        except KeyboardInterrupt:
            raise typer.Exit(130) from None


class EventFilter:
    """Which events are printed."""

    def __init__(self, types: list[str], job: str | None, of: str | None) -> None:
        self._types, self._job, self._of = {event_type.upper() for event_type in types}, job, of

    def __call__(self, event: StreamedEvent) -> bool:
        body = event.body
        if self._of is not None and is_of_jobs(body) != (self._of == "jobs"):
            return False
        return (not self._types or body.get("event") in self._types) and self._job in (None, body.get("job"))


def _print(event: StreamedEvent, numbered: Callable[[str], str], *, as_json: bool) -> None:
    number, body = event
    if as_json:
        terminal.out(json.dumps({"number": number, **body}))
    elif terminal.is_terminal(sys.stdout):
        terminal.out(numbered(show_events.sentence(body)))
    else:
        terminal.out(show_events.log_line(body))


def _history(client: CliClient, stream: EventStream) -> tuple[list[StreamedEvent], TargetUnreachable | None]:
    """The node's recent events, and an error if they are incomplete. Raises CliError."""
    found: list[StreamedEvent] = []
    try:
        with cli_errors():
            for event in stream.history(silence=READ_SECONDS, total=REMEMBERED_SECONDS):
                found.append(event)
    except NETWORK_ERRORS as error:
        why = "stopped" if isinstance(error, TimeoutError) else "broke off"
        return found, TargetUnreachable(
            f"the node at {client.url} {why} in the middle of its response", "try another node with --url"
        )
    return found, None


def _new_events(client: CliClient, stream: EventStream) -> Iterator[StreamedEvent]:
    """New events, forever. Raises CliError, also if no node has responded for too long (see `Contact`)."""
    contact = Contact(say)
    while True:
        try:
            yield from stream.read(silence=PING_SECONDS)
        except CoordinationError as error:
            if not is_transient(error) and getattr(error, "status", 0) < 500:
                raise cli_error(error) from None
            contact.failed(cli_error(error))
            continue
        except TimeoutError:
            say(f"the node at {client.url} has sent nothing for {PING_SECONDS:g} s; reconnecting")
        except NETWORK_ERRORS:
            pass
        contact.answered()
        time.sleep(AGAIN_SECONDS)


def is_of_jobs(body: JsonObject) -> bool:
    return str(body.get("event", "")).startswith("WORK_")


def by_category(events: Iterable[JsonObject], most: int) -> Iterator[str]:
    """At most `most` lines per category, newest last. Node events come last, where the many events of jobs do not
    push them off the screen."""
    found = sorted(events, key=lambda body: body.get("at") or 0)
    for title, of_jobs in (("jobs", True), ("nodes, leaders, alerts", False)):
        rows = _once(body for body in found if is_of_jobs(body) == of_jobs)
        if rows and most:
            yield f"{title}:"
            yield from (f"  {line}" for line in rows[-most:])


def _once(events: Iterable[JsonObject]) -> list[str]:
    """One line per event. An array's events of the same type are merged at the position of the newest."""
    rows: dict[Any, tuple[int, JsonObject]] = {}
    for number, body in enumerate(events):
        array, _, index = str(body.get("job", "")).rpartition(".")
        key = (body.get("event"), array) if array and index.isdigit() else number
        times = rows.pop(key, (0, {}))[0] + 1
        rows[key] = (times, body)
    return [show_events.sentence(body) if times == 1 else _of_many(times, body) for times, body in rows.values()]


def _of_many(times: int, body: JsonObject) -> str:
    """Format merged events, without the fields that differ between members."""
    array = str(body["job"]).rpartition(".")[0]
    shared = {name: value for name, value in body.items() if name not in OF_A_MEMBER}
    return show_events.sentence({**shared, "job": f"{array} ({times} runs)"})
