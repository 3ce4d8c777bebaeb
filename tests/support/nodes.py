"""Real node processes that tests control over HTTP and with signals. Benchmarks start them as users do, and tests fork
them to save the interpreter's startup (`tests.support.forked`)."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import secrets
import signal
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

import psutil
import yaml

from tests.support import forked
from tests.support.listening import listening
from tests.support.patience import HUNG, patient
from tests.support.ports import free_port
from tests.support.processes import kill_all
from tests.support.repository import ROOT

PROGRAM = ROOT / "scripts/p2p_orchestrator.py"
START_SECONDS = 30.0
NEVER = 2 * HUNG  # timeout for cluster events: nodes wait for one another, and each may be delayed
# The errors of a request to a node that is down or goes down during it.
UNKNOWN = (ConnectionError, http.client.HTTPException, TimeoutError, OSError)
QUICK = {"cluster": {"young_steady_seconds": 0.3}}  # promote a member to voter as soon as it joins
# Record fields that do not come from the journal, so nodes need not agree on them.
SOFT = frozenset(
    {"as_of", "why_pending", "diagnosis", "progress", "how_far", "last_sign_of_life_seconds", "at_risk", "stopping_on"}
)
SHIFTED_CLOCK = """import time
_time, _ns = time.time, time.time_ns
time.time = lambda: _time() + {seconds}
time.time_ns = lambda: _ns() + {seconds} * 10**9
"""


def overdue(began: float, seconds: float = NEVER) -> bool:
    """Whether a wait that began at this monotonic time has hung. It gets at least `seconds`, and longer on a busy
    machine, where a job that computes gets only a fraction of a core."""
    return time.monotonic() - began >= max(seconds, patient(NEVER))


def wait_until(what: Callable[[], Any], *, seconds: float = NEVER, every: float = 0.02, longest: float = 0.1) -> Any:
    """Poll `what` and return its first true value. Fails the test on timeout. For conditions that have no event.

    The interval grows to `longest` during a long wait, because most tests are waiting and polling costs CPU time.
    """
    began = time.monotonic()
    while True:
        value = what()
        if value:
            return value
        waited = time.monotonic() - began
        assert not overdue(began, seconds), f"not within {waited:.0f} s: {what}"
        time.sleep(max(every, min(waited / 20, longest)))


@contextlib.contextmanager
def node_offering(folder: Path, resources: dict[str, Any]) -> Iterator[NodeProcess]:
    """A ready node with these resources, regardless of this machine's hardware, and with the populator disabled."""
    file = folder / "resources.yaml"
    file.write_text(yaml.safe_dump(resources))
    with NodeProcess(folder, ["--no-populate", "--resources", str(file)]) as node:
        yield node


class NodeProcess:
    """A node in `folder`. `settings` become its cluster.yaml (nested dicts for sections). `host` is the address at
    which tests reach it, and `prefix` is prepended to its command (``ip netns exec …``).

    With `fork`, the node is forked from a preloaded interpreter, unless it has a prefix or its own environment. As a
    context manager, it starts the node and destroys it on exit.
    """

    fork = False  # tests/conftest.py enables it

    def __init__(
        self,
        folder: Path,
        flags: Sequence[str] = (),
        settings: dict[str, Any] | None = None,
        *,
        node_id: str = "n1",
        host: str = "127.0.0.1",
        prefix: Sequence[str] = (),
    ) -> None:
        self.folder = folder
        self.node_id = node_id
        self.host, self.prefix = host, list(prefix)
        self.data = folder / "data" / node_id
        self.logs = folder / "logs"
        self.port = free_port()
        self.flags = list(flags)
        self.settings = settings or {}
        self.process: subprocess.Popen[bytes] | forked.Fork | None = None
        self.environment: dict[str, str] = {}
        self.program = PROGRAM  # can point to another checkout
        self.token: str | None = None
        self.tls: ssl.SSLContext | None = None  # the client context for a node with TLS

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.destroy()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.destroy()

    def __repr__(self) -> str:
        return f"<{self.node_id} at {self.address}>"

    @property
    def url(self) -> str:
        return f"{'http' if self.tls is None else 'https'}://{self.address}"

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def running(self) -> bool:
        """Whether the process is alive, even if frozen."""
        return self.process is not None and self.process.poll() is None

    @property
    def log_text(self) -> str:
        return (self.folder / "p2p.log").read_text(errors="replace")

    def start(self, *, wait: bool = True) -> None:
        """Starts the process; with `wait` returns once it is ready.

        Linux can share the CPU equally among sessions (autogroups in sched(7)), and every job has its own. In tests,
        so does every node. Nodes that shared one would get no CPU time for seconds while another test runs many jobs.
        """
        self.folder.mkdir(parents=True, exist_ok=True)
        config = self.folder / "cluster.yaml"
        config.write_text(yaml.safe_dump(self.settings))
        words = [
            *("--node-id", self.node_id, "--port", str(self.port), "--config", str(config)),
            *self._folder_flags(),
            *self.flags,
        ]
        env = {k: v for k, v in os.environ.items() if not k.startswith(("P2P_", "RINGRIFT_"))}
        env |= {"P2P_CONTAINER_ENGINE": "none", **self.environment}
        with (self.folder / "p2p.log").open("ab") as log, Path(os.devnull).open("rb") as nothing:
            if self.fork and not self.prefix and not self.environment and self.program == PROGRAM:
                streams = [nothing.fileno(), log.fileno(), log.fileno()]
                self.process = forked.nodes[self.port % 2].begin(words, streams, env=env, cwd=self.folder)
            else:
                command = [*self.prefix, sys.executable, str(self.program), *words]
                self.process = subprocess.Popen(
                    command,
                    stdout=log,
                    stderr=log,
                    stdin=nothing,
                    env=env,
                    cwd=self.folder,
                    start_new_session=self.fork,
                )
        if wait:
            self.wait_ready()

    def shift_clock(self, seconds: float) -> None:
        """Moves the node's time of day, from its next start on."""
        (site := self.folder / "site").mkdir(parents=True, exist_ok=True)
        (site / "sitecustomize.py").write_text(SHIFTED_CLOCK.format(seconds=round(seconds)))
        self.environment["PYTHONPATH"] = os.pathsep.join(filter(None, [str(site), os.environ.get("PYTHONPATH")]))

    def _folder_flags(self) -> Iterator[str]:
        """Names only the folders that a test has moved: users start nodes with the relative defaults."""
        for flag, folder, default in (
            ("--data-dir", self.data, f"data/{self.node_id}"),
            ("--log-dir", self.logs, "logs"),
        ):
            if folder != self.folder / default:
                yield from (flag, str(folder))

    def wait_ready(self) -> None:
        def ready() -> bool:
            assert self.process is not None
            assert self.process.poll() is None, f"the node exited with {self.process.returncode}:\n{self.log_text}"
            with contextlib.suppress(OSError):
                return self.request("GET", "/ready")[0] == 200
            return False

        wait_until(ready, seconds=START_SECONDS)

    def kill(self, number: int = signal.SIGKILL) -> int:
        """Signals the node process (not its runner or jobs) and returns its exit code."""
        assert self.process is not None
        self.process.send_signal(number)
        return self.process.wait(HUNG)

    def freeze(self) -> None:
        """Sends SIGSTOP to the node. Its connections stay open, but it does not respond."""
        assert self.process is not None
        self.process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        assert self.process is not None
        self.process.send_signal(signal.SIGCONT)

    def voters(self) -> dict[str, dict[str, Any]]:
        """``/admin/voters`` by node id."""
        status, told = self._led("GET", "/admin/voters")
        assert status == 200, told
        return {row["node"]: row for row in told["voters"]}

    def destroy(self) -> None:
        """Kills the node, its runner and all of its jobs."""
        destroy([self])

    @property
    def credentials(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.token}"} if self.token else {}

    def connection(self, timeout: float = HUNG) -> http.client.HTTPConnection:
        if self.tls is None:
            return http.client.HTTPConnection(self.host, self.port, timeout=timeout)
        return http.client.HTTPSConnection(self.host, self.port, timeout=timeout, context=self.tls)

    def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        headers: dict[str, str] | None = None,
        raw: bytes | None = None,
        timeout: float = HUNG,
    ) -> tuple[int, Any]:
        """(status, JSON body, or text if it is not JSON)."""
        status, _, answer = self.exchange(method, path, body, headers=headers, raw=raw, timeout=timeout)
        return status, answer

    def exchange(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        headers: dict[str, str] | None = None,
        raw: bytes | None = None,
        timeout: float = HUNG,
    ) -> tuple[int, dict[str, str], Any]:
        """(status, headers in lower case, body)."""
        sent = {"Content-Type": "application/json"} if method != "GET" else {}
        sent |= self.credentials | (headers or {})
        if raw is None and method != "GET":
            raw = json.dumps({} if body is None else body).encode()
        connection = self.connection(timeout)
        try:
            connection.request(method, path, body=raw, headers=sent)
            response = connection.getresponse()
            text = response.read()
            told = {name.lower(): value for name, value in response.getheaders()}
        finally:
            connection.close()
        try:
            return response.status, told, json.loads(text)
        except ValueError:
            return response.status, told, text.decode(errors="replace")

    def submit(self, **job: Any) -> str:
        """Submits a job and returns its id."""
        status, answer = self._led("POST", "/jobs", job, headers={"Idempotency-Key": secrets.token_hex(8)})
        assert status in (200, 201), answer
        return str(answer["id"])

    def job(self, job_id: str) -> dict[str, Any]:
        status, answer = self._led("GET", f"/jobs/{job_id}")
        assert status == 200, answer
        assert isinstance(answer, dict)
        return answer

    def _led(self, *what: Any, **more: Any) -> tuple[int, Any]:
        """Sends a request and, like a real client, retries while there is no leader. On an overloaded machine the
        leader may change during any test."""

        def answered() -> tuple[int, Any] | None:
            with contextlib.suppress(TimeoutError):
                status, answer = self.request(*what, **more)
                if status not in (503, 504):
                    return status, answer
            return None

        status, answer = wait_until(answered)
        return status, answer

    def job_stale(self, job_id: str) -> dict[str, Any]:
        """The job's record from this node's own replica."""
        status, answer = self.request("GET", f"/jobs/{job_id}?consistency=stale")
        assert status == 200, answer
        return dict(answer)

    def wait_for(self, job_id: str, *states: str, seconds: float = NEVER) -> dict[str, Any]:
        """Waits until the job is in one of these states and returns its record. Checks after each event about the
        job."""
        record = self.job(job_id)
        began = time.monotonic()
        while record["state"] not in states:
            assert not overdue(began, seconds), f"not {states}: {record}"
            with listening(self) as told:
                while (record := self.job(job_id))["state"] not in states and told.wait(job_id):
                    assert not overdue(began, seconds), f"not {states}: {record}"
        return record

    def wait_until_workers_are_known(self) -> None:
        """For a single node. A new leader retries even a job that its node cannot run, in case another node joins."""

        def is_failure_final() -> bool:
            job = self.submit(command=["/no/such/program"], requires={"cpus": 0.01}, retry_backoff_seconds=0)
            return bool(self.wait_for(job, "failed")["failed_attempts"] == 1)

        wait_until(is_failure_final, every=0.5)

    def status(self, *, timeout: float = 5.0) -> dict[str, Any]:
        """``/status`` from the node's own replica, or an empty dict if the node does not respond."""
        with contextlib.suppress(*UNKNOWN):
            code, told = self.request("GET", "/status?consistency=stale", timeout=timeout)
            if code == 200:
                return dict(told)
        return {}


def destroy(nodes: Iterable[NodeProcess]) -> None:
    """Kills these nodes, their runners and all of their jobs."""
    nodes = list(nodes)
    for node in nodes:
        if node.running:
            assert node.process is not None
            node.process.kill()
    for node in nodes:
        if node.process is not None:
            node.process.wait(HUNG)
    kill_all(lambda: runner_and_jobs(*nodes))


def runner_and_jobs(*nodes: NodeProcess) -> list[psutil.Process]:
    """The processes of these nodes' runners and jobs."""
    folders = tuple(f"{folder}/" for node in nodes for folder in (node.data, os.path.realpath(node.data / "jobs")))
    found = []
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            environment = process.environ()
            mine = (environment.get(name, "") + "/" for name in ("P2P_RUNNER_DIR", "P2P_JOB_DIR"))
            if any(folder.startswith(folders) for folder in mine) and process.status() != psutil.STATUS_ZOMBIE:
                found.append(process)
    return found


class ClusterProcesses:
    """`n` nodes that list each other as peers, started as an operator would start them on separate hosts. `each` gives
    extra flags by node id. `destroy` kills all of their processes."""

    def __init__(
        self,
        folder: Path,
        n: int = 3,
        *,
        flags: Sequence[str] = ("--no-populate", "--no-worker"),
        settings: Mapping[str, Any] | None = None,
        each: Mapping[str, Sequence[str]] | None = None,
    ) -> None:
        self.folder, self.flags = folder, list(flags)
        self.settings = dict(settings if settings is not None else QUICK)
        self.token: str | None = None
        self.nodes: dict[str, NodeProcess] = {}
        for name in [f"n{i + 1}" for i in range(n)]:
            self.make(name, *(each or {}).get(name, ()))
        peers = self.peers()
        for node in self.nodes.values():
            node.flags += ["--peers", peers]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.destroy()

    def make(self, name: str, *flags: str, settings: Mapping[str, Any] | None = None, **more: Any) -> NodeProcess:
        """Adds a node that is not started and has no peers yet."""
        own = dict(settings if settings is not None else self.settings)
        node = NodeProcess(self.folder / name, [*self.flags, *flags], own, node_id=name, **more)
        node.token = self.token
        self.nodes[name] = node
        return node

    def use_token(self, token: str) -> Self:
        """Gives all nodes this token, so that they use TLS with each other. They still listen on loopback alone."""
        self.folder.mkdir(parents=True, exist_ok=True)
        (file := self.folder / "token").touch(mode=0o600)
        file.write_text(token)
        self.token, flags = token, ["--host", "127.0.0.1", "--auth-token-file", str(file)]
        self.flags += flags
        for node in self.all:
            node.token, node.flags = token, node.flags + flags
        return self

    def peers(self) -> str:
        return ",".join(node.address for node in self.nodes.values())

    def __getitem__(self, name: str) -> NodeProcess:
        return self.nodes[name]

    @property
    def all(self) -> list[NodeProcess]:
        return list(self.nodes.values())

    def start(self, *names: str, voters: int | None = None) -> ClusterProcesses:
        """Starts these nodes (default: all) concurrently and waits until they are ready. With `voters`, also waits for
        that number of voters."""
        chosen = [self.nodes[name] for name in names] or self.all
        for node in chosen:
            node.start(wait=False)
        for node in chosen:
            node.wait_ready()
        if voters is not None:
            self.wait_voters(voters)
        return self

    def restore(self, voters: int = 3) -> None:
        """Thaws frozen nodes and starts stopped ones, to restore a shared cluster for the next test."""
        for node in self.all:
            if node.running:
                node.thaw()
            else:
                node.start(wait=False)
        self.wait_voters(voters)

    def destroy(self) -> None:
        destroy(self.all)

    # -- leadership ----------------------------------------------------------------------------------------------------

    def leads(self) -> NodeProcess | None:
        """The node that reports itself as leader. If two do, the one with the higher term."""
        said = [(node.status(timeout=patient(1.0)), node) for node in self.all if node.running]
        leading = [(status["term"], node) for status, node in said if status.get("role") == "leader"]
        return max(leading, key=lambda pair: pair[0])[1] if leading else None

    def leader(self, *, other_than: NodeProcess | None = None, seconds: float = 10.0) -> NodeProcess:
        """Waits for a leader."""

        def there() -> NodeProcess | None:
            found = self.leads()
            return found if found is not other_than else None

        found = wait_until(there, seconds=seconds)
        assert isinstance(found, NodeProcess)
        return found

    def followers(self) -> list[NodeProcess]:
        """The running nodes that do not lead."""
        leader = self.leader()
        return [node for node in self.all if node is not leader and node.running]

    def wait_voters(self, count: int, *, seconds: float = START_SECONDS) -> NodeProcess:
        """Waits until every running voter knows of `count` voters and all running nodes agree on a leader, and returns
        the leader."""
        said: list[dict[str, Any]] = []

        def agreed() -> NodeProcess | None:
            said[:] = [node.status(timeout=patient(2.0)) for node in self.all if node.running]
            leaders = {status.get("leader_id") for status in said}
            copies = [status for status in said if status.get("voters")]
            if len(leaders) != 1 or not copies or any(len(status["voters"]) != count for status in copies):
                return None
            name = leaders.pop()
            leads = [status["node_id"] for status in said if status.get("role") == "leader"]
            return self.nodes[name] if name is not None and leads == [name] else None

        try:
            found = wait_until(agreed, seconds=seconds)
        except AssertionError:
            keys = ("node_id", "role", "term", "leader_id", "voters", "learners")
            raise AssertionError([{key: status.get(key) for key in keys} for status in said]) from None
        assert isinstance(found, NodeProcess)
        return found

    def wait_equal(self, *, seconds: float = 15.0) -> dict[str, dict[str, Any]]:
        """Waits until all running voters and learners have applied the same entries, asserts that their queues are
        equal, and returns the queue."""
        differing: list[str] = []

        def equal() -> dict[str, dict[str, Any]] | None:
            leader = self.leads()
            if leader is None:
                return None
            config = leader.status()
            names = [*config.get("voters", ()), *config.get("learners", ())]
            copies = [self.nodes[name] for name in names if self.nodes[name].running]
            before = [node.status().get("journal", {}).get("applied_index") for node in copies]
            queues = [queue_of(node) for node in copies]
            after = [node.status().get("journal", {}).get("applied_index") for node in copies]
            if len({*before, *after}) != 1 or None in before:
                return None
            differing[:] = [node.node_id for node, queue in zip(copies, queues, strict=True) if queue != queues[0]]
            assert not differing, f"at entry {before[0]} the queues of {differing} differ from {copies[0].node_id}'s"
            return queues[0] or {"": {}}

        found = wait_until(equal, seconds=seconds, every=0.1)
        return {job: record for job, record in found.items() if job}


def queue_of(node: NodeProcess, *, consistency: str = "stale") -> dict[str, dict[str, Any]]:
    """All jobs by id, by default from the node's own replica."""
    jobs: dict[str, dict[str, Any]] = {}
    cursor = ""
    while True:
        code, page = node.request("GET", f"/jobs?consistency={consistency}&limit=1000{cursor}")
        assert code == 200, page
        jobs |= {job["id"]: {k: v for k, v in job.items() if k not in SOFT} for job in page["jobs"]}
        if page["cursor"] is None:
            return jobs
        cursor = f"&cursor={page['cursor']}"
