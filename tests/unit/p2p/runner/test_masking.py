"""Secrets are masked in text, in JSON, and in a job's logs before they reach the disk."""

import itertools
import json
import os
import random
import re
import signal
import subprocess
import threading
from pathlib import Path

import psutil
import pytest

from p2p.runner import masker, masking
from p2p.runner.linux import processes
from p2p.runner.masking import Mask, MaskedStream
from tests.support.nodes import wait_until
from tests.support.patience import HUNG

VALUE = "hf_Zq81kT0ps3cr3t"
ODD = 'it\'s "a" $ecret\\\u00e9 +/'
KEY = "-----BEGIN KEY-----\nTUlJRXZRSUJBREFO\nQmdrcWhraUc5dzBC\n-----END KEY-----"


def plainly_masked(data: bytes, values: list[bytes]) -> bytes:
    covered = {
        at + n for value in values for at in range(len(data)) if data.startswith(value, at) for n in range(len(value))
    }
    return re.sub(rb"\*+", b"*", bytes(ord("*") if at in covered else byte for at, byte in enumerate(data)))


def test_result_does_not_depend_on_how_the_stream_is_split():
    draw = random.Random(40)
    for _ in range(400):
        values = ["".join(draw.choices("ab", k=draw.randint(4, 7))) for _ in range(draw.randint(1, 3))]
        data, mask = "".join(draw.choices("aabb\n", k=60)).encode(), Mask(values)
        stream, cuts = MaskedStream(mask), [0, *sorted(draw.sample(range(60), 20)), 60]
        out = b"".join(stream.feed(data[a:b]) for a, b in itertools.pairwise(cuts)) + stream.end()
        assert out == mask.text(data.decode()).encode()
        assert re.sub(rb"\*+", b"*", out) == plainly_masked(data, [value.encode() for value in values])


def test_unfinished_line_is_not_held_back():
    stream = MaskedStream(Mask([VALUE, KEY]))
    assert stream.feed(b"\r 45%|###  | 9/20") == b"\r 45%|###  | 9/20"
    assert stream.feed(b" hf_Z") == b" "
    assert stream.feed(b"oo") == b"hf_Zoo"


@pytest.mark.parametrize("value", [VALUE, ODD, KEY, KEY.replace("\n", "\r\n"), "john\npw12"])
def test_values_are_masked_as_bash_prints_them(value):
    script = 'env; export -p; set; set -x; : "$S"; X=$S'
    env = {"S": value, "PATH": os.defpath, "LC_ALL": "C.UTF-8"}
    output = subprocess.run(["bash", "-c", f"exec 2>&1; {script}"], env=env, capture_output=True, check=True).stdout
    masked = Mask([value]).text(output.decode())
    assert not [word for word in re.findall(r"\w{4,}", value) if re.search(rf"\b{word}\b", masked)]


def test_password_of_a_url_and_a_truncated_value_are_masked():
    mask = Mask(["postgres://ann:p%40ssw0rd!@db/x", VALUE, "abc"])
    assert mask.text("wrong password p@ssw0rd! for abc") == "wrong password *** for abc"
    assert mask.text(f"curl -H {VALUE[:9]}", cut=True) == "curl -H ***"


def test_json_stays_valid():
    document = {"n": 12345678, ODD: [f"a {KEY} b", "12345678"]}
    masked = Mask([ODD, KEY, "12345678"]).json(json.dumps(document).encode())
    assert json.loads(masked) == {"n": 12345678, "***": ["a *** b", "***"]}


def test_young_job_is_masked_without_a_process(tmp_path, monkeypatch):
    started, log = [], tmp_path / "log"
    monkeypatch.setattr(masker, "FIRST_SECONDS", 3600.0)
    monkeypatch.setattr(masker.Masker, "_run_process", started.append)
    (pipe,) = (its_masker := masker.Masker([VALUE])).start([str(log)])
    os.write(pipe, f"a {VALUE}\n".encode())
    wait_until(lambda: log.read_bytes() == b"a ***\n")
    its_masker.finish().result(HUNG)
    os.close(pipe)
    assert not started


@pytest.mark.parametrize("closes_its_pipe", [True, False])
def test_very_short_job_needs_no_thread_and_finishing_it_does_not_wait_for_the_disk(
    tmp_path, monkeypatch, closes_its_pipe
):
    write, disk_answers = masking._write, threading.Event()
    monkeypatch.setattr(masking, "_write", lambda *arguments: disk_answers.wait(HUNG) and write(*arguments))
    monkeypatch.setattr(masker._threads, "hand_over_soon", lambda _: None)
    monkeypatch.delattr(masker.Masker, "_start_thread")
    (pipe,) = (its_masker := masker.Masker([VALUE])).start([str(log := tmp_path / "log")])
    with os.fdopen(pipe, "wb", 0) as output:
        output.write(f"a {VALUE} {VALUE[:9]}".encode())
        if closes_its_pipe:
            output.close()
            its_masker.hand_over()
        copied = its_masker.finish()
        assert not copied.done()
        disk_answers.set()
        copied.result(HUNG)
    assert log.read_bytes() == b"a *** ***"
    assert str(log) not in [file.path for file in psutil.Process().open_files()]


def test_output_waits_in_its_pipe_while_no_thread_can_be_started(tmp_path, monkeypatch):
    start_thread, failures = masker.Masker._start_thread, [RuntimeError("can't start new thread"), OSError()]

    def fail_at_first(self, pipes):
        if failures:
            raise failures.pop()
        start_thread(self, pipes)

    monkeypatch.setattr(masker.Masker, "_start_thread", fail_at_first)
    (pipe,) = (its_masker := masker.Masker([VALUE])).start([str(log := tmp_path / "log")])
    os.write(pipe, f"a {VALUE}\n".encode())
    wait_until(lambda: log.read_bytes() == b"a ***\n")
    its_masker.finish().result(HUNG)
    os.close(pipe)


def test_value_that_is_half_written_when_the_process_is_due_is_masked(tmp_path, monkeypatch):
    source, end = os.pipe()
    os.write(end, f"a {VALUE[:9]}".encode())
    pieces = [f"{VALUE[9:]}\n".encode()]

    def write(target, data, *_):
        os.write(target, data)
        monkeypatch.setattr(masking, "monotonic", lambda: 2.0)
        os.write(end, pieces.pop() if pieces else b"for the process")

    monkeypatch.setattr(masking, "monotonic", lambda: 0.0)
    monkeypatch.setattr(masking, "_write", write)
    with os.fdopen(source, "rb", 0) as rest, os.fdopen(end, "wb"), (tmp_path / "log").open("wb") as log:
        pipes = [(source, log.fileno())]
        assert masking.pump(Mask([VALUE]), pipes, until=1.0) == pipes
        assert rest.read(100) == b"for the process"
    assert (tmp_path / "log").read_bytes() == b"a ***\n"


async def start(node, script, **more):
    await node.connect()
    spec = node.spec("j", script, secrets=[VALUE], **more)
    spec = spec._replace(env={**spec.env, "S": VALUE})
    await node.client.start([spec])
    return spec


def files_with_value(folder: Path) -> list[Path]:
    return [path for path in folder.rglob("*") if path.is_file() and VALUE.encode() in path.read_bytes()]


def masking_process(runner: int) -> int:
    def found():
        children = (stat.pid for stat in processes.scan() if stat.parent == runner)
        return next((pid for pid in children if masking.__file__ in processes.command_of(pid, 1000)), None)

    wait_until(found)
    return found()


def working_masking_process(node, spec) -> int:
    """Lets the job pass its first ``read`` once only that process can copy its next line."""
    pid = masking_process(node.client.runner_pid)
    Path(spec.directory, "e").write_text("\n")
    wait_until(lambda: node.stream(spec).endswith(b"\n"))
    return pid


async def test_value_reaches_the_job_but_no_file_or_report(node):
    spec = await start(node, 'printf %.5s $S; echo ${S#?????}; set -x; echo "${#S} $S" >/dev/stdout; exit 3')
    report = await node.exited("j")
    assert node.stream(spec) == b"***\n17 ***\n"
    assert report.exit_code == 3
    assert "+ echo 17 ***" in report.error
    assert await node.client.secrets(spec.key) == [VALUE]
    assert not files_with_value(node.root)


async def test_command_of_a_killed_background_process_is_masked(node):
    await start(node, "mkfifo f; sh -c 'echo >f; sleep 600; :' $S & read x <f", bare=True, cwd=str(node.root))
    report = await node.exited("j")
    assert "***" in report.error
    assert not files_with_value(node.root)


async def test_job_that_kills_its_process_group_loses_no_output(node):
    spec = await start(node, "seq 100000; echo $S; kill -9 0")
    assert (await node.exited("j")).signal == signal.SIGKILL
    assert node.stream(spec).endswith(b"\n100000\n***\n")


async def test_runner_takes_over_when_the_masking_process_dies(node):
    spec = await start(node, "mkfifo e f; printf a; read x <e; echo '' $S; read x <f; echo b $S")
    await node.reported("j", "running")
    wait_until(lambda: node.stream(spec) == b"a")
    os.kill(working_masking_process(node, spec), signal.SIGKILL)
    Path(spec.directory, "f").write_text("\n")
    assert (await node.exited("j")).exit_code == 0
    assert node.stream(spec) == b"a ***\nb ***\n"


async def test_masking_continues_when_the_runner_dies(node):
    spec = await start(node, "mkfifo e f; printf a; read x <e; echo '' $S; read x <f; echo b $S")
    await node.reported("j", "running")
    wait_until(lambda: node.stream(spec) == b"a")
    process = working_masking_process(node, spec)
    await node.kill_runner()
    Path(spec.directory, "f").write_text("\n")
    await node.gone(process)
    assert node.stream(spec) == b"a ***\nb ***\n"


async def test_missing_program_fails_like_any_other(node):
    await start(node, "/no/such/program")
    assert (await node.exited("j")).exit_code == 127


async def test_piped_logs_are_not_truncated_and_outlive_the_runner(node):
    await node.connect()
    script = "mkfifo e f; printf a; read x <e; echo; read x <f; echo b >/dev/stdout"
    spec = node.spec("j", script, piped_logs=True)
    await node.client.start([spec])
    await node.reported("j", "running")
    wait_until(lambda: node.stream(spec) == b"a")
    process = working_masking_process(node, spec)
    await node.kill_runner()
    Path(spec.directory, "f").write_text("\n")
    await node.gone(process)
    assert node.stream(spec) == b"a\nb\n"
