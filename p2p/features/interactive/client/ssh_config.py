"""The stanza for ``~/.ssh/config``, and the host names that it matches.

An editor starts ``ssh`` without the user's shell, so the ``ProxyCommand`` names everything that this process took from
its variables or its working directory. It never contains a token.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from config import contexts
from config.access import with_home
from coordination.http.target import Target
from p2p.startup.import_path import isolated_command
from p2p.system import portable
from p2p.system.errors import Usage

PROXY = "ssh-proxy"
PROBE_SECONDS = 30.0
_HOST = re.compile(r"(?P<job>.+?)(\.rank(?P<rank>[0-9]{1,9}))?\.[^.]+")
_ACCEPT_KEY = "KnownHostsCommand /bin/echo %H %t %K"  # lists the key that the server has just presented


class JobSshHost(NamedTuple):
    job: str
    rank: int | None


def parse_host(name: str) -> JobSshHost:
    """Parses ``JOB.DOMAIN`` or ``JOB.rankN.DOMAIN``. Raises Usage."""
    match = _HOST.fullmatch(name)
    if match is None:
        raise Usage(f"{name[:80]!r} is not the host name of a job", "use JOB.p2p, or JOB.rank1.p2p for rank 1")
    return JobSshHost(match["job"], int(match["rank"]) if match["rank"] else None)


def stanza(domain: str, options: Sequence[str]) -> list[str]:
    """`options` are those of the proxy command. Raises Usage."""
    settings = [
        f"ProxyCommand {_command_line([*_program(), 'jobs', PROXY, *options])}",
        "StrictHostKeyChecking no",
        "UserKnownHostsFile /dev/null",
        # Both avoid the notice about a new key, but the log level also hides why a forwarded connection failed.
        _ACCEPT_KEY if _ssh_supports(_ACCEPT_KEY) else "LogLevel ERROR",
        "Ciphers aes128-gcm@openssh.com",  # the job's server is much slower with OpenSSH's default, ChaCha20
        "ServerAliveInterval 30",
    ]
    return [f"Host *.{domain}", *(f"    {line}" for line in settings)]


def cluster_options(target: Target, token_file: Path | None, env: Mapping[str, str] = os.environ) -> list[str]:
    """The options that select `target` in a process without variables. `token_file` is where its token is from."""
    options = []
    if target.context and not needs_variable(target, token_file):  # with --context, token variables are ignored
        options += ["--context", target.context]
    if not options or target.urls != contexts.load(options[1], env).urls:
        options += ["--url", ",".join(target.urls)]
    if token_file is not None:
        options += ["--token-file", str(with_home(token_file).absolute())]
    if isinstance(target.ca, Path):
        options += ["--ca-file", str(target.ca.absolute())]
    if target.context and Path(env.get("XDG_CONFIG_HOME", "")).is_absolute():
        options += ["--config-home", env["XDG_CONFIG_HOME"]]
    return options


def needs_variable(target: Target, token_file: Path | None) -> bool:
    """Whether the token exists only in a variable."""
    return bool(target.token) and not target.stored_token and token_file is None


def _program() -> list[str]:
    """Links are not resolved, because an upgrade may point them to another release."""
    script = Path(sys.argv[0])
    return [str(script.absolute())] if script.stem == "p2pctl" else isolated_command("p2p.p2pctl")


def _command_line(words: Sequence[str]) -> str:
    """Quotes for ssh, which expands ``%``, and for the shell that it starts. The host name is the last word."""
    if broken := next((word for word in words if "\n" in word or "\r" in word), None):
        raise Usage(f"{broken!r} has a line break, which an ssh configuration cannot contain")
    if portable.WINDOWS:
        return f'{subprocess.list2cmdline(words).replace("%", "%%")} -- "%h"'
    return f"{shlex.join(words).replace('%', '%%')} -- '%h'"


def _ssh_supports(setting: str) -> bool:
    """OpenSSH rejects a whole file that has one unknown setting."""
    if portable.WINDOWS or not Path("/bin/echo").exists():
        return False
    try:
        command = ["ssh", "-G", "-F", os.devnull, "-o", setting, "job"]  # only prints the configuration
        return subprocess.run(command, capture_output=True, check=False, timeout=PROBE_SECONDS).returncode == 0
    except (OSError, subprocess.TimeoutExpired):
        return False
