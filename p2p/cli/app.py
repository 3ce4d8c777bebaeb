"""The command table and the global options. A command's module is imported only when the command runs (`lazy`)."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import typer

from p2p.cli.call import AsJson, ContextName, Invocation, Timeout, TokenFile, Url, flag
from p2p.cli.declared import for_typer
from p2p.cli.lazy import CommandLocation, group_of

EXIT_CODES = (
    "Common exit codes: 0 success; 1 rejected or failed, nothing changed; 2 invalid usage; 3 no node reachable; "
    "4 outcome unknown; 130 interrupted. `submit --wait` and `wait` return the job's exit code, 128 + N if "
    "signal N killed the job, 120 if it failed without an exit code, and 121 if it was cancelled."
)
EPILOG = f"""{EXIT_CODES}

The token is read from --token-file, RINGRIFT_CLUSTER_AUTH_TOKEN_FILE, RINGRIFT_CLUSTER_AUTH_TOKEN, P2P_TOKEN or the
context that `p2pctl login` stored, in this order."""


def _in(module: str, help: str, **more: Any) -> CommandLocation:
    """A command in a module of `p2p.cli`."""
    return CommandLocation(module=f"p2p.cli.{module}", help=help, **more)


def _direct(help: str) -> CommandLocation:
    """A command that `p2p.cli.direct` locates."""
    return CommandLocation(help=help)


def _feature(module: str, help: str, **more: Any) -> CommandLocation:
    return CommandLocation(module=f"p2p.features.{module}", help=help, **more)


# The noun under which commands are listed ("" for p2pctl itself), the heading in that noun's help, and the commands.
# p2pctl itself lists at most 20. The table is keyed by the bare names, so those must be unique.
_LISTED: dict[tuple[str, str], dict[str, CommandLocation]] = {
    ("", "Run jobs"): {
        "run": _in("run.command", "Run a command on the best machine, and bring back its files."),
        "submit": _in("submit.command", "Submit a job, a job array or a file of jobs."),
        "cancel": _in("jobs.command", "Cancel jobs, or with --queued all that have not started."),
        "retry": _in("jobs.command", "Requeue failed or cancelled jobs, or with --failed in bulk."),
        "rerun": _in("submit.rerun", "Submit a job again, with changes."),
    },
    ("", "Follow jobs"): {
        "jobs": _direct("List jobs. Subcommands: shell, notebook, plot, diff, secrets, schedules, rm and more."),
        "job": _in("jobs.command", "Show the details and history of a job or array."),
        "logs": _direct("Print or follow a job's stdout and stderr."),
        "why": _direct("Explain why a job is queued, or how it finished."),
        "wait": _direct("Wait for jobs to finish, and return their exit code."),
    },
    ("", "Results and data"): {
        "results": _feature("experiments.commands.results", "Compare runs by their parameters and metrics."),
        "fetch": _in("fetch.command", "Download the output files of jobs."),
        "files": _in("commands.files", "Upload and manage datasets and other inputs of jobs.", whole=True),
    },
    ("", "Machines"): {
        "login": _in("access.login", "Log in to a cluster, and make it the current context."),
        "status": _direct("Show each node's role, state and replication lag."),
        "nodes": _in("commands.members", "List nodes. Subcommands: gpus, drain, remove, pools and more.", whole=True),
        "node": _in("commands.node", "Start, inspect and stop the node on this machine.", whole=True, needs="Linux"),
        "fleet": _in(
            "fleet.commands",
            "Install, start, upgrade and stop nodes on many hosts over SSH.",
            whole=True,
            needs="Linux or macOS",
        ),
        "cluster": CommandLocation(
            help="Monitor and administer the cluster: dashboard, top, doctor, users, quota, backup and more."
        ),
        "slurm": _feature("slurm.commands.install", "Use sbatch, squeue and the other Slurm commands.", whole=True),
    },
    ("jobs", "Inspect jobs"): {
        "plot": _feature("experiments.commands.plot", "Plot the metrics that jobs report, such as loss."),
        "diff": _feature("experiments.commands.diff", "Show how two jobs differ, including their code."),
        "stack": _in("jobs.command", "Show the Python stack trace of a job."),
        "stats": _in("jobs.queue", "Show job counts and the health of the queue."),
        "failures": _in("jobs.queue", "List recent failures and the nodes where they occurred."),
        "stuck": _in("jobs.queue", "List running jobs that show no activity."),
    },
    ("jobs", "Work inside a job"): {
        "shell": _feature("interactive.commands.shell", "Open a shell in a new job or in an existing one."),
        "exec": _feature("interactive.commands.exec", "Run a command inside a running job."),
        "notebook": _feature("interactive.commands.notebook", "Run JupyterLab in a job, and forward it."),
        "port-forward": _feature("services.commands", "Forward a local port to a port of a running job."),
        "ssh-config": _feature("interactive.commands.ssh", "Print the configuration for ssh, scp and rsync into jobs."),
        "ssh-proxy": _feature("interactive.commands.ssh", "Connect ssh to a job, as its ProxyCommand."),
    },
    ("jobs", "Manage jobs"): {
        "release": _in("jobs.command", "Stop and requeue running jobs, or with --stuck inactive ones."),
        "keep": _in("jobs.keep", "Pin jobs against automatic deletion."),
        "rm": _in("commands.space", "Delete the files and logs of finished jobs."),
        "purge-failed": _in("jobs.queue", "Delete the records of old failed jobs."),
        "secrets": _in("access.secrets", "Manage the secrets that jobs get with --secret.", whole=True),
        "schedules": _in("commands.schedules", "Manage recurring jobs.", whole=True),
        "notify": _feature("notifications.commands", "Show or set where your notifications go."),
        "apply": _in("commands.apply", "Apply a jobs.yaml with kinds, schedules and loops to the cluster."),
        "populate": _in("jobs.queue", "Submit the jobs that jobs.yaml keeps in the queue."),
        "populator": _in("jobs.queue", "Show the status of the automatic queue filler."),
    },
    ("nodes", "Capacity"): {
        "gpus": _feature("pools.commands.gpus", "Show GPU allocations and usage."),
        "workers": _in("jobs.queue", "List worker nodes with their job counts."),
        "pools": _feature("pools.commands.pools", "Rent nodes while jobs wait.", whole=True),
    },
    ("nodes", "Maintenance"): {
        "drain": _in("commands.nodes", "Prepare a node for a restart, or for its removal."),
        "undrain": _in("commands.nodes", "Let a drained node accept jobs again."),
        "cordon": _in("commands.nodes", "Stop scheduling new jobs on a node."),
        "uncordon": _in("commands.nodes", "Let a cordoned node accept jobs again."),
        "clean": _in("commands.nodes", "Delete finished jobs' directories to free disk space."),
        "daemons": _in("commands.daemons", "List and control a node's background loops.", whole=True),
        "clear-inactive-workers": _in("jobs.queue", "Remove inactive workers and requeue their jobs."),
    },
    ("cluster", "This machine"): {
        "logout": _in("access.login", "Delete a context and its token from this machine."),
        "context": _in("access.contexts", "List and select the clusters that you have logged in to.", whole=True),
        "whoami": _in("access.whoami", "Show your user name and role."),
        "completion": _in("commands.completion", "Print a shell completion script."),
    },
    ("cluster", "Monitor"): {
        "dashboard": _in("access.dashboard", "Open the web dashboard as yourself."),
        "top": _in("commands.live", "Monitor nodes, GPUs and jobs live, like htop."),
        "doctor": _in("commands.live", "Diagnose problems and suggest fixes."),
        "events": _in("commands.events", "Print or follow cluster events."),
        "alerts": _in("commands.alerts", "List, raise and clear alerts.", whole=True),
    },
    ("cluster", "Access"): {
        "users": _in("access.users", "Manage users, their roles and their tokens.", whole=True),
        "quota": _in("access.quota", "Limit what each user may run.", whole=True),
        "confinement": _in("access.confinement", "Show or set whether members' jobs are confined.", whole=True),
        "token": _in("access.token", "Rotate the cluster token.", whole=True),
        "audit": _in("access.audit", "List who changed what."),
    },
    ("cluster", "Replication and recovery"): {
        "leader": _in("commands.cluster", "Show the current leader and its term."),
        "transfer": _in("commands.cluster", "Make another node the leader."),
        "voters": _in("commands.voters", "List, add and remove the nodes that replicate the queue.", whole=True),
        "backup": _in("commands.backup", "Back up the running cluster to a folder or an object store."),
        "restore": _in("commands.backup", "Create the data directory of a new cluster from a backup.", needs="Linux"),
        "recover": _in(
            "commands.cluster",
            "Create a new cluster from one queue replica after permanent loss of quorum.",
            needs="Linux",
        ),
    },
    ("slurm", "Slurm commands"): {
        "sbatch": _feature("slurm.commands.sbatch", "Submit a Slurm batch script and print its job number."),
        "srun": _feature("slurm.commands.sbatch", "Run a command as a job and return its output and exit code."),
        "squeue": _feature("slurm.queries.squeue", "List unfinished jobs in Slurm's format."),
        "scancel": _feature("slurm.queries.scancel", "Cancel jobs by number, user, name or state."),
        "sinfo": _feature("slurm.queries.sinfo", "List nodes by state in Slurm's format."),
        "sacct": _feature("slurm.queries.sacct", "List jobs and their results in Slurm's format."),
        "scontrol": _feature("slurm.queries.scontrol", "Show jobs and nodes, or requeue jobs."),
        "sacctmgr": _feature("slurm.queries.accounts", "Print an empty list of accounts, for Snakemake."),
        "sshare": _feature("slurm.queries.accounts", "Print an empty list of shares, for Snakemake."),
    },
}
COMMANDS: dict[str, CommandLocation] = {
    name: replace(place, under=noun, panel=panel)
    for (noun, panel), places in _LISTED.items()
    for name, place in places.items()
}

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
@for_typer
def shared_flags(
    ctx: typer.Context,
    url: Url = None,
    token_file: TokenFile = None,
    context: ContextName = None,
    timeout: Timeout = None,
    as_json: AsJson = False,
    version: Annotated[bool, flag("--version", "Print the version and exit.", callback=_version)] = False,
) -> None:
    call = ctx.obj
    assert isinstance(call, Invocation)
    call.merge(
        url=url, token_file=Path(token_file) if token_file else None, context=context, timeout=timeout, as_json=as_json
    )
