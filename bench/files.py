"""Measures file transfer between nodes, and uploads from a user's directory.

*Replication*: five local nodes copy a tree from a sixth. The baseline transfers as many bytes with plain aiohttp, from
a static file server to one client that writes the files sequentially. Memory is the peak growth of a node's process.

*Submit*: ``p2pctl submit --working-dir`` of a directory of small files, the first time and again without changes. The
baseline is a local ``rsync -a``, if it is installed.

Usage: python -m bench.files [--size MIB] [--nodes N] [--files N]
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import aiohttp
import psutil
from aiohttp import web

from bench.harness import ROOT, report
from bench.voters import voters
from coordination.http.link import Link, address
from p2p.transfer.sending.scan import scan
from p2p.transfer.sending.upload import upload
from tests.support.nodes import ClusterProcesses, NodeProcess
from tests.support.ports import free_port

MIB = 1 << 20
PARTS = 8  # number of large files
PIECE = 1 << 20
FOLDERS = 50
LINE = b"a line of source text, as long as they often are\n"
EVERY = 0.05  # seconds between memory samples


def plain(words: list[str]) -> web.Application:
    """The plain server, for ``python -m aiohttp.web``: sends the files of a folder."""
    app = web.Application()
    app.router.add_static("/", words[0])
    return app


def timed(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


# -- to five nodes -----------------------------------------------------------------------------------------------------


def make_large(folder: Path, size: int) -> None:
    """Writes `PARTS` files of random bytes."""
    folder.mkdir()
    for n in range(PARTS):
        with (folder / f"{n}.bin").open("wb") as file:
            for _ in range(size // PARTS // PIECE):
                file.write(os.urandom(PIECE))


@contextlib.contextmanager
def plain_server(folder: Path) -> Iterator[str]:
    """Serves `folder`, and yields the URL."""
    port = free_port()
    words = ["-H", "127.0.0.1", "-P", str(port), "bench.files:plain", str(folder)]
    command, nowhere = [sys.executable, "-m", "aiohttp.web", *words], subprocess.DEVNULL
    with subprocess.Popen(command, stdout=nowhere, stderr=nowhere, cwd=ROOT) as server:
        try:
            while True:
                with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                    break
                time.sleep(0.05)
            yield f"http://127.0.0.1:{port}"
        finally:
            server.terminate()


async def fetch_plainly(url: str, folder: Path, target: Path, times: int) -> None:
    """Downloads every file `times` times over one connection, with an fsync as on a node."""
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=1)) as session:
        for turn in range(times):
            for file in folder.iterdir():
                async with session.get(f"{url}/{file.name}") as answer:
                    with (target / f"{turn}-{file.name}").open("wb") as into:
                        async for piece in answer.content.iter_any():
                            into.write(piece)
                        into.flush()
                        os.fsync(into.fileno())


class Memory:
    """Tracks the peak growth of each process's resident set."""

    def __init__(self, nodes: list[NodeProcess]) -> None:
        self._processes = [psutil.Process(node.process.pid) for node in nodes if node.process is not None]
        self._first = self._look()
        self._most = self._first
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._watch)

    def _look(self) -> list[int]:
        return [process.memory_info().rss for process in self._processes]

    def _watch(self) -> None:
        while not self._over.wait(EVERY):
            self._most = [max(pair) for pair in zip(self._most, self._look(), strict=True)]

    def __enter__(self) -> Memory:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def grown_mb(self) -> list[float]:
        return [(most - first) / MIB for most, first in zip(self._most, self._first, strict=True)]


def send(node: NodeProcess, folder: Path) -> str:
    """Uploads a directory to one node, and returns its root digest."""
    link = Link(address(node.node_id, node.address, token=None, tls=None))
    read = scan(folder)
    upload(link, read)
    link.close()
    return read.tree.root


def spread(node: NodeProcess, root: str, copies: int) -> None:
    """Waits until `copies` nodes have the tree."""
    while True:
        status, told = node.request("POST", f"/trees/{root}/keep?copies={copies}", timeout=60)
        if status != 200 or (told["done"] and len(told["nodes"]) < copies):
            raise SystemExit(f"replication failed: {told}")
        if told["done"]:
            return


def to_others(cluster: ClusterProcesses, scratch: Path, size: int) -> dict[str, float]:
    """The seconds taken by replication and by the baseline, and the memory growth in MB."""
    folder, others = scratch / "large", len(cluster.all) - 1
    make_large(folder, size)
    (scratch / "plain").mkdir()
    with plain_server(folder) as url:
        plainly = timed(lambda: asyncio.run(fetch_plainly(url, folder, scratch / "plain", others)))
    shutil.rmtree(scratch / "plain")
    source = cluster.all[-1]  # a non-voter, like most nodes
    root = send(source, folder)
    term = cluster.leader().status()["term"]
    with Memory(cluster.all) as memory:
        ours = timed(lambda: spread(source, root, others + 1))
    grown = memory.grown_mb()
    return {
        "plain_seconds": plainly,
        "nodes_seconds": ours,
        "source_grown_mb": grown[-1],
        "receiver_grown_mb": max(grown[:-1]),
        "leader_changes": cluster.leader().status()["term"] - term,
    }


# -- a submit ----------------------------------------------------------------------------------------------------------


def make_small(folder: Path, files: int) -> None:
    """Writes files like those of a source tree: a few kilobytes each, in `FOLDERS` directories."""
    for n in range(files):
        place = folder / f"package_{n % FOLDERS}"
        place.mkdir(parents=True, exist_ok=True)
        (place / f"module_{n}.py").write_bytes(b"# %d\n" % n + LINE * (n % 160))


def submits(node: NodeProcess, scratch: Path, files: int) -> dict[str, float]:
    """Seconds of the first submit of a folder, and the median of three more."""
    folder = scratch / "small"
    make_small(folder, files)
    words = [sys.executable, "-m", "p2p", "submit", "--working-dir", str(folder), "--gpus", "64", "--", "true"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("P2P_", "RINGRIFT_"))}

    def submit() -> None:
        subprocess.run(
            words,
            env={**environment, "P2P_URL": node.url},
            cwd=ROOT,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            check=True,
        )

    first = timed(submit)
    took = {"first_submit_seconds": first, "next_submit_seconds": sorted(timed(submit) for _ in range(3))[1]}
    if shutil.which("rsync"):
        copy = ["rsync", "-a", f"{folder}/", str(scratch / "copy")]
        took["first_rsync_seconds"] = timed(lambda: subprocess.run(copy, check=True))
        took["next_rsync_seconds"] = sorted(timed(lambda: subprocess.run(copy, check=True)) for _ in range(3))[1]
    return took


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("--size", type=int, default=1024, help="size of the replicated tree, in MiB")
    flags.add_argument("--nodes", type=int, default=6, help="number of nodes, including the source")
    flags.add_argument("--files", type=int, default=5_000, help="number of small files in the submitted directory")
    asked = flags.parse_args()
    with voters(asked.nodes, settings={"files": {"copies": 1}}, voting=min(asked.nodes, 3)) as cluster:
        scratch = cluster.folder / "scratch"
        scratch.mkdir()
        large = to_others(cluster, scratch, asked.size * MIB)
        small = submits(cluster.all[0], scratch, asked.files)
    sent = asked.size * (asked.nodes - 1)
    share = large["plain_seconds"] / large["nodes_seconds"]
    rows = [
        ("one plain aiohttp stream", f"{sent / large['plain_seconds']:,.0f} MiB/s"),
        (f"from one node to {asked.nodes - 1}", f"{sent / large['nodes_seconds']:,.0f} MiB/s ({share:.0%})"),
        (
            "memory growth",
            f"+{large['source_grown_mb']:.0f} MB on the source, +{large['receiver_grown_mb']:.0f} MB on a receiver",
        ),
        ("leader changes", f"{large['leader_changes']:.0f}"),
        (f"submit of {asked.files:,} files", f"{small['first_submit_seconds']:.2f} s"),
        ("the same again", f"{small['next_submit_seconds']:.2f} s"),
    ]
    if "next_rsync_seconds" in small:
        rows += [
            ("rsync -a of them, on this machine", f"{small['first_rsync_seconds']:.2f} s"),
            ("the same again", f"{small['next_rsync_seconds']:.2f} s"),
        ]
    figures = {name: round(value, 2) for name, value in (large | small).items()}
    report(
        f"Files: {asked.size} MiB to {asked.nodes - 1} nodes, and a folder of {asked.files:,} files",
        rows,
        {"bench": "files", "size_mib": asked.size, "nodes": asked.nodes, "share": round(share, 2), **figures},
    )


if __name__ == "__main__":
    main()
