"""A Hugging Face hub on loopback, for the real ``huggingface_hub``. It counts the bytes of files that it sends."""

from __future__ import annotations

import hashlib
import json
import re
from collections import Counter
from collections.abc import Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Lock, Thread
from typing import Any, Self
from urllib.parse import parse_qs, unquote, urlsplit

LFS_BYTES = 1_000  # files of this size are listed as stored in LFS
_API = re.compile(r"/api/(?:models/|(datasets/))([^/]+/[^/]+)(?:/(revision|tree|paths-info)/([^/]+)(?:/(.*))?)?")
_ALIAS = re.compile(r"(/api/models/|/)([^/]+)(?=/(?:revision|tree|resolve)/|$)")
_FILE = re.compile(r"/(datasets/)?([^/]+/[^/]+)/(resolve)/([^/]+)/(.+)")


class Hub(ThreadingHTTPServer):
    """A repository is named as in a URL: ``org/model`` or ``datasets/org/data``."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.sent, self.counting = Counter[str](), Lock()  # by repository
        self.commits: dict[str, dict[str, str]] = {}  # by repository and revision
        self.files: dict[str, Mapping[str, bytes]] = {}  # by commit
        self.gates: dict[str, str] = {}  # the token of each gated repository
        self.aliases: dict[str, str] = {}  # short names, which redirect to their repositories
        self.downloads = Counter[str]()  # by path
        self.broken: set[str] = set()  # paths whose download fails
        self.corrupt: set[str] = set()  # paths that are sent with wrong bytes
        self.held: dict[str, Event] = {}  # paths whose download waits for an event
        self._thread = Thread(target=self.serve_forever, args=(0.05,))

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        for release in self.held.values():
            release.set()
        self.shutdown()
        self._thread.join()
        self.server_close()

    @property
    def variables(self) -> dict[str, str]:
        return {"HF_ENDPOINT": self.url, "no_proxy": "127.0.0.1", "HF_HUB_DISABLE_TELEMETRY": "1"}

    def push(self, repository: str, files: Mapping[str, bytes], revision: str = "main", *, token: str = "") -> str:
        """Returns the commit. With a `token`, the repository is gated: anyone can list it, but not read its files."""
        commit = _digest(f"{repository} {len(self.files)}".encode())
        self.files[commit] = files
        self.commits.setdefault(repository, {}).update({revision: commit, commit: commit})
        if token:
            self.gates[repository] = token
        return commit


def _digest(content: bytes) -> str:
    return hashlib.sha1(content, usedforsecurity=False).hexdigest()


def _entry(path: str, content: bytes) -> dict[str, Any]:
    entry: dict[str, Any] = {"type": "file", "path": path, "size": len(content)}
    blob = content
    if len(content) >= LFS_BYTES:
        sha256 = hashlib.sha256(content).hexdigest()
        blob = f"oid sha256:{sha256}".encode()
        entry["lfs"] = {"oid": sha256, "size": len(content), "pointerSize": len(blob)}
    return entry | {"oid": _digest(b"blob %d\0" % len(blob) + blob)}


def _listing(files: Mapping[str, bytes]) -> dict[str, dict[str, Any]]:
    folders = {path.rsplit("/", up)[0] for path in files for up in range(1, path.count("/") + 1)}
    found = {path: {"type": "directory", "path": path, "oid": _digest(path.encode())} for path in folders}
    return found | {path: _entry(path, content) for path, content in files.items()}


class _Handler(BaseHTTPRequestHandler):
    server: Hub

    def log_message(self, *_: object) -> None:
        pass

    def do_GET(self) -> None:
        hub, url = self.server, urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        alias = _ALIAS.match(self.path)
        if alias and alias[2] in hub.aliases:
            return self._send(307, b"", {"Location": alias[1] + hub.aliases[alias[2]] + self.path[alias.end() :]})
        match = _API.fullmatch(url.path) or _FILE.fullmatch(url.path)
        if match is None or (repository := (match[1] or "") + match[2]) not in hub.commits:
            return self._error(404, "RepoNotFound")
        if (commit := hub.commits[repository].get(unquote(match[4] or "main"))) is None:
            return self._error(404, "RevisionNotFound")
        files, path = hub.files[commit], unquote(match[5] or "")
        listing = _listing(files)
        if match[3] == "resolve":
            return self._file(repository, commit, path)
        if match[3] == "paths-info":
            asked = json.loads(body) if body.startswith(b"{") else parse_qs(body.decode())
            return self._json([listing[file] for file in asked["paths"] if file in listing])
        if match[3] != "tree":
            return self._json({"id": match[2], "sha": commit, "siblings": [{"rfilename": file} for file in files]})
        if path and listing.get(path, {}).get("type") != "directory":
            return self._error(404, "EntryNotFound")
        start, is_recursive = f"{path}/".lstrip("/"), "recursive=true" in url.query.lower()
        below = (file for file in listing if file.startswith(start) and (is_recursive or "/" not in file[len(start) :]))
        return self._json([listing[file] for file in below])

    do_HEAD = do_POST = do_GET

    def _file(self, repository: str, commit: str, path: str) -> None:
        hub = self.server
        content = hub.files[commit].get(path)
        if repository in hub.gates and self.headers.get("Authorization") != f"Bearer {hub.gates[repository]}":
            return self._error(401, "GatedRepo")
        if content is None:
            return self._send(404, b"", {"X-Error-Code": "EntryNotFound", "X-Repo-Commit": commit})
        headers = {"X-Repo-Commit": commit, "ETag": f'"{_digest(content)}"'}
        if self.command == "HEAD":
            return self._send(200, content, headers)
        if path in hub.held:
            hub.held[path].wait()
        if path in hub.broken:
            return self._send(500, b"", {})
        with hub.counting:
            hub.sent[repository] += len(content)
            hub.downloads[path] += 1
        return self._send(200, bytes(len(content)) if path in hub.corrupt else content, headers)

    def _json(self, value: object) -> None:
        self._send(200, json.dumps(value).encode(), {"Content-Type": "application/json"})

    def _error(self, status: int, code: str) -> None:
        self._send(status, b"", {"X-Error-Code": code})

    def _send(self, status: int, body: bytes, headers: Mapping[str, str]) -> None:
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)
