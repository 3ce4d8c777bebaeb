"""The AppArmor profile that lets this host's node use user namespaces, which Ubuntu 24.04 denies to other programs.

The profile restricts nothing. It attaches when ``fleet/run`` is executed, and the node, its runner and their jobs
inherit it. This module only chooses and applies a remedy: whether a host is open is what its node reports.
"""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject, OrderError

PROFILES = Path("/etc/apparmor.d")
NAME_PREFIX = "p2p-orchestrator-"
COMMAND_SECONDS = 30.0
_SPECIAL_BYTE = re.compile(rb"[^A-Za-z0-9/._-]")
# The profile is stored only after it has loaded, because one invalid file makes AppArmor's service fail at boot.
_INSTALL = 'umask 022; printf "%s\\n" "$1" | apparmor_parser -rK && printf "%s\\n" "$1" > "$2"'
_REMOVE = 'apparmor_parser -RK "$1"; rm "$1"'  # the profile may not be loaded
# Ubuntu lets a process create a user namespace, and then denies the capability that a mount namespace needs.
_TRY_NAMESPACES = (
    "import ctypes, sys; libc = ctypes.CDLL(None); sys.exit(libc.unshare(1 << 28) or libc.unshare(1 << 17))"
)


def examine_profile(host: LocalHost) -> JsonObject:
    """``obstacle`` says why a profile cannot help, ``attaches`` is whether the kernel gives it to ``fleet/run``, and
    ``command`` installs it."""
    return {"obstacle": _obstacle(host), "attaches": _attaches(host), "command": shlex.join(_install_command(host))}


def install_profile(host: LocalHost) -> JsonObject:
    """Changes nothing where a profile is not needed or cannot help. Raises OrderError if the installation fails."""
    if _obstacle(host) or _allows_namespaces() or (_attaches(host) and _file(host).exists()):
        return {"changed": False}
    if problem := _run_without_password(_install_command(host)):
        raise OrderError(f"the AppArmor profile was not installed: {problem}")
    if not _attaches(host):
        raise OrderError(f"the AppArmor profile {_file(host)} was loaded, but does not attach to {_script(host)}")
    return {"changed": True}


def remove_profile(host: LocalHost) -> str | None:
    """Returns the command that removes the profile, if the profile remains."""
    file = _file(host)
    command = ["sudo", "sh", "-c", _REMOVE, "sh", str(file)]
    if os.path.lexists(file) and _run_without_password(command):
        return shlex.join(command)
    return None


def _install_command(host: LocalHost) -> list[str]:
    """The command contains the profile, because a job on an open host could replace a file before root reads it."""
    path = _SPECIAL_BYTE.sub(lambda found: b"\\x%02x" % found[0][0], os.fsencode(_script(host))).decode()
    profile = f'abi <abi/4.0>, profile {_name(host)} "{path}" flags=(unconfined) {{ userns, }}'
    return ["sudo", "sh", "-c", _INSTALL, "sh", profile, str(_file(host))]


def _script(host: LocalHost) -> Path:
    """AppArmor matches a path after its links are resolved."""
    return (host.dir / "fleet/run").resolve()


def _name(host: LocalHost) -> str:
    """Each installation on a host has its own profile."""
    return NAME_PREFIX + hashlib.sha256(os.fsencode(_script(host))).hexdigest()[:12]


def _file(host: LocalHost) -> Path:
    return PROFILES / _name(host)


def _obstacle(host: LocalHost) -> str:
    search_path = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
    if shutil.which("apparmor_parser", path=search_path) is None:
        return "it has no apparmor_parser, so its kernel or its container must allow user namespaces"
    if not os.access(_script(host), os.X_OK):
        return f"{_script(host)} cannot be executed; choose a `dir` that is not mounted with noexec"
    return ""


def _allows_namespaces() -> bool:
    return _run([sys.executable, "-I", "-S", "-c", _TRY_NAMESPACES]).returncode == 0


def _attaches(host: LocalHost) -> bool:
    script = _script(host)
    if b"--label" not in script.read_bytes():  # a stored script without this option would start a node
        return False
    return _run([str(script), "--label"]).stdout.startswith(_name(host))


def _run_without_password(command: list[str]) -> str:
    """Runs a command that starts with ``sudo``. Returns why it failed, or an empty string."""
    done = _run([command[0], "-n", *command[1:]])
    if done.returncode == 0:
        return ""
    return " ".join(done.stderr.split())[-300:] or f"exit code {done.returncode}"


def _run(command: list[str]) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=COMMAND_SECONDS,
            check=False,
        )
    except OSError as error:
        return subprocess.CompletedProcess(command, 1, "", f"{command[0]}: {error.strerror}")
    except subprocess.TimeoutExpired:
        return subprocess.CompletedProcess(command, 1, "", f"{command[0]} did not exit within {COMMAND_SECONDS:g} s")
