"""Works out how a job starts: its directory, the launcher before its command, and the secrets in its variables.

Flags and job files both use these functions, so that a setting means the same wherever it is written. They look only at
this machine, and send no request.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from config import secret_names
from coordination.jobs.values.image_paths import follows_docker
from p2p.system import portable
from p2p.system.errors import Usage

CLUSTERS = ("dask", "ray")
_IN_JOB_FOLDER = (
    "the new job starts in this job's folder, which exists only on this node and is deleted later; "
    "add --working-dir . to upload it, or use `p2pctl submit --no-cwd`"
)
_BRINGS_FILES = ("cwd", "working_dir", "image", "from", "inputs", "setup", "kind")

Note = Callable[[str], None]  # gets a line for the user


def start_folder(
    cwd: str | None, note: Note, *, no_cwd: bool, has_command: bool, image_mode: str | None = None
) -> str | None:
    """Where a job's process starts: the current folder, as with HyperQueue and Slurm, because ``python train.py`` is
    not found elsewhere. None means the job's own folder on its node: with --no-cwd, and for a job whose command comes
    from its kind. No node has the folders of a client on macOS or Windows, so there `cwd` is a path on the node.
    With an `image_mode` like Docker's, it is a path in the container."""
    if no_cwd and cwd is not None:
        raise Usage("--no-cwd: cannot be combined with --cwd")
    if no_cwd or (cwd is None and not has_command):
        return None
    if not portable.LINUX or follows_docker(image_mode):
        return cwd
    try:
        if cwd is not None and (cwd == "~" or cwd.startswith("~/")):
            return cwd  # quoted in the shell: it means the home of the node's user
        start = Path.cwd() / (cwd or "")
    except FileNotFoundError:
        raise Usage("--cwd: the current folder is gone", "change to another directory, or use --no-cwd") from None
    if is_in_job_folder(start):
        note(_IN_JOB_FOLDER)
    return str(start)


def is_in_job_folder(path: str | Path) -> bool:
    """Whether this process is part of a job, and `path` is in that job's own folder."""
    folder = os.environ.get("P2P_JOB_DIR")
    return bool(folder and Path(os.path.realpath(path)).is_relative_to(os.path.realpath(folder)))


def find_working_dir(given: str, base: Path | None = None) -> Path:
    """The folder `given`, relative to `base` or the current one. Raises Usage, without a flag's name."""
    if not given:
        raise Usage("is empty", "use . for the current directory")
    try:
        folder = (base or Path()) / Path(given).expanduser()
    except RuntimeError:
        raise Usage(f"cannot resolve the home directory in {given}") from None
    if not folder.is_dir():
        what = "is a file, not a folder" if folder.exists() else "does not exist"
        raise Usage(f"{given} {what}")
    if folder.resolve() == folder.resolve().parent:
        raise Usage("/ is the whole machine", "name the folder that the job needs")
    return folder


@contextmanager
def working_dir_in_errors() -> Iterator[None]:
    """Adds ``--working-dir`` to a Usage that names no flag."""
    try:
        yield
    except Usage as error:
        error.sentence = error.sentence if error.sentence.startswith("-") else f"--working-dir: {error.sentence}"
        raise


def missing_file(jobs: Iterable[Mapping[str, Any]], beside: Path) -> str:
    """The program or script in `beside` that the first job without files would run, or ""."""
    job = next((job for job in jobs if not any(map(job.get, _BRINGS_FILES))), {})
    for word in job.get("command", ())[:2]:
        if not word.startswith("/") and os.path.isfile(beside / word):  # noqa: PTH113 - never raises
            return str(word)
    return ""


# -- the command and its variables -------------------------------------------------------------------------------------


def under_engine(command: Sequence[str], settings: Mapping[str, Any]) -> list[str]:
    """Prefixes the command with the launcher for Dask, Ray or torchrun (`p2p.features.engines`), if the settings ask
    for one. It replaces a launcher that the command has, as in the output of ``job --spec``."""
    cluster, torchrun, per_node = map(settings.get, ("cluster", "torchrun", "nproc-per-node"))
    if cluster is not None and cluster not in CLUSTERS:
        raise Usage(f"--cluster: must be {' or '.join(CLUSTERS)}")
    if cluster is not None and torchrun:
        raise Usage("--cluster: cannot be combined with --torchrun")
    if per_node is not None and not torchrun:
        raise Usage("--nproc-per-node: requires --torchrun")
    if cluster is None and not torchrun:
        return list(command)
    command = command[len(launcher_of(command)) :]
    if not command:
        raise Usage(f"--{'torchrun' if torchrun else 'cluster'}: needs a command", "-- python train.py")
    check_not_quoted(command)
    many = [] if per_node is None else ["--nproc-per-node", str(per_node)]
    return ["p2p-engine", cluster or "torchrun", *many, "--", *command]


def launcher_of(command: Sequence[str]) -> list[str]:
    """The words that `under_engine` has put before a command."""
    return list(command[: command.index("--") + 1]) if "--" in command and command[0] == "p2p-engine" else []


def check_not_quoted(command: Sequence[str]) -> None:
    """Raises Usage if the whole command is one quoted argument. No program has such a name, and the job would fail only
    after three attempts."""
    first, blank, _ = command[0].partition(" ")
    if len(command) == 1 and blank and "/" not in first:
        raise Usage(
            f"'{command[0][:80]}' is a single argument, and no program has that name",
            f"without the quotes: -- {first} …; for a line of shell: -- sh -c '…'",
        )


def pass_own_secrets_by_name(body: dict[str, Any]) -> None:
    """Inside a job, moves copies of that job's secrets from `env`, which may be stored in clear, to `secrets`. A short
    value under another variable stays, because it may be equal by chance."""
    own = secret_names.by_variable(filter(None, os.environ.get(secret_names.VARIABLE, "").split(",")))
    for variable, value in list(body.get("env", {}).items()):
        sources = [variable, *own] if len(value) >= secret_names.SHORTEST_MASKED else [variable]
        if name := next((own[source] for source in sources if source in own and os.environ.get(source) == value), None):
            body["env"] = {other: text for other, text in body["env"].items() if other != variable}
            body["secrets"] = {variable: name} | body.get("secrets", {})
