"""Generates the systemd unit and the start script that keep a node running.

The unit is ``config/systemd/p2p-orchestrator.service`` with the host's paths, and without the directives that the
host's systemd does not support.
"""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass
from pathlib import Path

from p2p.deploy.onhost.apparmor import NAME_PREFIX

UNIT_FILE = Path(__file__).resolve().parents[2] / "config/systemd/p2p-orchestrator.service"
SUBGROUPS_SINCE = 254  # DelegateSubgroup=, RestartSteps=, RestartMaxDelaySec=
_NEW_KEYS = ("Delegate", "DelegateSubgroup", "RestartSteps", "RestartMaxDelaySec")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbedMachine:
    """The result of `probe`. `systemd` is its version if it runs. `lacks_venv` is a hint if venv is missing."""

    home: str
    user: str
    uid: int
    python: str
    systemd: int | None
    lacks_venv: str | None = None

    @property
    def root(self) -> bool:
        return self.uid == 0


def kind(wanted: str, machine: ProbedMachine) -> str:
    """``systemd`` or ``nohup``."""
    return ("systemd" if machine.systemd is not None else "nohup") if wanted == "auto" else wanted


def unit_path(name: str, machine: ProbedMachine) -> str:
    return (
        f"/etc/systemd/system/{name}.service" if machine.root else f"{machine.home}/.config/systemd/user/{name}.service"
    )


def unit(folder: str, machine: ProbedMachine) -> str:
    directives = {
        "User": machine.user if machine.root else None,
        "Group": None,
        "WorkingDirectory": folder,
        "EnvironmentFile": None,  # the script reads it, as it does without systemd
        "ExecStart": f"/bin/sh {folder}/fleet/run",
    }
    if not machine.root:  # a user manager has no network or multi-user targets
        directives |= {"Wants": None, "After": None, "WantedBy": "default.target"}
    if (machine.systemd or 0) < SUBGROUPS_SINCE:
        directives |= dict.fromkeys(_NEW_KEYS) | {"RestartSec": "5"}
    return _with_directives(UNIT_FILE.read_text(encoding="utf-8"), directives)


def _with_directives(text: str, directives: dict[str, str | None]) -> str:
    """The unit with these directives replaced. One whose value is None is removed, with the comment above it."""
    kept: list[str] = []
    for line in text.splitlines():
        key = line.partition("=")[0]
        if key not in directives or not re.match(r"^[A-Za-z]+=", line):
            kept.append(line)
        elif (value := directives[key]) is not None:
            kept.append(f"{key}={value}")
        else:
            while kept and kept[-1].startswith("#"):
                kept.pop()
    return "\n".join(kept) + "\n"


def run_script(folder: str, data: str) -> str:
    """The script ``fleet/run``. It resolves ``current`` once, so a running node never imports another release.

    Service managers pass the script to ``/bin/sh``, which also works on a noexec mount, but attaches no AppArmor
    profile. The script therefore executes itself if it has one. It does not while a runner without the profile
    survives: the node tests what jobs can do in its own children, so it must have no permission that the runner lacks.
    """
    quoted = shlex.quote(folder)
    return f"""#!/bin/sh
# Becomes the node. Written by `p2pctl fleet`.
[ "$1" != --label ] || exec cat /proc/self/attr/current
cd {quoted} || exit 1
if [ "$1" != --attached ] && fleet/run --label 2>/dev/null | grep -q ^{NAME_PREFIX}; then
  variable=P2P_RUNNER_DIR=$(readlink -m {shlex.quote(data)}/runner)
  runner=$(grep -lsxzF "$variable" /proc/[0-9]*/environ | head -n 1)
  if [ -z "$runner" ] || grep -qs ^{NAME_PREFIX} "${{runner%/environ}}/attr/current"; then
    exec fleet/run --attached
  fi
  echo "starting without the AppArmor profile, because the runner of earlier jobs lacks it" >&2
fi
set -a
[ ! -r config/env ] || . ./config/env
set +a
exec "$(readlink -f current)"/bin/python -P -m scripts.p2p_orchestrator --config config/cluster.yaml $(cat config/peers)
"""


def environment(env: dict[str, str]) -> str:
    """The text of ``config/env``. A shell reads it, so that it means the same with and without systemd."""
    return "".join(f"{name}={shlex.quote(value)}\n" for name, value in sorted(env.items()))
