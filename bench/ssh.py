"""Compares ssh into a job with plain sshd on the same host, in the lab. Needs root.

The job runs on ``box-1``, and the laptop reaches it in three ways: *direct* through the job's own node, *relayed*
through the node on ``box-2``, and *tunnel*, for which the job runs on a host that accepts no connections to its node.
Each way is compared with sshd on the job's host, in alternation, with OpenSSH's default settings and a cluster with
TLS. Everything is measured on the lab's bridge, and again with a slower link between the laptop and the hosts.

*Echo* is the time from a key on the laptop's terminal to its echo from the remote terminal. *Copy* is the rate of a
whole command, including its start. The same command with an empty file gives the time to *connect*.

sshd is faster, because a job's bytes pass through three or four Python processes and are encrypted by both ssh and TLS.

Usage: python -m bench.ssh [--size MB] [--rounds N] [--ways WAY…] [--links LINK…]
"""

from __future__ import annotations

import argparse
import os
import pty
import select
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import NamedTuple

from bench.harness import report
from tests.lab.lab import Lab
from tests.lab.machine import Machine
from tests.lab.sites import slow_link
from tests.lab.spec import HOSTS, Spec
from tests.support.patience import HUNG

KEYS, KEY_PAUSE_SECONDS = 100, 0.005
LINKS = {"bridge": None, "20ms-1Gbit": (0.020, 1e9), "20ms-100Mbit": (0.020, 1e8)}  # round trip, bits per second
LONGEST_COPY_SECONDS = 4.0  # at the link's rate
WAYS = {"direct": ("box-1", "box-1"), "relayed": ("box-2", "box-1"), "tunnel": ("box-2", "hidden")}  # node, job's host
COPIES = {
    "rsync up": "rsync --whole-file --ignore-times {file} {host}:/dev/shm/copy",
    "rsync down": "rsync --whole-file --ignore-times {host}:{file} /dev/shm/copy",
    "scp up": "scp {file} {host}:/dev/shm/copy",
    "scp down": "scp {host}:{file} /dev/shm/copy",
}
DATA, EMPTY = "/dev/shm/data", "/dev/shm/empty"  # in memory, so that no disk limits the rate
ECHO = "'echo ready; exec cat'"


class Way(NamedTuple):
    host: Machine
    job: str


def measure(lab: Lab, way: Way, size_mb: int, rounds: int) -> dict[str, dict[str, float]]:
    """The medians by subject and program."""
    for machine in (lab.laptop, way.host):
        machine.run(f"head -c {size_mb}000000 /dev/urandom > {DATA}; touch {EMPTY}")
    hosts = {"sshd": way.host.name, "job": f"{way.job}.p2p"}
    found: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    terminals = {name: f"ssh -tt {host} {ECHO}" for name, host in hosts.items()}
    found["echo ms"] = echo_ms(lab.laptop, terminals | {"exec": f"p2pctl jobs exec -t {way.job} -- sh -c {ECHO}"})
    for _ in range(rounds):
        for name, host in hosts.items():
            found["connect s"][name].append(seconds_of(lab.laptop, COPIES["rsync up"].format(file=EMPTY, host=host)))
        for subject, command in COPIES.items():
            for name, host in hosts.items():
                seconds = seconds_of(lab.laptop, command.format(file=DATA, host=host))
                found[f"{subject} MB/s"][name].append(size_mb / seconds)
                target = way.host if subject.endswith("up") else lab.laptop
                assert target.path("/dev/shm/copy").stat().st_size == size_mb * 1_000_000
                target.path("/dev/shm/copy").unlink()
    way.host.path(DATA).unlink()
    return {subject: {name: statistics.median(figures[name]) for name in figures} for subject, figures in found.items()}


def seconds_of(machine: Machine, command: str) -> float:
    """Without the start of the login shell."""
    times = machine.run(f'echo "$EPOCHREALTIME"; {command}; echo "$EPOCHREALTIME"').split()
    return float(times[-1]) - float(times[0])


def echo_ms(laptop: Machine, commands: dict[str, str]) -> dict[str, list[float]]:
    """Types one key at a time into each command in turn."""
    found: dict[str, list[float]] = defaultdict(list)
    with ExitStack() as stack:
        terminals = {name: stack.enter_context(on_terminal(laptop, command)) for name, command in commands.items()}
        for _ in range(KEYS):
            for name, terminal in terminals.items():
                time.sleep(KEY_PAUSE_SECONDS)
                began = time.perf_counter()
                os.write(terminal, b"x")
                read_until(terminal, b"x")
                found[name].append(1_000 * (time.perf_counter() - began))
    return found


@contextmanager
def on_terminal(machine: Machine, command: str) -> Iterator[int]:
    ours, theirs = pty.openpty()
    login = ["setsid", "--ctty", *machine.login("-c", f"exec {command}")]
    process = subprocess.Popen(login, stdin=theirs, stdout=theirs, stderr=theirs)
    os.close(theirs)
    try:
        read_until(ours, b"ready")
        yield ours
        os.write(ours, b"\n\x04")
        process.wait(HUNG)
    finally:
        os.close(ours)


def read_until(terminal: int, wanted: bytes) -> None:
    seen = b""
    while wanted not in seen:
        assert select.select([terminal], [], [], HUNG)[0], seen
        seen += os.read(terminal, 4_096)


def prepare(lab: Lab) -> dict[str, Way]:
    """Starts a job on each host that has one, and configures ssh."""
    lab.add_host(Spec(name="hidden", number=21), advertise="none")
    lab.install()
    lab.up()
    lab.laptop.run("p2pctl jobs ssh-config >> .ssh/config")
    hosts = {host for _, host in WAYS.values()}
    lab.laptop.write({"work/note": ""})
    submit = "cd work; p2pctl submit --working-dir . --node {} -- sleep 100000"
    jobs = {host: lab.laptop.run(submit.format(host)).strip() for host in hosts}
    for job in jobs.values():
        lab.wait_for(job, "running")
    return {name: Way(lab[host], jobs[host]) for name, (_, host) in WAYS.items()}


def describe(subject: str, values: dict[str, float]) -> str:
    """Each value, with how many times slower it is than sshd's."""
    plain = values["sshd"]
    slower = {name: plain / value if subject.endswith("/s") else value / plain for name, value in values.items()}
    return "  ".join(
        f"{name} {value:7.2f}" + (f" ({slower[name]:.1f}x)" if name != "sshd" else "") for name, value in values.items()
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", type=int, default=500, metavar="MB", help="less on links that are too slow for it")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--ways", nargs="+", choices=WAYS, default=list(WAYS))
    parser.add_argument("--links", nargs="+", choices=LINKS, default=list(LINKS))
    options = parser.parse_args()
    results = {}
    with Lab(HOSTS[:2]) as lab:
        ways = prepare(lab)
        for link in options.links:
            size = options.size
            shaped: AbstractContextManager[None] = nullcontext()
            if (shape := LINKS[link]) is not None:
                size = min(size, int(shape[1] / 8e6 * LONGEST_COPY_SECONDS))
                shaped = slow_link(lab, lab.laptop, round_trip_seconds=shape[0], bits_per_second=shape[1])
            with shaped:
                for way in options.ways:
                    lab.use(lab[WAYS[way][0]])
                    results[f"{link}, {way}, {size} MB"] = measure(lab, ways[way], size, options.rounds)
    rows = [
        (f"{case}: {subject}", describe(subject, found[subject]))
        for case, found in results.items()
        for subject in found
    ]
    report("ssh into a job, beside sshd", rows, results)


if __name__ == "__main__":
    main()
