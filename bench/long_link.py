"""Measures the transfer of one large file over a link of 1 Gbit/s with a round trip of 50 ms, in the lab and with TLS.

The reference is plain TCP over the same link in the same run, without disk or encryption. A client's time includes
starting ``p2pctl``, and hashing the file for an upload. CPU is that of the nodes, and memory their peak growth.

The receiver spends 50 % of its time on TLS and waiting, and 35 % on the disk. Reads of
4 MiB on the source saved no CPU time and took 73 MB of memory, so it reads 1 MiB.

Usage: python -m bench.long_link [--size MB]
"""

from __future__ import annotations

import argparse
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager

import psutil

from bench.harness import report
from tests.lab.lab import Lab
from tests.lab.machine import Machine
from tests.lab.sites import slow_link
from tests.lab.spec import Spec

BITS_PER_SECOND, ROUND_TRIP_SECONDS = 1e9, 0.05
HOSTS = (Spec(name="near", number=11, disk_gb=40), Spec(name="far", number=12, disk_gb=40))
PLAIN = """
import socket, sys
from concurrent.futures import ThreadPoolExecutor

def send(connection):
    with connection:
        block = bytes(1_000_000)
        for _ in range(int(connection.recv(20))):
            connection.sendall(block)

def receive(megabytes):
    with socket.create_connection((sys.argv[1], 7999)) as connection:
        connection.sendall(str(megabytes).encode())
        buffer = bytearray(1 << 20)
        while connection.recv_into(buffer):
            pass

with ThreadPoolExecutor(4) as pool:
    if len(sys.argv) == 1:
        server = socket.create_server(("", 7999))
        while True:
            pool.submit(send, server.accept()[0])
    count = int(sys.argv[3])
    list(pool.map(receive, [int(sys.argv[2]) // count] * count))
"""


def node_of(host: Machine) -> psutil.Process:
    """The node is the machine's process that has used most CPU time."""
    return max(host.processes(), key=lambda process: process.cpu_times().user)


def measure(work: Callable[[], object], size_mb: int, nodes: dict[str, psutil.Process]) -> dict[str, float]:
    def cpu(node: psutil.Process) -> float:
        return sum(node.cpu_times()[:2])

    def watch() -> None:
        while not is_over.wait(0.1):
            peak.update({name: max(peak[name], node.memory_info().rss) for name, node in nodes.items()})

    before = {name: (cpu(node), node.memory_info().rss) for name, node in nodes.items()}
    peak, is_over = {name: rss for name, (_, rss) in before.items()}, threading.Event()
    watcher, began = threading.Thread(target=watch), time.monotonic()
    watcher.start()
    try:
        work()
    finally:
        seconds = time.monotonic() - began
        is_over.set()
        watcher.join()
    found = {"seconds": seconds, "percent of the link": 100 * size_mb * 8e6 / BITS_PER_SECOND / seconds}
    for name, node in nodes.items():
        found[f"{name} CPU s/GB"] = (cpu(node) - before[name][0]) * 1000 / size_mb
        found[f"{name} MB"] = (peak[name] - before[name][1]) / 1e6
    return found


def cases(lab: Lab, size_mb: int) -> dict[str, dict[str, float]]:
    laptop, near, far = lab.laptop, lab["near"], lab["far"]
    source, results = {"source": node_of(near)}, {}

    def distant(machine: Machine) -> AbstractContextManager[None]:
        return slow_link(lab, machine, round_trip_seconds=ROUND_TRIP_SECONDS, bits_per_second=BITS_PER_SECOND)

    def hold() -> None:
        while not (answer := lab.request(far, "POST", f"/trees/{root}/hold")[1])["has"]:
            assert not answer["why"], answer

    for machine in (near, far):
        machine.write({"plain.py": PLAIN})
    near.run("python3 plain.py > /dev/null 2>&1 &")
    make = f"openssl enc -aes-128-ctr -pbkdf2 -pass pass:$RANDOM < <(head -c {size_mb}MB /dev/zero) > model"
    laptop.run(make)
    root = lab.json("files put model model --copies 1")["root"]
    laptop.run("rm model")
    with distant(far):
        for count in (1, 4):
            plain = f"python3 plain.py {near.address} {size_mb} {count}"
            results[f"plain TCP x {count}"] = measure(lambda: far.run(plain), size_mb, {})  # noqa: B023
        results["node to node"] = measure(hold, size_mb, source | {"receiver": node_of(far)})
    with distant(laptop):
        results["node to client"] = measure(lambda: laptop.run("p2pctl files get model"), size_mb, source)
        laptop.run(make)
        put = "p2pctl files put model other --copies 1"
        results["client to node"] = measure(lambda: laptop.run(put), size_mb, {"receiver": node_of(near)})
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", type=int, default=2_000, metavar="MB")
    size_mb = parser.parse_args().size
    with Lab(HOSTS, preinstalled=True) as lab:
        lab.install()
        lab.up()
        lab.use(lab["near"])
        results = cases(lab, size_mb)
    rows = [
        (case, ", ".join(f"{value:.1f} {name}" for name, value in result.items())) for case, result in results.items()
    ]
    report(f"{size_mb} MB over 1 Gbit/s and 50 ms", rows, results)


if __name__ == "__main__":
    main()
