"""The command table and the global options. A command's module is imported only when the command runs (`lazy`)."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from p2p.cli.call import AsJson, Call, ContextName, Timeout, TokenFile, Url
from p2p.cli.lazy import Place, group_of

JOBS, QUEUE, NODES, CLUSTER, SELF = "Jobs", "Queue", "Nodes", "Cluster", "Shell"
SLURM = "Slurm compatibility"

EXIT_CODES = (
    "Common exit codes: 0 success; 1 rejected or failed, nothing changed; 2 invalid usage; 3 no node reachable; "
    "4 outcome unknown; 130 interrupted. `submit --wait` and `wait` return the job's exit code, 128 + N if "
    "signal N killed the job, 120 if it failed without an exit code, and 121 if it was cancelled."
)
EPILOG = f"""{EXIT_CODES}

The token is read from --token-file, RINGRIFT_CLUSTER_AUTH_TOKEN_FILE, RINGRIFT_CLUSTER_AUTH_TOKEN, P2P_TOKEN or the
context that `p2pctl login` stored, in this order."""

_STATUS, _VOTERS, _JOBS = "p2p.cli.commands.cluster", "p2p.cli.commands.voters", "p2p.cli.commands.jobs"
_OUTPUT, _SUBMIT, _QUEUE = "p2p.cli.commands.logs", "p2p.cli.commands.submit", "p2p.cli.commands.queue"
_NODES, _EVENTS, _SELF = "p2p.cli.commands.nodes", "p2p.cli.commands.events", "p2p.cli.commands.completion"
_ALERTS, _SCHEDULES, _DAEMONS = "p2p.cli.commands.alerts", "p2p.cli.commands.schedules", "p2p.cli.commands.daemons"
_SBATCH, _ACCOUNTS = "p2p.cli.slurm.sbatch", "p2p.cli.slurm.accounts"
_LIVE, _NODE, _FETCH = "p2p.cli.commands.live", "p2p.cli.commands.node", "p2p.cli.commands.fetch"
_BACKUP = "p2p.cli.commands.backup"
_SSH = "p2p.cli.commands.ssh"
_LOGIN = "p2p.cli.commands.login"
COMMANDS: dict[str, Place] = {
    "run": Place(module="p2p.cli.run.command", panel=JOBS, help="Run a command, and bring back its files."),
    "submit": Place(module=_SUBMIT, panel=JOBS, help="Submit a job, a job array or a file of jobs."),
    "jobs": Place(module=_JOBS, panel=JOBS, help="List jobs: running, then queued, then finished."),
    "job": Place(module=_JOBS, panel=JOBS, help="Show the details and history of a job or array."),
    "logs": Place(module=_OUTPUT, panel=JOBS, help="Print or follow a job's stdout and stderr."),
    "wait": Place(module=_OUTPUT, panel=JOBS, help="Wait for jobs to finish, and return their exit code."),
    "fetch": Place(module=_FETCH, panel=JOBS, help="Download the output files of jobs."),
    "files": Place(
        module="p2p.cli.commands.files",
        panel=JOBS,
        help="Manage named files that jobs use as inputs.",
        whole=True,
    ),
    "secrets": Place(
        module="p2p.cli.commands.secrets",
        panel=JOBS,
        help="Manage the secrets that jobs get with --secret.",
        whole=True,
    ),
    "rm": Place(module="p2p.cli.commands.space", panel=JOBS, help="Delete the files and logs of finished jobs."),
    "exec": Place(module="p2p.cli.commands.exec", panel=JOBS, help="Run a command inside a running job."),
    "shell": Place(
        module="p2p.cli.commands.shell", panel=JOBS, help="Open a shell in a new job or in an existing one."
    ),
    "notebook": Place(module="p2p.cli.commands.notebook", panel=JOBS, help="Run JupyterLab in a job, and forward it."),
    "port-forward": Place(
        module="p2p.cli.commands.ports", panel=JOBS, help="Forward a local port to a port of a running job."
    ),
    "ssh-config": Place(module=_SSH, panel=JOBS, help="Print the configuration for ssh, scp and rsync into jobs."),
    "ssh-proxy": Place(module=_SSH, panel=JOBS, help="Connect ssh to a job, as its ProxyCommand."),
    "results": Place(
        module="p2p.cli.commands.results", panel=JOBS, help="Compare runs by their parameters and metrics."
    ),
    "plot": Place(module="p2p.cli.commands.plot", panel=JOBS, help="Plot the metrics that jobs report, such as loss."),
    "why": Place(module=_JOBS, panel=JOBS, help="Explain why a job is queued, or how it finished."),
    "stack": Place(module=_JOBS, panel=JOBS, help="Show the Python stack trace of a job."),
    "cancel": Place(module=_JOBS, panel=JOBS, help="Cancel jobs, arrays or array members."),
    "keep": Place(module="p2p.cli.commands.keep", panel=JOBS, help="Pin jobs against automatic deletion."),
    "retry": Place(module=_JOBS, panel=JOBS, help="Requeue failed or cancelled jobs with a full set of attempts."),
    "rerun": Place(module="p2p.cli.commands.rerun", panel=JOBS, help="Submit a job again, with changes."),
    "diff": Place(module="p2p.cli.commands.diff", panel=JOBS, help="Show how two jobs differ, including their code."),
    "notify": Place(module="p2p.cli.commands.notify", panel=JOBS, help="Show or set where your notifications go."),
    "release": Place(module=_JOBS, panel=JOBS, help="Stop running jobs and requeue them."),
    "sbatch": Place(
        module=_SBATCH,
        panel=SLURM,
        help="Submit a Slurm batch script and print its job number.",
    ),
    "srun": Place(module=_SBATCH, panel=SLURM, help="Run a command as a job and return its output and exit code."),
    "squeue": Place(module="p2p.cli.slurm.squeue", panel=SLURM, help="List unfinished jobs in Slurm's format."),
    "scancel": Place(module="p2p.cli.slurm.scancel", panel=SLURM, help="Cancel jobs by number, user, name or state."),
    "sinfo": Place(module="p2p.cli.slurm.sinfo", panel=SLURM, help="List nodes by state in Slurm's format."),
    "sacct": Place(module="p2p.cli.slurm.sacct", panel=SLURM, help="List jobs and their results in Slurm's format."),
    "scontrol": Place(module="p2p.cli.slurm.scontrol", panel=SLURM, help="Show jobs and nodes, or requeue jobs."),
    "sacctmgr": Place(module=_ACCOUNTS, panel=SLURM, help="Print an empty list of accounts, for Snakemake."),
    "sshare": Place(module=_ACCOUNTS, panel=SLURM, help="Print an empty list of shares, for Snakemake."),
    "slurm": Place(
        module="p2p.cli.slurm.install",
        panel=SLURM,
        help="Install sbatch and the other Slurm commands as programs.",
        whole=True,
        needs="Linux or macOS",
    ),
    "stats": Place(module=_QUEUE, panel=QUEUE, help="Show job counts and the health of the queue."),
    "events": Place(module=_EVENTS, panel=QUEUE, help="Print or follow cluster events."),
    "alerts": Place(module=_ALERTS, panel=QUEUE, help="List, raise and clear alerts.", whole=True),
    "failures": Place(module=_QUEUE, panel=QUEUE, help="List recent failures and the nodes where they occurred."),
    "stuck": Place(module=_QUEUE, panel=QUEUE, help="List running jobs that show no activity."),
    "schedules": Place(module=_SCHEDULES, panel=QUEUE, help="Manage recurring jobs.", whole=True),
    "quota": Place(module="p2p.cli.commands.quota", panel=QUEUE, help="Limit what each user may run.", whole=True),
    "populate": Place(module=_QUEUE, panel=QUEUE, help="Submit the jobs that config/jobs.yaml keeps in the queue."),
    "populator": Place(module=_QUEUE, panel=QUEUE, help="Show the status of the automatic queue filler."),
    "retry-failed": Place(module=_QUEUE, panel=QUEUE, help="Requeue failed jobs in bulk."),
    "release-stuck": Place(module=_QUEUE, panel=QUEUE, help="Requeue running jobs that show no activity."),
    "purge-failed": Place(module=_QUEUE, panel=QUEUE, help="Delete the records of old failed jobs."),
    "clear": Place(module=_QUEUE, panel=QUEUE, help="Cancel all jobs that have not started."),
    "node": Place(module=_NODE, panel=NODES, help="Start, inspect and stop the local node.", whole=True, needs="Linux"),
    "pools": Place(module="p2p.cli.commands.pools", panel=NODES, help="Rent nodes while jobs wait.", whole=True),
    "top": Place(module=_LIVE, panel=NODES, help="Monitor nodes, GPUs and jobs live, like htop."),
    "dashboard": Place(module="p2p.cli.commands.dashboard", panel=NODES, help="Open the web dashboard as yourself."),
    "status": Place(module=_STATUS, panel=NODES, help="Show each node's role, state and replication lag."),
    "nodes": Place(module="p2p.cli.commands.members", panel=NODES, help="List, remove and readmit nodes.", whole=True),
    "gpus": Place(module="p2p.cli.commands.gpus", panel=NODES, help="Show GPU allocations and usage."),
    "workers": Place(module=_QUEUE, panel=NODES, help="List worker nodes with their job counts."),
    "drain": Place(module=_NODES, panel=NODES, help="Prepare a node for a restart, or for its removal."),
    "undrain": Place(module=_NODES, panel=NODES, help="Let a drained node accept jobs again."),
    "clean": Place(module=_NODES, panel=NODES, help="Delete finished jobs' directories to free disk space."),
    "cordon": Place(module=_NODES, panel=NODES, help="Stop scheduling new jobs on a node."),
    "uncordon": Place(module=_NODES, panel=NODES, help="Let a node accept jobs again after `cordon`."),
    "daemons": Place(module=_DAEMONS, panel=NODES, help="List and control a node's background loops.", whole=True),
    "clear-inactive-workers": Place(module=_QUEUE, panel=NODES, help="Remove inactive workers and requeue their jobs."),
    "users": Place(
        module="p2p.cli.commands.users", panel=CLUSTER, help="Manage users, their roles and their tokens.", whole=True
    ),
    "token": Place(module="p2p.cli.commands.token", panel=CLUSTER, help="Rotate the cluster token.", whole=True),
    "audit": Place(module="p2p.cli.commands.audit", panel=CLUSTER, help="List who changed what."),
    "whoami": Place(module="p2p.cli.commands.whoami", panel=CLUSTER, help="Show your user name and role."),
    "leader": Place(module=_STATUS, panel=CLUSTER, help="Show the current leader and its term."),
    "transfer": Place(module=_STATUS, panel=CLUSTER, help="Make another node the leader."),
    "voters": Place(
        module=_VOTERS, panel=CLUSTER, help="List, add and remove the nodes that replicate the queue.", whole=True
    ),
    "doctor": Place(module=_LIVE, panel=CLUSTER, help="Diagnose problems and suggest fixes."),
    "fleet": Place(
        module="p2p.cli.commands.fleet",
        panel=CLUSTER,
        help="Install, start, upgrade and stop nodes on many hosts over SSH.",
        whole=True,
        needs="Linux or macOS",
    ),
    "recover": Place(
        module=_STATUS,
        panel=CLUSTER,
        help="Create a new cluster from one queue replica after permanent loss of quorum.",
        needs="Linux",
    ),
    "backup": Place(module=_BACKUP, panel=CLUSTER, help="Back up the running cluster to a folder or an object store."),
    "restore": Place(
        module=_BACKUP, panel=CLUSTER, help="Create the data directory of a new cluster from a backup.", needs="Linux"
    ),
    "login": Place(module=_LOGIN, panel=SELF, help="Log in to a cluster, and make it the current context."),
    "logout": Place(module=_LOGIN, panel=SELF, help="Delete a context and its token from this machine."),
    "context": Place(module="p2p.cli.commands.contexts", panel=SELF, help="List and select contexts.", whole=True),
    "completion": Place(module=_SELF, panel=SELF, help="Print a shell completion script."),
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
