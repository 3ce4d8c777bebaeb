"""On-host operations, run locally with real processes: directories, links, locks and respawning."""

from __future__ import annotations

import fcntl
import http.server
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from p2p.access import job_credentials
from p2p.cluster.cluster import WISH
from p2p.deploy.host import pack_program, start_command
from p2p.deploy.onhost import erasure, inspection, installation, lifecycle, node_client, processes, service_managers
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import OrderError
from p2p.deploy.service import UNIT_FILE
from p2p.startup import respawn
from tests.support.certificates import Authority
from tests.support.nodes import wait_until
from tests.support.patience import HUNG

KEEPER = Path(respawn.__file__)


@pytest.fixture
def host(tmp_path: Path) -> Iterator[LocalHost]:
    """A host whose port is reserved but has no listener."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        spec = {"dir": str(tmp_path), "node_id": "n1", "data_dir": str(tmp_path / "data/n1"), "address": "127.0.0.1"}
        yield LocalHost({**spec, "port": reserved.getsockname()[1], "service": "nohup", "unit": "x"}, umask=0o022)


def release(host: LocalHost, name: str, *, age: float = 0.0) -> Path:
    folder = host.releases / name
    folder.mkdir(parents=True)
    (folder / ".complete").touch()
    os.utime(folder, (1e9 - age, 1e9 - age))
    return folder


@pytest.mark.parametrize(("job_user", "modes"), [("null", [0, 0, 0, 5]), ("jobs", [1, 1, 4, 0])])
def test_job_user_can_read_only_the_release(
    host: LocalHost, monkeypatch: pytest.MonkeyPatch, job_user: str, modes: list[int]
) -> None:
    (program := release(host, "1") / "program").touch(mode=0o600)
    installation.switch(host, "1")
    (config := host.dir / "config").mkdir()
    (config / "cluster.yaml").write_text(f"work:\n  job_user: {job_user}\n")
    for folder, mode in ((host.dir, 0o700), (host.releases, 0o700), (config, 0o755)):
        folder.chmod(mode)
    monkeypatch.setattr(type(service_managers.manager_of(host)), "start", lambda _: None)
    lifecycle.start(host)
    assert [path.stat().st_mode & 0o7 for path in (host.dir, host.releases, program, config)] == modes


def test_current_link_switches_only_to_a_complete_release(host: LocalHost) -> None:
    release(host, "1")
    assert installation.switch(host, "1") == {"before": None} and host.release == "1"
    release(host, "2")
    assert installation.switch(host, "2") == {"before": "1"} and str(host.current.readlink()) == "releases/2"
    (host.releases / "3").mkdir()
    with pytest.raises(OrderError, match="not installed"):
        installation.switch(host, "3")
    assert host.release == "2"


@pytest.mark.parametrize(("age", "newer"), [(10, True), (200, False)])
def test_a_node_runs_old_settings_if_they_changed_since_it_started(
    host: LocalHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, age: int, newer: bool
) -> None:
    """The node started 100 seconds ago. The timestamp of its procfs directory is not its start time."""
    ticks = int((time.clock_gettime(time.CLOCK_BOOTTIME) + 1_000 - 100) * os.sysconf("SC_CLK_TCK"))
    monkeypatch.setattr(time, "clock_gettime", lambda _, real=time.clock_gettime: real(time.CLOCK_BOOTTIME) + 1_000)
    (tmp_path / "proc/4711").mkdir(parents=True)
    (tmp_path / "proc/4711/stat").write_text(f"4711 (a ) node) S 1 {'0 ' * 17}{ticks} 0 0\n")
    monkeypatch.setattr(processes, "PROC", tmp_path / "proc")
    settings = host.dir / "config/cluster.yaml"
    settings.parent.mkdir()
    settings.touch()
    os.utime(settings, (time.time() - age,) * 2)
    assert inspection.settings_newer(host, 4711) is newer


def test_prune_keeps_releases_that_are_in_use(host: LocalHost) -> None:
    for number in range(6):
        release(host, str(number), age=number)
    installation.switch(host, "0")
    used = host.releases / "5"
    environment = {"PYTHONPATH": f"{used}/lib/python3/site-packages", "PATH": os.environ["PATH"]}
    runner = subprocess.Popen(["sleep", "60"], env=environment)
    try:
        assert installation.prune(host, keep=2) == {"removed": ["3", "4"]}
        assert sorted(installation.complete_releases(host)) == ["0", "1", "2", "5"]
    finally:
        runner.kill()
        runner.wait()
    assert installation.prune(host, keep=2) == {"removed": ["5"]}


def test_failed_installation_leaves_no_files(host: LocalHost, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(folder: Path, *_: object) -> None:
        (folder / "bin").mkdir(parents=True)
        raise OrderError("pip cannot find a dependency")

    monkeypatch.setattr(installation, "_make_environment", fail)
    with pytest.raises(OrderError, match="pip"):
        installation.install(host, "1", "nowhere.whl", [], True, None)
    assert list(host.releases.iterdir()) == []


def test_pip_uses_no_index_with_a_wheelhouse(host: LocalHost, monkeypatch: pytest.MonkeyPatch) -> None:
    """Checks the pip command, because an installation would succeed either way on a connected machine."""
    ran: list[str] = []
    monkeypatch.setattr(installation, "_run", lambda command: ran.append(" ".join(command)) or "")
    host.releases.mkdir()
    installation._make_environment(host.releases / "1", "p2p.whl", [], False, "/wheels")
    (pip,) = [command for command in ran if " pip install " in command]
    assert pip.endswith("--no-index --find-links /wheels p2p.whl")


def test_process_listening_on_the_node_port_is_identified(host: LocalHost) -> None:
    assert processes.port_user(host) is None
    with socket.create_server(("127.0.0.1", 0)) as other:
        host.port = other.getsockname()[1]
        assert str(processes.port_user(host)).endswith(f"(pid {os.getpid()})")


def test_installation_is_rejected_while_another_is_running(host: LocalHost, tmp_path: Path) -> None:
    """Both would write to the same directory, and the one that failed would delete it."""
    half = host.releases / "1/lib"
    half.mkdir(parents=True)
    (host.dir / "run").mkdir()
    with (host.dir / "run/installing").open("a") as other:
        fcntl.flock(other, fcntl.LOCK_EX)
        with pytest.raises(OrderError, match="is still running"):
            installation.install(host, "1", str(tmp_path / "nowhere.whl"), [], True, None)
    assert half.exists()


def test_failed_restart_starts_the_node_again(host: LocalHost, monkeypatch: pytest.MonkeyPatch) -> None:
    did: list[str] = []
    monkeypatch.setattr(lifecycle, "stop", lambda host: did.append("stop"))
    monkeypatch.setattr(lifecycle, "start", lambda host: did.append("start"))
    with pytest.raises(OrderError, match="not installed"):
        lifecycle.restart(host, "gone")
    assert did == ["stop", "start"]


def test_erase_forgets_the_vote_and_is_idempotent(host: LocalHost) -> None:
    wish = host.data / WISH
    host.data.mkdir(parents=True)
    wish.write_text("no vote")
    for _ in range(2):
        erasure.erase(host, "cluster")
        assert not wish.exists()


def test_systemctl_timeout_exceeds_the_units_stop_timeout() -> None:
    allowed = re.search(r"^TimeoutStopSec=(\d+)$", UNIT_FILE.read_text(), re.MULTILINE)
    assert allowed and int(allowed[1]) < service_managers.SYSTEMCTL_SECONDS


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("The virtual environment was not created because ensurepip is not available.", "python3-venv"),
        ("/usr/bin/python3: No module named venv", "python3-venv"),
        ("OSError: [Errno 28] No space left on device", "free some space"),
        ("ERROR: No matching distribution found for apsw", "--wheelhouse"),
        ("/x/bin/python: No module named pip", ""),
    ],
)
def test_pip_and_venv_errors_come_with_a_hint(text: str, says: str) -> None:
    trouble = installation._explained(["python3", "-m", "venv", "x"], text)
    assert says in trouble.hint and "\n" not in trouble.sentence and "Errno" not in trouble.sentence


@pytest.mark.parametrize(("glibc", "is_cause"), [("2.9", True), ("2.27", True), ("2.28", False), ("", False)])
def test_old_glibc_is_named_if_a_dependency_cannot_be_built(
    monkeypatch: pytest.MonkeyPatch, glibc: str, is_cause: bool
) -> None:
    monkeypatch.setattr("platform.libc_ver", lambda: (glibc and "glibc", glibc))
    trouble = installation._explained(["python3", "-m", "pip", "install"], "ERROR: Failed building wheel for apsw")
    assert (f"glibc {glibc}" in trouble.sentence and "2.28" in trouble.sentence) == is_cause


def test_lock_holder_must_have_the_file_open(tmp_path: Path) -> None:
    lock = tmp_path / "lock"
    assert processes.lock_holder(lock) is None
    program = "import fcntl, os, sys; f = open(sys.argv[1], 'a+'); fcntl.flock(f, 2); f.write(str(os.getpid())); "
    program += "f.flush(); print(flush=True); sys.stdin.read()"
    process = subprocess.Popen(
        [sys.executable, "-c", program, str(lock)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    assert process.stdout is not None and process.stdin is not None
    process.stdout.readline()
    assert processes.lock_holder(lock) == process.pid
    process.communicate()
    assert processes.lock_holder(lock) is None
    lock.write_text(str(os.getpid()))  # as if the pid had been reused
    assert processes.lock_holder(lock) is None


FALL_SILENT = """
import os, signal
alarms = []
def alarm(seconds):
    alarms.append(seconds)
    if len(alarms) == 3 and seconds:  # the first two are for the command itself
        os.kill(os.getpid(), signal.SIGALRM)
signal.alarm = alarm
"""


class HostLock:
    """A command's lock on a host, held while its input is open. With `silent`, it times out immediately."""

    def __init__(self, folder: Path, mark: str, *, silent: bool = False) -> None:
        archive = pack_program()
        program = f"{FALL_SILENT if silent else ''}\n{start_command(len(archive))}"
        self.process = subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        spec = {"dir": str(folder), "node_id": "n", "data_dir": str(folder), "address": "", "port": 1}
        order = {"op": "hold", "order": f"restart, by {mark}", "name": mark, "mark": mark, "fresh": True}
        assert self.process.stdin is not None and self.process.stdout is not None
        line = json.dumps({**order, "host": {**spec, "service": "nohup", "unit": "x"}}) + "\n"
        self.process.stdin.write(archive + line.encode())
        self.process.stdin.flush()
        self.said = json.loads(self.process.stdout.readline())

    def __enter__(self) -> HostLock:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.communicate()


def test_host_lock_is_exclusive_until_the_command_exits_or_times_out(tmp_path: Path) -> None:
    with HostLock(tmp_path, "ann") as first:
        assert first.said == {"held": True}
        with HostLock(tmp_path, "bob") as second:
            assert "another command is running there: restart, by ann, for " in second.said["failed"]
        with HostLock(tmp_path, "ann") as same:  # two hosts of one command that share a directory
            assert "they share a disk" in same.said["failed"]
    with HostLock(tmp_path, "bob", silent=True) as third:
        assert third.said == {"held": True}
        assert third.process.wait(HUNG) == -signal.SIGALRM
    with HostLock(tmp_path, "ann") as fourth:
        assert fourth.said == {"held": True}


class FakeServer:
    """A server that responds 200 to every GET, over HTTP or with a certificate from `authority`."""

    def __init__(self, host: LocalHost, authority: Authority | None = None) -> None:
        class Page(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response(200)
                self.end_headers()
                self.wfile.write(b'{"ready": true}')

            def log_message(self, *_: object) -> None:
                pass

        self._server = http.server.HTTPServer(("127.0.0.1", 0), Page)
        self._server.handle_error = lambda *_: None  # type: ignore[method-assign]
        if authority is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*authority.issue("n1"))
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self._host, self._port_before = host, host.port
        host.port = self._server.server_address[1]
        self._thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.02})

    def __enter__(self) -> None:
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()
        self._host.port = self._port_before


def test_node_client_verifies_a_node_by_the_configured_ca(host: LocalHost, tmp_path: Path) -> None:
    ours, theirs = Authority(tmp_path / "ours"), Authority(tmp_path / "theirs", "another")
    settings = tmp_path / "config/cluster.yaml"
    settings.parent.mkdir()
    with FakeServer(host):
        assert node_client.readiness(host)["ready"]
        settings.write_text(f"port: 1\ntls_ca: {ours.ca}\ntls_cert: x\n")
        assert node_client.readiness(host)["reason"].startswith("the TLS handshake failed")
    with FakeServer(host, ours):
        assert node_client.readiness(host)["ready"]
        settings.write_text(f"tls_ca: '{theirs.ca}'\ntls_cert: x\n")
        assert node_client.readiness(host)["reason"].startswith("its certificate is rejected: ")
        settings.write_text("tls_ca: ours/ca.pem\ntls_cert: x\n")
        assert node_client.readiness(host)["ready"]


def test_no_request_is_sent_to_the_port_of_a_stopped_node(host: LocalHost) -> None:
    """The request would reveal the cluster token to whichever process has the port."""
    with FakeServer(host), pytest.raises(OrderError, match="is not running"):
        node_client.ask(host, "GET", "/admin/voters", None, 5.0)


def test_inspection_returns_the_certificate_without_the_key(host: LocalHost, tmp_path: Path) -> None:
    cert, key = Authority(tmp_path / "ca").issue("n1")
    node = tmp_path / "config/node.pem"
    node.parent.mkdir()
    node.touch(0o600)
    node.write_text(key.read_text() + cert.read_text())
    told = inspection.look(host, [str(node)])
    assert told["certificate"] == cert.read_text() and "PRIVATE" not in json.dumps(told)


class Keeper:
    """A keeper that supervises a shell script, which records each of its starts."""

    def __init__(self, folder: Path, script: str) -> None:
        self.folder = folder
        for name in ("fleet", "run", "logs"):
            (folder / name).mkdir()
        (folder / "run/wanted").touch()
        (folder / "fleet/run").write_text(f"echo $$ >> {folder}/starts\n{script}\n")
        self.process = self.another()

    def another(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen([sys.executable, "-I", "-S", str(KEEPER), str(self.folder)], start_new_session=True)

    def starts(self) -> list[int]:
        file = self.folder / "starts"
        return [int(line) for line in file.read_text().split()] if file.exists() else []


@pytest.fixture
def kept(tmp_path: Path) -> Iterator[type[Keeper]]:
    made: list[Keeper] = []

    class Made(Keeper):
        def __init__(self, script: str) -> None:
            super().__init__(tmp_path, script)
            made.append(self)

    yield Made  # type: ignore[misc]
    for keeper in made:
        for process in [*psutil.Process(keeper.process.pid).children()] if keeper.process.poll() is None else []:
            process.kill()
        keeper.process.kill()
        keeper.process.wait()


def test_keeper_restarts_the_node_and_counts_its_exits(kept: type[Keeper]) -> None:
    keeper = kept("exit 70")  # type: ignore[call-arg]
    wait_until(lambda: len(keeper.starts()) >= 2)
    wait_until(lambda: (keeper.folder / "run/ends").read_text() not in ("", "0"))
    assert "keeper: the node exited with code 70; restarting in 1 s" in (keeper.folder / "logs/p2p.log").read_text()


def test_keeper_does_not_restart_a_node_that_has_lost_its_cluster(kept: type[Keeper]) -> None:
    keeper = kept(f"exit {respawn.CLUSTER_LOST}")  # type: ignore[call-arg]
    assert keeper.process.wait(HUNG) == 0 and len(keeper.starts()) == 1


def test_second_keeper_exits_immediately(kept: type[Keeper]) -> None:
    keeper = kept("exec sleep 60")  # type: ignore[call-arg]
    wait_until(keeper.starts)
    assert keeper.another().wait(HUNG) == 0
    assert len(keeper.starts()) == 1 and keeper.process.poll() is None
    with (keeper.folder / "run/keeper.lock").open() as lock, pytest.raises(BlockingIOError):
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)


def test_terminated_keeper_stops_its_node_first(kept: type[Keeper]) -> None:
    keeper = kept("exec sleep 60")  # type: ignore[call-arg]
    (pid,) = wait_until(keeper.starts)
    node = psutil.Process(pid)
    keeper.process.terminate()
    assert keeper.process.wait(HUNG) == 0 and not node.is_running()


def test_keeper_survives_sighup_and_exits_when_not_wanted(kept: type[Keeper]) -> None:
    keeper = kept("exec sleep 60")  # type: ignore[call-arg]
    (pid,) = wait_until(keeper.starts)
    keeper.process.send_signal(1)
    (keeper.folder / "run/wanted").unlink()
    psutil.Process(pid).kill()
    assert keeper.process.wait(HUNG) == 0 and len(keeper.starts()) == 1


def test_node_log_is_rotated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(respawn, "LOG_BYTES", 10)
    (tmp_path / "logs").mkdir()
    log = tmp_path / "logs/p2p.log"
    with log.open("ab") as node:  # opened in append mode, as the node does
        for number in range(8):
            node.write(f"line {number} of the node\n".encode())
            node.flush()
            respawn.rotate(log, log, respawn.KEPT_LOGS)
        node.write(b"end\n")
    assert log.read_bytes() == b"end\n"
    kept_logs = sorted(path.name for path in (tmp_path / "logs").iterdir())
    assert kept_logs == ["p2p.log", "p2p.log.1", "p2p.log.2", "p2p.log.3", "p2p.log.4"]
    assert (tmp_path / "logs/p2p.log.1").read_text() == "line 7 of the node\n"


def test_erase_deletes_only_the_key_that_the_node_wrote(host: LocalHost) -> None:
    host.data.mkdir(parents=True)
    job_credentials.load_key(host.data)
    (host.data / "server.key").write_text("another program's")
    erasure.erase(host, "cluster")
    assert [path.name for path in host.data.iterdir()] == ["server.key"]
