"""How quickly does a new node get its copies of many small trees?

One node stores small named files. A second node then joins. The benchmark measures the time until it holds all of them,
and the CPU time per tree of both nodes together. Equal times per tree mean linear growth.

Usage: python -m bench.repair [--trees N,N,...]
"""

from __future__ import annotations

import argparse
import shutil
import time
from contextlib import closing
from pathlib import Path

from bench.harness import new_folder, report
from bench.outputs import cpu_seconds
from coordination.http.link import Link, address
from p2p.transfer.sending.scan import scan
from p2p.transfer.sending.upload import upload
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until

PATIENCE_SECONDS = 300.0


def fill(node: NodeProcess, folder: Path, trees: int) -> None:
    folder.mkdir()
    stored = []
    with closing(Link(address(node.node_id, node.address, token=None, tls=None))) as link:
        for number in range(trees):
            (folder / "result").write_text(f"result {number}")
            upload(link, scanned := scan(folder))
            stored.append(scanned.tree)
        link.post(f"/trees/{stored[-1].root}/keep")  # returns when the leader knows of it
    for tree in stored:
        status, body = node.request("POST", "/files", {"name": tree.root, "root": tree.root, "size": 0, "files": 1})
        if status != 200:
            raise SystemExit(f"a tree could not be named: {body}")


def measure(trees: int) -> dict[str, float]:
    folder = new_folder()
    cluster = ClusterProcesses(folder, 1, flags=["--no-populate"])
    try:
        (holder,) = cluster.start().all
        fill(holder, folder / "upload", trees)
        newcomer = cluster.make("new", "--no-voter", "--peers", holder.address)
        newcomer.start()
        started, cpu = time.monotonic(), cpu_seconds(holder) + cpu_seconds(newcomer)
        stored = newcomer.data / "files/trees"
        wait_until(lambda: len(list(stored.iterdir())) >= trees, seconds=PATIENCE_SECONDS, every=0.2)
        seconds, cpu = time.monotonic() - started, cpu_seconds(holder) + cpu_seconds(newcomer) - cpu
    finally:
        cluster.destroy()
        shutil.rmtree(folder, ignore_errors=True)
    return {"seconds": round(seconds, 1), "cpu_ms_per_tree": round(cpu / trees * 1000, 2)}


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("--trees", default="1000,10000", help="numbers of trees, separated by commas")
    costs = {int(size): measure(int(size)) for size in flags.parse_args().trees.split(",")}
    rows = [(f"{n:,} trees", "{seconds} s, {cpu_ms_per_tree} ms of CPU each".format(**one)) for n, one in costs.items()]
    report("Copies for a new node", rows, {"bench": "repair", "costs": costs})


if __name__ == "__main__":
    main()
