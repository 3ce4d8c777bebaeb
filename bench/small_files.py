"""What does a folder of many small files cost, from the laptop to a job?

In the lab, ``p2pctl files put`` stores the folder on two of three hosts. A job on the third host then has it as an
input, and is timed from the start of ``p2pctl submit`` to its first instruction. The reference in the same round is
``rsync -a`` to one host, which does not flush its disk. Every round has new contents.

Usage: python -m bench.small_files [--files N] [--size BYTES] [--rounds N]
"""

from __future__ import annotations

import argparse
import statistics
from contextlib import suppress
from typing import NamedTuple

import psutil

from bench.harness import report
from tests.lab.lab import Lab
from tests.lab.spec import Spec

HOSTS = [Spec(name=f"box-{n}", number=10 + n) for n in (1, 2, 3)]
MAKE = """\
import os, sys
top, files, size = sys.argv[1], *map(int, sys.argv[2:])
for n in range(files):
    if n % 500 == 0:
        os.makedirs(folder := f"{top}/class-{n // 500}")
    with open(f"{folder}/{n}.jpg", "wb") as file:
        file.write(os.urandom(size))
"""


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float  # of the processes on all machines


def hosts_cpu_seconds(lab: Lab) -> float:
    total = 0.0
    for process in (found for host in lab.hosts.values() for found in host.processes()):
        with suppress(psutil.Error):
            total += sum(process.cpu_times()[:4])  # with the children that have exited
    return total


def cost_of(lab: Lab, command: str) -> Cost:
    """Until the time that the command prints last. All disks are flushed first."""
    for machine in (lab.laptop, *lab.hosts.values()):
        machine.run("sync -f .")
    before = hosts_cpu_seconds(lab)
    words = lab.laptop.run(f'TIMEFORMAT="%U %S"; echo "$EPOCHREALTIME"; {{ time {{ {command}; }} }} 2>&1').split()
    ended, user, system = map(float, words[-3:])
    return Cost(ended - float(words[0]), user + system + hosts_cpu_seconds(lab) - before)


def one_round(lab: Lab, name: str, files: int, size: int) -> dict[str, Cost]:
    lab.laptop.run(f"python make.py {name} {files} {size}")
    costs = {"rsync": cost_of(lab, f"rsync -a {name} box-3:; date +%s.%N")}
    costs["files put"] = cost_of(lab, f"p2pctl files put {name} {name}; date +%s.%N")
    (other,) = lab.hosts.keys() - lab.json(f"files show {name}")["versions"][0]["nodes"]
    submit = f"p2pctl submit --wait --no-cwd --node {other} --input {name} -- date +%s.%N 2> /dev/null"
    return costs | {"first job": cost_of(lab, submit)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=50_000, help="number of files")
    parser.add_argument("--size", type=int, default=8_000, help="size of each file, in bytes")
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds, of which the median is reported")
    options = parser.parse_args()
    with Lab(HOSTS, preinstalled=True) as lab:
        lab.install()
        lab.up()
        lab.laptop.write({"make.py": MAKE})
        rounds = [one_round(lab, f"data-{n}", options.files, options.size) for n in range(options.rounds)]
    costs = {
        case: Cost(*map(statistics.median, zip(*(measured[case] for measured in rounds), strict=True)))
        for case in rounds[0]
    }
    rows = [
        (case, f"{seconds:.1f} s, {seconds / costs['rsync'].seconds:.2f} of rsync; {cpu_seconds:.1f} s of CPU")
        for case, (seconds, cpu_seconds) in costs.items()
    ]
    report(f"{options.files:,} files of {options.size:,} bytes", rows, {"rounds": rounds})


if __name__ == "__main__":
    main()
