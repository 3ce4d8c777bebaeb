"""The environment of a batch script. Every node of the job builds it, because tasks start from their own node's."""

from __future__ import annotations

import os
import shlex
import socket
from collections.abc import Mapping
from pathlib import Path

from coordination.jobs.values.slurm import PROGRAMS, SubmittedScript
from p2p.features.slurm.in_job import control, lists
from p2p.startup.import_path import isolated_command

FOLDER = "slurm"  # in the job's folder
OF_A_RANK = ("RANK", "LOCAL_RANK", "NODE_RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE")  # a script is not a rank
_SYSTEM_FOLDERS = {f"{top}/{name}" for top in ("", "/usr", "/usr/local") for name in ("bin", "sbin", "games")}
_ACTIVATED = {"VIRTUAL_ENV": "VIRTUAL_ENV", "CONDA_PREFIX": "CONDA_"}  # a folder, and the variables that describe it
_MODULES = """\
    for init in "${LMOD_PKG-}/init/bash" "${MODULESHOME-}/init/bash" /etc/profile.d/{lmod,modules}.sh; do
        [ "$(type -t module)" = function ] || [ ! -r "$init" ] || . "$init"
    done
    unset init
"""


def host_names(node: Mapping[str, str]) -> list[str]:
    """The names of the job's nodes in its node lists. Programs connect to these, and a node's id need not resolve."""
    if "P2P_GANG_NODES" not in node:
        own, host = node["P2P_NODE_ID"], socket.gethostname()
        return [own if own == host else "localhost"]
    ids = node["P2P_GANG_NODES"].split(",")
    addresses = node.get("P2P_GANG_ADDRESSES", node["MASTER_ADDR"]).split(",")
    names: dict[str, None] = {}
    for id, address in zip(ids, addresses + [""] * len(ids), strict=False):
        names[id if not address or address in names else address] = None
    return list(names)


def of_script(batch: SubmittedScript, node: Mapping[str, str], socket_name: str, port: int | None) -> dict[str, str]:
    """`node` is the environment that the node gave to the job, and `port` is a free port on the job's first node."""
    folder, rank = Path(node["P2P_JOB_DIR"]), int(node.get("NODE_RANK", 0) if "P2P_GANG_NODES" in node else 0)
    env = {name: value for name, value in node.items() if not name.startswith(("SLURM_", "SLURMD_"))}
    if "P2P_GANG_NODES" in node:
        env = {name: value for name, value in env.items() if name not in OF_A_RANK}
    env |= _exported(batch.environment) | batch.variables
    if not (submitted_in := batch.variables.get("SLURM_SUBMIT_DIR", ".")).startswith("/"):
        env["SLURM_SUBMIT_DIR"] = os.path.normpath(Path(node["PWD"], submitted_in))
    env["PATH"] = _path(folder / FOLDER, batch.environment.get("PATH", ""), node["PATH"])
    names, number = ",".join(host_names(node)), node["P2P_JOB_NUMBER"]
    env |= {
        "ENVIRONMENT": "BATCH",
        "SLURM_CLUSTER_NAME": "p2p",
        "SLURM_CPUS_ON_NODE": str(lists.counts(env["SLURM_JOB_CPUS_PER_NODE"])[rank]),
        "SLURM_GTIDS": "0",
        "SLURM_JOBID": number,
        "SLURM_JOB_ID": number,
        "SLURM_JOB_GID": str(os.getgid()),
        "SLURM_JOB_UID": str(os.getuid()),
        "SLURM_JOB_USER": node.get("P2P_USER") or node.get("USER", ""),
        "SLURM_JOB_NODELIST": names,
        "SLURM_NODELIST": names,
        "SLURM_LOCALID": "0",
        "SLURM_NODEID": "0",
        "SLURM_PROCID": "0",
        "SLURM_TMPDIR": str(folder / "tmp"),
        "SLURMD_NODENAME": node["P2P_NODE_ID"],
        control.VARIABLE: socket_name,
    }
    env.setdefault("MASTER_ADDR", "127.0.0.1")
    if port is not None:
        env["MASTER_PORT"] = str(port)
    if "P2P_ARRAY_INDEX" in node:
        env |= {"SLURM_ARRAY_JOB_ID": node["P2P_ARRAY_NUMBER"], "SLURM_ARRAY_TASK_ID": node["P2P_ARRAY_INDEX"]}
    if restarts := int(node["P2P_ATTEMPT"]) - 1:
        env["SLURM_RESTART_COUNT"] = str(restarts)
    if gpus := node.get("CUDA_VISIBLE_DEVICES"):
        env |= {"SLURM_GPUS_ON_NODE": str(gpus.count(",") + 1), "SLURM_JOB_GPUS": node.get("P2P_GPU_INDEXES", gpus)}
        if gpus[0].isdecimal() and "CUDA_DEVICE_ORDER" in node:  # the submitter's would select other GPUs
            env["CUDA_DEVICE_ORDER"] = node["CUDA_DEVICE_ORDER"]
    return env


def _exported(submitted: Mapping[str, str]) -> dict[str, str]:
    """The submitter's variables, without those of a Python environment that this node lacks."""
    missing = tuple(prefix for name, prefix in _ACTIVATED.items() if not Path(submitted.get(name, "/")).exists())
    return {name: value for name, value in submitted.items() if not name.startswith(missing)}


def _path(programs: Path, submitted: str, node: str) -> str:
    """The job's programs and the node's guards come first. Then come those of the submitter's folders that exist here,
    except system folders, which would hide the node's own Python."""
    guards, _, others = node.partition(os.pathsep)
    own = [
        folder
        for folder in submitted.split(os.pathsep)
        if folder and folder not in _SYSTEM_FOLDERS and Path(folder).is_dir()
    ]
    first = [str(programs / "bin"), guards] if Path(guards).name == "guards" else [str(programs / "bin")]
    return os.pathsep.join(dict.fromkeys([*first, *own, guards, *others.split(os.pathsep)]))


def write_programs(env: Mapping[str, str], rank: int) -> None:
    """Creates the job's folders, and Slurm's programs in the first folder of its PATH. Raises OSError."""
    folder = Path(env["P2P_JOB_DIR"])
    p2pctl, srun = (shlex.join(isolated_command(module)) for module in ("p2p.p2pctl", "p2p.features.slurm.in_job.srun"))
    programs = {name: f'exec {p2pctl} slurm {name} "$@"' for name in PROGRAMS}
    programs["srun"] = f'{control.VARIABLE}={env[control.VARIABLE]} exec {srun} "$@"'
    programs |= {"module": "", "ml": ""}  # the shell functions of environment modules take precedence
    if len(names := env["SLURM_JOB_NODELIST"].split(",")) > 1:  # scripts pass the host name to the other nodes
        programs["hostname"] = f"echo {shlex.quote(names[rank])}"
    (folder / "tmp").mkdir(exist_ok=True)
    (folder / FOLDER / "bin").mkdir(parents=True, exist_ok=True)
    for name, text in programs.items():
        write_program(folder / FOLDER / "bin" / name, f"#!/bin/sh\n{text}\n")
    (folder / control.FILE).write_text(env[control.VARIABLE], encoding="ascii")


def write_program(path: Path, text: str) -> None:
    path.write_bytes(text.encode("utf-8", "surrogateescape"))
    path.chmod(0o700)


def for_bash(script: str, env: Mapping[str, str]) -> dict[str, str]:
    """The variables that prepare bash for a script. A login shell reads /etc/profile, which may reset PATH, and only
    login shells define ``module``. Bash reads BASH_ENV after the profile, and this one removes itself."""
    words = script.partition("\n")[0].split()
    is_login = any(word == "--login" or (word[:2] != "--" and word[0] == "-" and "l" in word) for word in words)
    if not any(word.endswith("bash") for word in words) or not (is_login or "module" in script or "ml " in script):
        return {}
    file, before = Path(env["P2P_JOB_DIR"], FOLDER, "bash_env"), env.get("BASH_ENV")
    lines = [f"PATH={shlex.quote(env['PATH'].partition(os.pathsep)[0])}:$PATH"] if is_login else []
    lines += [f'BASH_ENV={shlex.quote(before)}; . "$BASH_ENV"' if before else "unset BASH_ENV", _MODULES]
    write_program(file, "\n".join(lines))
    return {"BASH_ENV": str(file)}
