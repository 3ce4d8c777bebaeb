"""``port-forward``: forwards a local port to a job or a service."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Annotated, Any
from urllib.parse import quote

import typer
import typer.core

from coordination.errors import Refused, not_owner, not_shared
from coordination.http.ports import JobPort
from coordination.jobs.received import AnyRecord, get_record
from coordination.jobs.values import services
from p2p.cli.call import Invocation, JsonObject, argument, command, option
from p2p.cli.client import CliClient, cli_error, ignoring
from p2p.cli.complete import a_job
from p2p.cli.ids import find_service, full_id, service_path
from p2p.cli.output import terminal
from p2p.cli.port_forward import HERE, listen, serve
from p2p.features.services.forward import ServiceForward
from p2p.system.errors import CliError, CommandFailed, Usage
from p2p.system.exit_codes import as_shell

app = typer.Typer()
PORTS = range(1, 1 << 16)
LOOK_SECONDS = 0.5
NOT_YET = (409, 503)  # the job has not started, or its node is unavailable
PLACEHOLDER = re.compile(r"(?<![$%])\{url\}")  # ${url} belongs to a shell, and %{url} to curl
VARIABLE = "P2P_FORWARD_URL"
PASSED_ON = ("SIGTERM", "SIGHUP", "SIGINT", "SIGQUIT", "SIGUSR1", "SIGUSR2")


class NotYet(CliError):
    """The job does not listen on this port, or not yet."""


class _Command(typer.core.TyperCommand):
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Splits at ``--``, because the first word of the command would otherwise be taken for the port."""
        at = args.index("--") if "--" in args else len(args)
        rest: list[str] = super().parse_args(ctx, args[:at])
        if (words := ctx.params.get("words")) and not ctx.resilient_parsing:
            raise Usage(f"unexpected argument {words[0][:80]!r}", "put a command after --")
        if len(args) == at + 1 and not ctx.resilient_parsing:
            raise Usage("there is no command after --")
        ctx.params["words"] = args[at + 1 :]
        return rest


@command(app, "port-forward", cls=_Command)
def port_forward(
    call: Invocation,
    id: Annotated[str, argument("ID|NAME", "Job, or service (NAME or USER/NAME).", a_job)],
    port: Annotated[
        str | None, argument("[[HERE:]PORT]", "Port of the job, optionally preceded by a different local port.")
    ] = None,
    words: Annotated[list[str] | None, argument("[-- COMMAND…]", "Command to run while the port is forwarded.")] = None,
    member: Annotated[int | None, option("--rank", "N", "Rank, for a multi-node job.")] = None,
) -> None:
    """Forward a local port to a running job or a service, such as TensorBoard, Jupyter or an inference server.

    Works through any node, even if the job's node accepts no incoming connections. The command waits until the job
    listens, and runs until Ctrl-C. PORT may be omitted if the job has only one. If the job restarts on another node,
    the forwarding follows it. A connection to a service's NAME waits up to ten minutes until the service is ready.

    With a COMMAND, the port is forwarded until that command exits, and its exit code is returned. The local address
    replaces {url} in its arguments, and is in the variable P2P_FORWARD_URL. Inside a job, this reaches a service:
    `p2pctl submit -- p2pctl jobs port-forward llm -- curl {url}/v1/models`.
    """
    ours, theirs = _ports(port)
    client = call.client()
    with suppress(KeyboardInterrupt):
        if member is None and (path := service_path(id)) is not None and (record := _service(client, id)):
            _allowed_port(client, record["id"], theirs)
            service = ServiceForward(client, path, theirs, terminal.err)
            found, what, forward = service.when_ready(), f"the service {id}, now", service.serve
        else:
            found, find = _of_job(client, full_id(client, id), member, theirs)
            what, forward = f"job {found.job}", partial(serve, client, find=find, say=terminal.err)
        # Several copies of a command may run on one node, so they do not compete for the job's port number.
        listener = listen(ours, 0 if words else found.port)
        url = f"http://{HERE}:{listener.getsockname()[1]}"
        if words:
            threading.Thread(target=forward, args=(listener,), daemon=True).start()
            raise typer.Exit(_run_command(words, url))
        with listener:
            if call.as_json:
                terminal.out(json.dumps({"url": url, **found._asdict()}))
            else:
                terminal.out(f"{url} is port {found.port} of {what} on {found.node}, until Ctrl-C")
            forward(listener)
    if words:
        raise KeyboardInterrupt  # the command has not run


def _of_job(client: CliClient, id: str, member: int | None, port: int | None) -> tuple[JobPort, Callable[[], JobPort]]:
    """Waits until the job listens. Returns the target, and a function that finds the current one."""
    port = _allowed_port(client, id, port)
    path = f"/jobs/{quote(id, safe='')}/ports{f'?rank={member}' if member is not None else ''}"
    found = _when_it_listens(client, id, path, port)

    def now() -> JobPort:
        """A new attempt may listen on a different port."""
        response = client.get(path)
        is_same = any(listener["port"] == found.port for listener in response["ports"])
        return _target(response, found.port if is_same else port)

    return found, now


def _service(client: CliClient, name: str) -> AnyRecord | None:
    """The unfinished service with this name. Without one, the name may be that of a job."""
    with ignoring(404):
        return find_service(client, name)
    return None


def _allowed_port(client: CliClient, id: str, port: int | None) -> int | None:
    """`port`, or the one that the job shares with the caller. Raises CliError now if the node would reject every
    connection."""
    me = client.get("/whoami")
    if me["via"] not in ("token", "job") or me["role"] == "admin":
        return port
    if me["role"] == "viewer":
        detail = f"this needs the role member, and {me['user']} has the role viewer"
        raise cli_error(Refused(403, detail, field="Authorization"))
    record = get_record(client.read, id)
    if (owner := record.get("user")) == me["user"]:
        return port
    if (shared := services.shared_port(record, me["user"])) is None:
        raise cli_error(not_owner(f"job {id}", owner, field="id"))
    if port not in (None, shared):
        raise cli_error(not_shared(id, shared))
    return shared


def _when_it_listens(client: CliClient, id: str, path: str, port: int | None) -> JobPort:
    """Raises CliError, also if the job has finished."""
    is_said = False
    while True:
        try:
            return _target(client.get(path), port)
        except (NotYet, CommandFailed) as error:
            later = isinstance(error, NotYet) or error.status in NOT_YET
            if not later or get_record(client.get, id)["finished_at"] is not None:
                raise
            if not is_said:
                terminal.err(f"p2pctl: {error.sentence}; waiting")
                is_said = True
        time.sleep(LOOK_SECONDS)


def _ports(text: str | None) -> tuple[int | None, int | None]:
    """Parse ``[LOCAL:]PORT`` into the local port and the job's port. Raises Usage."""
    if text is None:
        return None, None
    ours, colon, theirs = text.rpartition(":")
    given = [ours, theirs] if colon else [theirs]
    if not all(word.isascii() and word.isdecimal() and len(word) < 6 and int(word) in PORTS for word in given):
        raise Usage(f"{text!r} is not a port: use 8888, or 9000:8888 for local port 9000")
    return (int(ours) if colon else None), int(theirs)


def _target(response: JsonObject, port: int | None) -> JobPort:
    """Raises NotYet if the job has no such port, and Usage if it has several and none is named."""
    ports = {listener["port"]: listener["command"] for listener in response["ports"]}
    known = ", ".join(f"{number} ({command})" for number, command in ports.items())
    if port is None and len(ports) > 1:
        sentence = f"job {response['job']} listens on several ports: {known}"
        raise Usage(sentence, f"name one: p2pctl jobs port-forward {response['job']} {min(ports)}")
    wanted: int | None = port or next(iter(ports), None)
    if wanted is None or wanted not in ports:
        what = f"port {port}{f', but on {known}' if ports else ''}" if port else "any port"
        raise NotYet(f"job {response['job']} does not listen on {what}")
    return JobPort(response["node"], response["job"], response["attempt"], wanted)


class LocalCommandNotStarted(CliError):
    """The exit code is that of a shell."""

    code = 127


def _run_command(command: Sequence[str], url: str) -> int:
    """Runs the command after ``--``. Returns its exit code, or 128 + N after signal N.

    Raises LocalCommandNotStarted.
    """
    # A terminal sends the signals of its keys to the command too.
    from_keys = ("SIGINT", "SIGQUIT") if any(map(os.isatty, (0, 1, 2))) or sys.platform == "win32" else ()
    process: subprocess.Popen[bytes] | None = None
    early: list[int] = []  # signals that arrive while the command is being started

    def pass_on(number: int, _: object) -> None:
        if process is None:
            early.append(number)
        elif signal.Signals(number).name not in from_keys:
            process.send_signal(number)

    for name in PASSED_ON:
        if hasattr(signal, name):
            signal.signal(getattr(signal, name), pass_on)
    try:
        process = subprocess.Popen(filled(command, url), env={**os.environ, VARIABLE: url})
    except OSError as error:
        raise LocalCommandNotStarted(f"cannot start {command[0]}: {error.strerror}") from None
    for number in early:
        process.send_signal(number)
    # An unlimited wait would never run `pass_on` for a signal that has reached another thread, or arrived just before.
    while True:
        with suppress(subprocess.TimeoutExpired):
            return as_shell(process.wait(LOOK_SECONDS))


def filled(command: Sequence[str], url: str) -> list[str]:
    """Replaces `PLACEHOLDER`, up to a nested ``port-forward``, which replaces it with its own address."""
    end = command.index("port-forward") if "port-forward" in command else len(command)
    return [*(PLACEHOLDER.sub(url, word) for word in command[:end]), *command[end:]]
