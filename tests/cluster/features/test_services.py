"""Services on a real node: unchanged programs reach them by name, and they come back after an exit."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from coordination.errors import Refused
from p2p import Client
from p2p.features.services.commands import filled
from tests.support.cli import REFUSED, USAGE, begin, p2pctl
from tests.support.inside import p2pctl as inside
from tests.support.nodes import ROOT, NodeProcess, node_offering, wait_until
from tests.support.patience import HUNG, patient
from tests.support.platforms.programs import needs
from tests.support.sources.documents import Page, run

SERVER = """
import http.server, os, pathlib, sys

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        attempt = os.environ["P2P_ATTEMPT"]
        if self.path == "/exit":
            pathlib.Path("state").write_text("kept")
            os._exit(0)
        self.send_response(200 if pathlib.Path(sys.argv[1], attempt).exists() else 503)
        self.end_headers()
        self.wfile.write(f"{attempt} {os.path.exists('state')}".encode())

http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler).serve_forever()
"""
SIGNALLED_THREAD = """
import pathlib, signal, sys, threading, time
from p2p.features.services.commands import _run_command

def signal_myself():
    main = pathlib.Path(f"/proc/self/task/{threading.main_thread().native_id}/stat")
    frame = lambda: sys._current_frames()[threading.main_thread().ident]
    while frame().f_code.co_name not in ("_wait", "_try_wait") or main.read_text().rpartition(")")[2].split()[0] != "S":
        time.sleep(0.01)
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

threading.Thread(target=signal_myself, daemon=True).start()
sys.exit(_run_command(["sleep", "60"], "url"))
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with node_offering(tmp_path_factory.mktemp("services"), {"cpus": 8, "memory_mb": 8_000, "gpus": []}) as started:
        yield started


@contextmanager
def forwarding(node: NodeProcess, *words: str) -> Iterator[subprocess.Popen[bytes]]:
    """``port-forward`` waits for its service without a limit, so a timer kills it to end the test's reads."""
    with begin("jobs", "port-forward", *words, via=node, start_new_session=True) as process:

        def kill() -> None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        timer = threading.Timer(patient(HUNG) * 3, kill)
        timer.start()
        try:
            yield process
        finally:
            timer.cancel()
            kill()


def test_guide_runs_as_written(node: NodeProcess, tmp_path: Path) -> None:
    needs("curl")
    (tmp_path / "served-file").touch()
    with Page("docs/guides/services.md") as page:
        start, connect, newest, stop, replace = (run(block, tmp_path, P2P_URL=node.url) for block in page.take("bash"))
    assert "p2pctl jobs port-forward web" in start and connect.count('href="served-file"') == 2 and "cancelled" in stop
    assert "first\n" in newest and replace.count("started at") == 3
    inside("jobs", "port-forward", "web", via=node).refused(REFUSED, "does not run")


def test_connection_waits_until_the_restarted_service_is_ready(node: NodeProcess, tmp_path: Path) -> None:
    client, command = Client(node.url, working_dir=None), [sys.executable, "-c", SERVER, tmp_path]
    job = client.submit(command, service=True, name="api", ready_path="/up", retry_backoff_seconds=0, outputs="state")
    with pytest.raises(Refused, match=f"the service api already exists as job {job.id}"):
        client.submit(command, service=True, name="api")
    with forwarding(node, "api") as forward:
        assert any(b"is not ready: GET /up returned 503; waiting" in line for line in forward.stderr)
        (tmp_path / "1").touch()
        url = forward.stdout.readline().decode().split()[0]
        assert urllib.request.urlopen(url, timeout=HUNG).read() == b"1 False"
        assert "ready on port" in inside("jobs", via=node).out
        with pytest.raises(ConnectionError):
            urllib.request.urlopen(f"{url}/exit", timeout=HUNG)
        wait_until(lambda: (now := node.job(job.id))["attempt"] == 2 and "503" in now["why_not_ready"])
        with socket.create_connection(("127.0.0.1", urlsplit(url).port), HUNG) as waiting:
            waiting.sendall(b"GET / HTTP/1.0\r\n\r\n")
            assert any(b"returned 503; waiting" in line for line in forward.stderr)
            (tmp_path / "2").touch()
            response = waiting.makefile("rb").read()
        assert response.startswith(b"HTTP/1.0 200") and response.endswith(b"2 True")

    script = "trap 'exit 7' TERM; echo $0 $P2P_FORWARD_URL; while sleep 0.05; do :; done"
    with forwarding(node, "api", "--", "sh", "-c", script, "{url}") as wrapper:
        in_argument, in_variable = wrapper.stdout.readline().split()
        wrapper.send_signal(signal.SIGTERM)
        assert (wrapper.wait(HUNG), in_argument) == (7, in_variable)
    p2pctl("jobs", "port-forward", "api", "--", "absent-program", via=node).refused(127, "cannot start absent-program")
    inside("jobs", "port-forward", "api", "80", "curl", via=node).refused(USAGE, "put a command after --")
    inside("submit", "--depends-on=api", "true", via=node).refused(USAGE, "never completes")
    client.cancel(job)


def test_signal_is_passed_on_although_it_does_not_interrupt_the_wait() -> None:
    """The kernel may deliver a signal to any thread, or just before the main one starts to wait."""
    result = subprocess.run([sys.executable, "-c", SIGNALLED_THREAD], cwd=ROOT, timeout=HUNG, check=False)
    assert result.returncode == 128 + signal.SIGTERM


def test_placeholder_belongs_to_the_nearest_forward() -> None:
    command = ["env", "A={url}/v1 ${url} %{url}", "p2pctl", "jobs", "port-forward", "b", "--", "curl", "{url}"]
    assert filled(command, "U") == ["env", "A=U/v1 ${url} %{url}", *command[2:]]


def test_name_of_another_user_must_be_qualified(node: NodeProcess) -> None:
    job = {"command": ["true"], "service": True, "name": "db", "requires": {"node": "absent"}}
    ids = {user: node.submit(**job, user=user) for user in ("ann", "bob")}
    assert inside("job", "bob/db", "--json", via=node).json["id"] == ids["bob"]
    assert node.request("GET", "/services/db", headers={"P2P-User": "ann"})[1]["id"] == ids["ann"]
    inside("job", "db", via=node).refused(REFUSED, "other users have ann/db, bob/db")


@pytest.mark.parametrize("keeps_files", [False, True])
def test_no_request_fails_while_the_model_changes(node: NodeProcess, tmp_path: Path, keeps_files: bool) -> None:
    needs("curl")
    name, model, project = f"llm-{keeps_files}".lower(), tmp_path / "model", tmp_path / "project"
    model.mkdir()
    project.mkdir()
    (project / "serve.sh").write_text(
        f"{'mkdir -p state; cat model/weights >> state/served' if keeps_files else ''}\n"
        f"exec {sys.executable} -m http.server 0 --bind 127.0.0.1"
    )

    def publish(weights: str) -> None:
        (model / "weights").write_text(weights)
        assert inside("files", "put", str(model), name, via=node).code == 0

    def read(path: str) -> str:
        return urllib.request.urlopen(f"{url}/{path}", timeout=HUNG).read().decode()

    publish("good")
    job = Client(node.url, working_dir=project).submit(
        ["sh", "serve.sh"],
        service=True,
        name=name,
        inputs={"model": f"{name}@latest"},
        outputs=["state"] if keeps_files else [],
    )
    with forwarding(node, name) as forward:
        url = forward.stdout.readline().decode().split()[0]
        publish("bad")
        wait_until(lambda: read("model/weights") == "bad" and node.job(job.id)["attempt"] == 2)
        wait_until(lambda: read("model/weights") and node.job(job.id)["ready"])
        assert (f"{name}-stand-in" in [row["name"] for row in node.request("GET", "/jobs")[1]["jobs"]]) != keeps_files
        assert job.id in inside("files", "rollback", f"{name}@1", via=node).out
        command = ["jobs", "port-forward", name, "--", "curl", "-sSf", "{url}/model/weights"]
        assert p2pctl(*command, via=node).out == "good"
        wait_until(lambda: read("model/weights") == "good")
        if keeps_files:
            assert read("state/served") == "goodbadgood"
    job.cancel()
