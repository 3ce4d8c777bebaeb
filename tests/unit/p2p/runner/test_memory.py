"""Memory limits enforced by polling: which memory counts, and how a violation is reported."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from p2p.runner import memory
from p2p.runner.linux import processes
from p2p.runner.memory import used_mb

MB = 1 << 20
HOG = "import sys, time; x = bytearray(int(sys.argv[1]) << 20); print('full', flush=True); time.sleep(1000)"
# Allocates the number of megabytes in argv, one at a time, as fast as possible.
GROW = (
    "import sys\nx = [bytes(1 << 20) and bytearray(b'x' * (1 << 20)) for _ in range(int(sys.argv[1]))]\nprint('done')"
)
WATCHED = {"memory_group": False}


def hog(mb: int) -> tuple[str, ...]:
    return (sys.executable, "-c", HOG, str(mb))


async def test_job_over_its_limit_is_killed_with_a_reason(running):
    report = await running.run("job", *hog(200), memory_limit_mb=100, **WATCHED)
    assert (report.reason, report.signal, report.exit_code) == ("memory_limit", 9, None)
    assert re.fullmatch(r"killed: used more than its memory limit of 100 MB \(it had \d{3} MB\)", report.error)
    assert 100 < report.usage["over_memory_mb"] < 260


async def test_a_job_within_its_limit_is_left_alone(running):
    report = await running.run("job", sys.executable, "-c", GROW, "60", memory_limit_mb=200, **WATCHED)
    assert (report.reason, report.exit_code, report.error) == ("exit", 0, None)
    assert "over_memory_mb" not in report.usage


async def test_without_a_limit_nothing_is_watched(running):
    assert (await running.run("job", sys.executable, "-c", GROW, "300", **WATCHED)).exit_code == 0


async def test_warn_only_limit_is_reported_without_killing(running):
    go = running.root / "go"
    script = f"import os, time; x = bytearray(200 << 20)\nwhile not os.path.exists({str(go)!r}): time.sleep(0.05)"
    await running.start("job", sys.executable, "-c", script, memory_limit_mb=100, memory_kill=False)
    while not any(sample.over_memory_mb >= 200 for sample in await running.client.sample()):
        await asyncio.sleep(0.05)  # poll interval
    go.touch()
    report = await running.exited("job")
    assert (report.reason, report.exit_code, report.error) == ("exit", 0, None)
    assert 200 <= report.usage["over_memory_mb"] < 260
    assert "more than its memory limit of 100 MB" in (running.directory / "runner.log").read_text()


@pytest.mark.parametrize("escape", ["", "setsid ", "env -i ", "setsid setsid --fork "])
async def test_memory_is_summed_over_all_processes_of_a_job(running, new_signal, escape):
    """Three processes of 60 MB exceed a limit of 150 MB only together."""
    here = new_signal()
    child = f'{sys.executable} -c \'import time; x = bytearray(60 << 20); open("{here.path}", "w").write("x\\n"); '
    script = f"for n in 1 2 3; do {escape}{child}time.sleep(1000)' & done; wait; sleep 1000"
    await running.start("job", script, memory_limit_mb=150, **WATCHED)
    report = await running.exited("job")
    assert report.reason == "memory_limit"
    assert 150 < report.usage["over_memory_mb"] < 300


async def test_an_adopted_orphan_counts(running, new_signal):
    """The orphan's parent has exited, and it has its own session."""
    inner = running.root / "inner.py"
    inner.write_text(HOG)
    script = f"(setsid {sys.executable} {inner} 200 &) ; sleep 1000"
    report = await running.run("job", script, memory_limit_mb=150, **WATCHED)
    assert report.reason == "memory_limit"


async def test_memory_shared_by_forked_workers_counts_once(running):
    """Data loader workers share their parent's pages and allocate little themselves."""
    script = (
        "import os, time\nx = bytearray(100 << 20)\nchildren = [os.fork() for _ in range(4) if os.getpid() == LEADER]\n"
    ).replace("LEADER", "L")
    script = "import os\nL = os.getpid()\n" + script + "time.sleep(2)\n"
    report = await running.run("job", sys.executable, "-c", script, memory_limit_mb=180, **WATCHED)
    assert (report.reason, report.exit_code) == ("exit", 0), report.error


async def test_a_mapped_file_does_not_count(running):
    """The kernel can reclaim file-backed pages."""
    script = (
        "import mmap, time\n"
        "with open('data', 'wb') as f:\n for _ in range(300): f.write(b'x' * (1 << 20))\n"
        "f = open('data', 'rb')\n"
        "m = mmap.mmap(f.fileno(), 0, prot=mmap.PROT_READ)\n"
        "print(sum(m[n] for n in range(0, len(m), 4096)), flush=True)\n"
        "time.sleep(2)\n"
    )
    report = await running.run("job", sys.executable, "-c", script, memory_limit_mb=100, **WATCHED)
    assert (report.reason, report.exit_code) == ("exit", 0), report.error
    (Path(running.root) / "jobs/job/1/data").unlink()


async def test_shared_memory_counts(running):
    script = "import mmap, time; m = mmap.mmap(-1, 200 << 20); m.write(b'x' * (200 << 20)); time.sleep(1000)"
    report = await running.run("job", sys.executable, "-c", script, memory_limit_mb=100, **WATCHED)
    assert report.reason == "memory_limit"


async def test_job_over_its_limit_is_killed_without_a_grace_period(running):
    script = (
        "import signal, time; signal.signal(15, lambda *_: print('bye')); x = bytearray(200 << 20); time.sleep(1000)"
    )
    report = await running.run("job", sys.executable, "-c", script, memory_limit_mb=100, grace_seconds=1000, **WATCHED)
    assert (report.reason, report.signal) == ("memory_limit", 9)


async def test_stopping_job_over_its_limit_is_killed_and_keeps_the_first_reason(running, new_signal):
    ready = new_signal()
    script = (
        "import signal, time\n"
        "def more(*_):\n global x\n x = bytearray(200 << 20)\n"
        f"signal.signal(15, more)\nopen('{ready.path}', 'w').write('x\\n')\n"
        "while True: time.sleep(0.01)\n"
    )
    await running.start("job", sys.executable, "-c", script, memory_limit_mb=100, **WATCHED)
    await ready.line()
    await running.client.stop("job", 1, reason="cancelled", grace_seconds=1000)
    report = await running.exited("job")
    assert (report.reason, report.signal) == ("cancelled", 9)


async def test_many_jobs_are_held_to_their_own_limits(running):
    for index in range(8):
        await running.start(f"job{index}", *hog(80 if index % 2 else 20), memory_limit_mb=60, **WATCHED)
    for index in (1, 3, 5, 7):
        assert (await running.exited(f"job{index}")).reason == "memory_limit"
    await asyncio.sleep(1)
    assert [r.job for r in running.history if r.state == "exited" and int(r.job[3:]) % 2 == 0] == []


async def test_fast_growing_job_is_killed_before_it_far_exceeds_its_limit(running):
    """The faster a job grows, the sooner it is checked again."""
    report = await running.run("job", sys.executable, "-c", GROW, "8000", memory_limit_mb=300, **WATCHED)
    assert report.reason == "memory_limit"
    assert report.usage["over_memory_mb"] < 3_000


def test_unreadable_memory_details_fall_back_to_rss(monkeypatch):
    stat = processes.read_stat(os.getpid())
    assert used_mb([stat], 1.0) < stat.rss_mb + 1
    monkeypatch.setattr(memory, "_sum_mb", lambda path, names: None)
    monkeypatch.setattr(memory, "_sum_of_mappings_mb", lambda pid: None)
    assert used_mb([stat], 1.0) == stat.rss_mb
    assert used_mb([stat], stat.rss_mb + 1) == stat.rss_mb


# Lines of /proc that each kernel lacks. None stands for a missing file.
OLD_KERNELS = {
    "4.18": {"status": (), "smaps_rollup": (b"Pss_",), "smaps": ()},
    "4.9": {"status": (), "smaps_rollup": None, "smaps": ()},
    "4.4-or-gvisor": {"status": (b"Rss",), "smaps_rollup": None, "smaps": ()},
}
MIXED = """
import mmap, os, sys
private = bytearray(b"x") * (40 << 20)
shared = mmap.mmap(-1, 20 << 20)
shared.write(b"x" * (20 << 20))
with open(sys.argv[1], "r+b") as file:
    mapped = mmap.mmap(file.fileno(), 0)
mapped.find(b"x")
if os.fork():
    print("ready", flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("missing", OLD_KERNELS.values(), ids=OLD_KERNELS)
def test_memory_is_measured_on_kernels_without_summary_lines(tmp_path, monkeypatch, missing):
    """Two processes share 60 MB, and one of them maps a file of 100 MB that does not count."""
    with (tmp_path / "data").open("wb") as file:
        file.truncate(100 * MB)
    command = [sys.executable, "-c", MIXED, tmp_path / "data"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
        job.stdout.readline()
        stats = [processes.read_stat(pid) for pid in (job.pid, *processes.children(job.pid))]
        for stat in stats:
            (tmp_path / str(stat.pid)).mkdir()
            for name, prefixes in missing.items():
                if prefixes is not None:
                    lines = Path(f"/proc/{stat.pid}/{name}").read_bytes().splitlines(keepends=True)
                    kept = b"".join(line for line in lines if not line.startswith(prefixes))
                    (tmp_path / str(stat.pid) / name).write_bytes(kept)
    monkeypatch.setattr(memory, "PROC", tmp_path)
    assert 60 <= used_mb(stats, 1.0) < 95


def test_exited_process_counts_as_zero():
    stat = processes.read_stat(os.getpid())._replace(pid=2**22 - 1, rss_mb=1e6)
    assert used_mb([stat], 1.0) == 0.0
