"""Authorization: by socket owner without a token, otherwise by token, and never for cross-site requests. Clients of
other users are forked children that change their uid, so those tests need root."""

from __future__ import annotations

import asyncio
import http.client
import inspect
import json
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
from aiohttp import web

from coordination.http.socket_owner import socket_owner
from p2p.access.cluster_token import ClusterToken
from p2p.api.server.errors import problem_of
from p2p.api.server.policy import MEMBER
from p2p.api.server.security import Gate
from tests.support.accounts import NOBODY, SOMEBODY, as_user, needs_root
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.ports import free_port

TOKEN = "correct-horse-battery-staple-of-tests"
JSON = {"Content-Type": "application/json"}


def ask(port: int, method: str, path: str, headers: dict[str, str], host: str = "127.0.0.1") -> list[Any]:
    """[status, body as text, WWW-Authenticate]."""
    connection = http.client.HTTPConnection(host, port, timeout=HUNG)
    try:
        connection.request(method, path, body=b'{"command": ["true"]}' if method == "POST" else None, headers=headers)
        response = connection.getresponse()
        return [response.status, response.read().decode(), response.getheader("WWW-Authenticate")]
    finally:
        connection.close()


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node with a token from the environment."""
    node = NodeProcess(tmp_path_factory.mktemp("guarded"), ["--no-populate"])
    node.environment = {"RINGRIFT_CLUSTER_AUTH_TOKEN": TOKEN}
    node.token = TOKEN
    with node:
        yield node


# -- without a token -------------------------------------------------------------------------------------------------


@needs_root
def test_without_a_token_another_account_neither_reads_nor_writes(idle_node: NodeProcess) -> None:
    job = idle_node.submit(command=["true"])
    for path in ("/status", "/whoami", "/jobs", f"/jobs/{job}", f"/jobs/{job}/logs", f"/jobs/{job}/spec", "/events"):
        assert as_user(NOBODY, lambda path=path: ask(idle_node.port, "GET", path, {}))[0] == 401, path
    assert as_user(NOBODY, lambda: ask(idle_node.port, "GET", "/health", {}))[0] == 200
    for path in ("/jobs", "/work_queue/clear", "/worker/claim", "/admin/shutdown"):
        status, body, asked = as_user(NOBODY, lambda path=path: ask(idle_node.port, "POST", path, JSON))
        assert (status, asked) == (401, "Bearer"), path
        assert f"uid {os.getuid()}" in json.loads(body)["detail"]
    assert ask(idle_node.port, "POST", "/jobs", JSON)[0] == 201
    assert idle_node.request("GET", "/health")[0] == 200


@needs_root
async def test_node_of_another_user_accepts_writes_from_that_user_and_root(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    gate = Gate(ClusterToken(None), None, set())

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        try:
            await gate.check(request, MEMBER)  # type: ignore[arg-type]
        except Exception as error:
            return problem_of(error).response()
        return web.Response(text="done")

    runner = web.ServerRunner(web.Server(handle))
    await runner.setup()
    port = free_port()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    monkeypatch.setattr(os, "getuid", lambda: SOMEBODY)
    try:
        for uid, expected in ((SOMEBODY, 200), (0, 200), (NOBODY, 401)):
            status = await asyncio.to_thread(as_user, uid, lambda: ask(port, "POST", "/jobs", JSON)[0])
            assert status == expected, uid
    finally:
        await runner.cleanup()


@needs_root
@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_socket_owner_is_detected_and_is_none_for_an_orphaned_socket(host: str) -> None:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family) as listener:
        try:
            listener.bind((host, 0))
        except OSError:
            pytest.skip(f"no {host} here")
        listener.listen()
        name = listener.getsockname()
        ours: list[socket.socket] = []

        def connect() -> int:
            ours.append(socket.create_connection(name[:2]))
            return os.getuid()

        with socket.create_connection(name[:2]):
            peer, there = listener.accept()
            assert socket_owner(there, peer.getsockname()) == 0
            peer.close()
        assert as_user(NOBODY, connect) == NOBODY  # the process has exited, and the kernel lists the socket as root's
        peer, there = listener.accept()
        assert socket_owner(there, peer.getsockname()) is None
        peer.close()


@needs_root
def test_socket_closed_right_after_sending_is_not_attributed_to_root(idle_node: NodeProcess) -> None:
    def send_and_vanish() -> int:
        connection = socket.create_connection(("127.0.0.1", idle_node.port), timeout=HUNG)
        # Large enough to be still in flight when the node looks up the sender. The kernel delivers it anyway.
        body = b'{"command": ["true"], "unique_key": "orphan"}' + b" " * (1 << 20)
        head = "POST /jobs HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n"
        connection.sendall(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        port = int(connection.getsockname()[1])
        connection.close()
        return port

    def handled() -> bool:
        mine = [c for c in psutil.net_connections("tcp") if c.laddr and c.laddr.port == idle_node.port and c.raddr]
        return all(c.raddr.port != port for c in mine)

    assert idle_node.process is not None
    known = {job["id"] for job in idle_node.request("GET", "/jobs")[1]["jobs"]}
    idle_node.process.send_signal(signal.SIGSTOP)  # so that the node looks up the sender after it has exited
    try:
        port = as_user(NOBODY, send_and_vanish)
    finally:
        idle_node.process.send_signal(signal.SIGCONT)
    wait_until(handled)
    after = idle_node.submit(command=["true"])
    assert {job["id"] for job in idle_node.request("GET", "/jobs")[1]["jobs"]} == known | {after}


def test_without_a_token_a_node_refuses_to_listen_beyond_loopback(tmp_path: Path) -> None:
    node = NodeProcess(tmp_path, ["--host", "0.0.0.0"])
    node.start(wait=False)
    assert node.process is not None and node.process.wait(HUNG) == 2
    words = "without a token a node listens on loopback only, and '0.0.0.0' is not; give --auth-token-file"
    assert words in node.log_text and "Traceback" not in node.log_text


def test_data_and_logs_in_existing_folders_become_private_and_jobs_keep_the_umask(tmp_path: Path) -> None:
    node = NodeProcess(tmp_path, ["--no-populate"])
    for folder in (node.data, node.logs):
        folder.mkdir(parents=True)
        folder.chmod(0o755)
    (node.logs / "work_queue.log.1").touch()
    with node:
        node.wait_for(job := node.submit(command=["sh", "-c", "umask"]), "completed")
        assert node.request("GET", f"/jobs/{job}/logs")[1] == subprocess.getoutput("umask") + "\n"
    files = [node.data, tmp_path / "p2p.log", *node.logs.iterdir()]
    assert [path for path in files if path.stat().st_mode & 0o077] == []


# -- with a token ----------------------------------------------------------------------------------------------------

BEARER = {"Authorization": f"Bearer {TOKEN}"}


STATUS_PAGES = ("/status", "/ready", "/metrics", "/nodes", "/work_queue_status", "/work_queue/reasons", "/populator")


def test_with_a_token_the_nodes_account_reads_only_status_pages_without_it(guarded: NodeProcess) -> None:
    job = guarded.submit(command=["true"])
    for path in STATUS_PAGES:
        assert ask(guarded.port, "GET", path, {})[0] == 200, path
    for path in ("/jobs", f"/jobs/{job}", f"/jobs/{job}/logs", "/events", "/schedules", "/results"):
        assert ask(guarded.port, "GET", path, {})[0] == 401, path


@needs_root
def test_with_a_token_another_account_reads_nothing_without_it(guarded: NodeProcess) -> None:
    for path in (*STATUS_PAGES, "/jobs"):
        assert as_user(NOBODY, lambda path=path: ask(guarded.port, "GET", path, {}))[0] == 401, path


WRONG = {
    "empty": "",
    "scheme-only": "Bearer",
    "wrong": "Bearer wrong-horse-battery-staple",
    "shorter": f"Bearer {TOKEN[:-1]}",
    "longer": f"Bearer {TOKEN}x",
    "upper-case": f"Bearer {TOKEN.upper()}",
    "basic": f"Basic {TOKEN}",
    "bare": TOKEN,
    "latin-1": "Bearer clé",
}


def test_with_a_token_a_write_without_it_is_rejected(guarded: NodeProcess) -> None:
    for path in ("/jobs", "/worker/claim", "/work_queue/clear", "/admin/shutdown", "/nowhere"):
        assert ask(guarded.port, "POST", path, JSON)[::2] == [401, "Bearer"], path
    for name, given in WRONG.items():
        status, body, asked = ask(guarded.port, "POST", "/jobs", {**JSON, "Authorization": given})
        assert (status, asked) == (401, "Bearer"), name
        assert json.loads(body)["field"] == "Authorization"
        assert TOKEN not in body


@pytest.mark.parametrize("given", [f"Bearer {TOKEN}", f"bearer {TOKEN}", f"Bearer  {TOKEN} "])
def test_write_with_the_token_is_accepted(guarded: NodeProcess, given: str) -> None:
    assert ask(guarded.port, "POST", "/jobs", {**JSON, "Authorization": given})[0] == 201


@needs_root
def test_with_a_token_the_user_does_not_matter(guarded: NodeProcess) -> None:
    assert as_user(NOBODY, lambda: ask(guarded.port, "POST", "/jobs", {**JSON, **BEARER}))[0] == 201
    assert ask(guarded.port, "POST", "/jobs", JSON)[0] == 401


def test_the_token_is_compared_in_constant_time() -> None:
    assert "compare_digest" in inspect.getsource(ClusterToken.accepts)


def outward_address() -> str | None:
    """An IPv4 address of this machine that is not loopback."""
    for addresses in psutil.net_if_addrs().values():
        for address in addresses:
            if address.family == socket.AF_INET and not address.address.startswith("127."):
                return address.address
    return None


def test_reads_from_beyond_loopback_need_the_token(guarded: NodeProcess) -> None:
    host = outward_address()
    if host is None:
        pytest.skip("this machine has no address but loopback's")
    assert ask(guarded.port, "GET", "/health", {}, host)[0] == 200
    for path in ("/status", "/jobs", "/metrics", "/events", "/"):
        status, body, asked = ask(guarded.port, "GET", path, {}, host)
        assert (status, asked) == (401, "Bearer"), path
        assert json.loads(body)["title"] == "Unauthorized"
    assert ask(guarded.port, "GET", "/status", BEARER, host)[0] == 200
    assert ask(guarded.port, "POST", "/jobs", {**JSON, **BEARER}, host)[0] == 201


def test_token_is_never_disclosed(guarded: NodeProcess) -> None:
    """Checks logs, responses, errors, the process list, and the environments of a job and the runner."""
    script = 'env; tr "\\0" "\\n" < /proc/self/environ; tr "\\0" "\\n" < /proc/$PPID/environ; echo done'
    job = guarded.submit(command=["sh", "-c", script], env={"MINE": "1"})
    record = guarded.wait_for(job, "completed", "failed")
    assert record["state"] == "completed", record["error"]
    status, seen = guarded.request("GET", f"/jobs/{job}/logs")
    assert status == 200
    assert "MINE=1" in seen and "P2P_RUNNER_DIR=" in seen and seen.endswith("done\n")  # both were read
    assert "RINGRIFT_CLUSTER_AUTH_TOKEN" not in seen
    pages = [
        "/",
        "/status",
        "/metrics",
        "/nodes",
        "/daemons",
        "/work_queue_status",
        f"/jobs/{job}",
        "/nowhere",
        "/ready",
    ]
    told = [json.dumps(guarded.request("GET", path, headers=BEARER)[1]) for path in pages]
    told += [json.dumps(guarded.request("POST", path, {"bad": 1})[1]) for path in ("/jobs", "/alerts", "/nowhere")]
    told.append(json.dumps(guarded.request("POST", "/jobs", raw=b"{", headers=BEARER)[1]))
    assert guarded.process is not None
    node = psutil.Process(guarded.process.pid)
    told += [" ".join(process.cmdline()) for process in (node, *node.children(recursive=True))]
    assert TOKEN not in "\n".join([seen, *told])
    written = [path for path in guarded.folder.rglob("*") if path.is_file()]
    assert {"p2p.log", "coordination.log", "raft.db"} <= {path.name for path in written}
    assert [path for path in written if TOKEN.encode() in path.read_bytes()] == []


# -- cross-site requests -----------------------------------------------------------------------------------------------

FOREIGN = {
    "host-rebound": ("Host", {"Host": "rebind.example:{port}"}),
    "host-like-ours": ("Host", {"Host": "localhost.evil.example"}),
    "host-with-an-address-in-it": ("Host", {"Host": "127.0.0.1.evil.example"}),
    "host-behind-an-at": ("Host", {"Host": "127.0.0.1@evil.example"}),
    "host-empty": ("Host", {"Host": ""}),
    "origin-foreign": ("Origin", {"Origin": "http://evil.example"}),
    "origin-null": ("Origin", {"Origin": "null"}),
    "origin-empty": ("Origin", {"Origin": ""}),
    "origin-other-port": ("Origin", {"Origin": "http://127.0.0.1:1"}),
    "origin-other-name": ("Origin", {"Origin": "http://localhost:{port}"}),
    "site-cross": ("Sec-Fetch-Site", {"Sec-Fetch-Site": "cross-site"}),
    "site-same": ("Sec-Fetch-Site", {"Sec-Fetch-Site": "same-site"}),
    "site-unknown": ("Sec-Fetch-Site", {"Sec-Fetch-Site": "any"}),
}


@pytest.mark.parametrize("token", [False, True], ids=["open", "token"])
def test_cross_site_request_can_neither_read_nor_write(
    idle_node: NodeProcess, guarded: NodeProcess, token: bool
) -> None:
    node = guarded if token else idle_node
    for name, (field, headers) in FOREIGN.items():
        foreign = {name: value.format(port=node.port) for name, value in headers.items()} | (BEARER if token else {})
        for method, path in (("GET", "/events"), ("POST", "/jobs")):
            status, body, _ = ask(node.port, method, path, JSON | foreign)
            assert (status, json.loads(body)["field"]) == (403, field), (name, method)


OWN = {
    "no-page": {},
    "own-page": {"Origin": "http://127.0.0.1:{port}", "Sec-Fetch-Site": "same-origin"},
    "typed-by-hand": {"Sec-Fetch-Site": "none"},
    "by-name": {"Host": "localhost:{port}", "Origin": "http://localhost:{port}"},
    "by-host-name": {"Host": socket.gethostname()},
    "by-address-6": {"Host": "[::1]:{port}"},
}


def test_same_origin_request_can_read_and_write(idle_node: NodeProcess) -> None:
    for name, headers in OWN.items():
        own = {name: value.format(port=idle_node.port) for name, value in headers.items()}
        assert ask(idle_node.port, "GET", "/status", own)[0] == 200, name
        assert ask(idle_node.port, "POST", "/jobs", JSON | own)[0] == 201, name


@pytest.mark.parametrize("kind", ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data; boundary=b"])
@pytest.mark.parametrize("token", [False, True], ids=["open", "token"])
def test_form_content_types_are_rejected(idle_node: NodeProcess, guarded: NodeProcess, token: bool, kind: str) -> None:
    node, known = (guarded, BEARER) if token else (idle_node, {})
    for path in ("/jobs", "/work_queue/clear", "/admin/shutdown"):
        status, body, _ = ask(node.port, "POST", path, {**known, "Content-Type": kind})
        assert (status, json.loads(body)["field"]) == (415, "Content-Type"), path
    assert ask(node.port, "GET", "/ready", {})[0] == 200


def test_deletion_needs_a_content_type_even_where_a_file_can_be_posted(idle_node: NodeProcess) -> None:
    status, body, _ = ask(idle_node.port, "DELETE", "/definition", {})
    assert (status, json.loads(body)["field"]) == (415, "Content-Type")
