"""The first look at a host: what machine it is, and which Python is to be used there. Changes nothing on the host.

The look is a shell script, so it also works on a host without Python. Two problems are common. Many hosts are rented
with Ubuntu 22.04, whose ``python3`` is 3.10. And the Pythons of Debian and Ubuntu make no virtual environments without
another package. The error for each contains the `fleet run` command that solves it, which needs no Python there.
"""

from __future__ import annotations

import shlex

from p2p.deploy.inventory import HostPlan
from p2p.deploy.remote import Remote
from p2p.deploy.service import Machine
from p2p.errors import CliError, Failed, Unreachable

PYTHONS = ("python3", "python3.14", "python3.13", "python3.12", "python3.11", "python")
PROBE_SECONDS = 20.0  # after the login: a host that needs longer for this hangs

# The first that can make a virtual environment with pip in it; else the first that is new enough.
_SCRIPT = r"""
echo "home=$HOME"; echo "user=$(id -un)"; echo "uid=$(id -u)"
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

Report = dict[str, str]  # what the script prints: name=value lines


async def machine_of(plan: HostPlan, remote: Remote) -> Machine:
    """Raises CliError."""
    names = [plan.python] if plan.python else list(PYTHONS)
    script = _SCRIPT.replace("@", " ".join(map(shlex.quote, names)))
    try:
        done = await remote.run("sh -s", stdin=script.encode(), seconds=PROBE_SECONDS)
    except Unreachable as error:
        raise Unreachable(
            f"{plan.name}: it lets us in, and then does nothing: {str(error).removeprefix(f'{plan.name}: ')}",
            "its disk or home directory may hang: look at it by ssh, or restart the machine",
        ) from None
    report = dict(line.partition("=")[::2] for line in done.out.splitlines() if "=" in line)
    if not report.get("home") or "uid" not in report:
        raise Failed(f"{plan.name}: its shell does not run commands: {(done.err or done.out).strip()[:200]}")
    if "python" not in report and "bare" not in report:
        raise _python_error(plan, report)
    systemd = report.get("systemd", "").partition("~")[0].split(".")[0]
    return Machine(
        home=report["home"],
        user=report["user"],
        uid=int(report["uid"]),
        python=report.get("python") or report["bare"],
        systemd=int(systemd) if systemd.isdigit() else None,
        lacks_venv=None if "python" in report else _install_hint(plan, report, f"python{report['version']}-venv"),
    )


def _python_error(plan: HostPlan, report: Report) -> CliError:
    """For a host without a Python that is new enough."""
    seen = f"; {' is '.join(report['seen'].split())}" if "seen" in report else ""
    wanted = f"{plan.python} is none" if plan.python else "there is none on PATH"
    # Ubuntu 22.04 has 3.10 and packages of 3.11. Where the system's Python is older still, no package is new enough.
    package = "python3-venv" if "seen" not in report else "python3.11-venv" if report["seen"].endswith(" 3.10") else ""
    return Failed(
        f"{plan.name}: Python 3.11 or newer is needed, and {wanted}{seen}",
        f"{_install_hint(plan, report, package)}; or name one that is there: `python`",
    )


def _install_hint(plan: HostPlan, report: Report, package: str) -> str:
    """How to install Python there: a command to paste, if the host has a package manager that is known here."""
    sudo = "" if report["uid"] == "0" else "sudo "
    if report.get("packages") == "apt-get" and package:
        command = f"{sudo}apt-get update && {sudo}apt-get install -y {package}"
    elif report.get("packages") == "dnf":
        command = f"{sudo}dnf install -y python3.11"
    else:
        return "install one there, such as uv's or conda's"
    return f"p2pctl fleet run --limit {plan.name} -- '{command}'"
