"""What the container of a confined job gets in addition.

An engine needs mounts, which Landlock forbids, so the container's init restricts itself. Until then it shares the
host's processes, and no code of the image may run in it. It therefore starts from mounts at a path that the image
cannot foresee, through a loader that ignores the image's ``/etc/ld.so.preload``, and without the variables that load
code. Apptainer runs scripts of the image first, which only its user namespace keeps from the node.
"""

from __future__ import annotations

import os
import re
import secrets
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from config.atomic_files import write_atomically
from p2p.features.containers.engines import APPTAINER, ContainerMount, Engine
from p2p.features.containers.node_python import HOST, NodePython
from p2p.runner.confinement import landlock
from p2p.runner.confinement.policy import ConfinementPolicy
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement.site import SERVICES, TMP

LOADER, EMPTY = ".loader", ".empty"  # among the commands
_SCRIPTS = "/.singularity.d/env"
_PRELOADS, _NOTHING = b"/etc/ld.so.preload\0", b"/dev/null/nothing.\0"
_LOADS_CODE = re.compile(r"(LD|GLIBC|GCONV|OPENSSL)_\w+|LOCPATH|NLSPATH")
_HARMLESS = {"LD_PRELOAD": "", "LD_AUDIT": "", "GCONV_PATH": "", "LC_ALL": "C", "OPENSSL_CONF": os.devnull}


class Confined(NamedTuple):
    python: NodePython  # that runs the init
    mounts: list[ContainerMount]
    options: list[str]  # of the engine
    plan: dict[str, Any]  # fields of the keeper's `ContainerPlan`


def write_loader(python: NodePython, commands: Path) -> None:
    """Blocks. Raises OSError."""
    (commands / EMPTY).mkdir(exist_ok=True)
    if len(python.interpreter) > 1:
        content = Path(python.interpreter[0].removeprefix(HOST)).read_bytes().replace(_PRELOADS, _NOTHING)
        write_atomically(commands / LOADER, content, mode=0o755)


def of(
    job: LocalJob,
    engine: Engine,
    python: NodePython,
    commands: Path,
    of_image: Mapping[str, str],
    mounts: Sequence[ContainerMount],
) -> Confined:
    """`of_image` are the image's variables, and `mounts` the container's other mounts."""
    assert job.confinement is not None, "a node without it starts no confined job"
    site, top = job.confinement.site, f"/.p2p-{secrets.token_hex(8)}"
    own = [ContainerMount(str(commands), f"{top}/bin", writable=False)]
    policy = ConfinementPolicy(abi=site.host.abi, write=["/", job.directory], sockets=SERVICES)
    policy["has_own_root"] = site.host.abi < landlock.TRUNCATION
    plan: dict[str, Any] = {"confinement": policy, "proof": own[0].target}
    if engine.name == APPTAINER:  # it shows the host's /dev and /sys
        own += [ContainerMount(job.confinement.temporary, TMP)] * all(mount.target != TMP for mount in mounts)
        own += [
            ContainerMount(file, file, writable=False)
            for file in ("/etc/hosts", "/etc/localtime")
            if os.path.exists(file)  # noqa: PTH110
        ]
        policy["has_own_root"] &= bool(os.getuid()) or job.user is not None  # root could write to all of /sys
        policy["read"], policy["devices"] = ["/"], [*site.paths.devices, *["/proc"] * bool(job.gpus)]
        policy["write"] = ["/dev/shm", *(mount.target for mount in (*mounts, *own) if mount.writable)]  # noqa: S108
        return Confined(python, own, ["--userns", "--no-mount", "tmp,hostfs,bind-paths"], plan)
    own += [ContainerMount(folder, f"{top}/host{folder}", writable=False) for folder in python.folders]
    masked = dict.fromkeys(filter(_LOADS_CODE.fullmatch, of_image), "") | _HARMLESS
    plan["unmasked"] = {name: of_image.get(name) for name in masked}
    shared_memory = os.statvfs("/dev/shm")  # noqa: S108
    options = [f"--env={name}={value}" for name, value in masked.items()]
    options += ["--ipc=private", f"--shm-size={shared_memory.f_blocks * shared_memory.f_frsize or 1 << 40}"]
    if site.host.abi < landlock.RENAMES and not engine.rootless:  # the other engines make a user namespace themselves
        # Unless the init must recognize root, it makes one. It drops these capabilities before the image's code runs.
        policy["has_own_root"] = policy["needs_user_namespace"] = job.user is None
        options += ["--cap-add=SYS_ADMIN", "--cap-add=SETFCAP"] * (job.user is None)
    return Confined(_moved(python, top), own, options, plan)


def for_node(engine: Engine, python: NodePython, commands: Path, of_image: Mapping[str, str]) -> Confined:
    """For a container in which the node only looks at an image. Nothing confines it, so no code of the image runs."""
    top = f"/.p2p-{secrets.token_hex(8)}"
    own = [ContainerMount(str(commands), f"{top}/bin", writable=False)]
    own += [ContainerMount(folder, f"{top}/host{folder}", writable=False) for folder in python.folders]
    if engine.name == APPTAINER:  # these scripts also set the image's variables
        return Confined(
            _moved(python, top), [*own, ContainerMount(str(commands / EMPTY), _SCRIPTS, writable=False)], [], {}
        )
    masked = dict.fromkeys(filter(_LOADS_CODE.fullmatch, of_image), "") | _HARMLESS
    return Confined(_moved(python, top), own, [f"--env={name}={value}" for name, value in masked.items()], {})


def _moved(python: NodePython, top: str) -> NodePython:
    *start, program = (word.replace(HOST, f"{top}/host") for word in python.interpreter)
    if start and "musl" not in start[0]:  # the program's own search path would lead into the image
        start = [f"{top}/bin/{LOADER}", "--inhibit-rpath", "", *start[1:]]
    return python._replace(interpreter=(*start, program), path=python.path.replace(HOST, f"{top}/host"))
