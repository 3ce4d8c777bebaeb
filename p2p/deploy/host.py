"""A connected host: the files it should have, how its state differs, and requests to its `onhost` program."""

from __future__ import annotations

import asyncio
import hashlib
import json
import shlex
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from p2p.deploy import onhost_archive, service
from p2p.deploy.certificates import Authority, names_of
from p2p.deploy.inventory import HostPlan, Inventory
from p2p.deploy.onhost.protocol import JsonObject
from p2p.deploy.onhost.token import digest
from p2p.deploy.probe import machine_of
from p2p.deploy.remote import Conversation, Done, Remote
from p2p.deploy.service import Machine
from p2p.errors import Failed

LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1", None: "127.0.0.1"}  # noqa: S104 - where a node listens, seen from inside
ORDER_SECONDS = 60.0
SLACK_SECONDS = 20.0

_PROGRAM = onhost_archive.pack()
_KEEPER = Path(__file__).with_name("respawn.py").read_bytes()
# A rolling restart polls these read-only operations, so one long-lived process per host serves them all.
READ_ONLY = frozenset({"credentials", "look", "pulse", "wait_ready", "log"})

Say = Callable[[str, str], None]  # (host, progress message)


@dataclass(frozen=True, slots=True, kw_only=True)
class Secrets:
    """`authority` is None if nodes use no TLS, or use certificates that fleet does not manage.

    `other_tokens` are the digests of the same cluster's rotated tokens.
    """

    token: str = field(repr=False)
    other_tokens: frozenset[str] = frozenset()
    authority: Authority | None = None


class Host:
    """Created by `met`. Methods raise CliError with a message that names the host."""

    def __init__(self, plan: HostPlan, inventory: Inventory, remote: Remote, machine: Machine, say: Say) -> None:
        self.plan, self.machine, self.remote = plan, machine, remote
        self._inventory, self._say = inventory, say
        self.dir = _absolute(plan.dir, machine.home)
        self.data = _absolute(plan.data_dir, machine.home) if plan.data_dir else f"{self.dir}/data/{plan.node_id}"
        self.service = service.kind(plan.service, machine)
        self.settings = inventory.checked(plan)
        self._conversation: Conversation | None = None
        self._conversation_lock = asyncio.Lock()

    @classmethod
    async def met(cls, plan: HostPlan, inventory: Inventory, remote: Remote, say: Say) -> Host:
        """Probes the machine and returns its Host."""
        machine = await machine_of(plan, remote)
        if plan.service == "systemd" and machine.systemd is None:
            raise Failed(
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
        spec = {
            "dir": self.dir,
            "node_id": self.plan.node_id,
            "data_dir": self.data,
            "address": LOOPBACK.get(self.settings.host, self.settings.host),
            "port": self.plan.p2p_port,
            "service": self.service,
            "unit": self.plan.unit,
        }
        line = json.dumps({"op": op, "host": spec, **arguments}) + "\n"
        responses: list[JsonObject] = []

        def on_line(text: str) -> bool:
            """Returns True once the response has arrived."""
            try:
                message = json.loads(text)
            except ValueError:
                return False  # some shells print a greeting
            if isinstance(message, dict) and "say" in message:
                self.say(message["say"])
            elif isinstance(message, dict) and "held" in message and held is not None:
                held.set()
            elif isinstance(message, dict):
                responses.append(message)
            return bool(responses)

        command = (
            f"{shlex.quote(self.machine.python)} -I -S -c {shlex.quote(onhost_archive.start_command(len(_PROGRAM)))}"
        )
        if op in READ_ONLY or (op == "ask" and arguments["method"] == "GET"):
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
            raise Failed(f"{self.name}: {responses[-1]['failed']}", responses[-1].get("hint", ""))
        errors = [line for line in done.err.splitlines() if line.strip()]
        reason = errors[-1][:300] if errors else "no reason was given"
        raise Failed(f"{self.name}: {op} exited with code {done.code}: {reason}")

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
            raise Failed(f"{self.name}: {detail or response['status']}", status=response["status"])
        return dict(response["body"])

    # -- Desired state -------------------------------------------------------------------------------------------------

    @property
    def peers(self) -> str:
        """The peer list, kept apart from the settings so that adding or removing a host restarts no other node."""
        return f"{self.dir}/config/peers"

    @property
    def token(self) -> str:
        return f"{self.dir}/config/token"

    @property
    def ca(self) -> str:
        return f"{self.dir}/config/ca.pem"

    @property
    def certificate(self) -> str:
        """The path of the node's certificate and key. `files` omits it because it is generated only when due."""
        return f"{self.dir}/config/node.pem"

    def files(self, secrets: Secrets) -> dict[str, tuple[bytes, int]]:
        """The content and mode of each file that the host should have, by path, without the release."""
        settings = self._inventory.settings_of(self.plan) | {
            "data_dir": self.data,
            "log_dir": f"{self.dir}/logs",
            "auth_token_file": self.token,
        }
        peers = settings.pop("peers")
        files = {
            self.token: (f"{secrets.token}\n".encode(), 0o600),
            self.peers: (f"--peers {','.join(peers)}\n".encode() if peers else b"", 0o600),
            f"{self.dir}/config/env": (service.environment(self.plan.env).encode(), 0o600),
            f"{self.dir}/fleet/run": (service.run_script(self.dir).encode(), 0o700),
            f"{self.dir}/fleet/keeper.py": (_KEEPER, 0o600),
        }
        offered = dict(self.plan.resources)
        if self.plan.labels:
            offered["labels"] = {**offered.get("labels", {}), **self.plan.labels}
        if offered:
            settings["resources"] = f"{self.dir}/config/resources.yaml"
            files[settings["resources"]] = (_yaml(offered), 0o600)
        if secrets.authority is not None:
            settings |= {"tls_cert": self.certificate, "tls_key": self.certificate, "tls_ca": self.ca}
            files[self.ca] = (secrets.authority.ca, 0o600)
        files[f"{self.dir}/config/cluster.yaml"] = (_yaml(settings), 0o600)
        if self.service == "systemd":
            path = service.unit_path(self.plan.unit, self.machine)
            files[path] = (service.unit(self.dir, self.machine).encode(), 0o644)
        return files

    async def look(self, secrets: Secrets | None = None, *, was_removed: bool = False) -> JsonObject:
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

    async def put_files(self, secrets: Secrets, differing: list[str]) -> None:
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


def _yaml(value: Any) -> bytes:
    return b"# Written by `p2pctl fleet`.\n" + yaml.safe_dump(value, sort_keys=True).encode()


def _absolute(folder: str, home: str) -> str:
    if folder == "~" or folder.startswith("~/"):
        folder = folder[2:]
    return folder.rstrip("/") if folder.startswith("/") else f"{home}/{folder}".rstrip("/")
