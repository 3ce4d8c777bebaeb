"""How `p2pctl fleet` connects over ssh, and what happens to a command whose connection breaks. Uses a real ssh server
and no nodes."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest

from p2p.deploy import inventory
from p2p.deploy.host import FleetHost
from p2p.deploy.ssh.remote import Remote
from p2p.system.errors import CliError, CommandFailed, TargetUnreachable
from tests.support.nodes import wait_until
from tests.support.platforms.programs import needs
from tests.support.ports import free_port
from tests.support.processes import wait_ended
from tests.support.servers.sshd import FleetOfHosts, keygen


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FleetOfHosts]:
    with FleetOfHosts(tmp_path_factory.mktemp("fleet"), 1) as made:
        yield made


@pytest.fixture
def fleet(server: FleetOfHosts) -> Iterator[FleetOfHosts]:
    """An empty host. Changes to its inventory are undone at teardown."""
    body, known = copy.deepcopy(server.body), server.known_hosts.read_text()
    yield server
    server.body = body
    server.known_hosts.write_text(known)


def remote(fleet: FleetOfHosts, *, accept_new: bool = False) -> Remote:
    fleet.write()
    told = inventory.load(fleet.file)
    return Remote(told.hosts[0], told, accept_new=accept_new)


async def refusal(fleet: FleetOfHosts, *, accept_new: bool = False) -> CliError:
    with pytest.raises(CliError) as told:
        async with remote(fleet, accept_new=accept_new):
            pass
    return told.value


# -- host keys and authentication --------------------------------------------------------------------------------------


async def test_unknown_host_key_is_rejected(fleet: FleetOfHosts) -> None:
    fleet.known_hosts.write_text("")
    shown = subprocess.run(["ssh-keygen", "-lf", f"{fleet.servers['h1'].key}.pub"], capture_output=True, text=True)
    told = await refusal(fleet)
    port, fingerprint = fleet.servers["h1"].port, shown.stdout.split()[1]
    assert f"h1: the host key of 127.0.0.1 port {port} ({fingerprint}) is not in" in told.sentence
    assert "--accept-new-host-keys" in told.hint and fleet.known_hosts.read_text() == ""


async def test_changed_host_key_is_rejected_even_when_new_ones_are_accepted(
    fleet: FleetOfHosts, tmp_path: Path
) -> None:
    other = keygen(tmp_path / "other").with_suffix(".pub").read_text().split()
    line = f"[127.0.0.1]:{fleet.servers['h1'].port} {other[0]} {other[1]}\n"
    fleet.known_hosts.write_text(line)
    for accept_new in (False, True):
        told = await refusal(fleet, accept_new=accept_new)
        assert "is not the one in" in told.sentence and "nothing was sent to it" in told.sentence
        assert "ssh-keygen -f" in told.hint
    assert fleet.known_hosts.read_text() == line


async def test_new_host_key_is_recorded_once_on_request(fleet: FleetOfHosts) -> None:
    fleet.known_hosts.write_text("")
    for accept_new in (True, True, False):
        async with remote(fleet, accept_new=accept_new) as there:
            assert (await there.run("echo $((6 * 7)); exit 7")).code == 7
        assert fleet.known_hosts.read_text().strip() == fleet.servers["h1"].known().strip()


async def test_failed_authentication_names_the_key_and_user(fleet: FleetOfHosts, tmp_path: Path) -> None:
    fleet.body["hosts"]["h1"]["key"] = str(keygen(tmp_path / "stranger"))
    told = await refusal(fleet)
    assert "rejects the login of" in told.sentence and f"with the key {tmp_path}/stranger" in told.sentence
    fleet.body["hosts"]["h1"]["user"] = "nobody-of-that-name"
    assert "rejects the login of nobody-of-that-name" in (await refusal(fleet)).sentence


def _garbage(folder: Path) -> Path:
    (folder / "garbage").write_text("not a key\n")
    return folder / "garbage"


def _locked(folder: Path) -> Path:
    command = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "secret", "-f", str(folder / "locked")]
    subprocess.run(command, check=True)
    return folder / "locked"


@pytest.mark.parametrize(
    ("key", "says"),
    [
        pytest.param(lambda folder: folder / "nowhere", "there is no key", id="no-key"),
        pytest.param(_garbage, "is not a private key", id="garbage"),
        pytest.param(_locked, "has a passphrase", id="passphrase"),
    ],
)
async def test_a_key_that_cannot_be_used_is_named(
    fleet: FleetOfHosts, tmp_path: Path, key: Callable[[Path], Path], says: str
) -> None:
    fleet.body["hosts"]["h1"]["key"] = str(key(tmp_path))
    assert says in (await refusal(fleet)).sentence


async def test_unreachable_host_is_distinguished_from_a_rejected_login(fleet: FleetOfHosts) -> None:
    fleet.body["hosts"]["h1"]["port"] = free_port()
    told = await refusal(fleet)
    assert isinstance(told, TargetUnreachable) and "h1 (127.0.0.1 port" in told.sentence and "is it on?" in told.hint


# -- the ssh configuration file ----------------------------------------------------------------------------------------


@pytest.fixture
def configured(fleet: FleetOfHosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """A function that writes the ssh configuration. The user has an empty home and no agent, and the inventory names no
    key."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)

    def write(*lines: str) -> None:
        (tmp_path / "config").write_text("\n".join(lines) + "\n")
        fleet.body["ssh_config"] = str(tmp_path / "config")
        fleet.body["defaults"].pop("key", None)

    return write


async def test_missing_invalid_and_encrypted_keys_are_skipped(
    fleet: FleetOfHosts, configured: Callable[..., None], tmp_path: Path
) -> None:
    keys = (tmp_path / "nowhere", _garbage(tmp_path), _locked(tmp_path), fleet.user_key)
    configured(*(f"IdentityFile {key}" for key in keys))
    async with remote(fleet):
        pass


@pytest.mark.parametrize("option", ["UserKnownHostsFile", "GlobalKnownHostsFile"])
async def test_known_hosts_files_from_the_ssh_configuration_are_used(
    fleet: FleetOfHosts, configured: Callable[..., None], tmp_path: Path, option: str
) -> None:
    (tmp_path / "known").write_text(fleet.known_hosts.read_text())
    fleet.known_hosts.write_text("")
    configured(f"IdentityFile {fleet.user_key}", f"{option} {tmp_path}/nowhere {tmp_path}/known")
    assert "is not in" in (await refusal(fleet)).sentence, "the inventory's known_hosts takes precedence"
    del fleet.body["known_hosts"]
    async with remote(fleet):
        pass


async def test_jump_host_errors_name_the_jump_host(
    fleet: FleetOfHosts, configured: Callable[..., None], tmp_path: Path
) -> None:
    def through(key: Path) -> None:
        gate = ("Host gate", "HostName 127.0.0.1", f"Port {fleet.servers['h1'].port}", f"IdentityFile {key}")
        configured("Host 127.0.0.1", "ProxyJump gate", f"IdentityFile {fleet.user_key}", *gate)

    through(fleet.user_key)
    async with remote(fleet) as there:
        assert (await there.run("exit 7")).code == 7
    through(keygen(tmp_path / "stranger"))
    assert "h1: its jump host gate: rejects the login" in (await refusal(fleet)).sentence
    known = fleet.known_hosts.read_text()
    through(fleet.user_key)
    fleet.known_hosts.write_text("")
    assert "h1: its jump host gate: the host key of" in (await refusal(fleet)).sentence
    async with remote(fleet, accept_new=True):
        assert fleet.known_hosts.read_text().strip() == known.strip()


async def test_jump_host_may_have_a_jump_host(fleet: FleetOfHosts, configured: Callable[..., None]) -> None:
    hops = ("Host 127.0.0.1", "ProxyJump inner", "Host inner", "ProxyJump outer", "Host inner outer")
    configured(f"IdentityFile {fleet.user_key}", *hops, "HostName 127.0.0.1", f"Port {fleet.servers['h1'].port}")
    async with remote(fleet) as there:
        assert (await there.run("exit 7")).code == 7


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, configured: object) -> Iterator[Callable[[Path], None]]:
    """An ssh agent with seven unauthorized keys, one more than sshd lets a client try. Yields a function that adds
    keys."""
    socket = tmp_path / "agent"
    with subprocess.Popen([needs("ssh-agent"), "-D", "-a", str(socket)], stdout=subprocess.DEVNULL) as process:
        wait_until(socket.exists)
        monkeypatch.setenv("SSH_AUTH_SOCK", str(socket))

        def add(*keys: Path) -> None:
            subprocess.run(["ssh-add", "-q", *keys], check=True, capture_output=True)

        add(*(keygen(tmp_path / f"key{n}") for n in range(7)))
        yield add
        process.terminate()


@pytest.mark.parametrize("held", [True, False], ids=["the agent has it", "it is a file"])
async def test_configured_key_is_tried_although_the_agent_has_many(
    fleet: FleetOfHosts, configured: Callable[..., None], agent: Callable[[Path], None], tmp_path: Path, held: bool
) -> None:
    key = f"IdentityFile {fleet.user_key}"
    if held:
        agent(fleet.user_key)
        configured(key)
    else:
        configured(key, "IdentitiesOnly yes")
    async with remote(fleet):
        pass
    configured()
    told = await refusal(fleet)
    assert "too many keys were offered" in told.sentence and "IdentitiesOnly" in told.hint


# -- remote commands ---------------------------------------------------------------------------------------------------


async def test_remote_command_times_out(fleet: FleetOfHosts) -> None:
    async with remote(fleet) as there:
        with pytest.raises(TargetUnreachable, match=r"h1: no response within 0\.1 s"):
            await there.run("cat", seconds=0.1, beats=True)  # exits when its input closes


async def test_started_command_completes_after_the_connection_is_lost(fleet: FleetOfHosts, tmp_path: Path) -> None:
    """A restart depends on this, because the laptop may lose its network between the stop and the start."""
    os.mkfifo(tmp_path / "go")
    begun = asyncio.Event()
    async with remote(fleet) as there:
        command = f"echo begun; read word < {tmp_path}/go; echo $word > {tmp_path}/done"
        order = asyncio.create_task(there.run(command, on_line=lambda _: begun.set(), finishes=True))
        await begun.wait()
        there.connection.abort()
        with pytest.raises(TargetUnreachable):
            await order

    def told_to_go_on() -> bool:
        with contextlib.suppress(OSError):  # the FIFO has no reader yet
            reader = os.open(tmp_path / "go", os.O_WRONLY | os.O_NONBLOCK)
            os.write(reader, b"well\n")
            os.close(reader)
            return True
        return False

    await asyncio.to_thread(wait_until, told_to_go_on)
    await asyncio.to_thread(wait_until, lambda: _text(tmp_path / "done") == "well\n")


async def test_interrupted_upload_does_not_replace_the_file(fleet: FleetOfHosts, tmp_path: Path) -> None:
    """To the remote writer, a broken connection looks like the end of the file."""
    place, whole = tmp_path / "there", tmp_path / "whole"
    place.write_text("as before")
    whole.touch()
    os.truncate(whole, 1 << 30)  # too large to be sent before the test aborts
    async with remote(fleet) as there:
        sending = asyncio.create_task(there.put(str(place), whole))
        while not (new := Path(f"{place}.new")).exists() or not new.stat().st_size:
            await asyncio.sleep(0.001)
        writers = [p for p in psutil.process_iter(["cmdline"]) if str(new) in " ".join(p.info["cmdline"] or [])]
        there.connection.abort()
        with pytest.raises(TargetUnreachable):
            await sending
    assert writers
    await asyncio.to_thread(wait_ended, writers)
    assert place.read_text() == "as before"


def _text(path: Path) -> str:
    return path.read_text() if path.exists() else ""


async def test_remote_helper_process_is_reused_and_replaced_if_killed(fleet: FleetOfHosts) -> None:
    """A rolling restart polls each host many times."""
    sshd = fleet.servers["h1"].process
    assert sshd is not None

    def answering() -> list[psutil.Process]:
        return [p for p in psutil.Process(sshd.pid).children(recursive=True) if _is_onhost(p)]

    async with remote(fleet) as there:
        told = inventory.load(fleet.file)
        host = await FleetHost.met(told.hosts[0], told, there, lambda *_: None)
        nothing = {"node_pid": None, "ready": None}
        assert [await host.order("pulse") for _ in range(3)] == [nothing] * 3
        (first,) = answering()
        first.kill()
        assert await host.order("pulse") == nothing
        (second,) = answering()
        waiting = asyncio.create_task(host.order("wait_ready", within=20.0, not_pid=None))
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1):
                await waiting
        assert await host.order("pulse") == nothing, "must not be the response to the abandoned request"
        assert {process.pid for process in answering()} - {first.pid, second.pid}
        with pytest.raises(CommandFailed, match="its node is not running"):
            await host.ask("GET", "/status")


def _is_onhost(process: psutil.Process) -> bool:
    with contextlib.suppress(psutil.Error):
        return any("onhost/" in word for word in process.cmdline()) and "python" in process.name()
    return False
