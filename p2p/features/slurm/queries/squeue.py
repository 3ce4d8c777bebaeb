"""``squeue``: list jobs, like the Slurm program."""

from __future__ import annotations

import os
import time
from functools import partial
from typing import Annotated, Any

import typer

from coordination.jobs.received import AnyRecord
from p2p.cli.call import CommandResult, Invocation, flag, option
from p2p.cli.client import CliClient
from p2p.cli.complete import a_job
from p2p.cli.jobs import pages
from p2p.features.slurm import selection, states
from p2p.features.slurm.in_job import values
from p2p.features.slurm.notation import natural
from p2p.features.slurm.queries import columns, querying
from p2p.features.slurm.queries.columns import Field
from p2p.features.slurm.queries.job_fields import SlurmJobRow, jobs_of, matching
from p2p.features.slurm.queries.querying import Several, words

app = typer.Typer()
USUAL = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R"
LONG = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R"
START = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R"
ORDER = "P,t,-Q"
NULL = "(null)"
FIELDS = (
    Field("a", "Account", "ACCOUNT", "account", NULL),
    Field("A", "JobID", "JOBID", "number", is_whole=True),
    Field("b", "tres-per-node Gres", "TRES_PER_NODE", "gres", "N/A"),
    Field("B", "BatchHost", "EXEC_HOST", "first_node", "n/a"),
    Field("c", "MinCpus", "MIN_CPUS", "cpus_per_node"),
    Field("C", "NumCPUs", "CPUS", "cpus"),
    Field("d", "MinTmpDisk", "MIN_TMP_DISK", "disk"),
    Field("D", "NumNodes", "NODES", "node_count"),
    Field("e", "EndTime", "END_TIME", "expected_end", "N/A"),
    Field("E", "Dependency", "DEPENDENCY", "dependency", NULL),
    Field("f", "Feature", "FEATURES", "features", NULL),
    Field("F", "ArrayJobID", "ARRAY_JOB_ID", "array_number", is_whole=True),
    Field("i", "JobArrayID", "JOBID", "id", is_whole=True),
    Field("j", "Name", "NAME", "name"),
    Field("k", "Comment", "COMMENT", "comment", NULL),
    Field("K", "ArrayTaskID", "ARRAY_TASK_ID", "index", "N/A"),
    Field("l", "TimeLimit", "TIME_LIMIT", "time_limit"),
    Field("L", "TimeLeft", "TIME_LEFT", "time_left"),
    Field("m", "MinMemory", "MIN_MEMORY", "memory_per_node"),
    Field("M", "TimeUsed", "TIME", "time_used"),
    Field("n", "ReqNodes", "REQ_NODES", "required_node"),
    Field("N", "NodeList", "NODELIST", "node_list"),
    Field("o", "Command", "COMMAND", "command", NULL),
    Field("p", "Priority", "PRIORITY", "priority"),
    Field("P", "Partition", "PARTITION", "partition"),
    Field("q", "QOS", "QOS", "qos"),
    Field("Q", "PriorityLong", "PRIORITY", "priority"),
    Field("r", "Reason", "REASON", "reason"),
    Field("R", "ReasonList", "NODELIST(REASON)", "nodes_or_reason"),
    Field("S", "StartTime", "START_TIME", "expected_start", "N/A"),
    Field("t", "StateCompact", "ST", "state_code"),
    Field("T", "State", "STATE", "state"),
    Field("u", "UserName", "USER", "user"),
    Field("v", "Reservation", "RESERVATION", "", NULL),
    Field("V", "SubmitTime", "SUBMIT_TIME", "submitted"),
    Field("Y", "SchedNodes", "SCHEDNODES", "", NULL),
    Field("Z", "WorkDir", "WORK_DIR", "directory"),
    Field("", "Cluster", "CLUSTER", "cluster"),
    Field("", "cpus-per-task", "CPUS_PER_TASK", "cpus_per_task"),
    Field("", "EligibleTime", "ELIGIBLE_TIME", "eligible", "N/A"),
    Field("", "NumTasks", "TASKS", "tasks"),
    Field("", "RestartCnt", "RESTART_COUNT", "restarts"),
    Field("", "StdErr", "STDERR", "stderr"),
    Field("", "StdIn", "STDIN", "stdin"),
    Field("", "StdOut", "STDOUT", "stdout"),
    Field("", "tres-alloc tres", "TRES_ALLOC", "resources"),
)


@querying.query(app, "squeue")
def squeue(
    call: Invocation,
    *,
    jobs: Annotated[Several, option("--jobs --job -j", "JOBS", "Only these jobs and arrays.", a_job)] = None,
    user: Annotated[Several, option("--user --users -u", "USERS", "Only jobs of these users.")] = None,
    me: Annotated[bool, flag("--me", "Only your own jobs.")] = False,
    name: Annotated[Several, option("--name -n", "NAMES", "Only jobs with these names.")] = None,
    partition: querying.Partitions = None,
    account: Annotated[Several, option("--account -A", "ACCOUNTS", "Only jobs of these accounts.")] = None,
    qos: Annotated[Several, option("--qos -q", "NAMES", "Only jobs with one of these values of --qos.")] = None,
    nodelist: Annotated[Several, option("--nodelist -w", "NODES", "Only jobs on these nodes.")] = None,
    state: Annotated[
        Several, option("--states --state -t", "STATES", "Only jobs in these states, such as R,PD or all.")
    ] = None,
    array: Annotated[bool, flag("--array -r", "Print one row per run of an array.")] = False,
    start: Annotated[bool, flag("--start", "List pending jobs with their earliest start times.")] = False,
    sort: Annotated[str, option("--sort -S", "CODES", "Sort order as format codes; - reverses one.")] = ORDER,
    noheader: querying.NoHeader = False,
    long: Annotated[bool, flag("--long -l", "Also show time limits.")] = False,
    format: querying.Codes = None,
    fields: querying.Names = None,
    every: Annotated[bool, flag("--all -a", "Include all partitions, which is the default.")] = False,
    clusters: querying.Clusters = None,
    version: querying.Version = False,
) -> CommandResult:
    """List unfinished jobs in the format of Slurm's squeue.

    Filters take values separated by commas. Array members that have not started share a row. `p2pctl jobs` shows more
    details.
    """
    if not (format or fields or long or start):
        format = os.environ.get("SQUEUE_FORMAT")
        fields = None if format else os.environ.get("SQUEUE_FORMAT2")
    layout = columns.chosen(format, fields, FIELDS, START if start else LONG if long else USUAL)
    order = [(columns.coded(word.lstrip("+-"), FIELDS, "--sort").key, word[0] == "-") for word in words([sort])]
    wanted = states.named(words(state) or (["PD"] if start else ["PD", "CF", "R"]), "--states")
    client, users = call.client(), [*words(user), *([None] if me else [])]
    if jobs is None:
        found = selection.listed(client, states.job_states(wanted), users)
    else:
        found = selection.named(client, words(jobs))
        if len(words(jobs)) == 1:
            found.require_all()
    owners = _names(client, users) if jobs is not None and users else None
    shown = [job for job in jobs_of(found.rows(merged=not array)) if job.state in wanted]
    shown = matching(shown, nodelist, user=owners, name=name, partition=partition, account=account, qos=qos)
    for key, is_reversed in reversed(order):
        shown.sort(key=partial(_rank, key), reverse=is_reversed)
    dated = [time.ctime()] if long and not noheader else []
    data = {"jobs": [{**job.row, "number": job.id} for job in shown]}
    return querying.printed(call, data, dated + columns.lines(layout, shown, SlurmJobRow.text, headed=not noheader))


def _names(client: CliClient, users: selection.People) -> list[str]:
    """The users' names. Only the node knows the caller's, so it is taken from one of the caller's jobs."""
    own = next(pages.of_user(client.read, {}, None), AnyRecord()) if None in users else AnyRecord()
    return [user or own.get("user") or "" for user in users]


def _rank(key: str, job: SlurmJobRow) -> Any:
    text = job.text(key)
    if key in ("time_used", "time_left", "time_limit"):
        return (text == "UNLIMITED", values.seconds(text) or 0)
    if key in ("memory_per_node", "disk"):
        return int(text.rstrip("MG")) * (1024 if text.endswith("G") else 1)
    return natural(text)
