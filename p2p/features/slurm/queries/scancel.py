"""``scancel``: cancel jobs or send them a signal, like the Slurm program."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Annotated

import typer

from coordination.jobs.received import AnyRecord, job_path
from coordination.jobs.values.indexes import parse
from coordination.wording import count
from p2p.cli.call import CommandResult, Invocation, argument, command, flag, option
from p2p.cli.client import CliClient
from p2p.cli.complete import a_group, a_job
from p2p.cli.ids import LISTING, full_id
from p2p.cli.jobs import pages
from p2p.cli.output import terminal
from p2p.features.slurm.in_job.values import MAX_SIGNAL, SIGNALS
from p2p.system.errors import CommandFailed, Usage

app = typer.Typer()
FORBIDDEN, NOT_FOUND, CONFLICT = 403, 404, 409
INVALID_ID = "Invalid job id specified"
# In the order of a job's life, so that a job that advances while the states are listed is not missed.
UNFINISHED = {
    "waiting": ("PD", "PENDING"),
    "pending": ("PD", "PENDING"),
    "claimed": ("CF", "CONFIGURING"),
    "running": ("R", "RUNNING"),
}
_OTHER_STATES = ("S", "SUSPENDED", "CD", "COMPLETED", "F", "FAILED", "CA", "CANCELLED")  # they select nothing
_JOB = re.compile(r"(?:[^,\[]|\[[^\]]*\]?)+")  # up to a comma outside brackets
_RANGE = re.compile(r"(.+)_\[([^\]]+)\]")
_STEP = re.compile(r"[0-9]{1,13}(_[0-9]+)?\..*")


@command(app, "scancel", context_settings={"help_option_names": ["--help"]})
def scancel(
    call: Invocation,
    jobs: Annotated[list[str] | None, argument("JOB…", "Job numbers or ids; 12_3 is a run of an array.", a_job)] = None,
    user: Annotated[str | None, option("--user -u", "USERS", "Only jobs of these users, separated by commas.")] = None,
    me: Annotated[bool, flag("--me", "Only your own jobs.")] = False,
    name: Annotated[
        str | None, option("--name --jobname -n", "NAMES", "Only jobs with these names, separated by commas.")
    ] = None,
    partition: Annotated[
        str | None, option("--partition -p", "GROUPS", "Only jobs of these fair-share groups.", a_group)
    ] = None,
    states: Annotated[
        str | None, option("--states --state -t", "STATES", "Only jobs in these states: R, PD, CF or all.")
    ] = None,
    signal: Annotated[
        str | None, option("--signal -s", "SIGNAL", "Signal for the tasks that srun started, such as USR1 or 10.")
    ] = None,
    batch: Annotated[bool, flag("--batch -b", "Signal only the batch script.")] = False,
    full: Annotated[bool, flag("--full -f", "Signal the batch script, its child processes and the tasks.")] = False,
    quiet: Annotated[bool, flag("--quiet -Q", "Do not report unknown or finished jobs.")] = False,
    clusters: Annotated[str, option("--clusters -M", "all", "Only `all` is accepted; see --context.")] = "all",
) -> CommandResult:
    """Cancel or signal jobs, arrays or their runs, by number or by filter.

    Cancelled jobs get SIGTERM, then SIGKILL after the grace period. `--signal KILL` cancels too. Other signals leave
    the job running, and need a job from sbatch. Finished jobs are skipped. For a member, the jobs of other users are
    skipped and reported.
    """
    if not jobs and not me and not any((user, name, partition, states)):
        raise Usage("there is no job to cancel", "name one, or give --me, --user, --name, --partition or --state")
    if clusters != "all":
        raise Usage("--clusters: only `all` is supported", "choose a cluster with --context")
    number = _signal_number(signal or "KILL")
    cancels = number == SIGNALS["KILL"]
    selection = CancelFilters(
        states=_states(states or "all"),
        users=[*sorted(_words(user)), *[None] * me],
        names=_words(name),
        groups=_words(partition),
    )
    run = _Run(call.client(), is_strict=bool(signal or batch or full))
    named = run.resolve([member for text in jobs or () for member in _members(text)])
    labels = named
    if me or any((user, name, partition, states)):
        found = selection.ids(run.client, running=not cancels, by_member=any("." in id for id in named))
        labels = {id: named.get(id, id) for id in found if not jobs or id in named or id.partition(".")[0] in named}
    for id, label in labels.items():
        if cancels:
            run.cancel(id, label)
        else:
            run.signal(id, label, number, "all" if full else "script" if batch else "steps")
    return run.answer("cancelled" if cancels else "signalled", quiet=quiet, must_own=bool(jobs or user))


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelFilters:
    """The filters of a command line. Empty ones match every job, except `states`. The user None is the caller."""

    states: list[str]
    users: list[str | None]
    names: set[str]
    groups: set[str]

    def ids(self, client: CliClient, *, running: bool, by_member: bool) -> list[str]:
        """The matching jobs, oldest first. An array stands for its members if all of them match, unless `by_member`."""
        states = [state for state in self.states if not running or state == "running"]
        if len(states) == len(UNFINISHED) and not by_member:
            found = {row["id"] for row in self._rows(client, states, pages.FOR_PEOPLE)}
        else:
            found = {row["id"] for row in self._rows(client, states, pages.JOBS)}
            for row in self._rows(client, ("waiting", "pending") if "pending" in states else (), pages.FOR_PEOPLE):
                if row.get("to_come"):
                    indexes = parse(row["array"])
                    found |= {f"{row['id']}.{indexes.at(at)}" for at in range(row["made"], indexes.size)}
        return sorted(found, key=lambda id: (id.partition(".")[0], int(id.partition(".")[2] or -1)))

    def _rows(self, client: CliClient, states: Collection[str], path: str) -> Iterator[AnyRecord]:
        for state in states:
            query = {"state": state}
            rows = (row for page, _ in pages.pages(client.read, query, 0, path=path) for row in page)
            if self.users:
                rows = (row for user in self.users for row in pages.of_user(client.read, query, user, path=path))
            yield from filter(self._matches, rows)

    def _matches(self, row: AnyRecord) -> bool:
        wanted = ((self.names, "name"), (self.groups, "group"))
        return all(not allowed or row.get(field) in allowed for allowed, field in wanted)


class _Run:
    """Acts on one job after another, and collects the errors. With `is_strict`, a finished job is an error too."""

    def __init__(self, client: CliClient, *, is_strict: bool) -> None:
        self.client, self._is_strict = client, is_strict
        self._done: list[str] = []
        self._denied: list[str] = []
        self._errors: list[tuple[str, str]] = []  # the job as the user named it, and the message

    def resolve(self, texts: list[str]) -> dict[str, str]:
        """The texts that name a job, by its id."""
        found = {}
        for text in texts:
            try:
                found[full_id(self.client, text, changes=True, suggest=False)] = text
            except CommandFailed as error:
                if error.status != NOT_FOUND:
                    raise
                self._errors.append((text, INVALID_ID))
        return found

    def cancel(self, id: str, label: str) -> None:
        try:
            self.client.post_once(f"{job_path(id)}/cancel", {"reason": "scancel"})
        except CommandFailed as error:
            if error.status == NOT_FOUND and "." in id:  # the message explains a member that has no row yet
                self._errors.append((label, error.sentence))
            elif error.status != CONFLICT:
                self._note(label, error)
            elif self._is_strict:
                self._errors.append((label, INVALID_ID))
        else:
            self._done.append(id)

    def signal(self, id: str, label: str, number: int, target: str) -> None:
        try:
            record = self.client.read(job_path(id))
            if record["state"] not in UNFINISHED:
                self._errors.append((label, INVALID_ID))
            elif "counts" in record:
                listed = pages.pages(self.client.read, {"array": id, "state": "running"}, 0)
                members = [row["id"] for page, _ in listed for row in page]
                for member in reversed(members):
                    self.signal(member, f"{label}_{member.partition('.')[2]}", number, target)
                if not members:
                    self._errors.append((label, "no run of the array is running"))
            else:
                self.client.post(f"{job_path(id)}/signal", {"signal": number, "target": target})
                self._done.append(id)
        except CommandFailed as error:
            self._note(label, error)

    def _note(self, label: str, error: CommandFailed) -> None:
        if error.field != "id":
            raise error
        if error.status == FORBIDDEN:
            self._denied.append(error.sentence)
        else:
            self._errors.append((label, INVALID_ID if error.status == NOT_FOUND else error.sentence))

    def answer(self, verb: str, *, quiet: bool, must_own: bool) -> CommandResult:
        """Print the errors. With `must_own`, the job of another user makes the command fail."""
        shown = [error for error in self._errors if not quiet or error[1] != INVALID_ID]
        messages = [f"Kill job error on job id {label[:80]}: {message}" for label, message in shown]
        if self._denied:
            messages.append(f"{count(len(self._denied), 'job')} not {verb}: {self._denied[0]}")
        for message in messages:
            terminal.err(terminal.plain(f"scancel: error: {message}"))
        data = {"cancelled": [], verb: self._done}
        if shown or (self._errors and self._is_strict) or (self._denied and must_own):
            failure = {
                "error": messages[0] if messages else INVALID_ID,
                "hint": LISTING,
                "exit_code": CommandFailed.code,
            }
            return CommandResult(data | failure, code=CommandFailed.code)
        return CommandResult(data)


def _signal_number(text: str) -> int:
    """``USR1``, ``sigusr1`` or ``10``. Raises Failed, because Slurm exits with 1."""
    number = int(text) if re.fullmatch("[0-9]{1,2}", text) else 0
    number = SIGNALS.get(text.upper().removeprefix("SIG"), number)
    if not 0 < number <= MAX_SIGNAL:
        raise CommandFailed(f"Unknown job signal: {text[:40]}", "give a name such as USR1, or a number")
    return number


def _states(text: str) -> list[str]:
    words = set(text.upper().split(","))
    for word in words.difference(("ALL",), _OTHER_STATES, *UNFINISHED.values()):
        raise Usage(f"--states: {word[:20]!r} is not a state; use R, PD, CF or all")
    return [state for state, names in UNFINISHED.items() if words & {"ALL", *names}]


def _words(text: str | None) -> set[str]:
    return {word.strip() for word in (text or "").split(",") if word.strip()}


def _members(text: str) -> Iterator[str]:
    """``7,12_[1-3]`` -> ``7``, ``12_1``, ``12_2``, ``12_3``. Raises Usage."""
    for job in _JOB.findall(text) or [text]:
        if _STEP.fullmatch(job):
            raise Usage(f"{job[:40]!r} is a job step, which cannot be cancelled alone", "signal its srun instead")
        if (match := _RANGE.fullmatch(job)) is None:
            yield job
            continue
        try:
            yield from (f"{match[1]}_{index}" for span in parse(match[2]).spans for index in span)
        except ValueError as error:
            raise Usage(f"{job[:40]!r}: {error}") from None
