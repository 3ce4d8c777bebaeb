"""``sinfo``: list nodes, like the Slurm program. There is one partition, as every group may use all nodes."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Sequence
from typing import Annotated

import typer

from p2p.cli.call import CommandResult, Invocation, flag, option
from p2p.features.slurm.notation import PARTITION, date
from p2p.features.slurm.queries import columns, node_fields, querying
from p2p.features.slurm.queries.columns import Field
from p2p.features.slurm.queries.job_fields import hosts
from p2p.features.slurm.queries.node_fields import SlurmNodeRow
from p2p.features.slurm.queries.querying import Several, words
from p2p.system.errors import Usage

app = typer.Typer()
USUAL = "%#P %.5a %.10l %.6D %.6t %N"
LONG = "%#P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N"
EACH = "%#N  %.6D %#P %6t"
EACH_LONG = "%#N  %.6D %#P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E"
SUMMARY = "%#P %.5a %.10l %.16F %N"
REASONS = "%20E %9u %19H %N"
FIELDS = (
    Field("a", "Available", "AVAIL", "", "up"),
    Field("A", "NodeAI", "NODES(A/I)", "busy_idle"),
    Field("b", "features_act", "ACTIVE_FEATURES", "features"),
    Field("c", "CPUs", "CPUS", "cpus"),
    Field("C", "CPUsState", "CPUS(A/I/O/T)", "cpu_states"),
    Field("d", "Disk", "TMP_DISK", "disk"),
    Field("D", "Nodes", "NODES", "count"),
    Field("e", "FreeMem", "FREE_MEM", "", "N/A"),
    Field("E", "Reason", "REASON", "reason"),
    Field("f", "Features", "AVAIL_FEATURES", "features"),
    Field("F", "NodeAIOT", "NODES(A/I/O/T)", "node_states"),
    Field("g", "Groups", "GROUPS", "", "all"),
    Field("G", "Gres", "GRES", "gres"),
    Field("h", "OverSubscribe", "OVERSUBSCRIBE", "", "NO"),
    Field("H", "TimeStamp", "TIMESTAMP", "marked", "Unknown"),
    Field("l", "Time", "TIMELIMIT", "", "infinite"),
    Field("L", "DefaultTime", "DEFAULTTIME", "", "n/a"),
    Field("m", "Memory", "MEMORY", "memory"),
    Field("n", "NodeHost", "HOSTNAMES", "name"),
    Field("N", "NodeList", "NODELIST", "names"),
    Field("o", "NodeAddr", "NODE_ADDR", "address"),
    Field("O", "CPUsLoad", "CPU_LOAD", "", "N/A"),
    Field("P", "Partition", "PARTITION", "starred"),
    Field("r", "Root", "ROOT", "", "no"),
    Field("R", "PartitionName", "PARTITION", "partition"),
    Field("s", "Size", "JOB_SIZE", "", "1-infinite"),
    Field("t", "StateCompact", "STATE", "state"),
    Field("T", "StateLong", "STATE", "long_state"),
    Field("u", "User", "USER", "", "Unknown"),
    Field("w", "Weight", "WEIGHT", "", "1"),
    Field("z", "SocketCoreThread", "S:C:T", "topology"),
    Field("", "AllocMem", "ALLOCMEM", "used_memory"),
    Field("", "GresUsed", "GRES_USED", "used_gres"),
)
_GROUPS = {"drain": ("drain", "drng"), "alloc": ("alloc", "mix"), "down": ("down", "down*")}


@querying.query(app, "sinfo")
def sinfo(
    call: Invocation,
    *,
    per_node: Annotated[bool, flag("--Node -N", "Print one row per node.")] = False,
    names: Annotated[Several, option("--nodes -n", "NODES", "Only these nodes.")] = None,
    state: Annotated[Several, option("--states -t", "STATES", "Only nodes in these states, such as idle,mix.")] = None,
    partition: Annotated[Several, option("--partition -p", "GROUPS", "Partitions to show. Each has all nodes.")] = None,
    summarize: Annotated[bool, flag("--summarize -s", "Print only the numbers of nodes by state.")] = False,
    reasons: Annotated[bool, flag("--list-reasons -R", "List unavailable nodes with the reasons.")] = False,
    long: Annotated[bool, flag("--long -l", "Show more columns.")] = False,
    noheader: querying.NoHeader = False,
    format: querying.Codes = None,
    fields: querying.Names = None,
    exact: Annotated[bool, flag("--exact -e", "Group only equal nodes, which is the default.")] = False,
    every: Annotated[bool, flag("--all -a", "Include all partitions, which is the default.")] = False,
    clusters: querying.Clusters = None,
    version: querying.Version = False,
) -> CommandResult:
    """List nodes by state in the format of Slurm's sinfo.

    There is one partition, because every group may use all nodes. `p2pctl nodes` shows each node's resources.
    """
    usual = {REASONS: reasons, SUMMARY: summarize, EACH_LONG: per_node and long, EACH: per_node, LONG: long}
    default = next((text for text, is_chosen in usual.items() if is_chosen), os.environ.get("SINFO_FORMAT") or USUAL)
    layout = columns.chosen(format, fields, FIELDS, default)
    wanted, named = _states(words(state) or ["all"]), set(hosts(names, "--nodes"))
    response, nodes = node_fields.read(call.client())
    nodes = [node for node in nodes if node.state in wanted and (not names or node.name in named)]
    groups: dict[tuple[str, ...], tuple[dict[str, str], list[SlurmNodeRow]]] = {}
    for group in words(partition) or [PARTITION]:
        for node in (node for node in nodes if not (reasons and node.is_available)):
            own = _of_node(node, group)
            key = (node.name * per_node, *(own.get(column.field.key, "") for column in layout.columns))
            groups.setdefault(key, (own, []))[1].append(node)
    rows = [own | _of_nodes(same) for own, same in groups.values()]
    lines = columns.lines(layout, rows, lambda row, key: row.get(key, ""), headed=not noheader)
    data = {**response, "nodes": {node.name: node.record for node in nodes}}
    return querying.printed(call, data, [time.ctime(), *lines] if long and not noheader else lines)


def _states(names: Sequence[str]) -> set[str]:
    found: set[str] = set()
    for name in map(str.lower, names):
        same = {short for short, long in node_fields.STATES.items() if name in (short, long, "all")}
        if not same:
            raise Usage(f"--states: {name[:20]!r} is not a state; use idle, mix, alloc, drain, draining, down or all")
        found.update(_GROUPS.get(name.removesuffix("ated"), same))
    return found


def _of_node(node: SlurmNodeRow, partition: str) -> dict[str, str]:
    """The values of one node. Nodes share a row if they agree in those that the format shows."""
    return {
        "address": node.address,
        "cpus": str(node.total("cpus")),
        "disk": str(node.total("disk_mb")),
        "features": node.features,
        "gres": node.gres,
        "long_state": node_fields.STATES[node.state],
        "marked": date(node.record.get("marked_at")),
        "memory": str(node.total("memory_mb")),
        "name": node.name,
        "partition": partition,
        "reason": node.reason,
        "starred": f"{partition}*" if partition == PARTITION else partition,
        "state": node.state,
        "topology": f"{node.total('cpus')}:1:1",
        "used_gres": f"gpu:{node.used['gpus']}",
        "used_memory": str(node.used["memory_mb"]),
    }


def _of_nodes(nodes: Sequence[SlurmNodeRow]) -> dict[str, str]:
    """The totals of a row. Slurm counts allocated, idle, other and all."""
    busy, idle = sum(node.state in ("mix", "alloc", "drng") for node in nodes), sum(n.state == "idle" for n in nodes)
    cpus = [(node, node.total("cpus"), min(math.ceil(node.used["cpus"]), node.total("cpus"))) for node in nodes]
    total, used = sum(has for _, has, _ in cpus), sum(taken for _, _, taken in cpus)
    free = sum(has - taken for node, has, taken in cpus if node.is_available)
    return {
        "busy_idle": f"{busy}/{idle}",
        "count": str(len(nodes)),
        "cpu_states": f"{used}/{free}/{total - used - free}/{total}",
        "names": ",".join(node.name for node in nodes),
        "node_states": f"{busy}/{idle}/{len(nodes) - busy - idle}/{len(nodes)}",
    }
