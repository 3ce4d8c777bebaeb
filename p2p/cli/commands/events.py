"""``events``: the events that a node remembers, and new ones as they happen. The parser of server-sent events (WHATWG
HTML §9.2) is here because no other order needs it."""

from __future__ import annotations

import http.client
import json
import sys
import time
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Annotated, Any

import typer

from p2p.cli.call import Call, order
from p2p.cli.client import READ_SECONDS, Client, Failed, Unreachable, Usage
from p2p.cli.commands.logs import say
from p2p.cli.follow import Contact
from p2p.cli.ids import full_id
from p2p.cli.output import event_lines, terminal
from p2p.cli.output import queue as show_queue

app = typer.Typer()
REPLAYED = ": replayed"  # the comment that a node sends after the events it remembers
REMEMBERED_SECONDS = 20.0  # the time limit for all remembered events
PING_SECONDS = 40.0  # a node sends something at least every 15 s
AGAIN_SECONDS = 0.3
CHUNK_BYTES, MAX_LINE = 1 << 16, 1 << 20

Event = tuple[int | None, dict[str, Any]]


@order(app, "events")
def events(
    call: Call,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Goes on with what happens from now on.")] = False,
    last: Annotated[int, typer.Option("--last", metavar="N", help="Begins with the last N that are remembered.")] = 20,
    after: Annotated[
        int | None, typer.Option("--after", metavar="N", help="Begins with what is remembered behind event number N.")
    ] = None,
    type: Annotated[
        list[str] | None, typer.Option("--type", metavar="EVENT", help="Only these, such as WORK_FAILED; repeatable.")
    ] = None,
    job: Annotated[str | None, typer.Option("--job", metavar="ID", help="Only events of this job.")] = None,
    of: Annotated[
        str | None,
        typer.Option("--of", metavar="SORT", help="Only those of `jobs`, or of `nodes`, with leaders and alerts."),
    ] = None,
) -> None:
    """Prints events: what a node remembers (the last two thousand of jobs), and with -f what happens from now on.

    On a terminal those of jobs stand apart from those of nodes, leaders, daemons and alerts, the last N of each, and
    those of one array are one line with their number. In a pipe, and with -f, --after, --job or --type, each event is a
    line, as they happened.

    With --json each event is one JSON document on a line of its own, with its number. When the connection breaks, or
    the node is silent for longer than a node is, -f says so and goes on behind the last event that it had. Numbers are
    each node's own: no other node is asked.
    """
    if last < 0:
        raise Usage("--last: must be 0 or more")
    if of not in (None, "jobs", "nodes"):
        raise Usage("--of: must be jobs or nodes")
    client = call.client()
    job = full_id(client, job) if job is not None else None
    wanted = EventFilter(type or [], job, of)
    newest, first, broken = _remembered(client, after or 0)
    plain = call.as_json or follow or type or job or after is not None
    if terminal.is_terminal(sys.stdout) and not plain:
        terminal.show(event_lines.apart((body for number, body in first if wanted((number, body))), last))
        if broken is not None:
            raise broken
        return
    chosen = first if after is not None else deque((one for one in first if wanted(one)), maxlen=last)
    for one in chosen:
        if wanted(one):
            _print(one, as_json=call.as_json)
    if broken is not None and not follow:
        raise broken
    if follow:
        if broken is not None:
            say(f"{broken.sentence}; asking again")
        try:
            for one in _new_events(client, newest):
                if wanted(one):
                    _print(one, as_json=call.as_json)
        except KeyboardInterrupt:
            raise typer.Exit(130) from None


class EventFilter:
    """Which events are printed."""

    def __init__(self, types: list[str], job: str | None, of: str | None) -> None:
        self._types, self._job, self._of = {one.upper() for one in types}, job, of

    def __call__(self, event: Event) -> bool:
        body = event[1]
        if self._of is not None and event_lines.is_of_jobs(body) != (self._of == "jobs"):
            return False
        return (not self._types or body.get("event") in self._types) and self._job in (None, body.get("job"))


def _print(event: Event, *, as_json: bool) -> None:
    number, body = event
    terminal.out(json.dumps({"number": number, **body}) if as_json else show_queue.event(number, body))


def _remembered(client: Client, after: int) -> tuple[int, list[Event], Unreachable | None]:
    """(the newest event number, the remembered events, the error if they are not complete). Ends at the comment that
    follows them, not when the stream is quiet, because a busy cluster never is. Raises what `Client.stream` does."""
    found: list[Event] = []
    broken: Unreachable | None = None
    with client.stream(f"/events?after={after}", silence=READ_SECONDS) as answer:
        try:
            for one in parsed(lines(answer, each=READ_SECONDS, total=REMEMBERED_SECONDS), to=REPLAYED):
                found.append(one)
        except (OSError, http.client.HTTPException) as error:
            why = "stopped" if isinstance(error, TimeoutError) else "broke off"
            broken = Unreachable(f"the node at {client.url} {why} in the middle of its answer", "ask another: --url")
    return max((number for number, _ in found if number is not None), default=after), found, broken


def _new_events(client: Client, newest: int) -> Iterator[Event]:
    """New events, without end. Raises Failed, and Unreachable after the node has been silent for too long
    (`Contact`)."""
    contact = Contact(say)
    while True:
        try:
            with client.stream(f"/events?after={newest}", silence=PING_SECONDS) as answer:
                contact.answered()
                for number, body in parsed(lines(answer, each=PING_SECONDS)):
                    newest = number if number is not None else newest
                    contact.answered()
                    yield number, body
        except Unreachable as error:
            contact.failed(error)
        except Failed as error:
            if error.status < 500 and error.status != 429:
                raise
            contact.failed(error)
        except TimeoutError:
            say(f"the node at {client.url} has said nothing for {PING_SECONDS:g} s; asking again")
        except (OSError, http.client.HTTPException):
            pass
        time.sleep(AGAIN_SECONDS)


def lines(answer: http.client.HTTPResponse, *, each: float, total: float | None = None) -> Iterator[str]:
    """The lines of a stream as they arrive. Raises TimeoutError if one line takes longer than `each` seconds, or all of
    them longer than `total`, even if single bytes keep arriving; also OSError, http.client.HTTPException."""
    buffer, end = b"", None if total is None else time.monotonic() + total
    until = time.monotonic() + each
    while chunk := answer.read1(CHUNK_BYTES):
        *found, buffer = (buffer + chunk).split(b"\n")
        for line in found:
            yield line.decode("utf-8", "replace").rstrip("\r")
        if found:
            until = time.monotonic() + each
        if len(buffer) > MAX_LINE:
            raise http.client.LineTooLong("event")
        if time.monotonic() > min(until, end or until):
            raise TimeoutError


def parsed(texts: Iterable[str], *, to: str | None = None) -> Iterator[Event]:
    """The events of a stream's lines. Stops at the comment `to`, and raises HTTPException if the stream ends before it.
    Lines of another form are skipped."""
    fields: dict[str, str] = {}
    for text in texts:
        if text and text == to:
            return
        if text:
            name, _, value = text.partition(":")
            fields[name] = value.removeprefix(" ")
            continue
        number, data = fields.get("id", ""), fields.get("data")
        kind, fields = fields.get("event", ""), {}
        try:
            body = json.loads(data) if data is not None else None
        except ValueError:
            body = None
        if isinstance(body, dict):
            yield (int(number) if number.isascii() and number.isdigit() else None), {"event": kind, **body}
    if to is not None:
        raise http.client.HTTPException("it ended too early")
