"""Which interface a node chooses for a gang member. tests/lab shows the same between real hosts."""

from __future__ import annotations

import socket
from types import SimpleNamespace

import pytest

from p2p.worker.launch import gang_interface

# The local address that the kernel chooses for each host. "me" is this host's own name, as Debian resolves it.
ROUTES = {"me": "127.0.0.1", "peer": "10.0.0.5", "vpn-peer": "100.64.0.2", "unknown": None}
INTERFACES = {"10.0.0.5": "eth1", "100.64.0.2": "tailscale0"}


@pytest.fixture(autouse=True)
def nccl_file(tmp_path, monkeypatch):
    monkeypatch.setattr(gang_interface, "NCCL_FILES", (str(tmp_path / "nccl.conf"),))
    return tmp_path / "nccl.conf"


@pytest.mark.parametrize(
    ("hosts", "interface"),
    [
        (["peer", "me"], "eth1"),
        (["me", "vpn-peer"], "tailscale0"),
        (["unknown", "peer"], "eth1"),
        (["me", "me"], "lo"),
        (["me", "unknown"], None),
    ],
)
def test_loopback_is_chosen_only_if_it_leads_to_every_member(monkeypatch, hosts, interface):
    monkeypatch.setattr(gang_interface, "_source_address", ROUTES.get)
    monkeypatch.setattr(gang_interface, "_interface_with", INTERFACES.get)
    assert gang_interface.interface_towards(hosts) == interface


def test_interface_is_named_to_gloo_and_nccl():
    found = gang_interface.variables({"addresses": ["127.0.0.1"]})
    assert found == {"GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "=lo"}


def test_an_interface_in_the_nccl_configuration_file_is_not_overridden(nccl_file):
    nccl_file.write_text("NCCL_DEBUG=WARN\nNCCL_SOCKET_IFNAME=^docker0,lo\n")
    assert gang_interface.variables({"addresses": ["127.0.0.1"]}) == {"GLOO_SOCKET_IFNAME": "lo"}


@pytest.mark.parametrize(
    ("peers", "host"),
    [(["me:1", "unknown:1", "peer:1"], "10.0.0.5"), (["me:1"], ""), (["unknown:1"], "10.0.0.9")],
    ids=["route to a peer", "one machine", "no route"],
)
def test_outbound_only_node_finds_its_own_address(monkeypatch, peers, host):
    own = [SimpleNamespace(family=socket.AF_INET, address=address) for address in ("127.0.0.1", "10.0.0.9")]
    monkeypatch.setattr(gang_interface, "_source_address", ROUTES.get)
    monkeypatch.setattr(gang_interface.psutil, "net_if_addrs", lambda: {"lo": own[:1], "eth0": own[1:]})
    assert gang_interface.own_host(peers) == host
