"""The table of orders, and the flags that may stand before an order. The table has the module, the panel and one line
of help of each order. The module does the work; it is imported when the order is called (`lazy`)."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from p2p.cli.call import AsJson, Call, Timeout, TokenFile, Url
from p2p.cli.lazy import Place, group_of

JOBS, QUEUE, NODES, CLUSTER, SELF = "Jobs", "The queue", "Nodes", "The cluster", "This program"
SLURM = "For users of Slurm"

EXIT_CODES = (
    "exit codes: 0 done; 1 refused or failed, nothing changed; 2 wrong command line; 3 no node reached; "
    "4 outcome unknown; 130 interrupted. `submit --wait` and `wait` end with the job's own exit code, 128 + N if "
    "signal N ended it, 120 if it failed without one, 121 if it was cancelled."
)
EPILOG = f"""{EXIT_CODES}

The token is read from --token-file, RINGRIFT_CLUSTER_AUTH_TOKEN_FILE or RINGRIFT_CLUSTER_AUTH_TOKEN, never from the
command line."""

_STATUS, _VOTERS, _JOBS = "p2p.cli.commands.cluster", "p2p.cli.commands.voters", "p2p.cli.commands.jobs"
_OUTPUT, _SUBMIT, _QUEUE = "p2p.cli.commands.logs", "p2p.cli.commands.submit", "p2p.cli.commands.queue"
_NODES, _EVENTS, _SELF = "p2p.cli.commands.nodes", "p2p.cli.commands.events", "p2p.cli.commands.completion"
_ALERTS, _SCHEDULES, _DAEMONS = "p2p.cli.commands.alerts", "p2p.cli.commands.schedules", "p2p.cli.commands.daemons"
_SBATCH, _SQUEUE = "p2p.cli.slurm.sbatch", "p2p.cli.slurm.squeue"
_LIVE, _NODE, _FETCH = "p2p.cli.commands.live", "p2p.cli.commands.node", "p2p.cli.commands.fetch"
_BACKUP = "p2p.cli.commands.backup"
COMMANDS: dict[str, Place] = {
    "submit": Place(module=_SUBMIT, panel=JOBS, help="Submits a job, an array of jobs, or a file of jobs."),
    "jobs": Place(
        module=_JOBS, panel=JOBS, help="Lists jobs: what runs, then what waits, then what has ended, the newest first."
    ),
    "job": Place(module=_JOBS, panel=JOBS, help="Shows one job or array, with its story."),
    "logs": Place(module=_OUTPUT, panel=JOBS, help="Prints what a job has written, and follows it with -f."),
    "wait": Place(module=_OUTPUT, panel=JOBS, help="Waits until jobs have ended, and ends with their exit code."),
    "fetch": Place(module=_FETCH, panel=JOBS, help="Fetches what a job has left in $P2P_OUTPUT_DIR."),
    "files": Place(
        module="p2p.cli.commands.files",
        panel=JOBS,
        help="Lists, shows, puts, gets and drops files that jobs share.",
        whole=True,
    ),
    "rm": Place(module="p2p.cli.commands.space", panel=JOBS, help="Delete the files and logs of finished jobs."),
    "port-forward": Place(
        module="p2p.cli.commands.ports", panel=JOBS, help="Brings a web page that a job serves to your machine."
    ),
    "plot": Place(module="p2p.cli.commands.plot", panel=JOBS, help="Draws the numbers that jobs report, such as loss."),
    "why": Place(module=_JOBS, panel=JOBS, help="Says why a job waits, or how it ended."),
    "stack": Place(module=_JOBS, panel=JOBS, help="Shows where in its Python code a job is."),
    "cancel": Place(module=_JOBS, panel=JOBS, help="Cancels jobs, whole arrays or single members."),
    "keep": Place(module="p2p.cli.commands.keep", panel=JOBS, help="Pin jobs against automatic deletion."),
    "retry": Place(module=_JOBS, panel=JOBS, help="Runs failed or cancelled jobs again, with a full set of attempts."),
    "release": Place(module=_JOBS, panel=JOBS, help="Takes jobs away from their nodes and queues them again."),
    "sbatch": Place(
        module=_SBATCH,
        panel=SLURM,
        help="Submits a batch script of Slurm: reads its #SBATCH lines, and prints its number.",
    ),
    "srun": Place(
        module=_SBATCH, panel=SLURM, help="Runs a command as a job, shows its output, and ends with its exit code."
    ),
    "squeue": Place(module=_SQUEUE, panel=SLURM, help="Lists jobs that have not ended."),
    "scancel": Place(module=_SQUEUE, panel=SLURM, help="Cancels jobs, arrays and members of arrays."),
    "sinfo": Place(module=_SQUEUE, panel=SLURM, help="Lists the nodes by their state."),
    "stats": Place(module=_QUEUE, panel=QUEUE, help="Shows the queue at a glance."),
    "events": Place(module=_EVENTS, panel=QUEUE, help="Prints events, and follows them with -f."),
    "alerts": Place(module=_ALERTS, panel=QUEUE, help="Lists, raises and clears alerts.", whole=True),
    "failures": Place(module=_QUEUE, panel=QUEUE, help="Lists the newest failures, and the nodes where attempts fail."),
    "stuck": Place(module=_QUEUE, panel=QUEUE, help="Lists jobs in progress without a sign of life."),
    "schedules": Place(module=_SCHEDULES, panel=QUEUE, help="Lists, puts and drops recurring jobs.", whole=True),
    "populate": Place(module=_QUEUE, panel=QUEUE, help="Fills the queue now."),
    "populator": Place(module=_QUEUE, panel=QUEUE, help="Says how the populator is."),
    "retry-failed": Place(module=_QUEUE, panel=QUEUE, help="Has failed jobs start over."),
    "release-stuck": Place(module=_QUEUE, panel=QUEUE, help="Puts stuck jobs back into the queue."),
    "purge-failed": Place(module=_QUEUE, panel=QUEUE, help="Forgets jobs that failed long ago."),
    "clear": Place(module=_QUEUE, panel=QUEUE, help="Cancels every job that has not started; asks first."),
    "node": Place(
        module=_NODE, panel=NODES, help="Starts, shows and stops the node of this machine.", whole=True, needs="Linux"
    ),
    "top": Place(module=_LIVE, panel=NODES, help="Watches nodes, GPUs and jobs live, like htop."),
    "status": Place(module=_STATUS, panel=NODES, help="Shows the nodes: role, state, lag."),
    "nodes": Place(module=_NODES, panel=NODES, help="Lists the nodes: what each has, and whether it takes work."),
    "gpus": Place(module="p2p.cli.commands.gpus", panel=NODES, help="Shows who has the GPUs, and since when."),
    "workers": Place(module=_QUEUE, panel=NODES, help="Lists who has asked for work, and has done how much."),
    "drain": Place(module=_NODES, panel=NODES, help="Prepare a node for a restart, or for its removal."),
    "undrain": Place(module=_NODES, panel=NODES, help="Lets a drained node take work again."),
    "clean": Place(module=_NODES, panel=NODES, help="Makes room on a node's disk, of what ended jobs have left."),
    "cordon": Place(module=_NODES, panel=NODES, help="Gives a node no new work; what runs goes on."),
    "uncordon": Place(module=_NODES, panel=NODES, help="Lets a cordoned node take work again."),
    "daemons": Place(module=_DAEMONS, panel=NODES, help="Lists and restarts a node's background loops.", whole=True),
    "clear-inactive-workers": Place(module=_QUEUE, panel=NODES, help="Forgets workers that have been silent."),
    "leader": Place(module=_STATUS, panel=CLUSTER, help="Says who leads, in which term, since when."),
    "transfer": Place(module=_STATUS, panel=CLUSTER, help="Hands the leadership over, and waits until it is done."),
    "voters": Place(module=_VOTERS, panel=CLUSTER, help="Lists, adds and removes voters.", whole=True),
    "doctor": Place(module=_LIVE, panel=CLUSTER, help="Finds out what is wrong, and says how to mend it."),
    "fleet": Place(
        module="p2p.cli.commands.fleet",
        panel=CLUSTER,
        help="Installs, starts, upgrades and stops nodes on many hosts, by ssh.",
        whole=True,
        needs="Linux or macOS",
    ),
    "recover": Place(
        module=_STATUS, panel=CLUSTER, help="Goes on alone after the majority was lost for good.", needs="Linux"
    ),
    "backup": Place(module=_BACKUP, panel=CLUSTER, help="Back up the running cluster to a folder or an object store."),
    "restore": Place(
        module=_BACKUP, panel=CLUSTER, help="Create the data directory of a new cluster from a backup.", needs="Linux"
    ),
    "completion": Place(module=_SELF, panel=SELF, help="Prints your shell's completion script."),
}

app = typer.Typer(
    name="p2pctl",
    cls=group_of(COMMANDS),
    help="Orders to a cluster, through any of its nodes.",
    epilog=EPILOG,
    subcommand_metavar="COMMAND …",
    add_completion=False,
    no_args_is_help=False,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["--help", "-h"]},
)


def _version(wanted: bool) -> None:
    if wanted:
        from importlib.metadata import version

        print(f"p2pctl {version('p2p-orchestrator')}")  # noqa: T201
        raise typer.Exit


@app.callback()
def shared_flags(
    ctx: typer.Context,
    url: Url = None,
    token_file: TokenFile = None,
    timeout: Timeout = None,
    as_json: AsJson = False,
    version: Annotated[bool, typer.Option("--version", callback=_version, help="Prints the version.")] = False,
) -> None:
    """Orders to a cluster, through any of its nodes."""
    call = ctx.obj
    assert isinstance(call, Call)
    call.merge(url=url, token_file=Path(token_file) if token_file else None, timeout=timeout, as_json=as_json)
