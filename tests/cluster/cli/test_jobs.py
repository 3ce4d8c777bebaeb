"""``p2pctl submit``, ``wait``, ``logs`` and related commands against real nodes. Output goes to the right stream, the
job's exit code is passed on, and a node restart loses and repeats nothing."""

from __future__ import annotations

import http.client
import json
import os
import pty
import re
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from p2p.cli.jobs import pages
from p2p.cli.submit import jobs_file
from tests.cluster.cli.test_errors import answering, http_answer
from tests.support.cli import DONE, REFUSED, USAGE, begin, command, environment
from tests.support.inside import p2pctl
from tests.support.nodes import NEVER, ClusterProcesses, NodeProcess, node_offering, wait_until
from tests.support.patience import HUNG
from tests.support.processes import readable

NO_CODE, CANCELLED, TOO_LATE = 120, 121, 124
LIGHT = ("--cpus", "0.1")
ONCE = (*LIGHT, "--max-attempts", "1")


# -- submit --wait -----------------------------------------------------------------------------------------------------


@pytest.mark.quick
def test_submit_wait_passes_on_the_output_and_exit_code_of_the_job(running_node: NodeProcess) -> None:
    script = "echo out; echo err >&2; exit 7"
    said = p2pctl("submit", "--wait", *ONCE, "--", "sh", "-c", script, via=running_node)
    assert (said.code, said.out) == (7, "out\n")
    words = said.err.splitlines()
    assert words[0] == "err"
    assert words[1:] == [words[1]]
    assert "failed: exit code 7" in words[1]
    said = p2pctl("submit", "--wait", *LIGHT, "--", "echo", "fine", via=running_node)
    assert (said.code, said.out, said.err) == (DONE, "fine\n", "")


@pytest.mark.parametrize(
    ("script", "flags", "code"),
    [
        ("kill -9 $$", ONCE, 128 + signal.SIGKILL),
        ("sleep 60", (*ONCE, "--time-limit", "0.3"), 128 + signal.SIGTERM),
        ("exit 255", ONCE, 255),
        ("exit 1", (*LIGHT, "--max-attempts", "2", "--retry-backoff", "0s"), 1),
    ],
    ids=["signal", "time limit", "255", "second attempt"],
)
@pytest.mark.quick
def test_submit_wait_exit_code_for_each_kind_of_failure(
    running_node: NodeProcess, script: str, flags: tuple[str, ...], code: int
) -> None:
    said = p2pctl("submit", "--wait", *flags, "--", "sh", "-c", f"exec sh -c '{script}'", via=running_node)
    assert said.code == code, said.err


def test_wait_has_a_distinct_exit_code_for_a_cancelled_job(running_node: NodeProcess) -> None:
    job = p2pctl("submit", "--gpus", 64, "--", "true", via=running_node).id
    waiting = begin("wait", job, via=running_node)
    assert p2pctl("cancel", job, "--reason", "enough", via=running_node).out == f"{job} cancelled: enough\n"
    out, _ = waiting.communicate(timeout=HUNG)
    assert (waiting.returncode, out) == (CANCELLED, f"{job} cancelled: enough\n".encode())
    then = p2pctl("submit", "--depends-on", job, "--", "true", via=running_node)
    assert then.code == REFUSED or p2pctl("wait", then.id, via=running_node).code == CANCELLED


@pytest.mark.quick
def test_all_attempts_are_shown_in_order(running_node: NodeProcess, tmp_path: Path) -> None:
    script = 'echo "try $P2P_ATTEMPT"; [ "$P2P_ATTEMPT" = 3 ]'
    flags = (*LIGHT, "--retry-backoff", "0.1s")
    said = p2pctl("submit", "--wait", *flags, "--", "sh", "-c", script, via=running_node)
    assert (said.code, said.out) == (DONE, "try 1\ntry 2\ntry 3\n")
    assert [line for line in said.err.splitlines() if line.startswith("p2pctl: attempt 1 failed on n1")]


@pytest.mark.quick
def test_ctrl_c_leaves_the_job_running_and_prints_how_to_cancel_it(running_node: NodeProcess) -> None:
    process = begin("submit", "--wait", *LIGHT, "--", "sh", "-c", "echo up; exec sleep 60", via=running_node)
    assert process.stdout is not None
    assert process.stdout.readline() == b"up\n"
    process.send_signal(signal.SIGINT)
    _, err = process.communicate(timeout=HUNG)
    assert process.returncode == 130
    assert b"Traceback" not in err
    assert b"the job continues" in err
    job = err.decode().partition("p2pctl cancel ")[2].partition(";")[0]
    running_node.wait_for(job, "running")
    assert p2pctl("cancel", job, via=running_node).code == DONE


class Counter:
    """A script that prints 1 to 5, then 6 to 10 during an outage, and 11 to 15 after it."""

    LINES = b"".join(b"%d\n" % n for n in range(1, 16))

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        wait = 'after() { until [ -e "$1" ]; do sleep 0.05; done; }'
        self.script = f"{wait}; cd {folder}; seq 5; after down; seq 6 10; touch printed; after up; seq 11 15"

    def print_during_outage(self) -> None:
        (self._folder / "down").touch()
        wait_until((self._folder / "printed").exists)

    def finish(self) -> None:
        (self._folder / "up").touch()


def test_output_resumes_after_the_node_is_killed_and_restarted(
    start_node: Callable[..., NodeProcess], tmp_path: Path
) -> None:
    node = start_node("--no-populate")
    counter = Counter(tmp_path)
    script = f"{counter.script}; exit 5"
    process = begin("submit", "--wait", *ONCE, "--", "sh", "-c", script, via=node)
    assert process.stdout is not None
    first = [process.stdout.readline() for _ in range(5)]
    node.kill()
    counter.print_during_outage()
    node.start()
    counter.finish()
    rest, err = process.communicate(timeout=HUNG)
    assert b"".join([*first, rest]) == Counter.LINES, ("each line once, in order", process.returncode, err)
    assert process.returncode == 5, err


@pytest.mark.campaign("variants")
def test_restarting_node_does_not_close_the_log_of_a_running_job(start_node: Callable[..., NodeProcess]) -> None:
    """The node serves requests before it has queried its runner. A client would take a clean end of stream for the end
    of the job."""
    node = start_node("--no-populate")
    job = p2pctl("submit", *ONCE, "--", "sh", "-c", "echo up; exec sleep 120", via=node).id
    node.wait_for(job, "running")
    node.kill()
    ended: list[str] = []

    def ask() -> None:
        connection = http.client.HTTPConnection(node.host, node.port, timeout=3)
        try:
            connection.request("GET", f"/jobs/{job}/logs?follow=1&attempt=1&offset=0")
            answer = connection.getresponse()
            text = answer.read()
        except (OSError, http.client.HTTPException):
            return  # connection refused, still streaming, or disconnected: all are acceptable
        finally:
            connection.close()
        if answer.status == 200:
            ended.append(text.decode())

    node.fork = False  # start at the normal speed
    node.start(wait=False)
    asking = []
    deadline = time.monotonic() + NEVER
    while ready(node) != 200:
        assert time.monotonic() < deadline
        asking.append(threading.Thread(target=ask))
        asking[-1].start()
        time.sleep(0.01)
    for thread in asking:
        thread.join(20)
    assert len(asking) > 5
    assert node.job(job)["state"] == "running"
    assert ended == []


def test_submit_wait_continues_after_its_output_pipe_closes(running_node: NodeProcess, tmp_path: Path) -> None:
    script = f"yes | head -200000; touch {tmp_path}/end; exit 4"
    words = command(["submit", "--wait", *ONCE, "--", "sh", "-c", script])
    line = f"({' '.join(map(_quoted, words))}; echo $? > {tmp_path}/code) 2> {tmp_path}/err | head -1"
    done = subprocess.run(["bash", "-c", line], env=environment(running_node), capture_output=True, timeout=HUNG)
    assert done.stdout == b"y\n"
    assert wait_until(lambda: (tmp_path / "code").exists() and (tmp_path / "code").read_text()) == "4\n"
    assert "Traceback" not in (tmp_path / "err").read_text()


def ready(node: NodeProcess) -> int:
    """The status of ``/ready``, or 0 if the node does not respond."""
    try:
        return node.request("GET", "/ready", timeout=3)[0]
    except (OSError, http.client.HTTPException):
        return 0


def _quoted(word: str) -> str:
    return "'" + word.replace("'", "'\\''") + "'"


# -- flags of submit ---------------------------------------------------------------------------------------------------


def test_every_flag_reaches_the_record(idle_node: NodeProcess) -> None:
    first = p2pctl("submit", "--", "true", via=idle_node).id
    flags = {
        "name": "[red]one[/red]", "group": "team", "priority": "7", "cpus": "1.5", "memory": "2G", "disk": "1500M",
        "gpus": "1", "gpu-memory": "16G", "gpu-model": "A100|H100", "gpu-share": "0.5", "min-compute-capability": "8.0",
        "routes": "require",
        "anti-affinity": "alone", "node": "n1", "nodes": "2", "time-limit": "1h30m", "grace": "90s",
        "max-attempts": "5", "retry-backoff": "20s", "unique-key": "the only one", "fence": "strict",
        "signal": "group",
    }  # fmt: skip
    words = [word for name, value in flags.items() for word in (f"--{name}", value)]
    more = [
        *("--param", "games=10", "--param", "board=hex5", "--label", "zone=eu", "--not-label", "kind=spot"),
        *("--depends-on", first, "--env", "A=b c", "--env", "TAKEN", "--no-retry-on", "2,64-78", "--not-preemptible"),
        *("--not-before", "+1h"),
    ]
    job = p2pctl(
        "submit", *words, *more, "--", "run", "{board}", "{other}", "--flag", via=idle_node, TAKEN="from here"
    ).id
    record = idle_node.job(job)
    assert record["requires"] == {
        "cpus": 1.5, "memory_mb": 2048, "disk_mb": 1500, "gpus": 1, "gpu_memory_mb": 16_384, "gpu_share": 0.5,
        "gpu_model": "A100|H100", "min_compute_capability": "8.0", "labels": {"zone": "eu"},
        "not_labels": {"kind": "spot"}, "anti_affinity": "alone", "node": "n1", "routes": "require",
    }  # fmt: skip
    told = {name: record[name] for name in ("name", "group", "priority", "nodes", "fence", "unique_key", "depends_on")}
    assert told == {
        "name": "[red]one[/red]", "group": "team", "priority": 7, "nodes": 2, "fence": "strict",
        "unique_key": "the only one", "depends_on": [first],
    }  # fmt: skip
    assert record["command"] == ["run", "hex5", "{other}", "--flag"]
    assert record["params"] == {"games": 10, "board": "hex5"}
    assert record["env"] == {"A": "b c", "TAKEN": "from here"}
    assert (record["timeout_seconds"], record["grace_seconds"], record["max_attempts"]) == (5400, 90, 5)
    assert (record["retry_backoff_seconds"], record["no_retry_exit_codes"]) == (20, ["2", "64-78"])
    assert (record["preemptible"], record["signal"]) == (False, "group")
    assert 3_500 < record["not_before"] - time.time() < 3_700
    assert "[red]one[/red]" in p2pctl("jobs", "--search", "[red]", via=idle_node).out


def test_job_runs_in_the_current_directory_by_default(running_node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "sub").mkdir()
    for flags, where in (
        ((), str(tmp_path)),
        (("--cwd", "sub"), f"{tmp_path}/sub"),
        (("--cwd", "/"), "/"),
    ):
        said = p2pctl("submit", "--wait", *ONCE, *flags, "--", "pwd", via=running_node, cwd=tmp_path)
        assert said.out.strip() == where
    said = p2pctl("submit", "--wait", *ONCE, "--no-cwd", "--", "pwd", via=running_node, cwd=tmp_path)
    assert said.out.startswith(str(running_node.data / "jobs"))
    said = p2pctl("submit", "--wait", *ONCE, "--cwd", "/nowhere", "--", "pwd", via=running_node)
    assert (said.code, "/nowhere" in said.err) == (126, True)


@pytest.mark.parametrize(
    ("words", "names"),
    [
        (["--gpus", "many"], "--gpus: must be a whole number, not 'many'"),
        (["--cpus", "x"], "--cpus: must be a number"),
        (["--cpus", "nan"], "--cpus: must be a number, not 'nan'"),
        (["--memory", "3Q"], "--memory: must be a size such as"),
        (["--time-limit", "soon"], "--time-limit: must be a time such as"),
        (["--not-before", "tomorrow"], "--not-before: must be +2h"),
        (["--env", "NOT_SET_HERE"], "--env: 'NOT_SET_HERE' is not set here"),
        (["--label", "zone"], "--label: must be NAME=VALUE"),
        (["--no-cwd", "--cwd", "/"], "--no-cwd: cannot be combined with --cwd"),
        (["--gpu", "1"], "--gpu"),
        (["--priority"], "--priority"),
        (["--token", "secret"], "the token is never given on the command line"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_invalid_flag_is_reported_before_any_request(words: list[str], names: str) -> None:
    p2pctl("submit", *words, "--", "true", P2P_URL="http://127.0.0.1:9").refused(USAGE, names)


@pytest.mark.parametrize(
    ("words", "names"),
    [
        (["--priority", "101"], "--priority: "),
        (["--gpu-share", "0.5"], "--gpu-share: "),
        (["--gpu-model", "(a+)+", "--gpus", "1"], "--gpu-model: "),
        (["--label", "a b=c"], "--label a b: "),
        (["--env", "P2P_URL=x"], "--env"),
        (["--no-retry-on", "0"], "--no-retry-on: "),
        (["--array", "5-1"], "--array: '5-1' has no runs"),
        (["--depends-on", "nope"], "--depends-on"),
        (["--kind", "selfplai"], "--kind: there is no kind 'selfplai'; did you mean 'selfplay'?"),
        (["--fence", "loose"], "--fence: "),
        (["--max-attempts", "0"], "--max-attempts: "),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_validation_error_from_the_node_names_the_flag(idle_node: NodeProcess, words: list[str], names: str) -> None:
    before = len(p2pctl("jobs", "--limit", 0, "--json", via=idle_node).json["jobs"])
    p2pctl("submit", *words, "--", "true", via=idle_node).refused(REFUSED, names)
    assert len(p2pctl("jobs", "--limit", 0, "--json", via=idle_node).json["jobs"]) == before, "nothing was changed"


# -- arrays and files of jobs ------------------------------------------------------------------------------------------


@pytest.mark.quick
def test_an_array_is_waited_for_as_a_whole(running_node: NodeProcess) -> None:
    script = "echo out; echo Error {array_index} >&2; [ {array_index} != 5 ]"
    said = p2pctl("submit", "--wait", *ONCE, "--array", "1-9:2%3", "--", "sh", "-c", script, via=running_node)
    assert said.code == NO_CODE
    assert said.out.endswith("failed: 4 completed, 1 failed\n")
    array = said.out.split()[0]
    told = p2pctl("jobs", "--array", array, "--json", via=running_node).json
    assert sorted(job["id"].rpartition(".")[2] for job in told["jobs"]) == ["1", "3", "5", "7", "9"]
    assert p2pctl("wait", f"{array}.3", f"{array}.5", via=running_node).code == 1
    logs = p2pctl("logs", array, "--stream", "stdout", via=running_node)
    assert logs.out == "".join(f"{n} | out\n" for n in (1, 3, 5, 7, 9))
    found = p2pctl("logs", "-f", array, "--grep", "error [37]", "--json", via=running_node)
    assert [json.loads(line) for line in found.out.splitlines()] == [
        {"index": n, "stream": "stderr", "text": f"Error {n}"} for n in (3, 7)
    ]
    p2pctl("logs", array, "--grep", "[", via=running_node).refused(
        USAGE, "--grep: '[' is not a valid regular expression"
    )
    said = p2pctl("submit", "--wait", *ONCE, "--array", "1-3", "--", "true", via=running_node)
    assert (said.code, said.out.endswith("completed: 3 completed\n")) == (DONE, True)


@pytest.mark.parametrize(
    "text",
    [
        "jobs:\n- command: [echo, one]\n  requires: {cpus: 0.1}\n- {command: [echo, two], requires: {cpus: 0.1}}\n",
        "- command: [echo, one]\n  requires: {cpus: 0.1}\n- command: [echo, two]\n  depends_on: ['#0']\n",
        '{"jobs": [{"command": ["echo", "one"]}, {"command": ["echo", "two"], "depends_on": ["#0"]}]}',
    ],
    ids=["jobs", "list", "json"],
)
def test_a_file_of_jobs_is_submitted_and_waited_for(running_node: NodeProcess, tmp_path: Path, text: str) -> None:
    (tmp_path / "jobs.yaml").write_text(text)
    said = p2pctl("submit", "--file", tmp_path / "jobs.yaml", "--wait", via=running_node)
    assert said.code == DONE, said.err
    ids = [line.split()[0] for line in said.out.splitlines()]
    assert [p2pctl("logs", job, via=running_node).out for job in ids] == ["one\n", "two\n"]


def test_yaml_timestamp_in_a_jobs_file_is_converted(idle_node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "one.yaml").write_text("command: [echo]\nnot_before: 2031-01-31T08:00:00+00:00\n")
    job = p2pctl("submit", "--file", tmp_path / "one.yaml", via=idle_node).id
    assert idle_node.job(job)["not_before"] == 1_927_612_800


@pytest.mark.parametrize(
    ("text", "line", "words"),
    [
        ("jobs:\n- command: [true\n", 3, "is not YAML"),
        ("- command: [echo]\n- command: [echo]\n  priority: 101\n", 3, "priority"),
        ("- command: [echo]\n- comand: [echo]\n", 2, "comand"),
        ("- command: [echo]\n- 5\n", 2, "a job is a mapping"),
        ("command: [echo]\npriority: 1\npriority: 2\n", 3, "priority is there twice"),
        ("- command: [echo]\n- command: [echo]\n  depends_on: ['#1']\n", 3, "is not an earlier job of the file"),
        ("- command: [echo]\n- command: [echo]\n  kind: nope\n", 3, "there is no kind 'nope'"),
    ],
    ids=["no YAML", "a wrong value", "a misspelt field", "no job", "twice", "a cycle", "rejected by the node"],
)
def test_error_in_a_jobs_file_names_its_line_and_nothing_is_submitted(
    idle_node: NodeProcess, tmp_path: Path, text: str, line: int, words: str
) -> None:
    file = tmp_path / "jobs.yaml"
    file.write_text(text)
    before = len(p2pctl("jobs", "--limit", 0, "--json", via=idle_node).json["jobs"])
    said = p2pctl("submit", "--file", file, via=idle_node)
    said.refused(REFUSED if "kind" in words else USAGE, f"{file}:{line}: ", words)
    assert len(p2pctl("jobs", "--limit", 0, "--json", via=idle_node).json["jobs"]) == before


def test_large_jobs_file_is_sent_in_batches_that_keep_dependencies(
    idle_node: NodeProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(jobs_file, "BATCH_JOBS", 10)
    jobs = [{"command": ["true"], "priority": n} for n in range(25)]
    jobs[24] = {"command": ["true"], "depends_on": ["#3", "#23"]}
    (tmp_path / "many.json").write_text(json.dumps(jobs))
    told = p2pctl("submit", "--file", tmp_path / "many.json", "--json", via=idle_node).json
    assert len(set(told["ids"])) == len(jobs)
    assert idle_node.job(told["ids"][24])["depends_on"] == [told["ids"][3], told["ids"][23]]


# -- logs --------------------------------------------------------------------------------------------------------------


@pytest.mark.quick
def test_logs_are_read_whole_or_in_parts(running_node: NodeProcess) -> None:
    job = p2pctl("submit", *ONCE, "--", "sh", "-c", "seq 1 9; echo oops >&2", via=running_node).id
    assert p2pctl("wait", job, via=running_node).code == DONE
    everything = "".join(f"{n}\n" for n in range(1, 10))
    said = p2pctl("logs", job, via=running_node)
    assert (said.out, said.err) == (everything, "oops\n")
    for flags, out in (
        (["--tail", 2], "8\n9\n"),
        (["--stream", "stdout", "--offset", 14], "8\n9\n"),
        (["--stream", "stdout", "--limit", 4], "1\n2\n"),
        (["--stream", "stderr"], ""),
        (["-f"], everything),
    ):
        said = p2pctl("logs", job, *flags, via=running_node)
        assert (said.code, said.out) == (DONE, out)
    p2pctl("logs", job, "--offset", 5, via=running_node).refused(USAGE, "--offset: needs --stream")
    p2pctl("logs", job, "--attempt", 9, via=running_node).refused(REFUSED, "has no attempt 9")
    p2pctl("logs", "nope", via=running_node).refused(REFUSED, "there is no job 'nope'", "p2pctl jobs")


def test_a_job_that_has_not_started_is_followed_once_it_has(tmp_path: Path) -> None:
    with node_offering(tmp_path, {"cpus": 1, "memory_mb": 1000, "gpus": []}) as node:
        first = p2pctl("submit", "--", "sleep", "60", via=node).id
        second = p2pctl("submit", "--", "echo", "at last", via=node).id
        following = begin("logs", "-f", second, via=node)
        node.wait_for(first, "running")
        assert node.job(second)["state"] == "pending"
        assert p2pctl("cancel", first, via=node).code == DONE
        out, err = following.communicate(timeout=HUNG)
        assert (following.returncode, out, err) == (0, b"at last\n", b"")


def test_escape_sequences_in_logs_reach_a_pipe_but_not_a_terminal(running_node: NodeProcess) -> None:
    bad = "\x1b[31mred\x1b[0m\x1b]0;title\x07\x1b[2J\x9bc\rok\n"
    job = p2pctl("submit", *ONCE, "--name", "[red]name[/red]", "--", "printf", "%s", bad, via=running_node).id
    p2pctl("wait", job, via=running_node)
    raw = subprocess.run(command(["logs", job]), env=environment(running_node), capture_output=True, timeout=HUNG)
    assert raw.stdout == bad.encode(), "byte for byte"
    assert on_a_terminal(running_node, "logs", job) == "\x1b[31mred\x1b[0mc\rok\r\n"
    assert "\x1b]0;title" in on_a_terminal(running_node, "logs", job, "--raw")
    shown = on_a_terminal(running_node, "jobs", "--search", job)
    assert "[red]name[/red]" in shown
    assert "\\x1b]0;title" in shown, "as text"
    assert "\x1b[2J" not in shown
    assert "\x1b[32mcompleted\x1b[0m" in shown, "states have colours on a terminal"
    assert "\x1b" not in on_a_terminal(running_node, "jobs", "--search", job, NO_COLOR="1")
    assert "\x1b" not in p2pctl("jobs", "--search", job, via=running_node).out


def on_a_terminal(node: NodeProcess, *words: str, **more: str) -> str:
    """The output of a command on a terminal with 200 columns."""
    main, side = pty.openpty()
    env = environment(node, TERM="xterm", COLUMNS="200", **more)
    process = subprocess.Popen(command(words), env=env, stdout=side, stderr=subprocess.DEVNULL)
    os.close(side)
    told = b""
    while readable(main, 30):
        try:
            told += os.read(main, 65_536)
        except OSError:  # the other side is closed
            break
    os.close(main)
    assert process.wait(HUNG) == DONE
    return told.decode()


# -- inspecting and changing jobs --------------------------------------------------------------------------------------


def test_why_shows_the_processes_and_last_output_of_a_running_job(running_node: NodeProcess) -> None:
    job = p2pctl("submit", *ONCE, "--", "sh", "-c", "echo one; echo two; exec sleep 600", via=running_node).id
    wait_until(lambda: "two" in p2pctl("logs", job, via=running_node).out)
    running_node.wait_for(job, "running")
    first, *lines = p2pctl("why", job, via=running_node).out.splitlines()
    assert first.startswith(f"{job} is running: {running_node.node_id} runs attempt 1, started ")
    assert re.fullmatch(r"  now: it .*`sleep 600` \(pid \d+\).*", lines[0])
    assert lines[2].split() == ["PID", "CPU", "MEMORY", "DISK", "GPU", "PROCESS", "FOR", "NOW"]
    assert lines[-1] == "  last stdout: two"
    p2pctl("cancel", job, via=running_node)


def test_job_command_shows_the_history(running_node: NodeProcess) -> None:
    job = p2pctl("submit", *ONCE, "--name", "a story", "--", "sh", "-c", "echo no >&2; exit 3", via=running_node).id
    assert p2pctl("wait", job, via=running_node).out == f"{job} failed: exit code 3: no\n"
    lines = p2pctl("job", job, via=running_node).out.splitlines()
    assert lines[0] == f"{job} is failed"
    assert "  name:        a story" in lines
    story = lines[lines.index("") + 1 :]
    assert story[0].split() == ["WHEN", "STATE", "TRY", "NODE", "WHY"]
    assert [line.split()[3] for line in story[1:]] == ["pending", "claimed", "running", "failed"]
    assert p2pctl("why", job, via=running_node).out == f"{job} is failed: exit code 3: no\n"
    assert p2pctl("job", job, "--json", via=running_node).json["exit_code"] == 3
    said = p2pctl("retry", job, via=running_node)
    assert (said.code, said.out.startswith(f"{job} is ")) == (DONE, True)
    assert p2pctl("wait", job, via=running_node).code == 3


def test_pending_reason_is_shown_by_why_logs_and_jobs(idle_node: NodeProcess) -> None:
    job = p2pctl("submit", "--gpus", 64, "--", "true", via=idle_node).id
    said = p2pctl("why", job, via=idle_node)
    assert said.out == f"{job} is pending: no worker has asked for work yet\n"
    assert p2pctl("why", job, "--json", via=idle_node).json["state"] == "pending"
    said = p2pctl("logs", job, via=idle_node)
    assert (said.code, said.out) == (DONE, "")
    assert said.err == f"p2pctl: {job} has no output because it has not started: no worker has asked for work yet\n"
    assert "no worker has asked for work yet" in p2pctl("jobs", "--limit", 1, via=idle_node).out
    said = p2pctl("cancel", job, "0" * 21, via=idle_node)
    said.refused(REFUSED, f"there is no job '{'0' * 21}'", f"already done: {job}")
    p2pctl("cancel", job, via=idle_node).refused(REFUSED, "is cancelled; only unfinished jobs can be cancelled")
    p2pctl("jobs", "release", job, via=idle_node).refused(REFUSED, job)


def test_unique_id_prefix_is_accepted(idle_node: NodeProcess) -> None:
    ids = [p2pctl("submit", "--gpus", 64, "--name", "one", "--", "true", via=idle_node).id for _ in range(2)]
    same = os.path.commonprefix(ids)  # noqa: RUF071 - ids are no paths
    prefix, other = (id[:-1] for id in ids)
    submitted = p2pctl("submit", "--gpus", 64, "--array", "1-12", "--name", prefix, "--", "true", via=idle_node)
    array = submitted.out.split()[0]
    assert p2pctl("job", prefix, "--json", via=idle_node).json["id"] == ids[0], "and no job of that name"
    assert p2pctl("why", prefix, via=idle_node).out.startswith(f"{ids[0]} is pending")
    assert p2pctl("logs", prefix, via=idle_node).code == DONE
    assert p2pctl("wait", prefix, "--within", "0.1s", via=idle_node).out == f"{ids[0]} is still pending\n"
    assert p2pctl("job", f"{array[:-1]}.1", "--json", via=idle_node).json["id"] == f"{array}.1", "and not member 12"
    told = p2pctl("jobs", "--array", array[:-1], "--json", via=idle_node).json
    assert {job["array"]["id"] for job in told["jobs"]} == {array}
    then = p2pctl("submit", "--gpus", 64, "--depends-on", prefix, "--", "true", via=idle_node).id
    assert idle_node.job(then)["depends_on"] == [ids[0]]

    for order in ("job", "why", "logs", "cancel", "retry", "jobs release", "wait"):
        p2pctl(*order.split(), same, via=idle_node).refused(
            REFUSED, f"'{same}' is a prefix of", f"{ids[1]} (pending 'one')", "give a longer prefix"
        )
        p2pctl(*order.split(), f"{same}zzz", via=idle_node).refused(
            REFUSED, f"there is no job '{same}zzz'", "p2pctl jobs"
        )
        p2pctl(*order.split(), "", via=idle_node).refused(USAGE, "ID: '' is not a job id")
    p2pctl("cancel", ids[0], same, via=idle_node).refused(REFUSED, "is a prefix of")
    p2pctl("cancel", ids[0], "", via=idle_node).refused(USAGE)
    p2pctl("submit", "--depends-on", same, "--", "true", via=idle_node).refused(REFUSED, "--depends-on: ", ids[0])
    assert [idle_node.job(id)["state"] for id in ids] == ["pending"] * 2, (
        "no job is cancelled until all ids are resolved"
    )
    assert p2pctl("cancel", prefix, other, array[:-1], via=idle_node).code == DONE
    assert [idle_node.job(id)["state"] for id in (*ids, array, then)] == ["cancelled"] * 4
    assert p2pctl("retry", prefix, via=idle_node).code == DONE

    many = [p2pctl("submit", "--", "true", via=idle_node).id for _ in range(6)]
    said = p2pctl("job", many[0][:2], via=idle_node)
    said.refused(REFUSED, "is a prefix of more than 5 ids: ")
    assert sum(id in said.err for id in many) == 5


def test_full_id_needs_no_prefix_lookup() -> None:
    record = {"id": "0" * 21, "state": "completed", "kind": "command", "attempt": 1}
    with answering(http_answer(json.dumps(record).encode())) as (url, asked):
        assert p2pctl("job", "0" * 21, P2P_URL=url).code == DONE
    assert [request.split()[1] for request in asked] == [f"/jobs/{'0' * 21}".encode()]


def test_wait_times_out_with_within(idle_node: NodeProcess) -> None:
    job = p2pctl("submit", "--gpus", 64, "--", "true", via=idle_node).id
    said = p2pctl("wait", job, "--within", "0.5s", via=idle_node)
    assert (said.code, said.out) == (TOO_LATE, f"{job} is still pending\n")
    p2pctl("wait", job, "--within", "soon", via=idle_node).refused(USAGE, "--within: must be a time")


def test_jobs_are_listed_page_by_page_and_not_truncated_in_a_pipe(
    idle_node: NodeProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pages, "PAGE", 10)
    long = "x" * 300
    idle_node.request("POST", "/jobs", {"jobs": [{"command": ["echo", long], "group": "pages"}] * 23})
    lines = p2pctl("jobs", "--group", "pages", "--limit", 0, via=idle_node).out.splitlines()
    assert len(lines) == 24
    assert all(f"  echo {long}  " in line for line in lines[1:])
    lines = p2pctl("jobs", "--group", "pages", "--limit", 5, via=idle_node).out.splitlines()
    assert len(lines) == 7
    assert lines[-1] == "the list stops after 5; for more, use --limit N"
    told = p2pctl("jobs", "--group", "pages", "--limit", 21, "--json", via=idle_node).json
    assert (len(told["jobs"]), told["more"]) == (21, True)
    assert p2pctl("jobs", "--state", "failed", "--group", "pages", via=idle_node).out == "there are no such jobs\n"
    p2pctl("jobs", "--state", "done", via=idle_node).refused(REFUSED, "state: must be one of")
    words = " ".join(map(_quoted, command(["jobs", "--group", "pages", "--limit", "0"])))
    line = f"{words} | head -2; echo ${{PIPESTATUS[0]}}"
    done = subprocess.run(
        ["bash", "-c", line], env=environment(idle_node), capture_output=True, text=True, timeout=HUNG
    )
    assert (len(done.stdout.splitlines()), done.stdout.splitlines()[-1], done.stderr) == (3, "0", "")


# -- several nodes -----------------------------------------------------------------------------------------------------


@pytest.mark.campaign("variants")
def test_remote_job_is_followed_across_a_node_restart_and_a_leader_change(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, flags=["--no-populate"]) as cluster:
        cluster.start(voters=3)
        leader = cluster.leader()
        asked, runs = cluster.followers()
        counter = Counter(tmp_path)
        script = f"{counter.script}; echo end >&2; exit 6"
        process = begin("submit", "--wait", *ONCE, "--node", runs.node_id, "--", "sh", "-c", script, via=asked)
        assert process.stdout is not None
        lines = [process.stdout.readline() for _ in range(5)]
        runs.kill()
        leader.kill()
        counter.print_during_outage()
        runs.start(wait=False)
        lines += [process.stdout.readline() for _ in range(5)]
        leader.start(wait=False)
        counter.finish()
        rest, err = process.communicate(timeout=HUNG)
        assert b"".join([*lines, rest]) == Counter.LINES, "each line once, in order"
        assert process.returncode == 6
        assert "end" in err.decode().splitlines()


def test_retry_names_the_steps_that_it_revives(idle_node: NodeProcess) -> None:
    first = idle_node.submit(command=["true"])
    second = idle_node.submit(command=["true"], depends_on=[first])
    p2pctl("cancel", first, via=idle_node)
    said = p2pctl("retry", first, second, via=idle_node)
    assert said.out == f"{first} is pending\nrequeued 1 cancelled step too: {second}\n", said.err
    p2pctl("cancel", first, via=idle_node)
