"""`Client.executor` and the futures of the SDK on a real node, compared with `ProcessPoolExecutor` where possible."""

from __future__ import annotations

import multiprocessing
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent import futures
from concurrent.futures.process import BrokenProcessPool
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from p2p import AsyncClient, Client
from p2p.client import pinned_folder
from p2p.client.call_jobs import CallJobs
from p2p.client.own_writes import unrecorded
from tests.support.nodes import NEVER, ROOT, NodeProcess, node_offering, wait_until
from tests.support.patience import HUNG

NOWHERE: Any = {"labels": {"no": "node"}}  # such jobs stay in the queue


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with node_offering(tmp_path_factory.mktemp("node"), {"cpus": 2}) as node:
        yield node


@pytest.fixture
def client(node: NodeProcess) -> Client:
    return Client(node.url, working_dir=None, max_attempts=1)


@pytest.fixture(params=["processes", "max_workers", "cluster", "jobs"])
def one_worker(request: pytest.FixtureRequest, client: Client) -> futures.Executor:
    """The reference, an executor that limits itself, and two that the cluster's capacity limits."""
    if request.param == "processes":
        return futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
    if request.param == "max_workers":
        return client.executor(1, cpus=0.1)
    return client.executor(cpus=2, warm=request.param != "jobs")


any_limit = pytest.mark.parametrize("one_worker", ["processes", "max_workers", "jobs"], indirect=True)


def blocked_until(gate: Path) -> Callable[[], int]:
    return partial(subprocess.call, ["sh", "-c", 'until [ -e "$0" ]; do sleep 0.02; done', gate])


def run_script(node: NodeProcess, folder: Path, program: str) -> subprocess.CompletedProcess[str]:
    (folder / "main.py").write_text(program)
    env = {**os.environ, "P2P_URL": node.url, "PYTHONPATH": str(ROOT)}
    return subprocess.run(
        [sys.executable, "main.py"], cwd=folder, env=env, capture_output=True, text=True, timeout=NEVER
    )


def test_cancel_futures_spares_the_running_call(one_worker: futures.Executor, tmp_path: Path) -> None:
    first = one_worker.submit(blocked_until(tmp_path / "gate"))
    wait_until(first.running)
    *_, last = [one_worker.submit(os.mkdir, tmp_path / str(n)) for n in range(10)]
    assert not last.running()
    assert not first.cancel()
    last.add_done_callback(lambda _: (tmp_path / "gate").touch())
    one_worker.shutdown(cancel_futures=True)
    assert (first.result(0), first.running(), last.cancelled()) == (0, False, True)
    assert not (tmp_path / "9").exists()


def test_cancelled_call_never_runs_and_the_others_do(one_worker: futures.Executor, tmp_path: Path) -> None:
    with one_worker as pool:
        wait_until(pool.submit(blocked_until(tmp_path / "gate")).running)
        calls = [pool.submit(os.mkdir, tmp_path / str(n)) for n in range(24)]
        if isinstance(
            getattr(calls[0], "holder", None), CallJobs
        ):  # wait until the call shares a queued job with others
            wait_until(lambda: all(getattr(call, "job", "") for call in calls))
        assert calls[20].cancel()
        (tmp_path / "gate").touch()
    assert [call.exception(0) for call in calls if not call.cancelled()] == [None] * 23
    assert [n for n in range(24) if not (tmp_path / str(n)).exists()] == [20]


@any_limit
def test_unpicklable_call_fails_alone(one_worker: futures.Executor) -> None:
    with one_worker as pool:
        lock = threading.Lock()
        calls: list[Any] = [pool.submit(partial(id, lock)), pool.submit(id, lock), pool.submit(pow, 2, 3)]
        assert [type(call.exception(NEVER)) for call in calls] == [TypeError, TypeError, type(None)]


@any_limit
def test_crash_raises_broken_process_pool(one_worker: futures.Executor) -> None:
    with one_worker as pool:
        assert isinstance(pool.submit(os._exit, 7).exception(NEVER), BrokenProcessPool)


def test_crash_in_a_shared_job_fails_one_call_and_only_that_one_is_retried(client: Client, tmp_path: Path) -> None:
    def call(number: int) -> int:
        with (tmp_path / "calls").open("a") as file:
            file.write(str(number))
        if number == 1:
            os.kill(os.getpid(), 9)
        return number

    mapped = client.map(call, range(3), calls_per_job=3, max_attempts=2, retry_backoff_seconds=0)
    client.wait(mapped, NEVER)
    assert (mapped[0], mapped[2]) == (0, 2)
    with pytest.raises(BrokenProcessPool, match="killed by signal 9"):
        mapped.calls[1].result()
    assert (tmp_path / "calls").read_text() == "0121"


@pytest.mark.campaign("variants")
@pytest.mark.parametrize("warm", [True, False])
def test_concurrent_cancellations_under_load_do_not_hang(client: Client, warm: bool) -> None:
    """Four threads cancel calls before, during and after their submission, while other calls complete."""
    idle, busy = client.executor(warm=warm, **NOWHERE), client.executor(warm=warm, cpus=0.5)
    calls: list[futures.Future[int]] = []

    def cancel_some(thread: int) -> None:
        for _ in range(3):
            racing = busy.submit(abs, thread)
            own = [idle.submit(abs, n) for n in range(25)]
            if thread and not warm:
                wait_until(lambda: own[-1].job)  # noqa: B023 - used immediately
            for call in own:
                call.add_done_callback(lambda _: own[0].cancel())  # noqa: B023
            assert all(call.cancel() for call in own)
            assert racing.cancel() or racing.result(NEVER) == thread
            calls.extend(own)

    threads = [threading.Thread(target=cancel_some, args=(n,), daemon=True) for n in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(NEVER)
    assert len(futures.wait(calls, 0).done) == 300
    idle.shutdown()
    busy.shutdown()
    assert client.connection.get("/jobs?state=pending")["jobs"] == []


def test_callback_may_wait_for_another_thread_that_uses_the_future(client: Client) -> None:
    with client.executor(**NOWHERE) as pool:
        for call in (pool.submit(abs, 1), client.map(abs, [1], **NOWHERE).calls[0], client.submit(abs, 1, **NOWHERE)):
            other, was_free = threading.Thread(target=call.cancel, daemon=True), futures.Future[bool]()

            def callback(_: object, other: threading.Thread = other, was_free: Any = was_free) -> None:
                other.start()
                other.join(HUNG)
                was_free.set_result(not other.is_alive())

            call.add_done_callback(callback)
            assert call.cancel()
            assert was_free.result(NEVER)


def test_calls_that_wait_for_a_dependency_can_be_cancelled(client: Client) -> None:
    blocker = client.submit(["true"], **NOWHERE)
    pool = client.executor(depends_on=[blocker.id])
    calls = [pool.submit(abs, n) for n in range(20)]
    pool.shutdown(cancel_futures=True)
    assert all(call.cancelled() for call in calls)
    assert client.connection.get("/jobs?state=waiting")["jobs"] == []
    blocker.cancel()


def test_terminate_workers_stops_running_calls(client: Client) -> None:
    pool = client.executor()
    call = pool.submit(time.sleep, 10_000)
    wait_until(call.running)
    pool.terminate_workers()
    assert call.cancelled()
    assert client.connection.get(f"/jobs/{call.job}")["state"] == "cancelled"


def test_max_workers_is_exposed_for_dask(node: NodeProcess) -> None:
    client = Client(node.url, working_dir=None, cpus=0.25)
    assert [pool._max_workers for pool in (client.executor(), client.executor(cpus=1), client.executor(3))] == [8, 2, 3]


def test_program_sends_its_calls_before_exit_and_cannot_submit_afterwards(node: NodeProcess, tmp_path: Path) -> None:
    program = """
import atexit, os, sys
from p2p import Client
pool = Client(working_dir=None, group="at-exit").executor(1)
atexit.register(pool.submit, abs, 1)
pool.submit(os.mkdir, os.path.abspath("1")), pool.submit(os.mkdir, os.path.abspath("2"))
pool = Client(working_dir=None, group="at-exit").executor()
pool.submit(os.mkdir, os.path.abspath("3"))
pool.shutdown(wait=False)
"""
    done = run_script(node, tmp_path, program)
    assert "RuntimeError: cannot schedule new futures" in done.stderr
    assert "Exception in thread" not in done.stderr
    wait_until(lambda: all((tmp_path / name).exists() for name in "123"))


def test_two_futures_of_one_job_both_complete(client: Client, tmp_path: Path) -> None:
    job = client.submit(blocked_until(tmp_path / "gate"))
    again = client.job(job.id)
    wait_until(job.running)
    (tmp_path / "gate").touch()
    assert (job.result(HUNG), again.result(HUNG)) == (0, 0)


async def test_timeout_of_async_wait_does_not_cancel_the_job(node: NodeProcess) -> None:
    client = AsyncClient(node.url, working_dir=None)
    job = await client.submit(["true"], **NOWHERE)
    with pytest.raises(TimeoutError):
        await client.wait(job, 0.01)
    assert await client.cancel(job)


def test_script_in_a_subdirectory_keeps_its_import_paths(node: NodeProcess, tmp_path: Path) -> None:
    for module in ("top.py", "src/package.py", "scripts/beside.py"):
        (tmp_path / module).parent.mkdir(exist_ok=True)
        (tmp_path / module).write_text("def size(data):\n    return len(data)\n")
    program = """
import os, sys
sys.path[1:1] = ["..", "../src"]
import beside, package, top
from p2p import Client
sizes = lambda data: [module.size(data) for module in (beside, package, top)]
print(Client(working_dir="..", max_attempts=1).submit(sizes, os.urandom(300_000)).result())
"""
    done = run_script(node, tmp_path / "scripts", program)
    assert done.stdout == "[300000, 300000, 300000]\n", done.stderr


def test_process_pool_works_inside_a_call(node: NodeProcess, tmp_path: Path) -> None:
    program = """
import dataclasses, multiprocessing
from concurrent.futures import ProcessPoolExecutor
from p2p import Client

@dataclasses.dataclass
class Point:
    x: int

factor = None

def initialize():
    global factor
    factor = 3

def scale(point):
    return Point(point.x * factor)

def main(method):
    with ProcessPoolExecutor(1, multiprocessing.get_context(method), initialize) as pool:
        return pool.submit(scale, Point(2)).result()

if __name__ == "__main__":
    client = Client(working_dir=None, max_attempts=1)
    print(client.submit(main, "fork").result(), *client.map(main, ["spawn", "forkserver"], calls_per_job=2))
"""
    done = run_script(node, tmp_path, program)
    assert done.stdout == "Point(x=6) Point(x=6) Point(x=6)\n", done.stderr


def test_client_uses_one_version_of_its_folder_until_refreshed(
    node: NodeProcess, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    pinned, unpinned = (Client(node.url, working_dir=tmp_path, pin_working_dir=pin) for pin in (True, False))
    read = Path("version.py").read_text
    (tmp_path / "version.py").write_text("first")
    assert [client.submit(read).result(NEVER) for client in (pinned, unpinned)] == ["first", "first"]
    with unrecorded():  # as by someone else
        (tmp_path / "version.py").write_text("second")
    monkeypatch.setattr(pinned_folder, "RENEW_SECONDS", 0)
    assert [client.submit(read).result(NEVER) for client in (pinned, unpinned)] == ["first", "second"]
    with pinned.executor(1) as pool:
        assert pool.submit(read).result(NEVER) == "first"
        (warning,) = caplog.messages
        assert f"{tmp_path}/version.py has changed" in warning
        pinned.refresh_working_dir()
        assert pool.submit(read).result(NEVER) == "second"
    assert pinned.submit(read).result(NEVER) == "second"


def test_first_report_without_a_time_is_returned(client: Client) -> None:
    job = client.submit(["sh", "-c", """printf '{"step": %s}\\n' 0 1 > "$P2P_JOB_DIR/reports.jsonl" """])
    job.result(NEVER)
    for reports in (client.reports(job), job.reports()):
        assert [report["numbers"]["step"] for report in reports] == [0, 1]
    assert job.reports() == []
