"""The command table and the global options. A command's module is imported only when the command runs (`lazy`)."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import typer

from p2p.cli.call import AsJson, Call, ContextName, Timeout, TokenFile, Url
from p2p.cli.lazy import Place, group_of

EXIT_CODES = (
    "Common exit codes: 0 success; 1 rejected or failed, nothing changed; 2 invalid usage; 3 no node reachable; "
    "4 outcome unknown; 130 interrupted. `submit --wait` and `wait` return the job's exit code, 128 + N if "
    "signal N killed the job, 120 if it failed without an exit code, and 121 if it was cancelled."
)
EPILOG = f"""{EXIT_CODES}

The token is read from --token-file, RINGRIFT_CLUSTER_AUTH_TOKEN_FILE, RINGRIFT_CLUSTER_AUTH_TOKEN, P2P_TOKEN or the
context that `p2pctl login` stored, in this order."""


def _in(module: str, help: str, **more: Any) -> Place:
    """A command in a module of `p2p.cli.commands`."""
    return Place(module=f"p2p.cli.commands.{module}", help=help, **more)


def _slurm(module: str, help: str, **more: Any) -> Place:
    return Place(module=f"p2p.cli.slurm.{module}", help=help, **more)


# The noun under which commands are listed ("" for p2pctl itself), the heading in that noun's help, and the commands.
# p2pctl itself lists at most 20. The table is keyed by the bare names, so those must be unique.
_LISTED: dict[tuple[str, str], dict[str, Place]] = {
    ("", "Run jobs"): {
        "run": Place(module="p2p.cli.run.command", help="Run a command on the best machine, and bring back its files."),
        "submit": _in("submit", "Submit a job, a job array or a file of jobs."),
        "cancel": _in("jobs", "Cancel jobs, or with --queued all that have not started."),
        "retry": _in("jobs", "Requeue failed or cancelled jobs, or with --failed in bulk."),
        "rerun": _in("rerun", "Submit a job again, with changes."),
    },
    ("", "Follow jobs"): {
        "jobs": _in(
            "jobs",
            "List jobs. Subcommands: shell, notebook, plot, diff, secrets, schedules, rm and more.",
        ),
        "job": _in("jobs", "Show the details and history of a job or array."),
        "logs": _in("logs", "Print or follow a job's stdout and stderr."),
        "why": _in("jobs", "Explain why a job is queued, or how it finished."),
        "wait": _in("logs", "Wait for jobs to finish, and return their exit code."),
    },
    ("", "Results and data"): {
        "results": _in("results", "Compare runs by their parameters and metrics."),
        "fetch": _in("fetch", "Download the output files of jobs."),
        "files": _in("files", "Upload and manage datasets and other inputs of jobs.", whole=True),
    },
    ("", "Machines"): {
        "login": _in("login", "Log in to a cluster, and make it the current context."),
        "status": _in("cluster", "Show each node's role, state and replication lag."),
        "nodes": _in("members", "List nodes. Subcommands: gpus, drain, remove, pools and more.", whole=True),
        "node": _in("node", "Start, inspect and stop the node on this machine.", whole=True, needs="Linux"),
        "fleet": _in(
            "fleet",
            "Install, start, upgrade and stop nodes on many hosts over SSH.",
            whole=True,
            needs="Linux or macOS",
        ),
        "cluster": Place(
            help="Monitor and administer the cluster: dashboard, top, doctor, users, quota, backup and more."
        ),
        "slurm": _slurm("install", "Use sbatch, squeue and the other Slurm commands.", whole=True),
    },
    ("jobs", "Inspect jobs"): {
        "plot": _in("plot", "Plot the metrics that jobs report, such as loss."),
        "diff": _in("diff", "Show how two jobs differ, including their code."),
        "stack": _in("jobs", "Show the Python stack trace of a job."),
        "stats": _in("queue", "Show job counts and the health of the queue."),
        "failures": _in("queue", "List recent failures and the nodes where they occurred."),
        "stuck": _in("queue", "List running jobs that show no activity."),
    },
    ("jobs", "Work inside a job"): {
        "shell": _in("shell", "Open a shell in a new job or in an existing one."),
        "exec": _in("exec", "Run a command inside a running job."),
        "notebook": _in("notebook", "Run JupyterLab in a job, and forward it."),
        "port-forward": _in("ports", "Forward a local port to a port of a running job."),
        "ssh-config": _in("ssh", "Print the configuration for ssh, scp and rsync into jobs."),
        "ssh-proxy": _in("ssh", "Connect ssh to a job, as its ProxyCommand."),
    },
    ("jobs", "Manage jobs"): {
        "release": _in("jobs", "Stop and requeue running jobs, or with --stuck inactive ones."),
        "keep": _in("keep", "Pin jobs against automatic deletion."),
        "rm": _in("space", "Delete the files and logs of finished jobs."),
        "purge-failed": _in("queue", "Delete the records of old failed jobs."),
        "secrets": _in("secrets", "Manage the secrets that jobs get with --secret.", whole=True),
        "schedules": _in("schedules", "Manage recurring jobs.", whole=True),
        "notify": _in("notify", "Show or set where your notifications go."),
        "populate": _in("queue", "Submit the jobs that config/jobs.yaml keeps in the queue."),
        "populator": _in("queue", "Show the status of the automatic queue filler."),
    },
    ("nodes", "Capacity"): {
        "gpus": _in("gpus", "Show GPU allocations and usage."),
        "workers": _in("queue", "List worker nodes with their job counts."),
        "pools": _in("pools", "Rent nodes while jobs wait.", whole=True),
    },
    ("nodes", "Maintenance"): {
        "drain": _in("nodes", "Prepare a node for a restart, or for its removal."),
        "undrain": _in("nodes", "Let a drained node accept jobs again."),
        "cordon": _in("nodes", "Stop scheduling new jobs on a node."),
        "uncordon": _in("nodes", "Let a cordoned node accept jobs again."),
        "clean": _in("nodes", "Delete finished jobs' directories to free disk space."),
        "daemons": _in("daemons", "List and control a node's background loops.", whole=True),
        "clear-inactive-workers": _in("queue", "Remove inactive workers and requeue their jobs."),
    },
    ("cluster", "This machine"): {
        "logout": _in("login", "Delete a context and its token from this machine."),
        "context": _in("contexts", "List and select the clusters that you have logged in to.", whole=True),
        "whoami": _in("whoami", "Show your user name and role."),
        "completion": _in("completion", "Print a shell completion script."),
    },
    ("cluster", "Monitor"): {
        "dashboard": _in("dashboard", "Open the web dashboard as yourself."),
        "top": _in("live", "Monitor nodes, GPUs and jobs live, like htop."),
        "doctor": _in("live", "Diagnose problems and suggest fixes."),
        "events": _in("events", "Print or follow cluster events."),
        "alerts": _in("alerts", "List, raise and clear alerts.", whole=True),
    },
    ("cluster", "Access"): {
        "users": _in("users", "Manage users, their roles and their tokens.", whole=True),
        "quota": _in("quota", "Limit what each user may run.", whole=True),
        "token": _in("token", "Rotate the cluster token.", whole=True),
        "audit": _in("audit", "List who changed what."),
    },
    ("cluster", "Replication and recovery"): {
        "leader": _in("cluster", "Show the current leader and its term."),
        "transfer": _in("cluster", "Make another node the leader."),
        "voters": _in("voters", "List, add and remove the nodes that replicate the queue.", whole=True),
        "backup": _in("backup", "Back up the running cluster to a folder or an object store."),
        "restore": _in("backup", "Create the data directory of a new cluster from a backup.", needs="Linux"),
        "recover": _in(
            "cluster", "Create a new cluster from one queue replica after permanent loss of quorum.", needs="Linux"
        ),
    },
    ("slurm", "Slurm commands"): {
        "sbatch": _slurm("sbatch", "Submit a Slurm batch script and print its job number."),
        "srun": _slurm("sbatch", "Run a command as a job and return its output and exit code."),
        "squeue": _slurm("squeue", "List unfinished jobs in Slurm's format."),
        "scancel": _slurm("scancel", "Cancel jobs by number, user, name or state."),
        "sinfo": _slurm("sinfo", "List nodes by state in Slurm's format."),
        "sacct": _slurm("sacct", "List jobs and their results in Slurm's format."),
        "scontrol": _slurm("scontrol", "Show jobs and nodes, or requeue jobs."),
        "sacctmgr": _slurm("accounts", "Print an empty list of accounts, for Snakemake."),
        "sshare": _slurm("accounts", "Print an empty list of shares, for Snakemake."),
    },
}
_NOW_FLAGS = {"retry-failed": "retry --failed", "release-stuck": "jobs release --stuck", "clear": "cancel --queued"}
COMMANDS: dict[str, Place] = {
    name: replace(place, under=noun, panel=panel)
    for (noun, panel), places in _LISTED.items()
    for name, place in places.items()
} | {name: _in("queue", f"The same as {now}.", now=now) for name, now in _NOW_FLAGS.items()}

app = typer.Typer(
    name="p2pctl",
    cls=group_of(COMMANDS),
    help="Submit jobs and manage a cluster through any of its nodes.",
    epilog=EPILOG,
    subcommand_metavar="COMMAND …",
    add_completion=False,
    no_args_is_help=False,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["--help", "-h"], "max_content_width": 120},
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
    context: ContextName = None,
    timeout: Timeout = None,
    as_json: AsJson = False,
    version: Annotated[bool, typer.Option("--version", callback=_version, help="Print the version and exit.")] = False,
) -> None:
    call = ctx.obj
    assert isinstance(call, Call)
    call.merge(
        url=url, token_file=Path(token_file) if token_file else None, context=context, timeout=timeout, as_json=as_json
    )
