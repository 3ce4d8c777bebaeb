"""A connected host: how its state differs from its `HostLayout`, and requests to its `onhost` program."""

from __future__ import annotations

import asyncio
import hashlib
import io
import json
import os
import shlex
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from config import submitter
from p2p.deploy.certificates import names_of
from p2p.deploy.inventory import HostPlan, Inventory
from p2p.deploy.layout import FleetSecrets, HostLayout
from p2p.deploy.onhost.protocol import JsonObject
from p2p.deploy.onhost.token import digest
from p2p.deploy.service import ProbedMachine
from p2p.deploy.ssh.probe import machine_of
from p2p.deploy.ssh.remote import Conversation, Done, Remote
from p2p.system import locks
from p2p.system.errors import CommandFailed

ORDER_SECONDS = 60.0
SLACK_SECONDS = 20.0

# A rolling restart polls these read-only operations, so one long-lived process per host serves them all.
READ_ONLY = frozenset({"credentials", "look", "pulse", "wait_ready", "log", "examine_profile"})
SHARING_A_PROCESS = READ_ONLY | {"network", "listen", "dial", "stop_listening"}  # `listen` lasts as long as its process

Say = Callable[[str, str], None]  # (host, progress message)
ONHOST = "p2p/deploy/onhost"  # the same path as here, so that imports work unchanged
_START = (
    "import io, sys, zipfile; archive = zipfile.ZipFile(io.BytesIO(sys.stdin.buffer.read({size}))); "
    "exec(archive.read('{package}/loader.py')); sys.exit(run(archive))"
)


class FleetHost(HostLayout):
    """Created by `met`. Methods raise CliError with a message that names the host."""

    def __init__(self, plan: HostPlan, inventory: Inventory, remote: Remote, machine: ProbedMachine, say: Say) -> None:
        super().__init__(plan, inventory, machine)
        self.remote, self._say = remote, say
        self._conversation: Conversation | None = None
        self._conversation_lock = asyncio.Lock()

    @classmethod
    async def met(cls, plan: HostPlan, inventory: Inventory, remote: Remote, say: Say) -> FleetHost:
        """Probes the machine and returns its Host."""
        machine = await machine_of(plan, remote)
        if plan.service == "systemd" and machine.systemd is None:
            raise CommandFailed(
                f"{plan.name}: `service: systemd`, but systemd does not run there", "remove the key, or set it to nohup"
            )
        return cls(plan, inventory, remote, machine, say)

    @property
    def name(self) -> str:
        return self.plan.name

    def say(self, text: str) -> None:
        self._say(self.name, text)

    async def order(
        self,
        op: str,
        *,
        seconds: float | None = ORDER_SECONDS,
        finishes: bool = False,
        held: asyncio.Event | None = None,
        **arguments: Any,
    ) -> JsonObject:
        """Runs `op` in `p2p.deploy.onhost` and returns its result.

        The timeout is the larger of `seconds` and the operation's `within`. With `finishes`, the host completes the
        operation even if this call is cancelled. `held` is set once ``hold`` has acquired the lock.
        """
        if seconds is not None:
            seconds = max(seconds, arguments.get("within", 0.0)) + SLACK_SECONDS
        host = self.spec | {"headers": submitter.header_of(os.environ)}
        line = json.dumps({"op": op, "host": host, **arguments}) + "\n"
        responses: list[JsonObject] = []

        def on_line(text: str) -> bool:
            """Returns True once the response has arrived."""
            try:
                message = json.loads(text)
            except ValueError:
                return False  # a background process of a start-up file may print at any time
            if isinstance(message, dict) and "say" in message:
                self.say(message["say"])
            elif isinstance(message, dict) and "held" in message and held is not None:
                held.set()
            elif isinstance(message, dict):
                responses.append(message)
            return bool(responses)

        command = f"{shlex.quote(self.machine.python)} -I -S -c {shlex.quote(start_command(len(_PROGRAM)))}"
        if op in SHARING_A_PROCESS or (op == "ask" and arguments["method"] == "GET"):
            done = await self._converse(command, line.encode(), on_line, seconds)
        else:
            done = await self.remote.run(
                command,
                stdin=_PROGRAM + line.encode(),
                seconds=seconds,
                on_line=on_line,
                beats=held is not None,
                finishes=finishes,
            )
        if responses and "done" in responses[-1]:
            return dict(responses[-1]["done"])
        if responses and "failed" in responses[-1]:
            raise CommandFailed(f"{self.name}: {responses[-1]['failed']}", responses[-1].get("hint", ""))
        errors = [line for line in done.err.splitlines() if line.strip()]
        reason = errors[-1][:300] if errors else "no reason was given"
        raise CommandFailed(f"{self.name}: {op} exited with code {done.code}: {reason}")

    async def _converse(self, command: str, line: bytes, on_line: Callable[[str], bool], seconds: float | None) -> Done:
        """Like `Remote.run`, but reuses the previous request's process if it is still alive."""
        async with self._conversation_lock:
            running = self._conversation
            if running is None or running.over or not await running.ask(line, on_line, seconds=seconds):
                self._conversation = await self.remote.converse(command, _PROGRAM)
                if not await self._conversation.ask(line, on_line, seconds=seconds):
                    return self._conversation.ended()
            return Done(0, "", "")

    async def ask(
        self, method: str, path: str, body: Any = None, *, seconds: float = 30.0, token: str | None = None
    ) -> JsonObject:
        """Sends an HTTP request to the host's node. Raises Failed with the node's message unless the status is 2xx."""
        response = await self.order("ask", method=method, path=path, body=body, within=seconds, token=token)
        if not 200 <= response["status"] < 300:
            detail = response["body"].get("detail") if isinstance(response["body"], dict) else None
            raise CommandFailed(f"{self.name}: {detail or response['status']}", status=response["status"])
        return dict(response["body"])

    # -- Desired state -------------------------------------------------------------------------------------------------

    async def look(self, secrets: FleetSecrets | None = None, *, was_removed: bool = False) -> JsonObject:
        """Inspects the host (`p2p.deploy.onhost.inspection.look`).

        With `secrets`, adds `differing` (outdated files), `renew` (the reason to renew the certificate), `has_token`
        (whether the node has the current token), and `other_token` and `other_ca` (whether it has another cluster's).
        """
        files = self.files(secrets) if secrets is not None else {self.token: (b"", 0o600)}
        look = await self.order("look", files=list(files))
        if secrets is not None:
            look["differing"] = [
                path
                for path, (content, mode) in files.items()
                if look["files"][path] != hashlib.sha256(content).hexdigest() or look["modes"][path] != mode
            ]
            look["has_token"] = look["token_digest"] == digest(secrets.token)
            look["other_token"] = not look["has_token"] and look["token_digest"] not in (None, *secrets.other_tokens)
            look["other_ca"], look["renew"] = False, None
            if secrets.authority is not None:
                look["other_ca"] = look["trusts"] is not None and not secrets.authority.is_trusted_by(look["trusts"])
                look["renew"] = secrets.authority.why_due(look["certificate"], names_of(self.plan))
                look["renew"] = "the node was removed" if was_removed else look["renew"]
            if look["renew"]:
                look["differing"].append(self.certificate)
        return look

    async def put_files(self, secrets: FleetSecrets, differing: list[str]) -> None:
        """Writes the files that differ. The systemd unit comes last, because it refers to the others."""
        if not differing:
            return
        files = self.files(secrets)
        if self.certificate in differing:
            assert secrets.authority is not None
            files[self.certificate] = (secrets.authority.issue(self.plan.node_id, names_of(self.plan)), 0o600)
        for path in sorted(differing, key=lambda path: path.endswith(".service")):
            content, mode = files[path]
            await self.remote.put(path, content, mode=mode)


def pack_program() -> bytes:
    """Packs `p2p.deploy.onhost` into the archive that a host reads from standard input before the requests. It is
    reproducible: sorted, uncompressed and without dates."""
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for parent in ("p2p", "p2p/deploy", "p2p/system"):  # empty: the host needs nothing else of these packages
            archive.writestr(zipfile.ZipInfo(f"{parent}/__init__.py"), "")
        archive.writestr(zipfile.ZipInfo("p2p/system/locks.py"), Path(locks.__file__).read_bytes())
        for file in sorted(Path(__file__).with_name("onhost").glob("*.py")):
            archive.writestr(zipfile.ZipInfo(f"{ONHOST}/{file.name}"), file.read_bytes())
    return packed.getvalue()


def start_command(size: int) -> str:
    """The program text for ``python -c`` on the host. It reads an archive of `size` bytes and runs it."""
    return _START.format(size=size, package=ONHOST)


_PROGRAM = pack_program()
