"""``scontrol``: show jobs, nodes and host lists and requeue jobs, like the Slurm program."""

from __future__ import annotations

import math
import os
import re
import signal
import time
from collections.abc import Callable, Iterable
from typing import Annotated
from urllib.parse import quote

import typer

from coordination.jobs.values.indexes import MAX_MEMBERS
from p2p.cli.call import CommandResult, Invocation, argument, flag
from p2p.cli.output import terminal
from p2p.features.slurm import selection, states
from p2p.features.slurm.notation import CLUSTER, PARTITION, VERSION, date, host_list, natural
from p2p.features.slurm.queries import node_fields, querying
from p2p.features.slurm.queries.job_fields import SlurmJobRow, hosts, jobs_of
from p2p.features.slurm.queries.node_fields import SlurmNodeRow
from p2p.features.slurm.queries.querying import words
from p2p.system.errors import CliError, Usage

app = typer.Typer()
SUPPORTED = "use show job, show node, show partition, show config, show hostnames, show hostlist or requeue"
MIN_JOB_AGE = 300  # seconds for which `show job` lists finished jobs without being given their numbers
Record = list[str]  # lines of KEY=VALUE pairs
# A field of `SlurmJobRow` in braces, with the text for an empty value after a bar.
# A line without any value is left out.
JOB = (
    "UserId={user}",
    "Priority={priority} Account={account|(null)} QOS={qos}",
    "JobState={state} Reason={reason} Dependency={dependency|(null)}",
    "Restarts={restarts} BatchFlag=1 ExitCode={exit_code}",
    "RunTime={elapsed} TimeLimit={padded_limit}",
    "SubmitTime={submitted} EligibleTime={eligible|Unknown}",
    "StartTime={expected_start|Unknown} EndTime={expected_end|Unknown}",
    "Partition={partition}",
    "ReqNodeList={required_node|(null)}",
    "NodeList={node_list|(null)}",
    "BatchHost={first_node}",
    "NumNodes={node_count} NumCPUs={cpus} NumTasks={tasks} CPUs/Task={cpus_per_task}",
    "TRES={resources}",
    "MinCPUsNode={cpus_per_node} MinMemoryNode={memory_per_node} MinTmpDiskNode={disk}",
    "Features={features|(null)}",
    "Command={command|(null)}",
    "WorkDir={directory}",
    "Comment={comment}",
    "StdErr={stderr}",
    "StdIn={stdin}",
    "StdOut={stdout}",
    "TresPerNode={gres}",
)
_FIELD = re.compile(r"\{(\w+)\|?([^}]*)\}")


@querying.query(app, "scontrol")
def scontrol(
    call: Invocation,
    arguments: Annotated[list[str] | None, argument("COMMAND…", "The command and its arguments: show job 12.")] = None,
    *,
    oneliner: Annotated[bool, flag("--oneliner -o", "Print each record on one line.")] = False,
    every: Annotated[bool, flag("--all -a", "Include all partitions, which is the default.")] = False,
    clusters: querying.Clusters = None,
    version: querying.Version = False,
) -> CommandResult:
    """Show jobs, nodes and host lists, or requeue jobs, like Slurm's scontrol.

    The commands are: show job, show node, show partition, show config, show hostnames, show hostlist, show
    hostlistsorted and requeue. `show hostnames` expands a list of hosts, by default $SLURM_JOB_NODELIST.
    """
    verb, *rest = arguments or [""]
    if verb.lower() == "requeue":
        return _requeue(call, words(rest))
    if verb.lower() == "show" and rest:
        entity, _, value = rest[0].partition("=")
        entity, names = entity.lower().removesuffix("s"), [*filter(None, [value]), *rest[1:]]
        if entity in _LISTS:
            lines = _LISTS[entity](names)
            return CommandResult({"lines": lines}, lines)
        if entity in _RECORDS:
            records = [[terminal.plain(line) for line in record] for record in _RECORDS[entity](call, names)]
            lines = [" ".join(record) if oneliner else "\n   ".join(record) + "\n" for record in records]
            return querying.printed(call, {"records": records}, lines or ["No jobs in the system"])
    given = " ".join([verb, *rest[: verb.lower() == "show"]])
    raise Usage(f"scontrol {given[:60]} is not supported" if verb else "scontrol needs a command", SUPPORTED)


def _requeue(call: Invocation, names: list[str]) -> CommandResult:
    if not names:
        raise Usage("there is no job to requeue", "p2pctl slurm scontrol requeue 12")
    client = call.client()
    found = selection.named(client, names, changes=True)
    found.require_all()
    jobs = [job for job in found.rows(merged=False) if job["id"] in found.jobs and job["state"] not in states.QUEUED]
    if not jobs:
        raise CliError(f"job {names[0][:80]} has not started, so it cannot be requeued")
    own = os.environ.get("P2P_JOB_ID")
    for job in sorted(jobs, key=lambda job: job["id"] == own):
        if job["id"] == own:
            signal.signal(signal.SIGTERM, signal.SIG_IGN)  # the node stops this job, but the caller expects exit code 0
        action = "rerun" if job["state"] in states.FINISHED else "release"
        client.post_once(f"/jobs/{quote(job['id'], safe='')}/{action}", {"reason": "scontrol requeue"})
    return CommandResult({"requeued": [job["id"] for job in jobs]})


def _host_names(lists: list[str]) -> list[str]:
    found = hosts(lists or [os.environ.get("SLURM_JOB_NODELIST", "")], "host list")
    if not found:
        raise Usage("the host list is empty", "give a list such as n[1-3], or run this inside a job")
    return found


def _config(names: list[str]) -> list[str]:
    if names:
        raise Usage("scontrol show config takes no arguments")
    settings = {
        "ClusterName": CLUSTER,
        "MaxArraySize": MAX_MEMBERS + 1,
        "MinJobAge": f"{MIN_JOB_AGE} sec",
        "SLURM_VERSION": VERSION,
    }
    return [
        f"Configuration data as of {date(time.time())}",
        *(f"{key:<23} = {value}" for key, value in settings.items()),
    ]


def _jobs(call: Invocation, names: list[str]) -> Iterable[Record]:
    if names:
        found = selection.named(call.client(), words(names))
        found.require_all()
    else:
        all_ = (*states.UNFINISHED, *states.FINISHED)
        found = selection.listed(call.client(), all_, (), since=time.time() - MIN_JOB_AGE)
    return map(_job, jobs_of(found.rows()))


def _job(job: SlurmJobRow) -> Record:
    array = f" ArrayJobId={job.array_number} ArrayTaskId={job.index}" if job.index else ""
    lines = (_FIELD.sub(lambda match: job.text(match[1]) or match[2], line) for line in JOB)
    return [f"JobId={job.number}{array} JobName={job.name}", *(line for line in lines if line.partition("=")[2])]


def _nodes(call: Invocation, names: list[str]) -> Iterable[Record]:
    nodes = node_fields.read(call.client())[1]
    # SLURM_JOB_NODELIST may hold addresses in place of node ids.
    known = {node.address: node for node in reversed(nodes)} | {node.name: node for node in nodes}
    wanted = hosts(names, "host list")
    if missing := [name for name in wanted if name not in known]:
        raise CliError(f"Node {missing[0][:80]} not found", "list the nodes with p2pctl slurm sinfo -N")
    return map(_node, [known[name] for name in wanted] or nodes)


def _node(node: SlurmNodeRow) -> Record:
    state = {"drain": "IDLE+DRAIN", "drng": "MIXED+DRAIN"}.get(node.state, node_fields.STATES[node.state].upper())
    cpus = math.ceil(node.used["cpus"])
    return [
        f"NodeName={node.name}",
        f"CPUAlloc={cpus} CPUTot={node.total('cpus')}",
        f"AvailableFeatures={node.features}",
        f"ActiveFeatures={node.features}",
        f"Gres={node.gres}",
        f"NodeAddr={node.address} NodeHostName={node.name}",
        f"RealMemory={node.total('memory_mb')} AllocMem={node.used['memory_mb']}",
        f"State={state} TmpDisk={node.total('disk_mb')}",
        f"Partitions={PARTITION}",
        f"CfgTRES={_resources(node.total('cpus'), node.total('memory_mb'), node.gpus)}",
        f"AllocTRES={_resources(cpus, node.used['memory_mb'], node.used['gpus'])}",
        *([] if node.is_available else [f"Reason={node.reason}"]),
    ]


def _partitions(call: Invocation, names: list[str]) -> Iterable[Record]:
    nodes = node_fields.read(call.client())[1]
    cpus, memory_mb = (sum(node.total(resource) for node in nodes) for resource in ("cpus", "memory_mb"))
    for name in words(names) or [PARTITION]:
        yield [
            f"PartitionName={name}",
            f"AllowGroups=ALL AllowAccounts=ALL Default={'YES' if name == PARTITION else 'NO'}",
            "DefaultTime=NONE MaxNodes=UNLIMITED MaxTime=UNLIMITED",
            f"Nodes={','.join(node.name for node in nodes)}",
            f"State=UP TotalCPUs={cpus} TotalNodes={len(nodes)}",
            f"TRES={_resources(cpus, memory_mb, sum(node.gpus for node in nodes))}",
        ]


def _resources(cpus: int, memory_mb: int, gpus: int) -> str:
    parts = {f"cpu={cpus}": cpus, f"mem={memory_mb}M": memory_mb, f"gres/gpu={gpus}": gpus}
    return ",".join(part for part, amount in parts.items() if amount)


_LISTS: dict[str, Callable[[list[str]], list[str]]] = {  # these contact no node
    "config": _config,
    "hostname": _host_names,
    "hostlist": lambda lists: [host_list(_host_names(lists))],
    "hostlistsorted": lambda lists: [host_list(sorted(_host_names(lists), key=natural))],
}
_RECORDS: dict[str, Callable[[Invocation, list[str]], Iterable[Record]]] = {
    "job": _jobs,
    "jobid": _jobs,
    "node": _nodes,
    "nodename": _nodes,
    "part": _partitions,
    "partition": _partitions,
    "partitionname": _partitions,
}
