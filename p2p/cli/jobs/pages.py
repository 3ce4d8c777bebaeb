"""Lists jobs page by page, as a table or one JSON document, with at most one page in memory.

``/job_list`` has one row per array, and ``/jobs`` one per member. After an error the document is still valid JSON:
``error``, ``hint`` and ``exit_code`` follow the jobs printed so far. Requests stop when the output is closed.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Protocol
from urllib.parse import urlencode

from coordination.http.endpoint import JsonObject
from coordination.jobs.received import AnyRecord, records_in
from p2p.cli.client import CliClient
from p2p.cli.job_numbers import numbering
from p2p.cli.jobs import row_notes
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output import terminal
from p2p.cli.owner_options import login_name, names_others
from p2p.system.background import Background
from p2p.system.errors import CliError, CommandFailed

PAGE = 1_000
JOBS, FOR_PEOPLE = "/jobs", "/job_list"


class Printer(Protocol):
    """Prints the pages. `page` returns False once the output is closed. Either `end` or `fail` is called last."""

    def page(self, jobs: list[AnyRecord]) -> bool: ...
    def end(self, *, more: bool) -> None: ...
    def fail(self, error: CliError) -> None: ...


def show(client: CliClient, filters: dict[str, str], limit: int, printer: Printer, *, path: str = JOBS) -> None:
    """Print at most `limit` jobs, or all if it is 0."""
    more = False
    try:
        with terminal.into_a_file("listing") as bar:
            shown = 0
            for jobs, more in pages(client.read, filters, limit, path=path):  # noqa: B007 - the last one's counts
                if not printer.page(jobs):
                    return
                shown += len(jobs)
                bar.say(f"{shown:,} jobs")
    except CliError as error:
        printer.fail(error)
        raise
    printer.end(more=more)


def pages(
    ask: Callable[[str], JsonObject], filters: dict[str, str], limit: int, *, path: str = JOBS, first: int = PAGE
) -> Iterator[tuple[list[AnyRecord], bool]]:
    """Yield (jobs, whether more follow) for each page, which may be empty. A caller that may stop early can ask for a
    smaller `first` page. The later ones then grow."""
    left, cursor, most = limit, None, first
    while True:
        size = min(left, most) if limit else most
        most = min(4 * most, PAGE)
        query = {**filters, "limit": str(size)} | ({"cursor": cursor} if cursor else {})
        response = ask(f"{path}?{urlencode(query)}")
        left, cursor = left - len(response["jobs"]), response["cursor"]
        yield records_in(response), cursor is not None
        if cursor is None or (limit and left <= 0):
            return


def of_user(
    ask: Callable[[str], JsonObject], filters: dict[str, str], user: str | None, *, path: str = JOBS, first: int = PAGE
) -> Iterator[AnyRecord]:
    """Yield all matching jobs of this user, or the caller's if it is None. If the node does not know the caller, the
    jobs are filtered here by the login name."""
    owner = {"mine": "1"} if user is None else {"user": user}
    try:
        for jobs, _ in pages(ask, filters | owner, 0, path=path, first=first):
            yield from jobs
    except CommandFailed as error:
        if error.field != "mine":
            raise
        name = login_name()
        for jobs, _ in pages(ask, filters, 0, path=path, first=first):
            yield from (job for job in jobs if job.get("user") == name)


class AsTable:
    """Prints the jobs as a table. With `users`, it gains a column for them once a page has another user's job."""

    def __init__(self, client: CliClient, *, users: bool = True) -> None:
        self._client, self._table = client, terminal.StreamedTable()
        self._may_show_users, self._shows_users = users, False
        self._shown, self._has_arrays = 0, False

    def page(self, jobs: list[AnyRecord]) -> bool:
        if not jobs:
            return True
        self._shown += len(jobs)
        self._has_arrays = self._has_arrays or any("counts" in job for job in jobs)
        if self._may_show_users and not self._shows_users and names_others(job.get("user") for job in jobs):
            self._shows_users, self._table = True, terminal.StreamedTable()
        troubles = Background(partial(row_notes.node_troubles, self._client.get, jobs))
        if self._shown == len(jobs):
            jobs = row_notes.with_array_warnings(self._client.read, jobs)
        numbered = numbering(self._client.get, *jobs)
        return self._table.show(
            show_jobs.table(jobs, time.time(), users=self._shows_users, troubles=troubles.result(), numbered=numbered)
        )

    def end(self, *, more: bool) -> None:
        if not self._shown:
            terminal.show(["there are no such jobs"])
        elif more:
            terminal.show([f"the list stops after {self._shown}; for more, use --limit N"])
        if self._has_arrays and terminal.is_terminal(sys.stdout):
            terminal.show(["to list the runs of a row with a bar: p2pctl jobs --array ID"])

    def fail(self, error: CliError) -> None:
        if self._shown:
            error.sentence += f"; these are only the first {self._shown}"


class AsDocument:
    """Prints ``{"jobs": […], "more": …}``, formatted as `json.dumps` does it."""

    def __init__(self) -> None:
        self._shown = 0

    def page(self, jobs: list[AnyRecord]) -> bool:
        if not jobs:
            return True
        before = "," if self._shown else '{\n  "jobs": ['
        self._shown += len(jobs)
        text = ",".join("\n    " + json.dumps(job, indent=2).replace("\n", "\n    ") for job in jobs)
        return terminal.write(before + text, sys.stdout, end="")

    def end(self, *, more: bool) -> None:
        self._close({"more": more})

    def fail(self, error: CliError) -> None:
        if self._shown:
            error.in_document = True
            self._close({"more": True, "error": error.sentence, "hint": error.hint, "exit_code": error.code})

    def _close(self, fields: JsonObject) -> None:
        before = "\n  ]" if self._shown else '{\n  "jobs": []'
        terminal.out(f"{before},{json.dumps(fields, indent=2).removeprefix('{')}")
