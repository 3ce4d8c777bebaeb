"""Selects the environment variables to send with a batch script.

Slurm sends them all. Here, many people can read a job's record and PATH differs between machines, so only the variables
that ``--export`` names or the script reads are sent.
"""

from __future__ import annotations

from collections.abc import Mapping

# Names and prefixes that are specific to the submitting machine or job.
OF_THE_MACHINE = (
    "_", "DISPLAY", "HOME", "HOST", "HOSTNAME", "LD_LIBRARY_PATH", "LD_PRELOAD", "LOGNAME", "MASTER_ADDR", "NODE_RANK",
    "OLDPWD", "PATH", "PWD", "PYTHONPATH", "RANK", "SHELL", "SHLVL", "TEMP", "TERM", "TMP", "TMPDIR", "USER",
    "WORLD_SIZE",
)  # fmt: skip
NOT_SENT = (
    "BASH", "CONDA_", "CUDA_VISIBLE_DEVICES", "P2P_", "RINGRIFT_", "SBATCH_", "SLURM", "SSH_", "VIRTUAL_ENV", "XDG_",
)  # fmt: skip


def exported(text: str | None, read_by_script: set[str], environ: Mapping[str, str]) -> list[str]:
    """The variables to send, as ``NAME=VALUE``. `text` is the value of ``--export``, if it was given."""
    words = [word.strip() for word in (text if text is not None else "ALL").split(",") if word.strip()]
    names = {word for word in words if "=" not in word and word not in ("ALL", "NONE", "NIL")}
    if "ALL" in words:
        names |= {name for name in read_by_script if name not in OF_THE_MACHINE and not name.startswith(NOT_SENT)}
    found = {name: environ[name] for name in sorted(names) if name in environ}
    found |= {name: value for name, _, value in (word.partition("=") for word in words if "=" in word)}
    return [f"{name}={value}" for name, value in found.items()]
