"""How `p2pctl cluster doctor` collects facts from malformed responses, hung requests, local files and the GPU
driver."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination.http.events import Parser, events_in
from coordination.http.target import Target
from p2p.cli.doctor import machine, reading
from p2p.cli.doctor.asking import Asker, ask_cluster, is_this_machine
from p2p.cli.doctor.facts import ClusterFacts, ContactOutcome, Visit
from p2p.cli.parallel import at_once
from tests.support.patience import HUNG
from tests.support.ports import free_port

ODD = [None, 7, "x", [], {}, [None], [7], {"x": 7}, True, 1e400]
STATUS: dict[str, Any] = {
    "node_id": "n1", "cluster_id": "c", "role": "leader", "leader_id": "n1", "term": 3, "voters": ["n1"],
    "learners": [], "version": "1", "uptime_seconds": 5.0, "not_ready": None, "time": 1_000.0, "disk_free_mb": 9,
    "loops": {"L": {"running": True, "last_run_time": 990.0, "interval_seconds": 5, "last_error_at": 998.0}},
    "peers": {"n1": {"state": "alive", "address": "h:1", "resources": {"gpus": [{"uuid": "g", "healthy": False}]}}},
    "work_queue": {"pending": 2, "health": {"is_healthy": False, "details": {"breaches": {"b": "s"}}}, "alerts": []},
}  # fmt: skip


def test_status_response_is_parsed() -> None:
    report = reading.self_report(STATUS, {"scheduler": {"state": "failed", "last_error": "no\x1b[2J"}})
    assert (report.node, report.leader, report.term, report.disk_free_mb) == ("n1", "n1", 3, 9)
    loop = report.loops["L"]
    assert (loop.since_turn, loop.since_error, loop.interval) == (10.0, 2.0, 5)
    assert report.daemons["scheduler"].last_error == "no\\x1b[2J"
    facts = reading.cluster(report, STATUS, {})
    assert facts.queue is not None
    assert (facts.queue.healthy, facts.queue.breaches, facts.queue.pending) == (False, ("b",), 2)
    assert [gpu.healthy for gpu in facts.members[0].gpus] == [False]
    assert (facts.pending, facts.voters) == (None, None), "unreported values are None, not empty"


@pytest.mark.parametrize("field", STATUS)
def test_fields_of_the_wrong_type_are_treated_as_missing(field: str) -> None:
    pages = {"/admin/voters": {"voters": [{}]}, "/jobs": {"jobs": [{}]}, "/alerts": {"alerts": [{}]}, "/nodes": {}}
    for odd in ODD:
        status = STATUS | {field: odd}
        reading.cluster(reading.self_report(status, {"x": odd}), status, pages)
        reading.cluster(reading.self_report(STATUS, {}), STATUS, {path: {"jobs": odd, "voters": odd} for path in pages})


def test_leaders_of_the_last_ten_minutes_are_counted_by_term() -> None:
    def event(name: str, at: float, term: int) -> list[str]:
        return ["id: 1", f"event: {name}", "data: " + json.dumps({"at": at, "term": term}), ""]

    lines = [
        *event("LEADER_ELECTED", 10_000, 7),
        *event("LEADER_ELECTED", 10_001, 7),
        *event("LEADER_ELECTED", 9_990, 6),
        *event("LEADER_ELECTED", 9_000, 5),
        *event("LEADER_LOST", 10_000, 8),
        "event: LEADER_ELECTED", "data: [", ": ping",
    ]  # fmt: skip
    assert (
        reading.elections(
            (parsed.body for parsed in events_in(Parser().feed("\n".join([*lines, "", ""]).encode()))), 10_010
        )
        == 2
    )


# -- requests ----------------------------------------------------------------------------------------------------------


@pytest.fixture
def serving() -> Iterator[Callable[[bytes | None], str]]:
    """A factory for servers that send the given bytes to every request, or hang for None. It returns the address."""
    ends: list[Callable[[], None]] = []

    def serve(answer: bytes | None) -> str:
        server = socket.create_server(("127.0.0.1", 0))
        kept: list[socket.socket] = []

        def work() -> None:
            while True:
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                if answer is None:
                    kept.append(connection)
                else:
                    with connection, contextlib.suppress(OSError):  # the client disconnected
                        connection.recv(10_000)
                        connection.sendall(answer)

        thread = threading.Thread(target=work)
        thread.start()

        def end() -> None:
            server.shutdown(socket.SHUT_RDWR)
            server.close()
            thread.join(10)
            for connection in kept:
                connection.close()

        ends.append(end)
        return f"127.0.0.1:{server.getsockname()[1]}"

    yield serve
    for end in ends:
        end()


def http(body: bytes, status: str = "200 OK") -> bytes:
    return f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n".encode() + body


@pytest.mark.parametrize(
    ("answer", "outcome"),
    [
        (http(b'{"status": "ok"}'), ContactOutcome.ANSWERED),
        (http(b'{"detail": "no"}', "401 Unauthorized"), ContactOutcome.ANSWERED),
        (http(b"[1]"), ContactOutcome.NOT_A_NODE),
        (http(b"<html>"), ContactOutcome.NOT_A_NODE),
        (http(b"[" * 100_000), ContactOutcome.NOT_A_NODE),
        (b"SSH-2.0-OpenSSH\r\n", ContactOutcome.NOT_A_NODE),
        (b"", ContactOutcome.NOT_A_NODE),
        (None, ContactOutcome.HANGS),
    ],
)
def test_response_is_classified(
    serving: Callable[[bytes | None], str], answer: bytes | None, outcome: ContactOutcome
) -> None:
    reply = Asker(Target.of(None), time.monotonic() + HUNG).get(serving(answer), "/health")
    assert reply.outcome is outcome


def test_refused_connection_is_distinguished_from_an_unknown_host() -> None:
    asker = Asker(Target.of(None), time.monotonic() + 10)
    assert asker.get(f"127.0.0.1:{free_port()}", "/").outcome is ContactOutcome.REFUSED
    assert asker.get("no-such-host.invalid:1", "/").outcome is ContactOutcome.NO_ROUTE
    assert asker.get("x" * 70 + ".invalid:1", "/").outcome is ContactOutcome.NO_ROUTE
    assert asker.get("[::1:1", "/").outcome is ContactOutcome.NO_ROUTE
    assert Asker(Target.of(None), time.monotonic()).get("127.0.0.1:1", "/").outcome is ContactOutcome.SILENT


def test_hung_server_times_out(serving: Callable[[bytes | None], str]) -> None:
    seen = ask_cluster(serving(None), Target.of(None, "a-token"))
    assert isinstance(seen, Visit)
    assert seen.outcome is ContactOutcome.HANGS


def test_members_are_queried_directly_and_a_hung_one_hides_no_other(
    serving: Callable[[bytes | None], str],
) -> None:
    """The clock and version of the responsive member are still collected."""
    here = STATUS | {"status": "ok", "time": time.time()}  # the response of every endpoint
    other = here | {"node_id": "n2", "time": time.time() + 9_000, "version": "0.0.9"}
    peers = {
        "n2": {"state": "alive", "address": serving(http(json.dumps(other).encode()))},
        "n3": {"state": "alive", "address": serving(None)},
    }
    seen = ask_cluster(serving(http(json.dumps(here | {"peers": peers}).encode())), Target.of(None))
    assert isinstance(seen, ClusterFacts)
    visits = {member.node: member.visit for member in seen.members}
    assert visits["n3"] is not None and visits["n3"].outcome is ContactOutcome.HANGS
    assert visits["n2"] is not None and visits["n2"].report is not None
    report = visits["n2"].report
    assert report.clock is not None
    assert (report.version, 8_000 < report.clock.ahead < 9_100) == ("0.0.9", True)


def test_concurrent_calls_stop_at_the_deadline() -> None:
    done = threading.Event()
    assert at_once([lambda: done.wait()], time.monotonic() + 0.3) == [None]
    done.set()
    assert at_once([lambda: 1, lambda: 3], time.monotonic() + HUNG) == [1, 3]
    assert at_once([], time.monotonic()) == []


def test_this_machine_is_known_by_its_addresses() -> None:
    assert is_this_machine("127.0.0.1:8770")
    assert is_this_machine("localhost:8770")
    assert not is_this_machine("192.0.2.1:8770")
    assert not is_this_machine("no-such-host.invalid:8770")


# -- this machine -----------------------------------------------------------------------------------------------------


def look(folder: Path, port: int, **env: str) -> machine.MachineFacts:
    return machine.inspect_machine(port, local=True, token_file=None, env=env, folder=folder)


def test_held_lock_is_distinguished_from_a_stale_one(tmp_path: Path) -> None:
    for name in ("left", "held"):
        (tmp_path / "data" / name).mkdir(parents=True)
        (tmp_path / "data" / name / "node.lock").write_text("4711")
    with (tmp_path / "data/held/node.lock").open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        found = {data.node: (data.held, data.pid) for data in look(tmp_path, free_port()).data_dirs}
        assert found == {"left": (False, 4711), "held": (True, 4711)}
    with (tmp_path / "data/left/node.lock").open() as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)  # the inspection kept no lock


def test_listening_process_is_identified() -> None:
    port = free_port()
    assert machine.listener(port) is None
    with socket.create_server(("127.0.0.1", port)):
        found = machine.listener(port)
        assert found is not None
        assert (found.pid, found.is_node) == (os.getpid(), False)


@pytest.mark.parametrize(
    ("text", "mode", "trouble"),
    [("0123456789abcdef", 0o600, None), ("0123456789abcdef", 0o640, "can be read by others"), ("", 0o600, "is empty")],
)
def test_token_file_in_the_folder_is_checked(tmp_path: Path, text: str, mode: int, trouble: str | None) -> None:
    (tmp_path / "config").mkdir()
    file = tmp_path / "config/token"
    file.write_text(text)
    file.chmod(mode)
    found = look(tmp_path, free_port()).token
    assert found is not None
    assert (found.trouble is None) == (trouble is None)
    assert trouble is None or trouble in str(found.trouble)
    assert text == "" or text not in str(found)


def test_the_newest_log_is_read_from_its_end(tmp_path: Path) -> None:
    (tmp_path / "logs").mkdir()
    (tmp_path / "logs/p2p-old.log").write_text("old")
    os.utime(tmp_path / "logs/p2p-old.log", (1, 1))
    (tmp_path / "logs/p2p.log").write_text("x" * (1 << 20) + "\nlast \x1b]0;line\x07\n")
    facts = look(tmp_path, free_port())
    assert facts.log_path == "logs/p2p.log"
    assert facts.log[-1] == "last \\x1b]0;line\\x07"
    assert sum(map(len, facts.log)) < 20_000


def _card(bus: Path, name: str, vendor: str, kind: str) -> None:
    (bus / name).mkdir(parents=True)
    (bus / name / "vendor").write_text(vendor + "\n")
    (bus / name / "class").write_text(kind + "\n")


def test_gpus_without_a_driver_are_seen_on_the_bus(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    monkeypatch.setattr(machine, "DRIVER_SECONDS", HUNG)
    bus = tmp_path / "bus"
    _card(bus, "0000:01:00.0", "0x10de", "0x030200")
    _card(bus, "0000:01:00.1", "0x10de", "0x040300")  # its audio device
    _card(bus, "0000:02:00.0", "0x8086", "0x030000")
    found = machine.look_at_driver(tmp_path / "none", bus)
    assert (found.on_bus, found.loaded) == (1, False)
    assert found.nvml is not None, "NVML is queried if there is a card"
    empty = machine.look_at_driver(tmp_path / "none", tmp_path / "no bus")
    assert empty.on_bus == 0
