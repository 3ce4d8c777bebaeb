"""Installs a Python with uv on a host that has no suitable one. It goes into ``DIR/python``, so it needs no root and
changes nothing for the host's other programs. `p2p.deploy.ssh.probe` finds it there.

uv is the host's own, or else a copy of this machine's if that runs there, or else downloaded by its installer.
"""

from __future__ import annotations

import platform
import shlex
import sys
from collections.abc import Callable
from importlib import metadata
from pathlib import Path

from p2p.deploy.inventory import HostPlan
from p2p.deploy.ssh.probe import NoPython, python_folder
from p2p.deploy.ssh.remote import Remote
from p2p.system.errors import CommandFailed

VERSION = f"{sys.version_info[0]}.{sys.version_info[1]}"  # as here, so that this machine's pickles and wheels fit
INSTALL_SECONDS = 600.0

_FIND_UV = """
PATH=$PATH:$HOME/.local/bin:$HOME/.cargo/bin
for uv in "$folder/uv" "$(command -v uv)" ""; do
  "$uv" python install --help 2>/dev/null </dev/null | grep -q -e --no-bin && break  # older versions lack the option
done
"""
_LOOK = """
echo "uv=$uv"; echo "folder=$folder"; echo "system=$(uname -sm)"
"""
_INSTALL = """
mkdir -p "$folder" || exit
if [ -z "$uv" ]; then
  if command -v curl >/dev/null; then curl -fsSL --connect-timeout 20 -o "$folder/install-uv.sh" "$installer"
  elif command -v wget >/dev/null; then wget -nv -T 20 -t 2 -O "$folder/install-uv.sh" "$installer"
  else echo "it has none of uv, curl and wget" >&2; false
  fi && UV_UNMANAGED_INSTALL=$folder sh "$folder/install-uv.sh" </dev/null || exit
  uv=$folder/uv
fi
"$uv" python install --quiet --no-bin --no-cache --install-dir "$folder" "$version" </dev/null || exit
rm -f "$folder/uv" "$folder/uvx" "$folder/install-uv.sh"
"""


async def install(plan: HostPlan, remote: Remote, lack: NoPython, say: Callable[[str], None]) -> str:
    """Returns a note for the user. Raises CliError."""
    say(f"installing Python {VERSION} with uv, because {lack.reason}")
    start = f"folder={python_folder(plan)} version={VERSION} installer={shlex.quote(_installer())}{_FIND_UV}"
    looked = await remote.run("sh -s", stdin=f"{start}{_LOOK}".encode())
    report = dict(line.partition("=")[::2] for line in looked.out.splitlines())
    if not report.get("uv") and report.get("system") == f"{platform.system()} {platform.machine()}":
        await _send_own_uv(remote, report["folder"])
    done = await remote.run("sh -s", stdin=f"{start}{_INSTALL}".encode(), seconds=INSTALL_SECONDS)
    if done.code:
        lines = [line.strip() for line in done.err.splitlines() if line.strip()] or ["no reason was given"]
        why = "; ".join(dict.fromkeys((lines[0][:200], lines[-1][:200])))
        raise CommandFailed(
            f"{plan.name}: {lack.reason}, and installing Python {VERSION} with uv failed: {why}",
            f"that needs internet access on the host; without it, {lack.remedy}",
        )
    return f"{plan.name}: installed Python {VERSION} with uv in {plan.dir}/python, because {lack.reason}"


def _installer() -> str:
    try:
        return f"https://astral.sh/uv/{metadata.version('uv')}/install.sh"
    except metadata.PackageNotFoundError:
        return "https://astral.sh/uv/install.sh"


async def _send_own_uv(remote: Remote, folder: str) -> None:
    try:
        import uv

        program = Path(uv.find_uv_bin())
    except (ImportError, FileNotFoundError):
        return
    await remote.put(f"{folder}/uv", program, mode=0o700)
