"""``ssh-config`` and ``ssh-proxy``: let OpenSSH's client, and the programs that use it, reach a running job."""

from __future__ import annotations

import asyncio
import os
import re
from pathlib import Path
from typing import Annotated

import typer

from p2p.cli.call import CommandResult, Invocation, argument, command, option, warn
from p2p.cli.ids import full_id
from p2p.features.interactive.client import ssh_config
from p2p.system.errors import Usage

app = typer.Typer()
TOKEN_FILE = "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE"  # noqa: S105 - the name of a variable


@command(app, "ssh-config")
def print_ssh_config(
    call: Invocation,
    domain: Annotated[str, option("--domain", "NAME", "Last part of the host names, to tell clusters apart.")] = "p2p",
) -> CommandResult:
    """Print the lines for ~/.ssh/config with which `ssh JOB.p2p` enters a running job.

    scp, sftp, rsync and editors then accept the same host name. JOB is a name, a number or an id, and
    JOB.rank1.p2p is one rank of a multi-node job. The lines name this p2pctl and this cluster, and contain no token.

    Put the lines above any `Host *` section that sets a proxy or host key checks, and replace them if you move
    p2pctl. They turn off host key checks for these names, because each connection gets a new key. On Windows and
    before OpenSSH 8.5 they also hide ssh's notices, which -o LogLevel=INFO shows.

    Terminals, -L, -D, -A and ControlMaster work, and -R works on loopback. -X and -w are rejected. rsync must be
    installed in the job. Run 4 of array 123 is 123_4.p2p.
    """
    if not re.fullmatch(r"[a-z][a-z0-9-]*", domain):
        raise Usage(f"--domain: {domain[:80]!r} must be one word of lowercase letters, digits and hyphens")
    target = call.target()
    token_file = call.token_file
    if token_file is None and not target.stored_token and target.token and os.environ.get(TOKEN_FILE):
        token_file = Path(os.environ[TOKEN_FILE])
    if ssh_config.needs_variable(target, token_file):
        warn("the token is in a variable, which an editor may not have; run `p2pctl login` first, or use --token-file")
    lines = ssh_config.stanza(domain, ssh_config.cluster_options(target, token_file))
    text = "\n".join(["", *lines])  # the file that it is appended to may lack its last line break
    if call.as_json:
        return CommandResult({"config": text})
    print(text)  # noqa: T201 - it must not be wrapped
    return CommandResult(None)


@command(app, ssh_config.PROXY)
def ssh_proxy(
    call: Invocation,
    host: Annotated[str, argument("HOST", "JOB.p2p, or JOB.rankN.p2p for a multi-node job.")],
    ca_file: Annotated[Path | None, option("--ca-file", "FILE", "The cluster's CA (default: P2P_TLS_CA).")] = None,
    config_home: Annotated[
        Path | None, option("--config-home", "DIR", "Directory with the contexts (default: XDG_CONFIG_HOME).")
    ] = None,
) -> None:
    """Connect standard input and output to an ssh server inside a running job.

    This is the ProxyCommand in the output of `p2pctl jobs ssh-config`. Only ssh needs to run it.
    """
    from p2p.features.interactive.client.ssh_proxy import relay  # imports aiohttp

    job, rank = ssh_config.parse_host(host)
    if call.as_json or os.isatty(0):
        raise Usage(
            "ssh-proxy is for ssh to run", f"run `p2pctl jobs ssh-config >> ~/.ssh/config`, and then `ssh {host}`"
        )
    given = {"P2P_TLS_CA": ca_file, "XDG_CONFIG_HOME": config_home}
    client = call.client(call.target({**os.environ, **{name: str(path) for name, path in given.items() if path}}))
    asyncio.run(relay(client, full_id(client, job, changes=True), rank))
