"""The standard streams of ``p2pctl run``, compared with those of a shell."""

from __future__ import annotations

import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import inside
from tests.support.cli import begin
from tests.support.nodes import NodeProcess
from tests.support.patience import HUNG

CAP = 1 << 20
RUN = ("run", "--working-dir", "none", "--no-cwd", "--cpus", "0")
# Prints about argv[2] bytes of everything that a line-based or text-based copy would damage.
GENERATED = r"""
import random, sys
rng, left = random.Random(int(sys.argv[1])), int(sys.argv[2])
while left > 0:
    piece = rng.choice([
        rng.randbytes(rng.randrange(200_000)), bytes(rng.randrange(20_000)), b"x" * rng.randrange(300_000),
        b"\r", b"\r\n", b"\x1b]0;title\x07", b"\xff\xc3", b"1,2\n" * 999,
        b"[p2p: 12 bytes were dropped here, the log is capped]\n",
    ])
    left -= sys.stdout.buffer.write(piece)
sys.stdout.buffer.write(b"no final newline")
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with NodeProcess(tmp_path_factory.mktemp("output"), ["--no-populate"], {"work": {"log_cap_mb": 1}}) as started:
        yield started


@pytest.fixture(autouse=True)
def own_folders(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.chdir(tmp_path)


def generator(seed: int, size: int) -> list[str]:
    return [sys.executable, "-c", GENERATED, str(seed), str(size)]


def until(gate: Path) -> str:
    return f"until test -e {shlex.quote(str(gate))}; do sleep 0.02; done"


def start(node: NodeProcess, *words: object, **options: object) -> subprocess.Popen[bytes]:
    return begin(*words, via=node, cwd=Path.cwd(), stdin=subprocess.DEVNULL, **options)


def finish(process: subprocess.Popen[bytes]) -> tuple[int, bytes, str]:
    out, err = process.communicate(timeout=HUNG)
    return process.returncode, out, err.decode()


def test_output_beyond_the_cap_on_logs_equals_a_shells_even_if_it_is_read_afterwards(node: NodeProcess) -> None:
    program = generator(1, 12 * CAP)
    expected = subprocess.run(program, capture_output=True, check=True).stdout
    job = inside.p2pctl(*RUN, "-d", "--", *program, via=node, cwd=Path.cwd()).id
    node.wait_for(job, "completed")
    code, out, err = finish(start(node, "run", "--attach", job))
    assert (code, len(out), out == expected) == (0, len(expected), True), err

    code, out, err = finish(start(node, "logs", job))
    assert (code, out == expected) == (0, True), err


def test_gap_is_an_error_and_leaves_no_notice_in_the_output(node: NodeProcess) -> None:
    program = generator(2, 3 * CAP)
    expected = subprocess.run(program, capture_output=True, check=True).stdout
    node.wait_for(job := node.submit(command=program, requires={"cpus": 0}), "completed")  # it has no `long_logs`
    code, out, err = finish(start(node, "run", "--attach", job))
    assert code == 1 and out and expected.endswith(out), err
    assert f"standard output is incomplete: {len(expected) - len(out):,} bytes" in err.splitlines()[-1]


def test_repeated_rows_are_reported_with_the_command_for_one_attempt(node: NodeProcess) -> None:
    script = "echo row 0; test $P2P_ATTEMPT = 1 && kill -9 $$; echo row 1"
    said = inside.p2pctl(*RUN, "--retry-backoff", 0, "--", "sh", "-c", script, via=node, cwd=Path.cwd())
    assert (said.code, said.out) == (0, "row 0\nrow 0\nrow 1\n"), said.err
    warning, _, suggested = said.err.splitlines()[-1].rpartition(": p2pctl ")
    assert "attempts 1 and 2, so lines may be repeated" in warning
    assert inside.p2pctl(*suggested.split(), via=node).out == "row 0\nrow 1\n"

    later = inside.p2pctl("run", "--attach", suggested.split()[1], via=node, cwd=Path.cwd())
    assert (later.code, later.out) == (0, "row 0\nrow 1\n")
    assert "starts with attempt 2" in later.err.splitlines()[-1]


def test_closed_pipe_is_not_an_error_and_the_job_finishes(node: NodeProcess, tmp_path: Path) -> None:
    process = start(node, *RUN, "--", "sh", "-c", f"echo first; {until(tmp_path / 'gate')}; seq 100000; echo end >&2")
    assert process.stdout.readline() == b"first\n"
    process.stdout.close()
    (tmp_path / "gate").touch()
    code, _, err = finish(process)
    assert code == 0 and err.count("closed by its reader") == 1 and "\nend\n" in err and "incomplete" not in err, err


def test_program_writes_to_dev_stdout_in_a_pipe(node: NodeProcess, tmp_path: Path) -> None:
    script = f"echo training; {until(tmp_path / 'gate')}; echo ok > /dev/stdout"
    process = start(node, *RUN, "--max-attempts", 1, "--", "sh", "-c", script)
    assert process.stdout.readline() == b"training\n"
    (tmp_path / "gate").touch()
    code, out, err = finish(process)
    assert (code, out) == (0, b"ok\n"), err


def test_program_whose_output_is_redirected_to_a_file_can_sync_it(node: NodeProcess, tmp_path: Path) -> None:
    program = "import os; os.write(1, b'row\\n'); os.fsync(1)"
    with (tmp_path / "out").open("w") as out:
        code, _, err = finish(start(node, *RUN, "--max-attempts", 1, "--", sys.executable, "-c", program, stdout=out))
    assert (code, (tmp_path / "out").read_text()) == (0, "row\n"), err


def test_program_that_syncs_its_output_in_a_pipe_gets_log_files(node: NodeProcess) -> None:
    program = "import os; print('header', flush=True); os.fsync(1); print('row')"
    code, out, err = finish(start(node, *RUN, "--", sys.executable, "-c", program))
    assert (code, out) == (0, b"header\nrow\n"), err
    assert "it was run again with log files" in err


def test_program_that_wants_typed_input_gets_a_pointer_to_a_shell(node: NodeProcess) -> None:
    said = inside.p2pctl(*RUN, "--", "sh", "-c", f"{sys.executable} -c 'input()' 2>&1 | tail -1 >&2; exit 1", via=node)
    assert said.code == 1 and "p2pctl jobs shell " in said.err.splitlines()[-1], said.err
