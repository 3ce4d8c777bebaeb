"""A fleet without SSH servers or nodes. ``FakeFleet(…)("up")`` runs ``p2pctl fleet up``.

Each host is a local directory. Commands run the real on-host program (`p2p.deploy.onhost`), with its files, links and
errors. Only the nodes are faked: each is a `Node` record that serves the endpoints that fleet uses. Installing a
release creates an empty virtual environment.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import io
import itertools
import json
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import yaml

from coordination.http import token_authority
from coordination.leader.files.departures import FOR_REMOVAL, Remaining
from coordination.removal import DONE
from p2p.cli.main import main
from p2p.deploy import addresses, host_pool, orders, package, rolling, wheels
from p2p.deploy.host import pack_program
from p2p.deploy.onhost import inspection, installation, lifecycle, node_client, processes, program, protocol
from p2p.deploy.onhost import service_managers as managers
from p2p.deploy.onhost import token as tokens
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.ssh.remote import Done
from p2p.system.errors import TargetUnreachable
from tests.support.nodes import ROOT

NO_PROCESS = 1 << 23  # above any real pid, so that a stray signal reaches no process
ROUTE = re.compile(r"^@routes\.(get|post)\(\"(/[^\"]*)\"", re.MULTILINE)
Json = dict[str, Any]
TOLERANT: Json = {"failures": 1, "pending": False, "warning": None}


@cache
def routes() -> list[tuple[str, re.Pattern[str]]]:
    """Returns the endpoints of the real node API."""
    found = [found for file in (ROOT / "p2p/api").rglob("*.py") for found in ROUTE.findall(file.read_text())]
    return [(method.upper(), re.compile(re.sub(r"\{[^}]*\}", "[^/]+", path))) for method, path in found]


@dataclass
class Node:
    """A running node. `settings` holds the configuration files as they were when it started."""

    pid: int
    release: str
    settings: dict[str, bytes]
    in_clear: bool = False  # as 0.6.0 could run


@dataclass
class FakeMachine:
    """The state of one host that is not stored in its directory."""

    name: str
    folder: Path
    node: Node | None = None
    running: bool = False  # whether the service is active and would restart the node
    ends: int = 0
    jobs: list[str] = field(default_factory=list)  # running jobs
    runner: int | None = None
    tokens: list[str] = field(default_factory=list)  # those that rotations have given it
    confinement: Json = field(default_factory=dict)  # its node's report
    off: bool = False
    port_taken: str | None = None
    lacks_venv: bool = False
    broken: frozenset[str] = frozenset()  # releases that crash on startup
    draining: str | None = None
    obstacle: str = ""  # the reason why it cannot hand over its files


class FakeFleet:
    """`n` empty hosts and their inventory, which is in a directory with a space in its name.

    `during` is called before each operation on a host, and may return an awaitable to delay it.
    """

    def __init__(self, folder: Path, patch: pytest.MonkeyPatch, n: int = 3) -> None:
        self.folder = folder
        (here := folder / "my fleet").mkdir()
        self.file, self.token_file, self.ca = here / "hosts.yaml", here / "token", here / "tls/ca.pem"
        self.machines = {name: FakeMachine(name, folder / name) for name in (f"h{i + 1}" for i in range(n))}
        self.body: Json = {
            "settings": {"host": "127.0.0.1"},
            "defaults": {"address": "127.0.0.1", "service": "nohup", "reuse_packages": True},
            "hosts": {
                name: {"p2p_port": 20_001 + i, "dir": str(folder / name)} for i, name in enumerate(self.machines)
            },
        }
        self.voters: set[str] = set()
        self.leader: str | None = None
        self.tolerance = TOLERANT
        self.missing: list[Json] = []
        self.histories: dict[str, list[Json]] = {}  # of jobs, by id
        self.with_gaps: list[str] = []  # the nodes that confine jobs only in part
        self.access: Json = {"version": 0, "records": {}}
        self.users: dict[str, str] = {}  # token: user
        self.did: list[tuple[str, str]] = []  # (host, operation), excluding read-only operations
        self.commands: list[str] = []  # command lines, which any user of a host can see
        self.during: Callable[[str, str], Any] = lambda host, op: None
        self._numbers = itertools.count(NO_PROCESS)
        self.checkout("1.1.0")
        self._patch(patch)

    def checkout(self, version: str) -> str:
        """Writes the local checkout that commands install, and returns its release name."""
        tree = self.folder / "checkout"
        tree.mkdir(exist_ok=True)
        project = f'[project]\nname = "p2p-orchestrator"\nversion = "{version}"\n'
        table = "[tool.hatch.build.targets.wheel]\nonly-include = []\nexclude = []\n"
        (tree / "pyproject.toml").write_text(project + table)
        return package.of_tree(tree).release

    def _patch(self, patch: pytest.MonkeyPatch) -> None:
        patch.setattr(node_client, "is_in_clear", lambda host: self._node(host).in_clear)
        patch.setenv("XDG_CONFIG_HOME", str(self.folder / "laptop"))
        patch.setenv("P2P_USER", "dev")
        patch.setattr(addresses, "accepts", self._accepts)
        patch.setattr(wheels, "ROOT", self.folder / "checkout")
        patch.setattr(package, "_build", lambda root: root / "built.whl")
        patch.setattr(rolling, "SETTLE_SECONDS", 0.0)  # fake nodes never recover on their own
        for module in (host_pool, orders):
            patch.setattr(module, "Remote", lambda plan, *_, **__: FakeRemote(self, plan))
        patch.setattr(managers, "Nohup", lambda host: FakeService(self, self._at(host.dir)))
        patch.setattr(installation, "_make_environment", lambda folder, *_: folder.mkdir(parents=True))
        patch.setattr(installation, "release_of", lambda host, pid: self._node(host).release if pid else None)
        patch.setattr(processes, "send_signal", self._signal)
        patch.setattr(processes, "lock_holder", lambda lock: self._pid(lock))
        patch.setattr(processes, "port_user", lambda host: self._at(host.dir).port_taken)
        patch.setattr(processes, "runner_pid", lambda host: self._at(host.dir).runner)
        patch.setattr(node_client, "request", self._respond)
        patch.setattr(tokens, "stored", lambda host, configured: self._at(host.dir).tokens)
        patch.setattr(inspection, "jobs", lambda host: self._jobs(self._at(host.dir)))
        patch.setattr(inspection, "settings_newer", self._settings_newer)

    # -- commands ------------------------------------------------------------------------------------------------------

    def __call__(self, *words: str, code: int = 0) -> str:
        """Runs a command, asserts that it exits with `code`, and returns its stdout and stderr."""
        ended, out, err = self._run(*words)
        assert ended == code, f"{words} ended with {ended}:\n{out}\n{err}"
        return out + err

    def json(self, *words: str, code: int = 0) -> Json:
        ended, out, err = self._run(words[0], "--json", *words[1:])
        assert ended == code, f"{words} ended with {ended}:\n{out}\n{err}"
        return dict(json.loads(out))

    def _run(self, *words: str) -> tuple[int, str, str]:
        self.file.write_text(yaml.safe_dump(self.body))
        self.did.clear()
        out, err = io.StringIO(), io.StringIO()
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            code = main(["fleet", words[0], "--inventory", str(self.file), *self._wait_option(words[0]), *words[1:]])
        assert "a bug in p2pctl" not in err.getvalue(), err.getvalue()
        return code, out.getvalue(), err.getvalue()

    @staticmethod
    def _wait_option(order: str) -> list[str]:
        """Returns a short --wait option, because a fake node is ready either immediately or never."""
        return ["--wait", "1"] if order in ("up", "restart", "upgrade") else []

    def rows(self, told: Json | None = None) -> dict[str, Json]:
        """Returns the node rows by host, from a command's result or else from `fleet status`."""
        return {row["host"]: row for row in (told or self._fleet_status())["nodes"]}

    def _fleet_status(self) -> Json:
        _, out, _ = self._run("status", "--json")
        return dict(json.loads(out))

    @property
    def token(self) -> str:
        return self.token_file.read_text().strip()

    def pids(self) -> dict[str, int | None]:
        return {name: machine.node.pid if machine.node else None for name, machine in self.machines.items()}

    def written(self) -> dict[Path, bytes]:
        """Returns every file that fleet has written to the hosts."""
        places = [machine.folder / name for machine in self.machines.values() for name in ("config", "fleet")]
        return {path: path.read_bytes() for place in places if place.exists() for path in place.iterdir()}

    def work(self, name: str, *jobs: str) -> None:
        """Sets the jobs that are running on a host."""
        machine = self.machines[name]
        machine.jobs, machine.runner = list(jobs), next(self._numbers)

    def record(self, kind: str, name: str, body: Json) -> None:
        """Changes an access record, and the copies of the running nodes."""
        self.access["records"].setdefault(kind, {})[name] = body
        self.access["version"] += 1
        for machine in self.machines.values():
            if machine.node is not None:
                (data := machine.folder / "data" / machine.name).mkdir(parents=True, exist_ok=True)
                (data / "access.json").write_text(json.dumps(self.access))

    # -- host operations -----------------------------------------------------------------------------------------------

    def carry_out(self, machine: FakeMachine, order: Json) -> Iterator[str]:
        """Runs an operation and yields its output lines."""
        if order["op"] not in ("credentials", "look", "pulse", "wait_ready", "ask", "examine_profile"):
            self.did.append((machine.name, order["op"]))
        lines: list[str] = []
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(protocol, "print", lambda line, **_: lines.append(line), raising=False)
            program.carry_out(copy.deepcopy(order), 0o022)
        yield from lines

    def start(self, machine: FakeMachine) -> None:
        machine.running, machine.ends = True, 0
        release = (machine.folder / "current").readlink().name
        if release in machine.broken:
            machine.ends = lifecycle.MAX_ENDS
        elif machine.node is None:
            files = self._settings(machine)
            machine.node = Node(next(self._numbers), release, files)
            (data := machine.folder / "data" / machine.name).mkdir(parents=True, exist_ok=True)
            (data / "ca.pem").write_text(token_authority.of(files["token"].decode().strip()).pem)
            machine.runner = machine.runner or next(self._numbers)
            if not self._wish(machine).exists():
                self.voters.add(machine.name)
            self._elect()

    def stop(self, machine: FakeMachine) -> None:
        machine.node = None
        self._elect()

    @staticmethod
    def _wish(machine: FakeMachine) -> Path:
        return machine.folder / "data" / machine.name / "voter.wish"

    def _elect(self) -> None:
        alive = sorted(name for name in self.voters if self.machines[name].node)
        if 2 * len(alive) <= len(self.voters):
            self.leader = None
        elif self.leader not in alive:
            self.leader = alive[0]

    def _signal(self, pid: int | None, _: int) -> None:
        for machine in self.machines.values():
            if pid is not None and machine.runner == pid:
                machine.runner, machine.jobs = None, []

    def _at(self, folder: Path) -> FakeMachine:
        return next(machine for machine in self.machines.values() if machine.folder == folder)

    def _node(self, host: LocalHost) -> Node:
        node = self._at(host.dir).node
        assert node is not None
        return node

    def _pid(self, lock: Path) -> int | None:
        assert lock.name == "node.lock"
        machine = next(machine for machine in self.machines.values() if lock.is_relative_to(machine.folder))
        return machine.node.pid if machine.node else None

    @staticmethod
    def _jobs(machine: FakeMachine) -> list[Json]:
        return [{"job": job, "attempt": 1, "state": "running", "pid": 1, "reason": ""} for job in machine.jobs]

    @staticmethod
    def _settings(machine: FakeMachine) -> dict[str, bytes]:
        files = {name: machine.folder / "config" / name for name in ("cluster.yaml", "token", "env", "resources.yaml")}
        return {name: file.read_bytes() for name, file in files.items() if file.exists()}

    def _settings_newer(self, host: LocalHost, pid: int | None) -> bool:
        machine, now = self._at(host.dir), self._settings(self._at(host.dir))
        if pid is not None and now["token"].decode().strip() in machine.tokens:
            now["token"] = self._node(host).settings["token"]
        return pid is not None and self._node(host).settings != now

    # -- node endpoints ------------------------------------------------------------------------------------------------

    def _respond(
        self, host: LocalHost, method: str, path: str, body: Any = None, seconds: float = 0, token: str | None = None
    ) -> tuple[int, Any]:
        machine = self._at(host.dir)
        node, path = machine.node, path.partition("?")[0]
        if path in ("/users", "/whoami"):
            return self._respond_about_users(method, path, body, token)
        assert any(method == of and route.fullmatch(path) for of, route in routes()), f"no node has {method} {path}"
        if node is None:
            raise ConnectionRefusedError(111, "Connection refused")
        match method, path.split("/")[1:]:
            case "GET", ["health" | "ready"]:
                record = self.access["records"].get("cluster_token", {}).get("digests", {"former": []})
                is_expired = tokens.digest(tokens.in_use(host)) in dict(record["former"])
                return (401, {"detail": "its token was rotated"}) if is_expired else (200, {"ready": True})
            case "GET", ["status"]:
                return 200, self._status(machine, node)
            case "GET", ["nodes"]:
                return 200, {"nodes": {name: self._member(name) for name in self.machines}}
            case "GET", ["jobs", id]:
                return (200, {"history": self.histories[id]}) if id in self.histories else (404, {})
            case "GET", ["missing-files"]:
                return 200, {"missing": self.missing, "complete": True}
            case "GET", ["confinement"]:
                nodes = [{"node": name, "gaps": ["kill other jobs"], "avoided": False} for name in self.with_gaps]
                return 200, {"enabled": True, "members": 1, "nodes": nodes}
            case "GET", ["admin", "voters"]:
                return (200, self._table()) if self.leader else (503, {"detail": "nobody leads"})
            case "POST", ["admin", "leadership", "transfer"]:
                self.leader = next(
                    name for name in sorted(self.voters) if name != machine.name and self.machines[name].node
                )
            case "POST", ["admin", "voters", "remove"]:
                self.voters.remove(body["node"])
                self._wish(self.machines[body["node"]]).parent.mkdir(parents=True, exist_ok=True)
                self._wish(self.machines[body["node"]]).write_text("no vote")  # a node stores its voter preference
                self._elect()
            case "POST", ["nodes", name, "drain" | "undrain" as mark]:
                prefix = FOR_REMOVAL if body.get("remove") else ""
                self.machines[name].draining = prefix + body["reason"] if mark == "drain" else None
                if body.get("deadline_seconds") == 0:
                    self.machines[name].jobs = []
                if body.get("reason", "").endswith(DONE) and self.users is not None:
                    self.record("removed_node", name, {"locked": True})
                    return 200, {"lock_out": {"locked": True}}
            case "POST", ["nodes", name, "readmit"]:
                self.machines[name].draining = None
                self.record("removed_node", name, {"locked": False, **body})
            case "POST", ["admin", "shutdown"]:
                self.stop(machine)
            case _:
                raise AssertionError(f"{method} {path}")
        return 200, {}

    def _respond_about_users(self, method: str, path: str, body: Any, token: str | None) -> tuple[int, Any]:
        if token not in (None, self.token, *self.users):
            return 401, {}
        if path == "/whoami":
            return 200, {"user": self.users.get(token), "role": "admin", "via": "token" if token in self.users else ""}
        if method == "GET":
            return 200, {"users": [{"name": name} for name in self.users.values()]}
        self.users[token := f"p2p_{next(self._numbers)}"] = body["name"]
        return 201, {"token": token}

    async def _accepts(self, address: str, ca: str | None) -> bool:
        machine = self.machines[f"h{int(address.rpartition(':')[2]) - 20_000}"]
        return machine.node is not None

    def _member(self, name: str) -> Json:
        machine = self.machines[name]
        removed = self.access["records"].get("removed_node", {}).get(name, {})
        remaining = Remaining(tuple(filter(None, [*machine.jobs, machine.obstacle])), blocked=bool(machine.obstacle))
        return {
            "departure": remaining.as_json() if (machine.draining or "").startswith(FOR_REMOVAL) else None,
            "state": "alive" if machine.node and not removed.get("locked") else "dead",
            "version": machine.node.release.partition("-")[0] if machine.node else None,
            "draining": machine.draining is not None,
            "mark_reason": machine.draining,
            "resources": {"confinement": machine.confinement},
            "running_jobs": len(machine.jobs),
        }

    def _status(self, machine: FakeMachine, node: Node) -> Json:
        return {
            "version": node.release.partition("-")[0],
            "role": "leader" if machine.name == self.leader else "follower",
            "leader_id": self.leader,
            "cluster_id": "0123456789abcdef",
            "loops": {"WorkerPullLoop": {}},
            "journal": {"lag": 0},
            "peers": {name: self._member(name) for name in self.machines},
        }

    def _table(self) -> Json:
        rows = [
            {
                "node": name,
                "state": "alive" if self.machines[name].node else "dead",
                "leads": name == self.leader,
                "match_index": 7,
                "contact_age_seconds": 0.1,
            }
            for name in sorted(self.voters)
        ]
        return {
            "leader": self.leader,
            "last_index": 7,
            "voters": rows,
            "learners": [],
            "fault_tolerance": self.tolerance,
        }


class FakeService:
    """A fake service manager that replaces the keeper."""

    def __init__(self, fleet: FakeFleet, machine: FakeMachine) -> None:
        self._fleet, self._machine = fleet, machine

    def state(self) -> Json:
        running = self._machine.running
        return {"kind": "nohup", "installed": running, "running": running, "pid": None}

    def install(self) -> Json:
        return {"changed": False}

    def start(self) -> None:
        self._fleet.start(self._machine)

    def stop(self) -> None:
        self._machine.running = False
        self._fleet.stop(self._machine)

    def ends(self) -> int:
        return self._machine.ends

    def gave_up(self) -> bool:
        return self._machine.ends > 0

    def log(self, lines: int) -> str:
        return "this release is broken here" if self._machine.ends else "all is well"


class FakeRemote:
    """A fake `Remote` connection to a host."""

    def __init__(self, fleet: FakeFleet, plan: Any) -> None:
        self._fleet, self._machine, self._conversing = fleet, fleet.machines[plan.name], False

    async def __aenter__(self) -> FakeRemote:
        if self._machine.off:
            raise TargetUnreachable(f"{self._machine.name}: cannot be reached by ssh", "is it on?")
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def put(self, path: str, content: bytes | Path, *, mode: int = 0o600, **_: Any) -> None:
        self._fleet.did.append((self._machine.name, f"put {Path(path).name}"))
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        Path(path).write_bytes(content if isinstance(content, bytes) else b"a wheel")
        Path(path).chmod(mode)

    async def run(
        self, command: str, *, stdin: bytes = b"", on_line: Any = None, finishes: bool = False, **_: Any
    ) -> Done:
        self._fleet.commands.append(command)
        if command == "sh -s":  # the initial probe of the host
            python = "bare=/usr/bin/python3\nversion=3.11" if self._machine.lacks_venv else "python=/usr/bin/python3"
            return Done(0, f"home={self._machine.folder.parent}\nuser=me\nuid=1000\npackages=apt-get\n{python}\n", "")
        if not stdin:
            on_line("it says this")
            return Done(0, "", "")
        order = json.loads(stdin.removeprefix(pack_program()))
        assert finishes == (order["op"] == "restart"), "a restart must complete even if the client disconnects"
        if order["op"] == "hold":
            on_line(json.dumps({"held": True}))
            await asyncio.Event().wait()
        await self._answer(order, on_line)
        return Done(0, "", "")

    async def converse(self, command: str, _: bytes) -> FakeRemote:
        assert not self._conversing, "all queries must share one remote process"
        self._fleet.commands.append(command)
        self._conversing = True
        return self

    over = False

    async def ask(self, line: bytes, is_answer: Callable[[str], bool], **_: Any) -> bool:
        return await self._answer(json.loads(line), is_answer)

    async def _answer(self, order: Json, take: Callable[[str], Any]) -> bool:
        await asyncio.sleep(0)  # let other tasks run, as a real round trip would
        waits = self._fleet.during(self._machine.name, order["op"])
        if waits is not None:
            await waits
        return [take(line) for line in self._fleet.carry_out(self._machine, order)][-1] is not False
