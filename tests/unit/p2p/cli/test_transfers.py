"""Transfers stop on Ctrl-C and when a node does not respond."""

from __future__ import annotations

import json
import signal
import socket
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from coordination.http import link
from p2p.cli import transfers
from p2p.cli.client import CliClient
from p2p.system.errors import CliError, TargetUnreachable
from p2p.transfer.fetching import staging
from p2p.transfer.fetching.landing import Landed, WantedTrees
from p2p.transfer.sending.scan import scan
from p2p.transfer.sending.sender import announcement
from tests.support.patience import HUNG

ROOT = "0" * 64


def test_ctrl_c_stops_transfers_from_an_unresponsive_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link, "SILENCE_SECONDS", 10 * HUNG)
    with socket.create_server(("127.0.0.1", 0)) as server:

        def interrupt() -> None:
            taken.append(server.accept()[0])
            taken[0].recv(1)
            signal.raise_signal(signal.SIGINT)  # on this thread, which does not wake the main one

        taken: list[socket.socket] = []
        thread = threading.Thread(target=interrupt)
        thread.start()
        client = CliClient(f"http://127.0.0.1:{server.getsockname()[1]}", None, quiet=True)
        with pytest.raises(KeyboardInterrupt):
            transfers.fetch_all(client, [WantedTrees({0: ROOT}, tmp_path / "a")], lambda wanted, landed: None)
        thread.join(HUNG)
        for other in threading.enumerate():
            if other.name == "fetch":
                other.join(HUNG)
                assert not other.is_alive()
        taken[0].close()


def test_failed_transfers_are_reported_in_order_and_leave_nothing(tmp_path: Path) -> None:
    told: list[tuple[str, Landed | CliError]] = []
    wanted = [WantedTrees({0: ROOT}, tmp_path / str(n)) for n in range(9)]
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))  # bound but not listening
        client = CliClient(f"http://127.0.0.1:{nobody.getsockname()[1]}", None, quiet=True)
        transfers.fetch_all(
            client, wanted, lambda download, landed: told.append((download.into.name, landed)), patience=0.0
        )
    assert [name for name, _ in told] == [str(n) for n in range(9)]
    assert all(isinstance(landed, TargetUnreachable) for _, landed in told)
    assert not list(tmp_path.iterdir())


def test_a_large_folder_is_announced_with_its_largest_files(tmp_path: Path) -> None:
    for n in range(1, 6):
        (tmp_path / f"f{n}").write_bytes(bytes(n * 1000))
    assert announcement(scan(tmp_path), 4_000) == (
        "sending 4 kB of 5 files, 15 kB; the largest: f5 5 kB, f4 4 kB, f3 3 kB"
    )


def test_second_fetch_into_the_same_folder_is_rejected(tmp_path: Path) -> None:
    with (
        staging.locked(tmp_path),
        pytest.raises(BlockingIOError, match="another fetch is writing to this folder"),
        staging.locked(tmp_path),
    ):
        pass
    with staging.locked(tmp_path):
        pass


def test_request_is_retried_if_the_node_restarts_during_replication(tmp_path: Path) -> None:
    class Node(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            asked.append(self.path.partition("?")[0].rpartition("/")[2])
            if asked == ["trees", "keep"]:
                return  # disconnect, like a killed node
            body = json.dumps({"missing": "", "done": True, "refused": False}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    asked: list[str] = []
    (tmp_path / "file").write_text("x")
    with HTTPServer(("127.0.0.1", 0), Node) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            with transfers.sending(CliClient(f"http://127.0.0.1:{server.server_port}", None, quiet=True)) as sender:
                assert sender.send(tmp_path).uploaded == 0
        finally:
            server.shutdown()
    assert asked == ["trees", "keep", "keep"]


def test_unreachable_node_is_reported_before_files_are_read(tmp_path: Path) -> None:
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))  # bound but not listening
        client = CliClient(f"http://127.0.0.1:{nobody.getsockname()[1]}", None, quiet=True)
        with (
            pytest.raises(TargetUnreachable, match="no node responds at") as error,
            transfers.sending(client) as sender,
        ):
            sender.send(tmp_path / "that is not there")
    assert "p2pctl node start" in error.value.hint
