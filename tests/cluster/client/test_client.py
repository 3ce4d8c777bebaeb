"""The Python SDK on a real node: submitting functions and commands, their results and exceptions, and waiting."""

from __future__ import annotations

import concurrent.futures
import functools
import itertools
import os
import signal
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import InvalidInput, NodeUnreachable, Refused
from p2p import AsyncClient, Client
from p2p.client.calls import RemoteTraceback
from p2p.client.futures import JobFailed
from tests.support.arithmetic import divided
from tests.support.changing_files import rewrite_after_reading
from tests.support.nodes import NEVER, ROOT, ClusterProcesses, NodeProcess, node_offering
from tests.support.ports import free_port


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with node_offering(tmp_path_factory.mktemp("node"), {"cpus": 2}) as node:
        yield node


@pytest.fixture
def client(node: NodeProcess) -> Client:
    return Client(node.url, working_dir=None, cpus=0.1)


@pytest.mark.quick
def test_function_returns_the_same_value_as_a_local_call(client: Client) -> None:
    job = client.submit(divided, 6, 4)
    assert job.result(NEVER) == 1.5
    assert client.submit(functools.partial(divided, by=3), 6).result(NEVER) == 2
    returned = client.submit(lambda: ({1, 2}, Path("x"), float("inf"))).result(NEVER)
    assert returned == ({1, 2}, Path("x"), float("inf"))
    assert job.record()["result"] == {"returned": 1.5}, "the result is readable in the record"
    assert job.record()["name"] == "divided"


@pytest.mark.quick
def test_exception_is_reraised_with_its_traceback_and_not_retried(client: Client) -> None:
    job = client.submit(divided, 1, 0)
    with pytest.raises(ZeroDivisionError) as caught:
        job.result(NEVER)
    assert isinstance(caught.value.__cause__, RemoteTraceback)
    assert "in divided" in str(caught.value.__cause__)
    assert "run_calls" not in str(caught.value.__cause__)
    record = job.record()
    assert (record["state"], record["attempt"]) == ("failed", 1)
    assert "ZeroDivisionError" in record["error"]


def test_function_whose_publication_fails_raises(client: Client) -> None:
    job = client.submit(divided, 6, 4, publish="quotient", publish_if={"win_rate": 0.55})
    with pytest.raises(JobFailed, match="publish_if names win_rate"):
        job.result(NEVER)


def test_unpicklable_exception_keeps_its_message(client: Client) -> None:
    def refuse() -> None:
        class Odd(Exception):
            def __init__(self, one: int, two: int) -> None:
                super().__init__("odd")

        raise Odd(1, 2)

    with pytest.raises(Exception, match="odd"):
        client.submit(refuse).result(NEVER)


@pytest.mark.quick
def test_map_is_one_array_with_ordered_results(client: Client) -> None:
    mapped = client.map(divided, range(40), itertools.repeat(2), cpus=1)
    assert list(mapped) == [n / 2 for n in range(40)]
    assert mapped.result() == list(mapped)
    assert (mapped[3], mapped[-2:]) == (1.5, [19, 19.5])
    record = client.connection.get(f"/jobs/{mapped.id}")
    assert record["counts"]["completed"] == record["count"] < 40, "short calls share jobs"
    futures = client.map(divided, range(3), calls_per_job=1)
    assert {call.job for call in client.as_completed(futures, NEVER)} == {f"{futures.id}.{n}" for n in range(3)}
    assert client.map(divided, []).result() == []


def test_failed_call_does_not_affect_others_in_its_job(client: Client) -> None:
    mapped = client.map(lambda n: 10 // n, [1, 0, 5], calls_per_job=3)
    client.wait(mapped, NEVER)
    assert [call.exception() is None for call in mapped.calls] == [True, False, True]
    assert [mapped[0], mapped[2]] == [10, 2]
    with pytest.raises(ZeroDivisionError):
        mapped.result()


def test_large_arguments_and_results_work_and_an_argument_is_uploaded_once(client: Client) -> None:
    large = os.urandom(3_000_000)
    before = client.connection.get("/nodes/n1/files")["used_bytes"]
    found = client.map(lambda data, n: (len(data), data[n : n + 3]), [large] * 4, range(4), calls_per_job=1).result()
    assert found == [(len(large), large[n : n + 3]) for n in range(4)]
    assert client.connection.get("/nodes/n1/files")["used_bytes"] - before < 2 * len(large)
    assert client.submit(lambda: large + b"!").result(NEVER) == large + b"!"
    assert client.connection.get("/files?prefix=calls/")["files"] == []


@pytest.mark.quick
def test_working_directory_is_uploaded_with_its_modules(
    node: NodeProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib/rates_of_ours.py").write_text("def rate(x):\n    return x * int(open('factor').read())\n")
    (tmp_path / "factor").write_text("7")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path / "lib")
    import rates_of_ours  # type: ignore[import-not-found]

    client = Client(node.url, cpus=0.1)
    assert client.submit(rates_of_ours.rate, 6).result(NEVER) == 42
    with client.executor() as pool:
        assert list(pool.map(rates_of_ours.rate, [1, 2])) == [7, 14]
    (tmp_path / "factor").write_text("8")
    client.refresh_working_dir()
    command = client.submit(["sh", "-c", 'cp factor "$P2P_JOB_DIR/result.json"'])
    assert command.result(NEVER) == 8, "the refreshed version"


@pytest.mark.quick
def test_command_returns_its_result_and_output(client: Client) -> None:
    job = client.submit(["sh", "-c", 'echo one; echo two; echo "{\\"loss\\": 0.5}" > "$P2P_JOB_DIR/result.json"'])
    assert job.result(NEVER) == {"loss": 0.5}
    assert list(client.logs(job, follow=True)) == ["one\n", "two\n"]
    failed = client.submit(["sh", "-c", "echo no such thing >&2; exit 3"], max_attempts=1)
    with pytest.raises(JobFailed, match="no such thing") as caught:
        failed.result(NEVER)
    assert caught.value.record["exit_code"] == 3


def test_node_data_in_the_working_directory_is_not_uploaded(tmp_path: Path) -> None:
    (tmp_path / ".p2pignore").write_text("logs/\n")
    with node_offering(tmp_path, {"cpus": 1}) as inside:
        job = Client(inside.url, working_dir=tmp_path).submit(list, map(os.path.exists, ["resources.yaml", "data/n1"]))
        assert job.result(NEVER) == [True, False]


def test_file_that_changes_during_upload_is_read_again(
    node: NodeProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rewrite_after_reading(monkeypatch, tmp_path / "study.db", 2)
    job = Client(node.url, working_dir=tmp_path).submit(Path("study.db").read_text)
    assert job.result(NEVER) == f"{tmp_path}/study.db 2"


def test_constantly_changing_file_raises_an_error_with_a_hint(
    node: NodeProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rewrite_after_reading(monkeypatch, tmp_path / "study.db", 100)
    with pytest.raises(InvalidInput, match=r"study\.db has changed while it was sent.*\.p2pignore"):
        Client(node.url, working_dir=tmp_path).submit(["true"])


def test_command_can_run_without_a_folder_but_a_function_cannot(node: NodeProcess, tmp_path: Path) -> None:
    client = Client(node.url, working_dir=tmp_path, folder=False)
    job = client.submit(["sh", "-c", 'test ! -e "$P2P_JOB_DIR"'], max_attempts=1)
    assert job.result(NEVER) is None
    assert client.submit(divided, 6, 3, folder=True).result(NEVER) == 2
    client.working_dir = tmp_path / "cannot be sent"
    with pytest.raises(InvalidInput, match="folder: a function call needs"):
        client.submit(divided, 1)
    with pytest.raises(InvalidInput, match="folder: a function call needs"):
        client.map(divided, [1])


def test_another_client_gets_the_results_by_job_id(client: Client, node: NodeProcess) -> None:
    single, many = client.submit(divided, 9, 3), client.map(divided, range(30), calls_per_job=8)
    command = client.submit(["true"])
    later = Client(node.url, working_dir=None)
    assert later.job(single.id).result(NEVER) == 3
    assert later.job(many.id).result(NEVER) == list(range(30))
    assert later.job(f"{many.id}.1").result(NEVER) == list(range(7, 15)), "one member of the array"
    assert later.job(command.id).result(NEVER) is None
    with pytest.raises(Refused, match="there is no job"):
        later.job("nobody")


def test_cancel_stops_the_job_and_wakes_its_waiters(client: Client) -> None:
    sleeps = ["sleep", "3600"]
    job, other = client.submit(sleeps), client.submit(sleeps)
    assert job.cancel()
    with pytest.raises(concurrent.futures.CancelledError):
        job.result(NEVER)
    assert client.cancel(other.id, "enough")
    with pytest.raises(JobFailed, match="enough"):
        other.result(NEVER)
    assert not client.cancel(other)
    mapped = client.map(lambda _: signal.pause(), range(3), calls_per_job=1)
    assert mapped.calls[1].cancel()
    assert client.connection.get(f"/jobs/{mapped.calls[1].job}?wait=300", wait=300)["state"] == "cancelled"
    assert mapped.cancel()
    client.wait(mapped, NEVER)


def test_executor_implements_the_standard_interface(client: Client) -> None:
    with client.executor(cpus=1) as pool:
        futures = [pool.submit(divided, n, by=2) for n in range(10)]
        done = concurrent.futures.wait(futures, NEVER).done
        assert {future.result() for future in done} == {n / 2 for n in range(10)}
        assert isinstance(pool.submit(divided, 1, 0).exception(NEVER), ZeroDivisionError)
        changing = [1]
        seen = pool.submit(sum, changing)
        changing.append(5)
        assert seen.result(NEVER) == 1, "arguments are captured at submission"
    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.submit(divided, 1)
    pool = client.executor(labels={"no": "node"})
    waits = pool.submit(signal.pause)
    pool.shutdown(cancel_futures=True)
    assert waits.cancelled()


async def test_async_client(node: NodeProcess) -> None:
    client = AsyncClient(node.url, working_dir=None, cpus=0.1)
    job = await client.submit(divided, 8, 2)
    assert await job == 4
    mapped = await client.map(divided, range(5), calls_per_job=1)
    assert sorted([call.result() async for call in client.as_completed(mapped)]) == [0, 1, 2, 3, 4]
    await client.wait([job, *mapped.calls])
    assert [line async for line in client.logs(await client.submit(["echo", "hi"]), follow=True)] == ["hi\n"]
    assert await (await client.job(job.id)) == 4


@pytest.mark.parametrize("others", [0, 150, 5_000])
def test_events_of_any_number_of_jobs_are_followed(node: NodeProcess, client: Client, others: int) -> None:
    watched, ignored = (client.submit(["false"], max_attempts=1) for _ in range(2))
    stream = client.events([*(f"{n:022}" for n in range(others)), watched])
    heard: concurrent.futures.Future[dict[str, Any]] = concurrent.futures.Future()

    def listen() -> None:
        try:
            heard.set_result(next(stream))
        except Exception as error:
            heard.set_exception(error)

    threading.Thread(target=listen, daemon=True).start()
    while not heard.done():  # there is no other way to know that the stream has connected
        for job in (ignored, watched):
            node.request("POST", f"/jobs/{job.id}/retry")
        concurrent.futures.wait([heard], 0.1)
    assert heard.result()["job"] == watched.id


def test_events_are_filtered_by_group(client: Client) -> None:
    heard: list[dict[str, Any]] = []
    begun = threading.Event()

    def listen() -> None:
        for event in client.events(group="watched"):
            heard.append(event)
            begun.set()
            if event["event"] == "WORK_COMPLETED":
                return

    thread = threading.Thread(target=listen, daemon=True)
    thread.start()
    while not begun.wait(0.1):  # there is no other way to know that the stream has connected
        client.submit(["true"], group="watched")
    thread.join(NEVER)
    assert {event["event"] for event in heard} >= {"WORK_COMPLETED"}


def test_every_report_is_returned(client: Client) -> None:
    def train() -> None:
        from p2p import report

        for step in range(50):
            report(1 / (step + 1), step)

    job = client.submit(train, env={"PYTHONPATH": str(ROOT)})
    job.result(NEVER)
    reports = client.reports(job)
    assert [report["numbers"]["step"] for report in reports] == list(range(50))
    assert client.reports(job, after=reports[-2]["at"]) == reports[-1:]


def test_classes_defined_in_a_script_round_trip(node: NodeProcess, tmp_path: Path) -> None:
    """Definitions in ``__main__`` cannot be imported by the job."""
    script = tmp_path / "sweep.py"
    script.write_text(
        textwrap.dedent("""
        from dataclasses import dataclass
        from p2p import Client
        @dataclass
        class Point:
            x: int
        def move(point):
            return Point(point.x + 1)
        if __name__ == "__main__":
            moved = Client(cpus=0.1).map(move, [Point(1), Point(2)]).result()
            assert moved == [Point(2), Point(3)], moved
            print(*moved)
        """)
    )
    env = {**os.environ, "P2P_URL": node.url, "PYTHONPATH": str(ROOT)}
    done = subprocess.run([sys.executable, script], cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("Point(x=2) Point(x=3)\n", "")


def test_call_submitted_just_before_exit_is_sent(node: NodeProcess, tmp_path: Path) -> None:
    """The program exits immediately, without waiting."""
    program = "from p2p import Client; Client(working_dir=None, group='last').executor().submit(pow, 2, 3)"
    env = {**os.environ, "P2P_URL": node.url, "PYTHONPATH": str(ROOT)}
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, env=env, check=True)
    (job,) = [job for job in node.request("GET", "/jobs?group=last")[1]["jobs"] if job["state"] != "cancelled"]
    assert Client(node.url).job(job["id"]).result(NEVER) == 8


def test_invalid_input_raises_immediately(node: NodeProcess, tmp_path: Path) -> None:
    client = Client(node.url, working_dir=None)
    with pytest.raises(InvalidInput, match="gpu: there is no such field"):
        client.submit(divided, 1, gpu=1)  # type: ignore[call-arg]
    with pytest.raises(InvalidInput, match="must be a list"):
        client.submit("python train.py")
    with pytest.raises(InvalidInput, match=r"requires\.gpus"):
        client.submit(divided, 1, gpus=-1)
    with pytest.raises(InvalidInput, match="too large to upload"):
        Client(node.url, working_dir=Path.home()).submit(["true"])
    with pytest.raises(NodeUnreachable, match="P2P_URL"):
        Client(f"http://127.0.0.1:{free_port()}", working_dir=None).submit(["true"])
    with pytest.raises(InvalidInput, match="is not a node URL"):
        Client("ftp://host")


def test_no_result_is_lost_when_a_node_dies(tmp_path: Path) -> None:
    """The node that dies both serves the client and runs calls."""
    flags = ["--no-populate"]
    settings = {"cluster": {"young_steady_seconds": 0.3}, "queue": {"lease_seconds": 3, "heartbeat_seconds": 0.5}}
    with ClusterProcesses(tmp_path, 3, flags=flags, settings=settings) as cluster:
        cluster.start(voters=3)
        client = Client(
            [node.url for node in cluster.all],
            working_dir=None,
            cpus=0.1,
            lost_after_seconds=1,
            retry_backoff_seconds=0,
        )
        go = tmp_path / "go"

        def wait_for_it(number: int) -> int:
            import time

            while not go.exists():
                time.sleep(0.05)
            return number

        mapped = client.map(wait_for_it, range(6), calls_per_job=1)
        node = cluster["n1"]
        node.wait_for(f"{mapped.id}.0", "running")
        node.kill()
        go.touch()
        assert mapped.result(NEVER) == list(range(6))


def test_program_is_told_why_it_lacks_a_project_file_with_a_credential(
    node: NodeProcess, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    reads = [sys.executable, "-c", "open('p2p.yaml')"]
    (tmp_path / "p2p.yaml").write_text("env: {STOP_TOKEN: <|endoftext|>}")
    Client(node.url, working_dir=tmp_path).submit(reads, max_attempts=1).result(NEVER)
    (tmp_path / "p2p.yaml").write_text("env: {WANDB_API_KEY: made-up-key}")
    job = Client(node.url, working_dir=tmp_path).submit(reads, max_attempts=1)
    with pytest.raises(JobFailed):
        job.result(NEVER)
    assert "credentials not sent: 'p2p.yaml'" in caplog.text
    (warning,) = job.record()["warnings"]
    assert "contains credentials" in warning and "!/p2p.yaml" in warning
