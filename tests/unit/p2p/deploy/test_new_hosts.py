"""``fleet up HOST…``: destinations, the inventory's place and text, and the choice of addresses."""

from __future__ import annotations

import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from p2p.deploy import advertising, inventory, inventory_text, new_hosts
from p2p.deploy.host_pool import HostPool
from p2p.deploy.ssh.openssh import SshTarget
from p2p.system.errors import CommandFailed, Usage
from tests.support.platforms.programs import needs
from tests.unit.p2p.deploy.fake_fleet import FakeFleet, FakeMachine


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / ".config"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/config").write_text(
        f"Include {tmp_path}/.ssh/*.conf\nMatch user bo\n Port 29\nHost *\n User al\n"
    )
    (tmp_path / ".ssh/lab.conf").write_text("Host box\n HostName 203.0.113.11\n Port 23\nHost n?\n HostName %h.test\n")


@pytest.mark.parametrize(
    ("word", "name"),
    [
        ("box", "box"),
        ("n1", "n1"),
        ("bo@n1", "n1"),
        ("ann@corp@box:2222", "box-2222"),
        ("ssh://ann@203.0.113.7:22/", "203.0.113.7"),
        ("2001:db8::7", "2001-db8-7"),
        ("ann@[2001:db8::7]:2222", "2001-db8-7-2222"),
    ],
)
def test_destination_means_what_it_means_to_ssh(tmp_path, word, name):
    destination, config = new_hosts.parse_destination(word), tmp_path / ".ssh/config"
    target = SshTarget(destination.address, config, port=destination.port, user=destination.user)
    login, _, port = word.removeprefix("ssh://").rstrip("/").rpartition(":") if destination.port else (word, "", "")
    words = [*(["-p", port] if port else []), login.replace("[", "").replace("]", "")]
    lines = subprocess.check_output([needs("ssh"), "-TG", "-F", config, *words], text=True).splitlines()
    assert {f"user {target.login}", f"hostname {target.host_name}", f"port {target.server[1]}"} <= set(lines)
    assert destination.name == name


@pytest.mark.parametrize("word", ["", "a,b", "@box", "box:0", "box:70000", "box:~/x", "https://box", "ann:secret@box"])
def test_invalid_destination_is_rejected(word):
    with pytest.raises(Usage) as error:
        new_hosts.parse_destination(word)
    assert "secret" not in str(error.value)


def test_inventory_in_the_current_folder_takes_precedence(tmp_path):
    assert inventory.find(None) == tmp_path / ".config/p2p/fleet/hosts.yaml"
    inventory_text.write(Path("config/hosts.yaml"), "")
    assert (inventory.find(None), inventory.find(Path("x"))) == (Path("config/hosts.yaml"), Path("x"))


def test_each_server_is_listed_once(tmp_path):
    file = tmp_path / "hosts.yaml"
    assert list(new_hosts.plan(file, ["box", "box", "203.0.113.11:23", "box:24"]).entries) == ["box", "box-24"]
    file.write_text("hosts:\n  mine: 203.0.113.11:23\n")
    assert not new_hosts.plan(file, ["mine", "box", "al@box"]).entries
    with pytest.raises(Usage, match="mine is already listed, with the user al"):
        new_hosts.plan(file, ["root@box"])


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("# mine\nhosts:  # all\n    a: x  # first\n    # b: y\n", "\n# the CA\ntls: true\n"),
        ("hosts:\r\n    a:\r\n        address: x\r\n", "...\r\n"),
        ("  tls: true\n  hosts:\n", ""),
    ],
)
def test_adding_a_host_changes_no_other_line(before, after):
    line = "    '010': {port: 2}" + ("\r\n" if "\r" in before else "\n")
    assert inventory_text.with_hosts(Path("f"), before + after, {"010": {"port": 2}}) == before + line + after


def test_inventory_that_would_have_to_be_rewritten_is_left_alone():
    with pytest.raises(Usage, match="cannot add b without rewriting"):
        inventory_text.with_hosts(Path("f"), "hosts: {a: x}\n", {"b": {"port": 2}})


def test_unreachable_host_is_not_added(bare: FakeFleet):
    bare.machines["typo"] = FakeMachine("typo", bare.folder / "typo", off=True)
    assert "no host was added: typo: cannot be reached" in bare("up", "typo", code=3)
    assert "typo" not in bare.file.read_text() and not bare.did


def pool_of(interfaces, reaches, machine=lambda name: name):
    """`interfaces` has each host's addresses, and ``reaches(witness, address)`` returns an IP version or None."""
    names = {name: f"192.0.2.{number}" for number, name in enumerate(interfaces, 1)}
    listed = inventory.parse(Path("f"), f"hosts: {names}")

    def host(plan):
        async def order(op, targets=()):
            if op == "network":
                return {
                    "machine": machine(plan.name),
                    "addresses": [(address, "eth0") for address in interfaces[plan.name]],
                }
            return {name: reaches(plan.name, targets[name]["address"]) for name in targets}

        return SimpleNamespace(name=plan.name, plan=plan, order=order, settings=listed.checked(plan))

    pool = HostPool(listed.hosts, listed, print, parallel=4)
    pool.hosts = {plan.name: host(plan) for plan in listed.hosts}
    return pool


async def choose(interfaces, reaches, **more):
    chosen = await advertising.choose(pool_of(interfaces, reaches, **more), list(interfaces))
    return {name: choice.keys for name, choice in chosen.items()}


async def test_listed_address_that_no_host_reaches_is_reported():
    pool = pool_of({"a": [], "b": [], "c": []}, lambda _, address: 4 if address == "192.0.2.1" else None)
    with pytest.raises(CommandFailed, match=r"changed: b: no other host reaches it at 192\.0\.2\.2:8770$"):
        await advertising.check_listed(pool, new=["c"])


async def test_first_address_that_all_other_hosts_reach_is_advertised():
    def reaches(witness, address):
        if address == "10.0.0.4":
            return 4 if witness == "a" else None
        return {"192.0.2.1": 4, "10.0.0.1": 4, "10.0.0.2": 4, "172.17.0.1": 4, "fd00::3": 6}.get(address)

    hosts = {"a": ["10.0.0.1"], "b": ["172.17.0.1", "10.0.0.2"], "c": ["172.17.0.1", "fd00::3"], "d": ["10.0.0.4"]}
    assert await choose(hosts, reaches) == {
        "a": {"advertise": "192.0.2.1:8770"},
        "b": {"advertise": "10.0.0.2:8770"},
        "c": {"advertise": "[fd00::3]:8770", "settings": {"host": "::"}},
        "d": {"advertise": "none"},
    }


async def test_hosts_that_cannot_form_a_cluster_are_not_added():
    with pytest.raises(CommandFailed, match=r"none accepts connections .* \(a at 192.0.2.1; b at 192.0.2.2\)"):
        await choose({"a": [], "b": []}, lambda *_: None)
    with pytest.raises(CommandFailed, match="b is the same machine as a"):
        await choose({"a": [], "b": []}, lambda *_: 4, machine=lambda _: "one")
