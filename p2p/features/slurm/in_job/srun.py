"""``srun`` inside a batch job: asks the `controller` for a step, starts its tasks and follows them to their end."""

from __future__ import annotations

import dataclasses
import os
import queue
import signal
import socket
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from p2p.features.slurm.in_job import control, lists, task_variables, values
from p2p.features.slurm.in_job.allocation import NodeShare
from p2p.features.slurm.in_job.getopt import InvalidOption
from p2p.features.slurm.in_job.log_files import write_all
from p2p.features.slurm.in_job.srun_options import StepOptions
from p2p.features.slurm.in_job.task_streams import Inputs, TaskOutputs
from p2p.system.exit_codes import as_shell
from p2p.worker.task_hosting import wire
from p2p.worker.task_hosting.wire import Message

FORWARDED = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM, signal.SIGINT)
ENDING = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)  # forwarded, and followed by SIGKILL after the grace period


class _Link:
    """The connection to the controller. A thread does the sending, so signal handlers and other threads may send."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._replies: BinaryIO = connection.makefile("rb")
        self._outbox: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        threading.Thread(target=self._deliver, daemon=True).start()

    def _deliver(self) -> None:
        with suppress(OSError):  # `receive` reports it
            while True:
                self._connection.sendall(self._outbox.get())

    def send(self, message: Message, data: bytes = b"") -> None:
        self._outbox.put(wire.encode(message, data))

    def receive(self) -> tuple[Message, bytes]:
        if (received := wire.receive(self._replies)) is None:
            raise ConnectionError(0, "the job has ended")
        return received


def _say(text: str) -> None:
    write_all(2, os.fsencode(f"srun: {text}\n"))


class GrantedStep:
    """A step that was granted. Methods raise InvalidOption and OSError."""

    def __init__(self, link: _Link, options: StepOptions, job: Message, here: Message, granted: Message) -> None:
        self._link, self._options, self._job, self._here = link, options, job, here
        self._number: int = granted["step"]
        self._shares = [NodeShare(**share) for share in granted["shares"]]
        self._ids = task_variables.task_ids(self._shares, cyclic=options.is_cyclic())
        self._node_of = {task: node for node, ids in self._ids.items() for task in ids}
        self._starts = [self._start_message(share) for share in self._shares]
        tasks = {task["task"]: start["env"] | task["env"] for start in self._starts for task in start["tasks"]}
        self._limit, self._wait = options.read("time", values.seconds), options.number("wait", 0)
        self._outputs = TaskOutputs(options, job, here["env"], tasks)
        self._inputs = Inputs(options.text("input"), tasks, self._send_input)
        self._running = set(self._ids)  # nodes
        self._codes: dict[int, int] = {}  # by task
        self._killing = False
        self._grace = float(here["env"]["P2P_GRACE_SECONDS"])

    def _start_message(self, share: NodeShare) -> Message:
        options, job, node = self._options, self._job, self._job["nodes"][share.node]
        translate = task_variables.translator(self._here, node)
        env = task_variables.without_gpus(task_variables.carried(os.environ, options.text("export"), self._here, node))
        env |= task_variables.of_node(options, job, self._number, self._shares, share)
        program, *arguments = options.command
        if "ALL" not in (options.text("export") or "ALL").upper().split(","):  # the tasks lack our PATH
            import shutil

            program = shutil.which(program) or program
        tasks, ids = [], self._ids[share.node]
        for local, task in enumerate(ids):
            own = task_variables.of_task(options, node, share, ids, local)
            own |= task_variables.of_rank(env | own, job, self._shares, share)
            tasks.append({"task": task, "argv": [translate(word) for word in (program, *arguments)], "env": own})
        return {"op": "start", "node": share.node, "env": env, "cwd": translate(self._directory()), "tasks": tasks}

    def _directory(self) -> str:
        """The directory of the tasks. The shell's name for it is preferred, since a link may lead elsewhere there."""
        real, named = Path.cwd(), Path(os.environ.get("PWD", "/"))
        here = named if named.is_absolute() and named.resolve() == real else real
        return str(here / (self._options.text("chdir") or ""))

    def _send_input(self, task: int, data: bytes) -> None:
        self._link.send({"op": "input", "node": self._node_of[task], "task": task}, data)

    def _signal(self, number: int, _frame: object = None) -> None:
        for node in self._ids:
            self._link.send({"op": "signal", "node": node, "number": number})

    def _later(self, seconds: float, number: int, reason: str = "") -> None:
        def act() -> None:
            if reason:
                _say(f"error: {reason}")
            self._signal(number)

        timer = threading.Timer(seconds, act)
        timer.daemon = True
        timer.start()

    def _end(self, number: int, _frame: object = None) -> None:
        self._signal(number)
        self._later(self._grace, signal.SIGKILL)

    def run(self) -> int:
        """Returns the highest exit code of the tasks, in the shell's form."""
        for start in self._starts:
            self._link.send(start | {"merge": self._outputs.merged})
        for number in (*FORWARDED, *ENDING):
            signal.signal(number, self._signal if number in FORWARDED else self._end)
        if self._limit:
            self._later(self._limit, signal.SIGTERM, f"*** STEP {self._name()} CANCELLED DUE TO TIME LIMIT ***")
            self._later(self._limit + self._grace, signal.SIGKILL)
        self._inputs.start()
        try:
            while self._running:
                self._handle(*self._link.receive())
        finally:
            self._outputs.close()
        exited = max(self._codes.values())
        return exited if exited > 0 else as_shell(min(self._codes.values()))

    def _name(self) -> str:
        return f"{self._here['env']['SLURM_JOB_ID']}.{self._number}"

    def _handle(self, message: Message, data: bytes) -> None:
        match message["op"]:
            case "output":
                self._outputs.write(message["task"], message["stream"], data)
                self._link.send({"op": "written", "node": message["node"], "size": len(data)})
            case "taken":
                self._inputs.taken(message["task"], closed=message["closed"])
            case "exit":
                self._exited(message["task"], message["code"])
            case "done" | "lost":
                self._running.discard(message["node"])
                for task in self._ids[message["node"]]:
                    self._inputs.taken(task, closed=True)
                    if task not in self._codes:
                        self._exited(task, 1, "The job has ended on that node, or the connection is lost")

    def _exited(self, task: int, code: int, reason: str = "") -> None:
        if self._wait and not self._codes:
            self._later(self._wait, signal.SIGKILL, f"the first task exited {self._wait} s ago; killing the others")
        self._codes[task] = code
        self._outputs.flush(task)
        if not code:
            return
        reason = reason or (signal.strsignal(-code) or "" if code < 0 else f"Exited with exit code {code}")
        _say(f"error: {self._job['nodes'][self._node_of[task]]['env']['P2P_NODE_ID']}: task {task}: {reason}")
        if self._options.is_set("kill-on-bad-exit") and not self._killing and len(self._codes) < len(self._node_of):
            self._killing = True
            _say(f"Terminating StepId={self._name()}")
            self._end(signal.SIGTERM)


def _run(words: Sequence[str], env: Mapping[str, str]) -> int:
    options = StepOptions(words, env)

    def note(text: str) -> None:
        if not options.is_set("quiet"):
            _say(text)

    try:
        link = _Link(control.connect(env[control.VARIABLE]))
    except OSError:
        raise ConnectionError(0, "the job has ended, or runs on another machine") from None
    link.send({"op": "job"})
    job, _ = link.receive()
    envs = [node["env"] for node in job["nodes"]]
    here = job["nodes"][[task_env[control.VARIABLE] for task_env in envs].index(env[control.VARIABLE])]
    number = envs[0]["SLURM_JOB_ID"]
    if options.text("jobid") not in (None, number):
        raise InvalidOption(f"--jobid: a step can start only in the current job, {number}")
    names: list[tuple[str, ...]] = [
        (name, task_env["P2P_NODE_ID"]) for name, task_env in zip(job["names"], envs, strict=True)
    ]
    names[job["nodes"].index(here)] += (socket.gethostname(),) if socket.gethostname() not in job["names"] else ()
    cpus, gpus = lists.counts(envs[0]["SLURM_JOB_CPUS_PER_NODE"]), int(envs[0].get("SLURM_GPUS_ON_NODE", 0))
    request = options.request(names, cpus, gpus, lambda text: note(f"Warning: {text}"))
    link.send({"op": "step", "request": dataclasses.asdict(request)})
    reply, _ = link.receive()
    if reply["op"] == "busy":
        note(f"Job {number} step creation temporarily disabled, retrying (Requested nodes are busy)")
        reply, _ = link.receive()
        if reply["op"] == "granted":
            note(f"Step created for job {number}")
    if reply["op"] == "refused":
        raise InvalidOption(f"Unable to create step for job {number}: {reply['reason']}")
    step = GrantedStep(link, options, job, here, reply)
    for warning in options.warnings:
        _say(f"Warning: {warning}")
    return step.run()


def main(words: Sequence[str] | None = None) -> int:
    """Returns the exit code."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        return _run(sys.argv[1:] if words is None else words, os.environ)
    except BrokenPipeError:  # the reader of our output has exited
        return 128 + signal.SIGPIPE
    except InvalidOption as error:
        _say(f"error: {error}")
    except OSError as error:
        _say(f"error: {f'{error.filename}: ' if error.filename else ''}{error.strerror}")
    return 1
