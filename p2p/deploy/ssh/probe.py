"""A read-only shell script that identifies a host's system and Python.

Ubuntu 22.04 has Python 3.10, and Debian and Ubuntu package venv separately. `up` then installs a Python
(`p2p.deploy.uv_python`), unless the inventory asks for the host's own.
"""

from __future__ import annotations

import shlex

from p2p.deploy.inventory import HostPlan
from p2p.deploy.service import ProbedMachine
from p2p.deploy.ssh.output import last_lines
from p2p.deploy.ssh.remote import Remote, SshBroken
from p2p.system.errors import CliError, CommandFailed, TargetUnreachable

PYTHONS = ("python3", "python3.14", "python3.13", "python3.12", "python3.11", "python3.15", "python")
PROBE_SECONDS = 20.0  # after login; a slower host is considered hung

# Picks the first Python that has venv and ensurepip, or else the first that is new enough. The first line is
# essential, so that a start-up file that consumes it is detected.
_SCRIPT = r"""echo "home=$HOME"; echo "user=$(id -un)"; echo "uid=$(id -u)"
for name in @; do
  case $name in "~/"*) name=$HOME/${name#"~/"} ;; esac
  found=$(command -v "$name" 2>/dev/null) || continue
  ask='import sys; print("%d.%d" % sys.version_info[:2]); sys.exit(sys.version_info < (3, 11))'
  if version=$("$found" -S -c "$ask" 2>/dev/null </dev/null); then
    look='import sys, importlib.util as u; sys.exit(not all(map(u.find_spec, ("ensurepip", "venv"))))'
    if "$found" -S -c "$look" 2>/dev/null </dev/null; then echo "python=$found"; break; fi
    [ -n "$bare" ] || { bare=$found; echo "bare=$found"; echo "version=$version"; }
  else
    [ -z "$version" ] || echo "seen=$found $version"
  fi
done
if [ -d /run/systemd/system ]; then echo "systemd=$(systemctl --version 2>/dev/null | head -n 1 | cut -d ' ' -f 2)"; fi
for name in apt-get dnf; do if command -v $name >/dev/null 2>&1; then echo "packages=$name"; break; fi; done
"""

Report = dict[str, str]  # the script's name=value lines


class NoPython(CommandFailed):
    """The host has no suitable Python, and `up` may install one. `remedy` says how to do that by hand."""

    def __init__(self, name: str, reason: str, remedy: str) -> None:
        super().__init__(f"{name}: Python 3.11 or newer is needed, and {reason}", "p2pctl fleet up installs one")
        self.reason, self.remedy = reason, remedy


def python_folder(plan: HostPlan) -> str:
    """The folder for a Python that `up` installs, as a word for the host's shell."""
    folder = f"{plan.dir}/python".removeprefix("~/")
    return shlex.quote(folder) if folder.startswith("/") else f'"$HOME"/{shlex.quote(folder)}'


def may_get_python(plan: HostPlan) -> bool:
    return not plan.python and not plan.reuse_packages


async def machine_of(plan: HostPlan, remote: Remote) -> ProbedMachine:
    names = [shlex.quote(plan.python)] if plan.python else [*PYTHONS, f"{python_folder(plan)}/cpython-*/bin/python3"]
    script = _SCRIPT.replace("@", " ".join(names))
    try:
        done = await remote.run("sh -s", stdin=script.encode(), seconds=PROBE_SECONDS)
    except SshBroken:
        raise
    except TargetUnreachable as error:
        raise TargetUnreachable(
            f"{plan.name}: the login succeeds, but commands hang: {str(error).removeprefix(f'{plan.name}: ')}",
            "its disk or home directory may be hung, or a start-up file such as ~/.bashrc may wait for something: "
            "check it with ssh, or restart the machine",
        ) from None
    report = dict(line.partition("=")[::2] for line in done.out.splitlines() if "=" in line)
    if not done.started:
        output = f"{done.out}\n{done.err}"
        raise CommandFailed(
            f"{plan.name}: its shell does not run commands: {last_lines(output, 3)}",
            "check the login shell and its start-up files, and whether the server forces a command",
        )
    if "home" not in report or "uid" not in report:
        raise CommandFailed(
            f"{plan.name}: a start-up file of its shell reads standard input, on which fleet sends its commands",
            "in ~/.bashrc or its equivalent, run that command only in interactive shells, or add `< /dev/null` to it",
        )
    if not report["home"]:
        raise CommandFailed(f"{plan.name}: HOME is not set in its shell")
    if "python" not in report and "bare" not in report:
        raise _python_error(plan, report)
    systemd = report.get("systemd", "").partition("~")[0].split(".")[0]
    return ProbedMachine(
        home=report["home"],
        user=report["user"],
        uid=int(report["uid"]),
        python=report.get("python") or report["bare"],
        systemd=int(systemd) if systemd.isdigit() else None,
        lacks_venv=None if "python" in report else _install_hint(plan, report, f"python{report['version']}-venv"),
    )


def _python_error(plan: HostPlan, report: Report) -> CliError:
    seen = f"; {' is '.join(report['seen'].split())}" if "seen" in report else ""
    wanted = f"{plan.python} is missing or too old" if plan.python else "there is none on PATH"
    # Ubuntu 22.04 has 3.10 and packages 3.11. Older systems have no suitable package.
    package = "python3-venv" if "seen" not in report else "python3.11-venv" if report["seen"].endswith(" 3.10") else ""
    if may_get_python(plan):
        reason = f"its Python is {report['seen'].split()[-1]}" if "seen" in report else "it has no Python"
        return NoPython(plan.name, reason, _install_hint(plan, report, package))
    return CommandFailed(
        f"{plan.name}: Python 3.11 or newer is needed, and {wanted}{seen}",
        f"{_install_hint(plan, report, package)}; or set `python` to an installed interpreter",
    )


def _install_hint(plan: HostPlan, report: Report, package: str) -> str:
    sudo = "" if report["uid"] == "0" else "sudo "
    if report.get("packages") == "apt-get" and package:
        command = f"{sudo}apt-get update && {sudo}apt-get install -y {package}"
    elif report.get("packages") == "dnf":
        command = f"{sudo}dnf install -y python3.11"
    else:
        return "install Python 3.11 or newer there, such as uv's or conda's"
    if may_get_python(plan):  # the host may not be in the inventory yet
        return f"run there: {command}"
    return f"p2pctl fleet run --limit {plan.name} -- '{command}'"
