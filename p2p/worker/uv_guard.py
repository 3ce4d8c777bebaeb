"""Stops ``uv pip install`` in a job from changing the Python environment of the node.

uv picks the environment itself: the nearest ``.venv``, the active one, or the first on ``PATH``. Any of them can be the
node's. The first folder in a job's ``PATH`` has a script named ``uv`` that runs `main` before ``uv pip`` commands, and
then runs the real uv. This prevents accidents and is not a security boundary. `p2p.installed` does the same for pip.
"""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import sys
from collections.abc import Sequence

from p2p.startup import import_path

VARIABLE = "P2P_NODE_PREFIX"  # the node's `sys.prefix`; without it nothing is checked
PACKAGES = ("p2p-orchestrator", "pydantic")  # with `reuse_packages` they are in different environments
_CHANGES = ("install", "uninstall", "sync")
_SELECTORS = ("--python", "--directory", "--project", "--config-file")


def script(sites: Sequence[str]) -> str:
    """The body of the shell script ``uv``. `sites` are the node's ``site-packages`` folders.

    The script removes its folder from ``PATH``, because the next ``uv`` may be a shim that searches ``PATH`` again."""
    check = shlex.join([*import_path.isolated_command(__name__), os.pathsep.join(sites)])
    return f"""set -f; IFS=:; p2p_path=
for p2p_folder in $PATH; do [ "$p2p_folder/uv" -ef "$0" ] || p2p_path=$p2p_path:$p2p_folder; done
unset IFS; PATH=${{p2p_path#:}}
case " $* " in *" pip "*) [ -z "${VARIABLE}" ] || {check} "$@" || exit ;; esac
exec uv "$@\""""


def main() -> int:
    """Returns 2, after an explanation, if uv with these arguments would change one of the node's ``site-packages``."""
    sites, *arguments = sys.argv[1:]
    changed = _changed_sites(arguments) & {os.path.realpath(site) for site in sites.split(os.pathsep)}
    if not changed:
        return 0
    sys.stderr.write(
        f"p2p: this uv command would change the Python environment that the node runs in ({min(changed)}).\n"
        "Give the job its own: p2pctl submit --working-dir . --setup 'uv pip install -r requirements.txt' -- ...\n"
        f"To change the node's environment on purpose, run: env -u {VARIABLE} uv pip ...\n"
    )
    return 2


def _changed_sites(arguments: Sequence[str]) -> set[str]:
    """The folders with one of `PACKAGES` in the environment that the command would change, according to uv."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False, exit_on_error=False)
    parser.add_argument("--python", "-p")
    for option in _SELECTORS[1:]:
        parser.add_argument(option)
    parser.add_argument("--system", action="store_true")
    parser.add_argument("--target", "-t", "--prefix", dest="elsewhere")
    parser.add_argument("--dry-run", "--help", "-h", dest="harmless", action="store_true")
    try:
        given, words = parser.parse_known_args(arguments)
    except argparse.ArgumentError:
        return set()  # uv reports the mistake
    at = words.index("pip") if "pip" in words else 0
    if given.elsewhere or given.harmless or "run" in words[:at] or not set(words[at:]).intersection(_CHANGES):
        return set()
    values = {option: getattr(given, option[2:].replace("-", "_")) for option in _SELECTORS}
    options = [f"{option}={value}" for option, value in values.items() if value] + ["--system"] * given.system
    try:
        shown = subprocess.run(["uv", "pip", "show", *options, *PACKAGES], capture_output=True, check=False)
    except OSError:
        return set()
    lines = (line.partition(": ") for line in os.fsdecode(shown.stdout).splitlines())
    return {os.path.realpath(value) for name, _, value in lines if name == "Location"}
