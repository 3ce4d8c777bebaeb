"""Selects the environment variables to send with a batch script.

As in Slurm, the default is the submitter's whole environment. The job may run on another machine and is stored in the
queue, so variables that describe this machine or job are left out, as are credentials that the script does not read.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import NamedTuple

from config import secret_names
from config.credentials import is_credential

KEYWORDS = ("ALL", "NONE", "NIL")
MAX_VALUE_BYTES = 131_071  # the kernel's limit
_OF_THE_MACHINE = re.compile(
    r"_|CUDA_VISIBLE_DEVICES|DISPLAY|HOME|HOST|HOSTNAME|INVOCATION_ID|JOURNAL_STREAM|LD_PRELOAD|LOGNAME|MAIL|"
    r"MASTER_ADDR|NOTIFY_SOCKET|OLDPWD|PWD|SHELL|SHLVL|STY|TE?MP|TERM|TMPDIR|USER|UV|UV_RUN_RECURSION_DEPTH|"
    r"WAYLAND_DISPLAY|XAUTHORITY|(LOCAL_|NODE_)?RANK|(LOCAL_)?WORLD_SIZE|"
    r"(BASH(?!_FUNC_)|DBUS_|P2P_|RINGRIFT_|SLURM|SSH_|TMUX|XDG_).*"
)
# A node sets these for its jobs. Outside a job, they are the user's own settings.
_OF_A_JOB = re.compile(
    r"CUDA_DEVICE_ORDER|GIT_CEILING_DIRECTORIES|(GLOO|NCCL)_SOCKET_IFNAME|MASTER_PORT|MLFLOW_RUN_CONTEXT|"
    r"PIP_REQUIRE_VIRTUALENV|TRACEPARENT|UV_CACHE_DIR|UV_LOCK_TIMEOUT|WANDB_NAME|WANDB_RUN_GROUP"
)
# These refer to installed software, so they only make sense on a node that shares the submitter's file system.
_OF_THE_FILE_SYSTEM = re.compile(
    r"PATH|LD_LIBRARY_PATH|PYTHONHOME|PYTHONPATH|(BASH_FUNC_|_?CONDA_|UV_PROJECT|UV_WORKING_DIR|VIRTUAL_ENV).*"
)


class ExportedVariables(NamedTuple):
    """The variables to send, and the names of those that are held back or cannot be stored."""

    variables: dict[str, str]
    credentials: list[str]
    invalid: list[str]


def words_of(text: str | None) -> list[str]:
    """The items of ``--export``. A quoted value may contain commas."""
    words = [word.strip() for word in re.findall(r"""(?:[^,=]*=(?:"[^"]*"|'[^']*')(?=,|$))|[^,]+""", text or "ALL")]
    unquoted = (re.sub(r"""(?s)^([^=]*=)(["'])(.*)\2$""", r"\1\3", word) for word in words if word)
    return [word.upper() if word.upper() in KEYWORDS else word for word in unquoted]


def exported(
    words: Collection[str], environ: Mapping[str, str], *, read_by_script: Collection[str], shares_files: bool
) -> ExportedVariables:
    """`words` are the items of ``--export``: keywords, ``NAME`` and ``NAME=VALUE``."""
    found = {word: environ[word] for word in words if word in environ and word not in KEYWORDS}
    found |= {name: value for name, _, value in (word.partition("=") for word in words if "=" in word)}
    local = [_OF_THE_MACHINE, *[_OF_A_JOB] * ("P2P_JOB_ID" in environ), *[_OF_THE_FILE_SYSTEM] * (not shares_files)]
    credentials, invalid, hub = [], [], environ.get("P2P_HF_CACHE")  # a Hugging Face cache that the node has chosen
    for name, value in sorted(environ.items()) if "ALL" in words else ():
        if name in found or any(pattern.fullmatch(name) for pattern in local) or value == hub:
            continue
        if name not in read_by_script and _is_private(name, value, environ):
            credentials.append(name)
        elif not _can_be_stored(name, value):
            invalid.append(name)
        else:
            found[name] = value
    return ExportedVariables(found, credentials, invalid)


def _is_private(name: str, value: str, environ: Mapping[str, str]) -> bool:
    """Whether a variable looks like a credential, or holds a secret of the job that is submitting."""
    own = secret_names.by_variable(filter(None, environ.get(secret_names.VARIABLE, "").split(",")))
    secrets = (environ.get(variable, "") for variable in own)
    is_copy = any(secret in value for secret in secrets if len(secret) >= secret_names.SHORTEST_MASKED)
    return name in own or is_copy or is_credential(name, value)


def _can_be_stored(name: str, value: str) -> bool:
    try:
        return bool(name) and "=" not in name and len(f"{name}={value}".encode()) <= MAX_VALUE_BYTES
    except UnicodeEncodeError:
        return False
