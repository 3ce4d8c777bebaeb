"""`p2pctl fleet` and Slurm pools work with the ssh configurations and start-up files with which `ssh box echo ok`
works. Uses a real ssh server and no nodes."""

from __future__ import annotations

import asyncio
import getpass
import signal
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from coordination.pools.records import MachinePool, OfferedResources
from p2p.deploy import inventory
from p2p.deploy.host import FleetHost
from p2p.deploy.ssh.remote import Remote
from p2p.features.pools.providers.slurm import SlurmProvider
from p2p.system.errors import CliError
from tests.support.nodes import wait_until
from tests.support.platforms.programs import needs
from tests.support.ports import free_port
from tests.support.servers.sshd import FleetOfHosts, keygen

pytestmark = pytest.mark.campaign("variants")

NO_NODE = {"node_pid": None, "ready": None}
INTERACTIVE = (
    "RequestTTY force",
    "RemoteCommand tmux attach",
    "PermitLocalCommand yes",
    "LocalCommand printf local",
    "LogLevel DEBUG3",
    "IgnoreUnknown UseKeychain,SessionType,StdinNull,ForkAfterAuthentication",
    "UseKeychain yes",
    "SessionType none",
    "StdinNull yes",
    "ForkAfterAuthentication yes",
    "ExitOnForwardFailure yes",
)


class Box:
    """The host `box` of an inventory and of an ssh configuration."""

    def __init__(self, fleet: FleetOfHosts, folder: Path) -> None:
        self.fleet, self.folder, self.config = fleet, folder, folder / "config"
        self.port = fleet.servers["h1"].port
        fleet.body["ssh_config"] = str(self.config)
        fleet.body["defaults"].pop("key", None)
        fleet.body["defaults"]["address"] = "box"
        self.authorize()
        self.configure()

    def configure(self, *lines: str, key: Path | None = None) -> None:
        """`lines` apply to `box`. `gate` is another name of the same server."""
        both = (
            "HostName 127.0.0.1",
            f"Port {self.port}",
            f"IdentityFile {key or self.fleet.user_key}",
            "IdentitiesOnly yes",
            f"UserKnownHostsFile {self.fleet.known_hosts}",
            f"ControlPath {self.folder}/%n",
            "ControlMaster auto",
        )
        self.config.write_text("\n".join(["Host box", *lines, "Host box gate", *both, ""]))

    def authorize(self, options: str = "") -> None:
        (self.fleet.folder / "user_key.pub").write_text(f"{options} {self.public_key}".lstrip())

    @property
    def public_key(self) -> str:
        return subprocess.check_output(["ssh-keygen", "-yf", self.fleet.user_key], text=True)

    def start_up_with(self, script: str) -> None:
        """Imitates ~/.bashrc, whatever the login shell of the user who runs the tests."""
        (self.folder / "rc").write_text(f'{script}\neval "$SSH_ORIGINAL_COMMAND"\n')
        self.authorize(f'command="sh {self.folder}/rc"')

    @contextmanager
    def shared(self, name: str = "box") -> Iterator[subprocess.Popen[bytes]]:
        """The user's own connection, opened with a key that the configuration does not name."""
        login = ["-F", "/dev/null", "-i", self.fleet.user_key, "-p", str(self.port), "-o", "IdentitiesOnly=yes"]
        trust = ["-o", f"UserKnownHostsFile={self.fleet.known_hosts}"]
        command = [needs("ssh"), *login, *trust, "-MNS", self.folder / name, f"{getpass.getuser()}@127.0.0.1"]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL) as master:
            try:
                wait_until((self.folder / name).exists)
                yield master
            finally:
                master.kill()

    @asynccontextmanager
    async def host(self) -> AsyncIterator[FleetHost]:
        self.fleet.write()
        loaded = inventory.load(self.fleet.file)
        async with Remote(loaded.hosts[0], loaded) as remote:
            yield await FleetHost.met(loaded.hosts[0], loaded, remote, lambda *_: None)

    async def works(self) -> None:
        """Uses each kind of command: a script, a long-lived process, an upload, and one that fails."""
        content = bytes(range(256)) * 1000
        async with self.host() as host:
            assert host.machine.user == getpass.getuser()
            assert [await host.order("pulse") for _ in range(2)] == [NO_NODE] * 2
            await host.remote.put(f"{self.folder}/sent", content)
            assert (self.folder / "sent").read_bytes() == content
            with pytest.raises(CliError, match="cannot be written: mkdir: "):
                await host.remote.put(f"{self.folder}/sent/below", b"")

    async def error(self) -> CliError:
        with pytest.raises(CliError) as raised:
            await self.works()
        return raised.value


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FleetOfHosts]:
    with FleetOfHosts(tmp_path_factory.mktemp("fleet"), 1) as made:
        yield made


@pytest.fixture
def box(fleet: FleetOfHosts) -> Iterator[Box]:
    with TemporaryDirectory() as folder:  # the path of a socket must be short
        yield Box(fleet, Path(folder))


@pytest.fixture
def interactive() -> Iterator[tuple[str, ...]]:
    """Settings for a person's sessions, with a forwarding whose port is taken."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        yield (*INTERACTIVE, f"LocalForward 127.0.0.1:{port} 127.0.0.1:{port}")


# -- the ssh configuration ---------------------------------------------------------------------------------------------


async def test_settings_for_interactive_sessions_are_ignored(box: Box, interactive: tuple[str, ...]) -> None:
    box.configure(*interactive)
    await box.works()


async def test_slurm_pool_ignores_settings_for_interactive_sessions(
    box: Box, interactive: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    box.configure(*interactive)
    box.start_up_with("printf hello; trap 'printf bye' EXIT")
    (box.folder / "ssh").write_text(f'#!/bin/sh\nexec {needs("ssh")} -F {box.config} "$@"\n')
    (box.folder / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(box.folder), prepend=":")
    pool = MachinePool(
        name="campus", provider="slurm", resources=OfferedResources(cpus=1), max_nodes=1, options={"ssh": "box"}
    )
    assert await SlurmProvider(pool, "label", {})._call("echo", "echo ok") == "ok"


@pytest.mark.parametrize(
    "line",
    ["ProxyCommand $(command -v ssh) -F CONFIG -W %h:%p gate 2> /dev/null", "RemoteCommand cd ${ONLY_ON_THE_HOST}"],
    ids=["shell syntax", "remote variable"],
)
async def test_configuration_that_only_openssh_understands_works(box: Box, line: str) -> None:
    box.configure(line.replace("CONFIG", str(box.config)))
    await box.works()


async def test_failing_proxy_command_is_quoted(box: Box) -> None:
    box.configure("ProxyCommand sh -c 'echo your token has expired >&2'")
    assert "your token has expired" in (await box.error()).sentence


# -- shared connections ------------------------------------------------------------------------------------------------


async def test_shared_connection_is_used_and_left_open(box: Box, interactive: tuple[str, ...]) -> None:
    box.configure(*interactive, key=keygen(box.folder / "rejected"))
    error = await box.error()
    assert "rejects the login" in error.sentence and "ControlMaster" in error.hint
    with box.shared() as master:
        await box.works()
        async with box.host() as host:
            with pytest.raises(CliError, match="no response within"):
                await host.remote.run("cat", seconds=0.1, beats=True)
            host.remote.connection.abort()
        await box.works()
        assert master.poll() is None


async def test_shared_connection_to_a_jump_host_is_used(box: Box) -> None:
    box.configure("ProxyJump gate", f"IdentityFile {box.fleet.user_key}", key=keygen(box.folder / "rejected"))
    with box.shared("gate"):
        await box.works()


async def test_loss_of_the_shared_connection_is_not_an_exit_code(box: Box) -> None:
    box.configure(key=keygen(box.folder / "rejected"))
    with box.shared() as master:
        async with box.host() as host:
            with pytest.raises(CliError, match="the connection broke"):
                await host.remote.run("echo; cat", on_line=lambda _: master.terminate(), beats=True)


async def test_hung_shared_connection_is_named(box: Box, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2p.deploy.ssh.remote.CONNECT_SECONDS", 0.5)
    box.configure(key=keygen(box.folder / "rejected"))
    with box.shared() as master:
        master.send_signal(signal.SIGSTOP)
        assert "your shared ssh connection (ControlMaster) runs no command" in (await box.error()).sentence


def test_status_does_not_blame_the_nodes_if_no_login_succeeds(box: Box) -> None:
    box.configure(key=keygen(box.folder / "rejected"))
    assert "the state of the cluster is unknown" in box.fleet("status", code=1)


async def test_shared_connection_forwards_to_the_node(box: Box, interactive: tuple[str, ...]) -> None:
    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.read())
        writer.close()

    box.configure(*interactive, key=keygen(box.folder / "rejected"))
    with box.shared():
        async with box.host() as host, await asyncio.start_server(echo, "127.0.0.1", 0) as server:
            with pytest.raises(OSError, match="forwarding"):
                await host.remote.connection.open_connection("127.0.0.1", free_port())
            reader, writer = await host.remote.connection.open_connection(*server.sockets[0].getsockname())
            writer.write(b"\n~.\0\xff")
            writer.write_eof()
            assert await reader.read() == b"\n~.\0\xff"


# -- start-up files ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "script",
    [
        pytest.param(r"printf '\033]0;box\007'; printf warning >&2", id="no newline"),
        pytest.param(r"printf '\377\376\r'; head -c 1100000 /dev/zero", id="binary"),
        pytest.param("""echo '{"failed": "motd"}'; echo python=/nowhere; set -x""", id="resembles a response"),
        pytest.param("trap 'echo user=other; echo goodbye >&2' EXIT", id="logout"),
    ],
)
async def test_output_of_start_up_files_is_ignored(box: Box, script: str) -> None:
    box.start_up_with(script)
    await box.works()


@pytest.mark.parametrize(
    ("script", "cause"),
    [("read answer", "reads standard input"), ("echo Please log in as ubuntu; exit", "Please log in as ubuntu")],
)
async def test_start_up_file_that_prevents_commands_is_named(box: Box, script: str, cause: str) -> None:
    box.start_up_with(script)
    assert cause in (await box.error()).sentence


async def test_start_up_file_may_send_errors_to_standard_output(box: Box) -> None:
    box.start_up_with("exec 2>&1")
    async with box.host() as host:
        assert await host.order("pulse") == NO_NODE
