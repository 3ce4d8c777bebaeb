"""``sacct``: list finished and unfinished jobs, like the Slurm program. The queue has no records of steps."""

from __future__ import annotations

import contextlib
import math
import os
import re
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Annotated, NamedTuple

import typer

from p2p.cli.call import CommandResult, Invocation, flag, option
from p2p.cli.complete import a_group, a_job
from p2p.cli.output import terminal
from p2p.features.slurm import selection, states
from p2p.features.slurm.queries import querying
from p2p.features.slurm.queries.job_fields import SlurmJobRow, jobs_of, matching
from p2p.features.slurm.queries.querying import Several, words
from p2p.system.errors import Usage

app = typer.Typer()
USUAL = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode"
BRIEF = "JobID,State,ExitCode"
LONG = "JobID,JobIDRaw,JobName,Partition,MaxRSS,NTasks,AllocCPUS,Elapsed,State,ExitCode,ReqMem,ReqTRES,AllocTRES"


class Column(NamedTuple):
    """`key` is a field of `SlurmJobRow`, and `absent` replaces an empty value. A negative width aligns left."""

    heading: str
    key: str
    width: int = 10
    absent: str = ""


COLUMNS = (
    Column("Account", "account"), Column("AllocCPUS", "cpus"), Column("AllocNodes", "allocated_nodes"),
    Column("AllocTRES", "allocated_resources"), Column("Cluster", "cluster"), Column("Comment", "comment", 14),
    Column("Constraints", "features", 19), Column("CPUTime", "cpu_time"), Column("CPUTimeRAW", "cpu_seconds"),
    Column("DerivedExitCode", "", 15, "0:0"), Column("Elapsed", "elapsed"), Column("ElapsedRaw", "seconds"),
    Column("Eligible", "eligible", 19, "Unknown"), Column("End", "ended", 19, "Unknown"),
    Column("ExitCode", "exit_code", 8), Column("JobID", "id", -12), Column("JobIDRaw", "number", -12),
    Column("JobName", "name"), Column("NCPUS", "cpus"), Column("NNodes", "node_count", 8),
    Column("NodeList", "node_list", 15, "None assigned"), Column("NTasks", "", 8), Column("Partition", "partition"),
    Column("Priority", "priority"), Column("QOS", "qos"), Column("Reason", "reason", 22), Column("ReqCPUS", "cpus", 8),
    Column("ReqMem", "memory"), Column("ReqNodes", "node_count", 8), Column("ReqTRES", "resources"),
    Column("Restarts", "restarts", 8), Column("Start", "started", 19, "Unknown"), Column("State", "state"),
    Column("StdErr", "stderr", 20), Column("StdIn", "stdin", 20), Column("StdOut", "stdout", 20),
    Column("Submit", "submitted", 19), Column("Timelimit", "padded_limit"), Column("TimelimitRaw", "limit_minutes"),
    Column("User", "user", 9), Column("WorkDir", "directory", 20),
    # Usage is not recorded. Slurm prints the same for an allocation without its steps.
    *(Column(name, "") for name in ("AveCPU", "AveRSS", "AveVMSize", "MaxRSS", "MaxVMSize")),
    *(Column(name, "", 12) for name in ("MaxDiskRead", "MaxDiskWrite")),
    *(Column(name, "", 10, "00:00:00") for name in ("SystemCPU", "TotalCPU", "UserCPU")),
)  # fmt: skip
_COLUMN = re.compile(r"(.*?)(?:%(-?[0-9]{1,4}))?", re.DOTALL)
_STEP = re.compile(r"[0-9_]+\.(?:[0-9]+|batch|extern)")
_RELATIVE = re.compile(r"now(?:([+-][0-9]{1,9})(second|minute|hour|day|week)?s?)?")
_DAYS = {"today": 0, "midnight": 0, "noon": 0.5, "yesterday": -1, "tomorrow": 1}
_DATES = ("%Y-%m-%d", "%m/%d/%y", "%m.%d.%y", "%m%d%y")
_TIMES = ("%H:%M", "%H:%M:%S")


@querying.query(app, "sacct")
def sacct(
    call: Invocation,
    *,
    jobs: Annotated[Several, option("--jobs --job -j", "JOBS", "Only these jobs and arrays.", a_job)] = None,
    user: Annotated[Several, option("--user --users -u", "USERS", "Only jobs of these users (default: you).")] = None,
    allusers: Annotated[bool, flag("--allusers -a", "Include the jobs of all users.")] = False,
    name: Annotated[Several, option("--name", "NAMES", "Only jobs with these names.")] = None,
    partition: Annotated[Several, option("--partition -r", "GROUPS", "Only these fair-share groups.", a_group)] = None,
    account: Annotated[Several, option("--accounts -A", "ACCOUNTS", "Only jobs of these accounts.")] = None,
    qos: Annotated[Several, option("--qos -q", "NAMES", "Only jobs with one of these values of --qos.")] = None,
    nodelist: Annotated[Several, option("--nodelist -N", "NODES", "Only jobs on these nodes.")] = None,
    state: Annotated[Several, option("--state -s", "STATES", "Only jobs in these states, such as F,TO.")] = None,
    starttime: Annotated[
        str | None, option("--starttime -S", "TIME", "Omit jobs that finished earlier (default without -j: midnight).")
    ] = None,
    endtime: Annotated[str | None, option("--endtime -E", "TIME", "Omit jobs that were submitted later.")] = None,
    format: Annotated[Several, option("--format --fields -o", "FIELDS", "Columns, such as JobID,State%20.")] = None,
    brief: Annotated[bool, flag("--brief -b", "Show only the job, its state and its exit code.")] = False,
    long: Annotated[bool, flag("--long -l", "Also show times and resources.")] = False,
    helpformat: Annotated[bool, flag("--helpformat -e", "List the fields of --format.")] = False,
    noheader: Annotated[bool, flag("--noheader -n", "Omit the header lines.")] = False,
    parsable: Annotated[bool, flag("--parsable -p", "End each value with the delimiter.")] = False,
    parsable2: Annotated[bool, flag("--parsable2 -P", "Separate the values with the delimiter.")] = False,
    delimiter: Annotated[str, option("--delimiter", "TEXT", "Delimiter of -p and -P.")] = "|",
    array: Annotated[bool, flag("--array", "Print one row per run of an array.")] = False,
    allocations: Annotated[bool, flag("--allocations -X", "Omit steps, which is the default.")] = False,
    allclusters: Annotated[bool, flag("--allclusters -L", "The same as --clusters all.")] = False,
    clusters: querying.Clusters = None,
    version: querying.Version = False,
) -> CommandResult:
    """List finished and unfinished jobs in the format of Slurm's sacct.

    Without -j, this lists your jobs since midnight. Filters take values separated by commas. A time is written like
    2031-01-31T08:00, 08:00 or now-2hours. Steps have no rows.
    """
    if helpformat:
        return CommandResult({"fields": [column.heading for column in COLUMNS]}, [column.heading for column in COLUMNS])
    asked = ",".join([*[BRIEF] * brief, *[LONG] * long, *(format or ())]) or os.environ.get("SACCT_FORMAT") or USUAL
    layout = [_column(word) for word in re.split(r"[,\s]+", asked) if word]
    wanted = states.named(words(state) or ["all"], "--state")
    wanted = wanted | {"CONFIGURING"} if "RUNNING" in wanted else wanted
    now = datetime.now()  # noqa: DTZ005 - Slurm's times are local
    since = moment(starttime or "today", now, "--starttime") if starttime or jobs is None else 0
    # A node's clock may be ahead of this one, and "now" must not hide a job that was just submitted.
    until = math.inf if endtime in (None, "now") else moment(str(endtime), now, "--endtime")
    if since > until:
        raise Usage("--endtime: is before the start time", "give an earlier --starttime")
    if jobs is None:
        users: selection.People = [] if allusers else [*words(user)] or [None]
        found = selection.listed(call.client(), states.job_states(wanted), users, since=since)
    else:
        found = selection.named(call.client(), [word for word in words(jobs) if not _STEP.fullmatch(word)])
    shown = [job for job in jobs_of(found.rows(merged=not array)) if job.state in wanted and _is_in(job, since, until)]
    owners = None if allusers else user
    shown = matching(shown, nodelist, user=owners, name=name, partition=partition, account=account, qos=qos)
    table = [[_value(job, column, is_named=jobs is not None) for column in layout] for job in shown]
    if parsable or parsable2:
        table = table if noheader else [[column.heading for column in layout], *table]
        lines = [delimiter.join(cells) + ("" if parsable2 else delimiter) for cells in table]
    else:
        lines = _aligned(layout, table, headed=not noheader)
    return querying.printed(call, {"jobs": [job.row for job in shown]}, lines)


def _column(word: str) -> Column:
    """``state%20``. As in Slurm, a prefix selects the first field that has it."""
    match = _COLUMN.fullmatch(word)
    assert match is not None
    begun = [column for column in COLUMNS if match[1] and column.heading.lower().startswith(match[1].lower())]
    if not begun:
        raise querying.unknown("--format", match[1], (column.heading for column in COLUMNS))
    return begun[0]._replace(width=int(match[2] or 0) or begun[0].width)


def _is_in(job: SlurmJobRow, since: float, until: float) -> bool:
    finished = job.row.get("finished_at") if job.row["state"] in states.FINISHED else None
    return bool(int(job.row.get("created_at") or 0) <= until and (finished or math.inf) >= since)


def _value(job: SlurmJobRow, column: Column, *, is_named: bool) -> str:
    if column.key == "state" and job.state == "CONFIGURING":
        return "RUNNING"  # Slurm's sacct never prints CONFIGURING, and submitit would take it for a final state
    if column.key == "number" and not is_named and _is_last_member(job):
        return job.array_number  # Slurm gives the last member the array's number, and Snakemake waits for that row
    if column.key == "started" and job.state == "CANCELLED":
        return job.started or "None"
    return terminal.plain(job.text(column.key)) or column.absent


def _is_last_member(job: SlurmJobRow) -> bool:
    place = job.row.get("array")
    return bool(place and int(job.number) == int(job.array_number) + place["size"])


def _aligned(layout: Sequence[Column], table: list[list[str]], *, headed: bool) -> list[str]:
    """Columns of fixed width. ``+`` marks a truncated value."""

    def cell(text: str, column: Column) -> str:
        width = abs(column.width)
        text = text if len(text) <= width else f"{text[: width - 1]}+"
        return f"{text.ljust(width) if column.width < 0 else text.rjust(width)} "

    head = [[column.heading[: abs(column.width)] for column in layout], ["-" * abs(column.width) for column in layout]]
    return ["".join(map(cell, cells, layout)) for cells in (head + table if headed else table)]


def moment(text: str, now: datetime, option: str) -> float:
    """Unix seconds of ``now-2hours``, ``today``, ``08:00`` or ``2031-01-31T08:00``. Raises Usage."""
    word, today = text.strip().lower(), now.replace(hour=0, minute=0, second=0, microsecond=0)
    if word in _DAYS:
        return (today + timedelta(days=_DAYS[word])).timestamp()
    if match := _RELATIVE.fullmatch(word):
        return now.timestamp() + int(match[1] or 0) * timedelta(**{f"{match[2] or 'second'}s": 1}).total_seconds()
    for form in (*_DATES, *(f"{day}{gap}{hour}" for day in _DATES for gap in "T- " for hour in ("%H", *_TIMES))):
        for written in (word, f"{today:%Y-%m-%d}T{word}")[: 1 + (":" in word)]:
            with contextlib.suppress(ValueError, OverflowError, OSError):
                return datetime.strptime(written, form).timestamp()  # noqa: DTZ007
    raise Usage(f"{option}: must be a time such as 2031-01-31T08:00, 08:00 or now-2hours, not {text[:40]!r}")
