"""A fleet without SSH servers or nodes. ``Boxes(…)("up")`` runs ``p2pctl fleet up``.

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

from coordination.leader.departures import FOR_REMOVAL, Remaining
from p2p.cli.main import main
from p2p.deploy import host_pool, onhost_archive, orders, package, rolling
from p2p.deploy.onhost import inspection, installation, lifecycle, node_client, processes, program, protocol
from p2p.deploy.onhost import service_managers as managers
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.remote import Done
from p2p.errors import Unreachable
from tests.support.nodes import ROOT

NO_PROCESS = 1 << 23  # above any real pid, so that a stray signal reaches no process
ROUTE = re.compile(r"^@routes\.(get|post)\(\"(/[^\"]*)\"", re.MULTILINE)
Told = dict[str, Any]
TOLERANT: Told = {"failures": 1, "pending": False, "warning": None}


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
    https: bool


@dataclass
class Box:
    """The state of one host that is not stored in its directory."""

    name: str
    folder: Path
    node: Node | None = None
    running: bool = False  # whether the service is active and would restart the node
    ends: int = 0
    jobs: list[str] = field(default_factory=list)  # running jobs
    runner: int | None = None
    off: bool = False
    port_taken: str | None = None
    lacks_venv: bool = False
    broken: frozenset[str] = frozenset()  # releases that crash on startup
    draining: str | None = None
    obstacle: str = ""  # the reason why it cannot hand over its files


class Boxes:
    """`n` empty hosts and their inventory, which is in a directory with a space in its name.

    `during` is called before each operation on a host, and may return an awaitable to delay it.
    """

    def __init__(self, folder: Path, patch: pytest.MonkeyPatch, n: int = 3) -> None:
        self.folder = folder
        (here := folder / "my fleet").mkdir()
        self.file, self.token_file, self.ca = here / "hosts.yaml", here / "token", here / "tls/ca.pem"
        self.boxes = {name: Box(name, folder / name) for name in (f"h{i + 1}" for i in range(n))}
        self.body: Told = {
            "settings": {"host": "127.0.0.1"},
            "defaults": {"address": "127.0.0.1", "service": "nohup", "reuse_packages": True},
            "hosts": {name: {"p2p_port": 20_001 + i, "dir": str(folder / name)} for i, name in enumerate(self.boxes)},
        }
        self.voters: set[str] = set()
        self.leader: str | None = None
        self.tolerance = TOLERANT
        self.missing: list[Told] = []
        self.did: list[tuple[str, str]] = []  # (host, operation), excluding read-only operations
        self.commands: list[str] = []  # command lines, which any user of a host can see
        self.during: Callable[[str, str], Any] = lambda host, op: None
        self._numbers = itertools.count(NO_PROCESS)
        self.checkout("0.1.0")
        self._patch(patch)

    def checkout(self, version: str) -> str:
        """Writes the local checkout that commands install, and returns its release name."""
        tree = self.folder / "checkout"
        tree.mkdir(exist_ok=True)
        (tree / "pyproject.toml").write_text(f'[project]\nname = "p2p-orchestrator"\nversion = "{version}"\n')
        return package.of_tree(tree).release

    def _patch(self, patch: pytest.MonkeyPatch) -> None:
        patch.setattr(package, "ROOT", self.folder / "checkout")
        patch.setattr(package, "_build", lambda root: root / "built.whl")
        patch.setattr(rolling, "SETTLE_SECONDS", 0.0)  # fake nodes never recover on their own
        for module in (host_pool, orders):
            patch.setattr(module, "Remote", lambda plan, *_, **__: Door(self, plan))
        patch.setattr(managers, "Nohup", lambda host: Service(self, self._at(host.dir)))
        patch.setattr(installation, "_make_environment", lambda folder, *_: folder.mkdir(parents=True))
        patch.setattr(installation, "release_of", lambda host, pid: self._node(host).release if pid else None)
        patch.setattr(processes, "send_signal", self._signal)
        patch.setattr(processes, "lock_holder", lambda lock: self._pid(lock))
        patch.setattr(processes, "port_user", lambda host: self._at(host.dir).port_taken)
        patch.setattr(processes, "runner_pid", lambda host: self._at(host.dir).runner)
        patch.setattr(node_client, "request", lambda host, *what, **_: self._page(self._at(host.dir), host, *what[:3]))
        patch.setattr(inspection, "jobs", lambda host: self._jobs(self._at(host.dir)))
        patch.setattr(inspection, "settings_newer", self._settings_newer)

    # -- commands ------------------------------------------------------------------------------------------------------

    def __call__(self, *words: str, code: int = 0) -> str:
        """Runs a command, asserts that it exits with `code`, and returns its stdout and stderr."""
        ended, out, err = self._give(*words)
        assert ended == code, f"{words} ended with {ended}:\n{out}\n{err}"
        return out + err

    def json(self, *words: str, code: int = 0) -> Told:
        ended, out, err = self._give(words[0], "--json", *words[1:])
        assert ended == code, f"{words} ended with {ended}:\n{out}\n{err}"
        return dict(json.loads(out))

    def _give(self, *words: str) -> tuple[int, str, str]:
        self.file.write_text(yaml.safe_dump(self.body))
        self.did.clear()
        out, err = io.StringIO(), io.StringIO()
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            code = main(["fleet", words[0], "--inventory", str(self.file), *self._soon(words[0]), *words[1:]])
        assert "a bug in p2pctl" not in err.getvalue(), err.getvalue()
        return code, out.getvalue(), err.getvalue()

    @staticmethod
    def _soon(order: str) -> list[str]:
        """Returns a short --wait option, because a fake node is ready either immediately or never."""
        return ["--wait", "1"] if order in ("up", "restart", "upgrade") else []

    def rows(self, told: Told | None = None) -> dict[str, Told]:
        """Returns the node rows by host, from a command's result or else from `fleet status`."""
        return {row["host"]: row for row in (told or self._looked())["nodes"]}

    def _looked(self) -> Told:
        _, out, _ = self._give("status", "--json")
        return dict(json.loads(out))

    @property
    def token(self) -> str:
        return self.token_file.read_text().strip()

    def pids(self) -> dict[str, int | None]:
        return {name: box.node.pid if box.node else None for name, box in self.boxes.items()}

    def written(self) -> dict[Path, bytes]:
        """Returns every file that fleet has written to the hosts."""
        places = [box.folder / name for box in self.boxes.values() for name in ("config", "fleet")]
        return {path: path.read_bytes() for place in places if place.exists() for path in place.iterdir()}

    def work(self, name: str, *jobs: str) -> None:
        """Sets the jobs that are running on a host."""
        box = self.boxes[name]
        box.jobs, box.runner = list(jobs), next(self._numbers)

    # -- host operations -----------------------------------------------------------------------------------------------

    def carry_out(self, box: Box, order: Told) -> Iterator[str]:
        """Runs an operation and yields its output lines."""
        if order["op"] not in ("look", "pulse", "wait_ready", "ask"):
            self.did.append((box.name, order["op"]))
        lines: list[str] = []
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(protocol, "print", lambda line, **_: lines.append(line), raising=False)
            program.carry_out(copy.deepcopy(order), 0o022)
        yield from lines

    def start(self, box: Box) -> None:
        box.running, box.ends = True, 0
        release = (box.folder / "current").readlink().name
        if release in box.broken:
            box.ends = lifecycle.MAX_ENDS
        elif box.node is None:
            files = self._settings(box)
            https = b"tls_ca: " in files["cluster.yaml"]
            box.node = Node(next(self._numbers), release, files, https)
            box.runner = box.runner or next(self._numbers)
            if not self._wish(box).exists():
                self.voters.add(box.name)
            self._elect()

    def stop(self, box: Box) -> None:
        box.node = None
        self._elect()

    @staticmethod
    def _wish(box: Box) -> Path:
        return box.folder / "data" / box.name / "voter.wish"

    def _elect(self) -> None:
        alive = sorted(name for name in self.voters if self.boxes[name].node)
        if 2 * len(alive) <= len(self.voters):
            self.leader = None
        elif self.leader not in alive:
            self.leader = alive[0]

    def _signal(self, pid: int | None, _: int) -> None:
        for box in self.boxes.values():
            if pid is not None and box.runner == pid:
                box.runner, box.jobs = None, []

    def _at(self, folder: Path) -> Box:
        return next(box for box in self.boxes.values() if box.folder == folder)

    def _node(self, host: LocalHost) -> Node:
        node = self._at(host.dir).node
        assert node is not None
        return node

    def _pid(self, lock: Path) -> int | None:
        assert lock.name == "node.lock"
        box = next(box for box in self.boxes.values() if lock.is_relative_to(box.folder))
        return box.node.pid if box.node else None

    @staticmethod
    def _jobs(box: Box) -> list[Told]:
        return [{"job": job, "attempt": 1, "state": "running", "pid": 1, "reason": ""} for job in box.jobs]

    @staticmethod
    def _settings(box: Box) -> dict[str, bytes]:
        files = {name: box.folder / "config" / name for name in ("cluster.yaml", "token", "env", "resources.yaml")}
        return {name: file.read_bytes() for name, file in files.items() if file.exists()}

    def _settings_newer(self, host: LocalHost, pid: int | None) -> bool:
        return pid is not None and self._node(host).settings != self._settings(self._at(host.dir))

    # -- node endpoints ------------------------------------------------------------------------------------------------

    def _page(self, box: Box, host: LocalHost, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        node, path = box.node, path.partition("?")[0]
        assert any(method == of and route.fullmatch(path) for of, route in routes()), f"no node has {method} {path}"
        if node is None:
            raise ConnectionRefusedError(111, "Connection refused")
        if host.ca is not None and not node.https:
            raise node_client.TlsError("it speaks http", speaks_http=True)
        if host.ca is None and node.https:
            return 400, {"detail": "ask for https://"}
        match method, path.split("/")[1:]:
            case "GET", ["health" | "ready"]:
                return 200, {"ready": True}
            case "GET", ["status"]:
                return 200, self._status(box, node)
            case "GET", ["nodes"]:
                return 200, {"nodes": {name: self._member(name) for name in self.boxes}}
            case "GET", ["missing-files"]:
                return 200, {"missing": self.missing, "complete": True}
            case "GET", ["admin", "voters"]:
                return (200, self._table()) if self.leader else (503, {"detail": "nobody leads"})
            case "POST", ["admin", "leadership", "transfer"]:
                self.leader = next(name for name in sorted(self.voters) if name != box.name and self.boxes[name].node)
            case "POST", ["admin", "voters", "remove"]:
                self.voters.remove(body["node"])
                self._wish(self.boxes[body["node"]]).parent.mkdir(parents=True, exist_ok=True)
                self._wish(self.boxes[body["node"]]).write_text("no vote")  # a node stores its voter preference
                self._elect()
            case "POST", ["nodes", name, "drain" | "undrain" as mark]:
                prefix = FOR_REMOVAL if body.get("remove") else ""
                self.boxes[name].draining = prefix + body["reason"] if mark == "drain" else None
                if body.get("deadline_seconds") == 0:
                    self.boxes[name].jobs = []
            case "POST", ["admin", "shutdown"]:
                self.stop(box)
            case _:
                raise AssertionError(f"{method} {path}")
        return 200, {}

    def _member(self, name: str) -> Told:
        box = self.boxes[name]
        remaining = Remaining(tuple(filter(None, [*box.jobs, box.obstacle])), blocked=bool(box.obstacle))
        return {
            "departure": remaining.as_json() if (box.draining or "").startswith(FOR_REMOVAL) else None,
            "state": "alive" if box.node else "dead",
            "version": box.node.release.partition("-")[0] if box.node else None,
            "draining": box.draining is not None,
            "mark_reason": box.draining,
            "running_jobs": len(box.jobs),
        }

    def _status(self, box: Box, node: Node) -> Told:
        return {
            "version": node.release.partition("-")[0],
            "role": "leader" if box.name == self.leader else "follower",
            "leader_id": self.leader,
            "journal": {"lag": 0},
            "peers": {name: self._member(name) for name in self.boxes},
        }

    def _table(self) -> Told:
        rows = [
            {
                "node": name,
                "state": "alive" if self.boxes[name].node else "dead",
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


class Service:
    """A fake service manager that replaces the keeper."""

    def __init__(self, boxes: Boxes, box: Box) -> None:
        self._boxes, self._box = boxes, box

    def state(self) -> Told:
        running = self._box.running
        return {"kind": "nohup", "installed": running, "running": running, "pid": None}

    def install(self) -> Told:
        return {"changed": False}

    def start(self) -> None:
        self._boxes.start(self._box)

    def stop(self) -> None:
        self._box.running = False
        self._boxes.stop(self._box)

    def ends(self) -> int:
        return self._box.ends

    def gave_up(self) -> bool:
        return self._box.ends > 0

    def log(self, lines: int) -> str:
        return "this release is broken here" if self._box.ends else "all is well"


class Door:
    """A fake `Remote` connection to a host."""

    def __init__(self, boxes: Boxes, plan: Any) -> None:
        self._boxes, self._box, self._talks = boxes, boxes.boxes[plan.name], False

    async def __aenter__(self) -> Door:
        if self._box.off:
            raise Unreachable(f"{self._box.name}: cannot be reached by ssh", "is it on?")
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def put(self, path: str, content: bytes | Path, *, mode: int = 0o600, **_: Any) -> None:
        self._boxes.did.append((self._box.name, f"put {Path(path).name}"))
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        Path(path).write_bytes(content if isinstance(content, bytes) else b"a wheel")
        Path(path).chmod(mode)

    async def run(
        self, command: str, *, stdin: bytes = b"", on_line: Any = None, finishes: bool = False, **_: Any
    ) -> Done:
        self._boxes.commands.append(command)
        if command == "sh -s":  # the initial probe of the host
            python = "bare=/usr/bin/python3\nversion=3.11" if self._box.lacks_venv else "python=/usr/bin/python3"
            return Done(0, f"home={self._box.folder.parent}\nuser=me\nuid=1000\npackages=apt-get\n{python}\n", "")
        if not stdin:
            on_line("it says this")
            return Done(0, "", "")
        order = json.loads(stdin.removeprefix(onhost_archive.pack()))
        assert finishes == (order["op"] == "restart"), "a restart must complete even if the client disconnects"
        if order["op"] == "hold":
            on_line(json.dumps({"held": True}))
            await asyncio.Event().wait()
        await self._answer(order, on_line)
        return Done(0, "", "")

    async def converse(self, command: str, _: bytes) -> Door:
        assert not self._talks, "all queries must share one remote process"
        self._boxes.commands.append(command)
        self._talks = True
        return self

    over = False

    async def ask(self, line: bytes, is_answer: Callable[[str], bool], **_: Any) -> bool:
        return await self._answer(json.loads(line), is_answer)

    async def _answer(self, order: Told, take: Callable[[str], Any]) -> bool:
        await asyncio.sleep(0)  # let other tasks run, as a real round trip would
        waits = self._boxes.during(self._box.name, order["op"])
        if waits is not None:
            await waits
        return [take(line) for line in self._boxes.carry_out(self._box, order)][-1] is not False
