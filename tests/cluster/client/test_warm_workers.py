"""The workers of `Client.executor` on one node. `test_executor` compares the interface with `ProcessPoolExecutor`."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import InvalidInput
from p2p import Client
from p2p.client.calls import python_command
from p2p.client.futures import JobFailed
from p2p.client.warm import channel, pool, wire, worker, worker_job
from tests.cluster.client.test_executor import NOWHERE, blocked_until, run_script
from tests.support.arithmetic import divided
from tests.support.nodes import NEVER, NodeProcess, node_offering, wait_until


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with node_offering(tmp_path_factory.mktemp("node"), {"cpus": 2}) as node:
        yield node


@pytest.fixture
def client(node: NodeProcess, request: pytest.FixtureRequest) -> Client:
    return Client(node.url, working_dir=None, group=request.node.originalname[:60], cpus=0.1)


def jobs_of(client: Client) -> list[dict[str, Any]]:
    return list(client.connection.get(f"/jobs?group={client.job_fields({})['group']}")["jobs"])


def test_calls_share_a_process_and_one_job(client: Client) -> None:
    with client.executor(1) as executor:
        assert len({executor.submit(os.getpid).result(NEVER) for _ in range(3)}) == 1
        assert list(executor.map(abs, range(2_000))) == list(range(2_000))
        printed, failed = executor.submit(print, "hello"), executor.submit(divided, 1, 0)
    assert [(job["id"], job["state"]) for job in jobs_of(client)] == [(printed.job, "completed")]
    assert list(client.logs(printed.job)) == ["hello\n"]
    trace = str(failed.exception().__cause__)  # type: ignore[union-attr]
    assert "in divided" in trace and "p2p_worker" not in trace


@pytest.mark.parametrize("warm", [True, False])
def test_calls_see_the_globals_of_the_initializer(node: NodeProcess, tmp_path: Path, warm: bool) -> None:
    program = f"""
import os
from p2p import Client
model, calls, scale = None, 0, 1

def load(name):
    global model, calls
    model, calls = name, 0

def helper():
    return model

def predict():
    global calls
    calls += 1
    return helper(), calls, scale

with Client(working_dir=None).executor(1, initializer=load, initargs=["m"], max_tasks_per_child=2, warm={warm}) as pool:
    print(pool.submit(predict).result())
    scale = 2
    print(*(pool.submit(predict).result() for _ in range(2)))
"""
    done = run_script(node, tmp_path, program)
    assert done.stdout == f"('m', 1, 1)\n('m', {2 if warm else 1}, 2) ('m', 1, 2)\n", done.stderr


def test_failed_initializer_breaks_the_executor(client: Client) -> None:
    with client.executor(initializer=divided, initargs=(1, 0)) as executor:
        with pytest.raises(BrokenProcessPool, match=r"initializer failed.*ZeroDivisionError"):
            executor.submit(abs, 1).result(NEVER)
        with pytest.raises(BrokenProcessPool):
            executor.submit(abs, 1)


def test_call_that_always_kills_its_worker_fails_alone_after_max_attempts(client: Client, tmp_path: Path) -> None:
    def call(number: int) -> int:
        if number == 40:
            with (tmp_path / "attempts").open("a") as file:
                file.write("x")
            os.kill(os.getpid(), signal.SIGKILL)
        return number

    with client.executor(1, max_attempts=2) as executor:
        calls = [executor.submit(call, number) for number in range(80)]
    with pytest.raises(BrokenProcessPool, match="killed by signal 9"):
        calls.pop(40).result()
    assert [call.result() for call in calls] == [*range(40), *range(41, 80)]
    assert (tmp_path / "attempts").read_text() == "xx"


def test_broken_connection_neither_loses_nor_repeats_a_call(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some messages are lost on their way to the worker, and some on their way back."""
    seen = {wire.RUN: 0, wire.OUTCOME: 0}
    send, receive = channel.WorkerChannel.send, channel.WorkerChannel.receive

    def lose(message: Any) -> Any:
        if message[0] in seen:
            seen[message[0]] += 1
            if seen[message[0]] in (2, 5):
                raise channel.Broken
        return message

    monkeypatch.setattr(channel.WorkerChannel, "send", lambda self, *message: send(self, *lose(message)))
    monkeypatch.setattr(channel.WorkerChannel, "receive", lambda self: lose(receive(self)))
    large = os.urandom(100_000)
    with client.executor(1, max_attempts=1) as executor:
        calls = [executor.submit(lambda n, data: (tmp_path / str(n)).mkdir() or n, n, large) for n in range(40)]
    assert [call.result() for call in calls] == list(range(40))


def test_connection_without_the_secret_is_closed(client: Client) -> None:
    with client.executor(1) as executor:
        first = executor.submit(os.getpid)
        pid = first.result(NEVER)
        (port,) = client.connection.get(f"/jobs/{first.job}/ports")["ports"]
        with socket.create_connection(("127.0.0.1", port["port"]), NEVER) as other, other.makefile("rb") as stream:
            other.sendall(bytes(wire.SECRET_BYTES) + wire.encode(wire.STOP, 0))
            assert stream.read() == wire.BANNER
        assert executor.submit(os.getpid).result(NEVER) == pid


def test_large_argument_is_sent_once(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []
    write = channel.WorkerChannel._write
    monkeypatch.setattr(
        channel.WorkerChannel, "_write", lambda self, data: (sizes.append(len(data)), write(self, data))
    )
    large = os.urandom(20 << 20)  # more than a request may have
    with client.executor(1) as executor:
        assert list(executor.map(lambda data, n: data[n:], [large] * 2, [0, -1])) == [large, large[-1:]]
    assert sum(sizes) < 1.1 * len(large)


def test_files_of_a_call_can_be_fetched_once_it_is_done(client: Client) -> None:
    def write(text: str) -> None:
        Path(os.environ["P2P_OUTPUT_DIR"], "file").write_text(text)

    with client.executor(1) as executor:
        for text, call in [(text, executor.submit(write, text)) for text in "ab"]:
            call.result(NEVER)
            assert client.file(call.job, "file") == text.encode()


def test_time_limit_applies_to_each_call(client: Client) -> None:
    with client.executor(1, timeout_seconds="3s", max_attempts=1) as executor:
        first = executor.submit(abs, 1)
        first.result(NEVER)
        assert client.connection.get(f"/jobs/{first.job}")["timeout_seconds"] == worker_job.LONGEST_SECONDS
        with pytest.raises(JobFailed, match="exceeded its time limit of 3 s"):
            executor.submit(signal.pause).result(NEVER)
        assert executor.submit(abs, -1).result(NEVER) == 1


def test_cancelling_the_job_fails_only_its_running_call(client: Client) -> None:
    with client.executor(1) as executor:
        running, waiting = executor.submit(signal.pause), executor.submit(abs, -1)
        wait_until(running.running)
        client.cancel(running.job)
        assert isinstance(running.exception(NEVER), JobFailed)
        assert waiting.result(NEVER) == 1


def test_short_calls_do_not_wait_behind_a_long_one_of_their_batch(client: Client, tmp_path: Path) -> None:
    with client.executor(2) as executor:
        list(executor.map(abs, range(2_000)))
        calls = [executor.submit(blocked_until(tmp_path / "gate") if n == 100 else int) for n in range(500)]
        assert [call.result(NEVER) for call in calls[101:]] == [0] * 399
        (tmp_path / "gate").touch()


def test_workers_grow_with_the_backlog_without_flooding_the_queue(client: Client, tmp_path: Path) -> None:
    with client.executor(100, cpus=0.5) as executor:
        calls = [executor.submit(blocked_until(tmp_path / "gate")) for _ in range(100)]
        wait_until(lambda: sum(call.running() for call in calls) == 4 and len(jobs_of(client)) >= 4 + pool.MOST_QUEUED)
        (tmp_path / "gate").touch()
    assert sorted(job["state"] for job in jobs_of(client)).count("cancelled") <= 2 * pool.MOST_QUEUED
    assert len(jobs_of(client)) <= 4 + 2 * pool.MOST_QUEUED


def test_idle_worker_exits_and_a_later_call_starts_another(node: NodeProcess, client: Client) -> None:
    with client.executor(idle_seconds=0.1) as executor:
        first = executor.submit(abs, 1)
        first.result(NEVER)
        node.wait_for(first.job, "completed")
        assert executor.submit(abs, -2).result(NEVER) == 2


def test_workers_of_a_deleted_executor_exit(node: NodeProcess, client: Client) -> None:
    call = client.executor(idle_seconds=1e6).submit(abs, 1)
    call.result(NEVER)
    node.wait_for(call.job, "completed")


@pytest.mark.parametrize("backlog", [0, 10_000])
def test_workers_yield_to_a_waiting_job(client: Client, monkeypatch: pytest.MonkeyPatch, backlog: int) -> None:
    monkeypatch.setattr(worker, "IDLE_SECONDS", 1e6)
    monkeypatch.setattr(worker, "TURN_SECONDS", 0.5)
    executor = client.executor(cpus=1)
    executor.submit(abs, 1).result(NEVER)
    for _ in range(backlog):
        executor.submit(time.sleep, 0.5)
    assert client.submit(abs, -1, cpus=2).result(NEVER) == 1
    executor.terminate_workers()


def test_busy_worker_exits_when_its_program_is_killed(node: NodeProcess, tmp_path: Path) -> None:
    program = """
import os, signal, time
from p2p import Client
from p2p.client.warm import worker_job
worker_job.GONE_SECONDS = 10
pool = Client(working_dir=None).executor()
call = pool.submit(signal.pause)
while not call.running():
    time.sleep(0.01)
print(call.job, flush=True)
os.kill(os.getpid(), 9)
"""
    job = run_script(node, tmp_path, program).stdout.strip()
    node.wait_for(job, "completed")
    assert "the program has been silent" in "".join(Client(node.url).logs(job, stream="stderr"))


def test_running_call_finishes_after_its_program_has_exited(node: NodeProcess, tmp_path: Path) -> None:
    program = """
import os, subprocess, time
from p2p import Client
call = Client(working_dir=None).executor().submit(subprocess.call, f"until [ -e {os.getcwd()}/gate ]; do sleep 0.1; done; exit 7", shell=True)
while not call.running():
    time.sleep(0.01)
print(call.job)
"""  # noqa: E501
    job = run_script(node, tmp_path, program).stdout.strip()
    (tmp_path / "gate").touch()
    assert Client(node.url).job(job).result(NEVER) == 7


def test_errors_that_prevent_a_start_fail_the_calls(node: NodeProcess, client: Client) -> None:
    with client.executor(gpus=-1) as executor:
        assert isinstance(executor.submit(abs, 1).exception(NEVER), InvalidInput)
    with Client(node.url, working_dir=None, python="/no/python").executor() as executor:
        assert all("not found" in str(call.exception(NEVER)) for call in [executor.submit(abs, n) for n in range(9)])
    with client.executor(**NOWHERE) as executor:
        call = executor.submit(abs, 1)
        client.cancel(wait_until(lambda: call.job))
        assert isinstance(call.exception(NEVER), JobFailed)


def test_exceptions_explain_a_missing_module_and_an_ignored_file(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / ".p2pignore").write_text("data.csv\n")
    (tmp_path / "data.csv").touch()
    client = Client(node.url, working_dir=tmp_path)
    with client.executor(1) as executor:
        error = executor.submit(Path("data.csv").read_text).exception(NEVER)
        assert isinstance(error, FileNotFoundError) and "data.csv" in error.__notes__[0]
    with client.executor(1) as executor:
        assert {type(executor.submit(__import__, "absent").exception(NEVER)) for _ in range(3)} == {ModuleNotFoundError}


def test_python_of_a_setup_runs_the_calls_without_any_package(node: NodeProcess, tmp_path: Path) -> None:
    client = Client(node.url, working_dir=tmp_path)
    (tmp_path / "file").touch()
    with client.executor(setup=f"{sys.executable} -m venv --without-pip .venv") as executor:
        imports = executor.submit(lambda: subprocess.call([sys.executable, "-c", "import pydantic"]))
        assert imports.result(NEVER) == 1
    assert client.submit(lambda: sys.executable, setup="true").result(NEVER) == sys.executable


@pytest.mark.parametrize("job", [{"environment": "requirements.txt"}, {"image": "python:3"}])
def test_python_of_an_environment_or_image_is_found_on_the_path(job: dict[str, str]) -> None:
    assert python_command(job, "") == ["python"]
