"""``notebook``: runs JupyterLab in a job (`p2p.features.interactive.in_job.notebook`), and forwards its port."""

from __future__ import annotations

import asyncio
import json
import re
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import typer

from coordination.http.ports import JobPort
from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord
from p2p.cli import follow, port_forward
from p2p.cli.call import Invocation, JsonObject, argument, command, option, with_options
from p2p.cli.client import CliClient, add_other_nodes, ignoring
from p2p.cli.complete import a_job
from p2p.cli.ids import full_id
from p2p.cli.jobs.logs import WaitInterrupted
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.features.interactive import protocol
from p2p.features.interactive.client.connection import connect
from p2p.features.interactive.commands import sessions
from p2p.system.errors import CliError, CommandFailed
from p2p.worker.task_hosting import wire

app = typer.Typer()
USUAL_PORT = 8888
_UV_PROJECT = re.compile(r"^\[(project|dependency-groups|tool\.(uv|poetry)[.\w]*|tool\.pixi\.\w+)\]", re.MULTILINE)


@command(app, "notebook")
@with_options(sessions.OPTIONS)
def notebook(
    call: Invocation,
    job: Annotated[str | None, argument("[JOB]", "Running notebook to reconnect to.", a_job)] = None,
    port: Annotated[
        int | None, option("--port", "PORT", "Local port (default: 8888, or any free one).", min=1, max=65_535)
    ] = None,
    **options: Any,
) -> None:
    """Run JupyterLab in a new job, forward it to this machine, and print its address.

    The current directory is uploaded, unless you give --working-dir, --cwd or --no-cwd. Kernels run in the environment
    of its pyproject.toml, or in that of --environment, --setup or --image. If that environment lacks JupyterLab, the
    node installs it separately.

    Ctrl-C stops the forwarding and leaves the job running. The job ends with File > Shut Down, or after --idle-timeout
    without kernel activity, a saved file, GPU use or CPU work. `p2pctl fetch` then downloads the files that you created
    or changed.
    """
    client = call.client()
    with port_forward.listen(port, USUAL_PORT) as listener:
        if job is None:
            id = sessions.submit_new(client, _with_defaults(options), [sessions.PROGRAM, "notebook"])
        else:
            id = _existing(client, job, options)
        record = sessions.wait_for_start(client, id, is_new=job is None)
        add_other_nodes(client)
        watcher = threading.Thread(target=_show_log, args=(client, id, job is None), daemon=True)
        watcher.start()
        try:
            address = None if outcome.is_over(record) else _address(client, id)
        except KeyboardInterrupt:
            raise (sessions.cancelled(client, id) if job is None else _left(record)) from None
        try:
            if address is not None:
                target = JobPort(record["worker"] or "", id, record["attempt"], address["port"])
                serving = (client, listener, lambda: target, lambda problem: None)  # the browser shows the problem
                threading.Thread(target=_serve, args=serving, daemon=True).start()
                _announce(record, listener.getsockname()[1], address["token"], as_json=call.as_json)
            while watcher.is_alive():
                watcher.join(1.0)
            follow.wait(client, id, follow.Contact(say))
        except KeyboardInterrupt:
            raise _left(record) from None
    raise typer.Exit(sessions.report_end(client, id))


def _with_defaults(given: Mapping[str, Any]) -> dict[str, Any]:
    options = {**given, "name": given["name"] or "notebook"}
    if options["working_dir"] is None and options["cwd"] is None and not options["no_cwd"]:
        options["working_dir"] = "."
    if options["working_dir"] is not None and not any(options[name] for name in ("environment", "setup", "image")):
        folder = Path(options["working_dir"]).expanduser()
        with suppress(OSError):
            if _UV_PROJECT.search((folder / "pyproject.toml").read_text(encoding="utf-8", errors="replace")):
                return options | {"environment": "pyproject.toml"}
        for name in ("requirements.txt", "environment.yml", "pixi.toml"):
            if (folder / name).is_file():
                say(f"using the node's own Python; for the project's packages, add --environment {name}")
                break
    return options


def _existing(client: CliClient, text: str, options: Mapping[str, Any]) -> str:
    record = sessions.record_of(client, full_id(client, text))
    id: str = record["id"]
    if sessions.mode_of(record) != "notebook":
        raise CommandFailed(f"{id} is not a notebook", f"to reach its ports: p2pctl jobs port-forward {id}")
    if outcome.is_over(record):
        raise CommandFailed(outcome.sentence(record), f"to continue with its files: p2pctl jobs notebook --from {id}:.")
    sessions.reject_options(options, id)
    return id


def _address(client: CliClient, id: str) -> JsonObject | None:
    """Waits until the server responds, and returns its port and token. Returns None if the job finishes first."""
    while not outcome.is_over(sessions.record_of(client, id)):
        with (
            ignoring(sessions.FINISHED_MEANWHILE),
            suppress(ValueError),
        ):  # the connection broke, or the job is stopping
            return dict(json.loads(asyncio.run(_output(client, id, [sessions.PROGRAM, "address"]))))
        time.sleep(follow.AGAIN_SECONDS)
    return None


async def _output(client: CliClient, id: str, argv: list[str]) -> bytes:
    """The standard output of a command in the job."""
    output, decoder = b"", wire.MessageDecoder()
    async with connect(client, id, protocol.COMMAND) as connection:
        await connection.write(wire.encode({"op": "start", "argv": argv, "terminal": None}))
        while received := await connection.read():
            for message, data in decoder.feed(received):
                if message["op"] == "exit":
                    return output
                output += data if message.get("stream") == 1 else b""
    return output


def _serve(*arguments: Any) -> None:
    with suppress(OSError):  # the listener is closed when the job has finished
        port_forward.serve(*arguments)


def _announce(record: AnyRecord, port: int, token: str, *, as_json: bool) -> None:
    url = f"http://{port_forward.HERE}:{port}/lab?token={token}"
    say(f"{record['id']} runs on {record['worker']} and {sessions.lifetime(record)}. Ctrl-C leaves it running.")
    sessions.hint_at_gpu_indexes(record)
    terminal.out(json.dumps({"url": url, "job": record["id"]}) if as_json else url)


def _show_log(client: CliClient, id: str, from_start: bool) -> None:
    """Prints the job's stderr, which has the server's problems and the idle warning, until the job finishes."""

    def show(chunk: bytes) -> None:
        for line in chunk.decode(errors="replace").splitlines():
            terminal.err(terminal.plain(line))

    with suppress(CliError):  # the caller follows the record too, and reports it
        part = follow.LogSelection(tail=None if from_start else 0)
        follow.JobOutput(client, id, {follow.JobLogStream("stderr"): show}, say, part).follow(strict=False)


def _left(record: AnyRecord) -> WaitInterrupted:
    return WaitInterrupted(sessions.left_running(record, "notebook"))
