"""A host as the runbooks assume it: a home, a checkout in ``~/p2p-orchestrator``, a node, ``python`` and ``ssh``.

Three things are simulated:

``pkill``  The real one would kill the nodes of every other test on this machine, and a PID namespace needs privileges.
           The substitute matches with the real ``pgrep``, but signals only processes that run in this home or have it
           in their environment. That includes the shell of the block, so a pattern that matches its own shell kills it.
``ssh``    A real sshd would find the real pkill. Like sshd, the substitute joins its arguments, runs them with ``-c``
           in the home, and returns when the output is closed. A command that does not redirect a daemon's output
           therefore hangs, and one that kills its own shell exits with 255.
the clock  The thresholds in the runbooks are minutes and days. A node starts with its clocks set back by the seconds in
           a file, and `pass_time` advances them.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from tests.runbook import interpreter
from tests.runbook.blocks import PYTHON, SETTINGS, SHELL, Block
from tests.support.nodes import NEVER, ROOT, wait_until
from tests.support.patience import HUNG
from tests.support.ports import free_port
from tests.support.processes import words_of

BLOCK_SECONDS = 3 * NEVER  # a block runs several commands
NODE_ID = "box-1"
TOKEN = "a-secret-that-is-only-for-the-tests"

PKILL = """#!{python} -SEs
import os, re, signal, subprocess, sys
arguments, number = sys.argv[1:], signal.SIGTERM
if arguments and re.fullmatch("-[A-Z0-9]+", arguments[0]):
    word = arguments.pop(0)[1:]
    number = int(word) if word.isdigit() else signal.Signals["SIG" + word.removeprefix("SIG")]
answer = subprocess.run(["{pgrep}", *arguments], capture_output=True, text=True)
sys.stderr.write(answer.stderr)
home = os.environ["RUNBOOK_HOME"]
ours = re.compile(re.escape(home.encode()) + rb"(/|\\0)")
elsewhere, at = {{os.getpid()}}, int(os.environ.get("RUNBOOK_SSH", 0))
while at > 1:  # the ssh that brought us here, and who called it, are on the operator's machine
    elsewhere.add(at)
    with open(f"/proc/{{at}}/stat") as file:
        at = int(file.read().rpartition(")")[2].split()[1])
hit = 0
for pid in map(int, answer.stdout.split()):
    try:
        with open(f"/proc/{{pid}}/environ", "rb") as file:
            mine = ours.search(file.read()) or (os.readlink(f"/proc/{{pid}}/cwd") + "/").startswith(home + "/")
        if mine and pid not in elsewhere:
            os.kill(pid, number)
            hit += 1
    except OSError:
        pass  # it has gone, or is somebody else's
sys.exit(answer.returncode if answer.returncode > 1 else not hit)
"""

SSH = """#!/bin/bash
while [[ $1 == -* ]]; do case $1 in -[opilF]) shift 2 ;; *) shift ;; esac; done
shift
cd "$HOME" || exit 255
RUNBOOK_SSH=$$ "$BASH" -c "$*" 2>&1 | cat
status=${PIPESTATUS[0]}
(( status > 128 )) && exit 255
exit "$status"
"""

QUIET = {
    "node_id": NODE_ID,
    "host": "127.0.0.1",
    "queue": {"lease_seconds": 10, "heartbeat_seconds": 0.1},
    "reaper": {"interval_seconds": 600, "stuck_job_threshold_seconds": 1e6, "stale_job_threshold_seconds": 1e6},
    "populator": {"enabled": False},
    "health": {"interval_seconds": 0.2},
    "alerts": {"calm_seconds": 0},
}


@dataclass(frozen=True, slots=True)
class Outcome:
    """The exit status and output of a block."""

    status: int
    output: str

    def check(self, block: Block) -> Outcome:
        assert self.status == 0, (
            f"line {block.line}, in {block.section!r}: exit status {self.status}\n{block.text}---\n{self.output}"
        )
        return self


class Deployment:
    """A simulated host in the new folder `home`. Its node is not started yet."""

    def __init__(self, home: Path, *, name: str = NODE_ID, **settings: Any) -> None:
        self.home, self.project, self.name = home, home / "p2p-orchestrator", name
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.settings: dict[str, Any] = {**QUIET, "node_id": name, "port": self.port}
        for section, values in settings.items():
            self.settings[section] = (
                {**self.settings.get(section, {}), **values} if isinstance(values, dict) else values
            )
        self.clock = home / "clock"
        self.environment = {
            "HOME": str(home),
            "RUNBOOK_HOME": str(home),
            "PATH": f"{home}/bin:{os.environ['PATH']}",
            "P2P_URL": self.url,
            "P2P_CONTAINER_ENGINE": "none",
            "NODE": name,
            "LANG": "C.UTF-8",
        }
        self.token: str | None = None
        self._blocks = 0
        self._lay_out()

    def _lay_out(self) -> None:
        project, pgrep = self.project, _which("pgrep")
        (self.home / "bin").mkdir(parents=True)
        for folder in ("logs", "config", ".venv/bin"):
            (project / folder).mkdir(parents=True)
        for name in ("scripts", "p2p", "coordination", "app.py"):
            (project / name).symlink_to(ROOT / name)
        for path in (ROOT / "config").glob("*.py"):
            (project / "config" / path.name).symlink_to(path)
        (project / "config/jobs.yaml").write_text(yaml.safe_dump(_cheap_kinds()))
        self.write_settings()
        for folder in (self.home / "bin", project / ".venv/bin"):
            interpreter.install(folder)
        for path, text in (
            (self.home / "bin/pkill", PKILL.format(python=sys.executable, pgrep=pgrep)),
            (self.home / "bin/ssh", SSH),
        ):
            path.write_text(text)
            path.chmod(0o755)
        (project / ".venv/bin/activate").write_text(f'export VIRTUAL_ENV="{project}/.venv"\n')

    def write_settings(self) -> None:
        (self.project / "config/cluster.yaml").write_text(yaml.safe_dump(self.settings))

    # -- the node -------------------------------------------------------------------------------------------------

    def start(self, *, ago: float = 0.0) -> None:
        """Start the node from a shell, with its clocks set back by `ago` seconds."""
        self.clock.write_text(str(ago))
        command = "nohup python scripts/p2p_orchestrator.py > logs/p2p.log 2>&1 &"
        clock = {"RUNBOOK_CLOCK": str(self.clock)} if ago else {}
        subprocess.run(["bash", "-c", command], cwd=self.project, env=self.environment | clock, check=True)
        wait_until(self.ready)

    def kill(self, number: int = signal.SIGKILL) -> None:
        """Terminates the node, and keeps ``p2pctl node start`` from restarting it."""
        for pid in self.processes():
            if b"p2p.startup.respawn" in words_of(pid):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        node = self.node_pid
        os.kill(node, number)
        wait_until(lambda: words_of(node) == b"")

    def shell(self, command: str) -> None:
        subprocess.run(["bash", "-e", "-c", command], cwd=self.project, env=self.environment, check=True)

    def pass_time(self) -> None:
        """Advance the running node's clocks to the real time."""
        staged = self.clock.with_suffix(".new")
        staged.write_text("0")
        staged.replace(self.clock)

    def ready(self) -> bool:
        try:
            return self.request("GET", "/ready")[0] == 200
        except OSError:
            return False

    @property
    def node_pid(self) -> int:
        return int((self.project / "data" / self.name / "node.lock").read_text() or 0)

    def request(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Return the status and the JSON body."""
        headers = {"Content-Type": "application/json"}
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        data = json.dumps({} if body is None else body).encode() if method == "POST" else None
        asked = urllib.request.Request(self.url + path, data=data, headers=headers, method=method)
        try:
            with urllib.request.urlopen(asked, timeout=HUNG) as answer:
                return answer.status, json.loads(answer.read())
        except urllib.error.HTTPError as error:
            with error:
                return error.code, json.loads(error.read())

    def ask(self, path: str) -> Any:
        """Retries a 503, which a busy machine causes when a read outlasts its deadline."""
        status, answer = wait_until(lambda: (response := self.request("GET", path))[0] != 503 and response)
        assert status == 200, answer
        return answer

    def order(self, path: str, **body: Any) -> Any:
        status, answer = self.request("POST", path, body)
        assert status < 300, answer
        return answer

    def queue(self) -> dict[str, Any]:
        status: dict[str, Any] = self.ask("/work_queue_status")
        return status

    def submit(self, *command: str, **fields: Any) -> str:
        return str(self.order("/jobs", command=list(command), **fields)["id"])

    def run_for(self, seconds: float, **fields: Any) -> str:
        """Submit a job that is observed running and finishes `seconds` later. A plain sleep could finish unobserved."""
        gate = self.project / f"gate-{time.monotonic_ns()}"
        job = self.submit("sh", "-c", f'until [ -e "$0" ]; do sleep 0.02; done; sleep {seconds}', str(gate), **fields)
        self.wait_for(job, "running")
        gate.touch()
        return job

    def job(self, job_id: str) -> dict[str, Any]:
        record: dict[str, Any] = self.ask(f"/jobs/{job_id}")
        return record

    def wait_for(self, job_id: str, *states: str) -> dict[str, Any]:
        """Wait until the job is in one of `states`, and return its record."""

        def there() -> dict[str, Any] | None:
            record = self.job(job_id)
            return record if record["state"] in states else None

        record: dict[str, Any] = wait_until(there)
        return record

    # -- blocks ---------------------------------------------------------------------------------------------------

    def run(self, block: Block) -> Outcome:
        """Run a block in the project folder. A shell block is an argument of bash, so that `pkill -f` can match it."""
        if block.language == SETTINGS:
            return self._apply(block.text)
        if block.language == PYTHON:
            self._blocks += 1
            file = self.home / f"block-{self._blocks}.py"
            file.write_text(block.text)
            command = ["python", str(Path(__file__).with_name("repl.py")), str(file)]
        else:
            assert block.language == SHELL
            command = ["bash", "-e", "-o", "pipefail", "-c", block.text]
        return self._run(command)

    def _apply(self, text: str) -> Outcome:
        """Merge a settings block into cluster.yaml, then load and print the settings to validate them."""
        self.settings |= yaml.safe_load(text)
        self.write_settings()
        check = "import sys; from config.settings import load; print(load(sys.argv[1:]))"
        return self._run([str(self.home / "bin/fork"), "-c", check, "--config", "config/cluster.yaml"])

    def _run(self, command: list[str]) -> Outcome:
        with subprocess.Popen(
            command,
            cwd=self.project,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        ) as process:
            try:
                output, _ = process.communicate(timeout=BLOCK_SECONDS)
            except subprocess.TimeoutExpired:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.kill()
                output = process.communicate()[0] + f"\n(not done within {BLOCK_SECONDS:g} s)".encode()
        return Outcome(process.returncode, output.decode(errors="replace"))

    # -- cleanup -------------------------------------------------------------------------------------------------------

    def processes(self) -> Iterator[int]:
        """Yield the pids of processes that run in this home or have it in their environment."""
        mine = str(self.home).encode()
        for folder in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                environment = (folder / "environ").read_bytes() + os.fsencode((folder / "cwd").readlink()) + b"/"
                if mine + b"/" in environment or mine + b"\0" in environment:
                    yield int(folder.name)

    def destroy(self) -> None:
        """Kill all processes of this host. Repeat until none is left, because one may be starting another."""
        deadline = time.monotonic() + HUNG
        while found := list(self.processes()):
            assert time.monotonic() < deadline, f"these processes did not exit: {found}"
            for pid in found:
                with contextlib.suppress(OSError):
                    os.kill(pid, signal.SIGKILL)
            time.sleep(0.02)


def _cheap_kinds() -> dict[str, Any]:
    """Return the shipped job kinds with their commands replaced by a short sleep."""
    body: dict[str, Any] = yaml.safe_load((ROOT / "config/jobs.yaml").read_text())
    for kind in body["kinds"].values():
        if "command" in kind:
            kind["command"] = ["sleep", "0.3"]
    return body


def _which(program: str) -> str:
    import shutil

    found = shutil.which(program)
    assert found is not None, f"these tests need {program}, as the runbook does"
    return found
