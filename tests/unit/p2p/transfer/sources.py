"""Fake nodes for transfer tests: small HTTP servers on 127.0.0.1 that serve a `Store` and can inject faults."""

from __future__ import annotations

import json
import threading
import urllib.parse
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from coordination.http.link import Address, address
from p2p.filestore.storing.store import IncomingTree, Store
from p2p.transfer.content import CHUNK_BYTES, read_fully
from p2p.transfer.parts import Parts, ranges
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import Tree, decode
from tests.support.patience import HUNG

Send = Callable[["Source", int, bytes], bytes]


def folder_of(folder: Path, chunks: int = 6, small: int = 1) -> Path:
    """Create a folder with a file of `chunks` chunks and some small files."""
    folder.mkdir(parents=True)
    (folder / "large").write_bytes(b"".join(bytes([n + 1]) * CHUNK_BYTES for n in range(chunks)))
    (folder / "small").write_text("small")
    for n in range(1, small):
        (folder / f"small-{n}").write_text(f"small {n}")
    return folder


class Source(ThreadingHTTPServer):
    """A fake node. `send` may alter a part in either direction, or raise ConnectionError to disconnect."""

    daemon_threads = True

    def __init__(self, store: Store, tree: Tree, name: str) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.store, self.tree, self.name = store, tree, name
        self.send: Send = lambda source, number, data: data
        self.asked: list[str] = []
        self.sent: list[int] = []
        self.released = threading.Event()
        self.arrival: IncomingTree | None = None  # the upload in progress
        self.refuses = ""  # if set, the reason for rejecting uploads
        self.headers: dict[str, str] = {}  # of its responses, except those with parts

    @property
    def address(self) -> Address:
        return address(self.name, f"127.0.0.1:{self.server_port}", token=None, tls=None)

    def hang(self, *_: object) -> bytes:
        """A `send` that blocks until the test is over."""
        self.released.wait(10 * HUNG)
        raise ConnectionError

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore errors, because clients may disconnect at any time."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Source

    def log_message(self, *_: object) -> None:
        pass

    def do_GET(self) -> None:
        self.server.asked.append(self.path)
        path, _, query = self.path.partition("?")
        if path.endswith("/parts"):
            self._parts(urllib.parse.parse_qs(query)["parts"][0])
        else:
            self._answer(self.server.tree.raw)

    def _parts(self, wanted: str) -> None:
        parts = Parts(self.server.tree)
        numbers = parts.parse(wanted)
        self.send_response(200)
        self.send_header("Content-Length", str(sum(parts[number].length for number in numbers)))
        self.end_headers()
        for number in numbers:
            part = parts[number]
            with self.server.store.object_path(part.object).open("rb") as file:
                data = read_fully(file.fileno(), part.length, part.offset)
            try:
                self.wfile.write(self.server.send(self.server, number, data))
            except ConnectionError:
                self.close_connection = True
                return
            self.server.sent.append(number)

    def do_POST(self) -> None:
        self.server.asked.append(self.path)
        path, _, query = self.path.partition("?")
        length = int(self.headers["Content-Length"])
        if path == "/trees":
            self.server.arrival = self.server.store.receive(decode(self.rfile.read(length)))
            self._lacks()
        elif path.endswith("/parts"):
            self._take(urllib.parse.parse_qs(query)["parts"][0])
        else:
            self._answer(json.dumps({"sound": False}).encode())

    def _take(self, wanted: str) -> None:
        arrival = self.server.arrival
        assert arrival is not None
        for number in arrival.parts.parse(wanted):
            if self.server.refuses:
                self.close_connection = True
                self._answer(json.dumps({"detail": self.server.refuses}).encode(), 507)
                return
            data = self.rfile.read(arrival.parts[number].length)
            try:
                arrival.write(number, self.server.send(self.server, number, data))
            except ConnectionError:
                self.close_connection = True
                return
            self.server.sent.append(number)
        self._lacks()

    def _lacks(self) -> None:
        assert self.server.arrival is not None
        self._answer(json.dumps({"missing": ranges(self.server.arrival.missing())}).encode())

    def _answer(self, body: bytes, status: int = 200) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        for name, value in self.server.headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def sources(folder: Path, *names: str, chunks: int = 6, small: int = 1) -> Iterator[list[Source]]:
    """Yield nodes that all hold the same tree."""
    folder_of(folder / "folder", chunks, small)
    with sources_of(*stored(folder / "folder"), names) as made:
        yield made


@contextmanager
def serving(folder: Path, files: dict[str, bytes]) -> Iterator[Source]:
    """Yield a node that holds a tree of these files."""
    (folder / "folder").mkdir(parents=True)
    for name, content in files.items():
        (folder / "folder" / name).write_bytes(content)
    with sources_of(*stored(folder / "folder"), [folder.name]) as (source,):
        yield source


def stored(folder: Path) -> tuple[Store, Tree]:
    """A new store beside `folder`, and the folder's tree in it."""
    scanned = scan(folder)
    store = Store(folder.with_name("theirs"))
    store.add(scanned.tree, scanned.files, link=True)
    return store, scanned.tree


@contextmanager
def sources_of(store: Store, tree: Tree, names: Sequence[str]) -> Iterator[list[Source]]:
    made = [Source(store, tree, name) for name in names]
    threads = [threading.Thread(target=source.serve_forever, kwargs={"poll_interval": 0.05}) for source in made]
    for thread in threads:
        thread.start()
    try:
        yield made
    finally:
        for source, thread in zip(made, threads, strict=True):
            source.released.set()
            source.shutdown()
            with suppress(OSError):
                source.server_close()
            thread.join()
