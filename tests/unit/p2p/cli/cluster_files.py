"""A stand-in for a node that serves trees and job records, for tests of `fetch` that need exact control over both."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, unquote

from coordination.http.link import Address, address
from p2p.transfer.content import CHUNK_BYTES, digest_of
from p2p.transfer.parts import Parts
from p2p.transfer.tree import Entry, Tree, tree_of

FOLDER = None
Files = Mapping[str, bytes | str | None]  # content of a file, target of a link, or FOLDER


class FakeNode(ThreadingHTTPServer):
    """`before` is called with the path of each request."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.trees: dict[str, Tree] = {}
        self.chunks: dict[bytes, bytes] = {}
        self.records: dict[str, dict[str, Any]] = {}
        self.names: dict[str, list[dict[str, Any]]] = {}  # the versions, newest first
        self.before: Callable[[str], None] = lambda path: None
        self.sent = 0  # bytes of files
        self.url = f"http://127.0.0.1:{self.server_port}"

    @property
    def address(self) -> Address:
        return address("fake", f"127.0.0.1:{self.server_port}", token=None, tls=None)

    def add(self, files: Files) -> dict[str, Any]:
        """Stores a tree with private permissions. Files named ``*.sh`` are executable."""
        tree = tree_of(self._entry(path.encode(), content) for path, content in files.items())
        self.trees[tree.root] = tree
        return {"root": tree.root, "size": tree.size, "files": tree.files}

    def _entry(self, path: bytes, content: bytes | str | None) -> Entry:
        if content is None:
            return Entry(path, 0o040700, 0, b"")
        if isinstance(content, str):
            return Entry(path, 0o120777, 0, content.encode())
        chunks = [content[at : at + CHUNK_BYTES] for at in range(0, len(content), CHUNK_BYTES)]
        self.chunks |= {digest_of(chunk): chunk for chunk in chunks}
        mode = 0o100700 if path.endswith(b".sh") else 0o100600
        return Entry(path, mode, len(content), b"".join(map(digest_of, chunks)))

    def body(self, path: str, query: dict[str, str]) -> bytes:
        """Return the response body. Raise KeyError for an unknown path."""
        match path.split("/")[1:]:
            case ["trees", root]:
                return self.trees[root].raw
            case ["trees", root, "parts"]:
                parts = Parts(self.trees[root])
                data = b"".join(self.chunks[parts[number].digest] for number in parts.parse(query["parts"]))
                self.sent += len(data)
                return data
            case ["jobs"]:
                runs = [record for id, record in self.records.items() if id.startswith(query["array"] + ".")]
                return json.dumps({"jobs": runs, "cursor": None}).encode()
            case ["files", text]:
                name, _, number = unquote(text).partition("@")
                versions = [found for found in self.names[name] if number in ("", "latest", str(found["version"]))]
                return json.dumps({"versions": versions[:1] if number else versions}).encode()
            case ["jobs", id]:
                return json.dumps(self.records[id]).encode()
        raise KeyError(path)


class _Handler(BaseHTTPRequestHandler):
    server: FakeNode

    def log_message(self, *_: object) -> None:
        pass

    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        self.server.before(path)
        try:
            status, body = 200, self.server.body(path, dict(parse_qsl(query)))
        except KeyError:
            status, body = 404, b'{"detail": "not found"}'
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def fake_node() -> Iterator[FakeNode]:
    with FakeNode() as node:
        thread = threading.Thread(target=node.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield node
        finally:
            node.shutdown()
            thread.join()
