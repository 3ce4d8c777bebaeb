"""Tests at which addresses hosts reach each other, before they have nodes. See `p2p.deploy.advertising`."""

from __future__ import annotations

import contextlib
import fcntl
import ipaddress
import os
import socket
import threading
from pathlib import Path

from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject

DIAL_SECONDS = 4.0  # long enough for two lost packets
LOCAL_INTERFACES = ("docker", "br-", "virbr", "veth", "cni", "podman", "lxcbr", "lxdbr")  # they lead to no other host
_SIOCGIFADDR = 0x8915

_listeners: list[socket.socket] = []  # they last from `listen` to `stop_listening`, or until this process exits


def network(host: LocalHost) -> JsonObject:
    """``machine`` identifies the network stack. ``addresses`` has (address, interface), first the one that ssh used."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    used = os.environ.get("SSH_CONNECTION", "").split()[2:3]
    own: list[tuple[ipaddress.IPv4Address | ipaddress.IPv6Address, str]] = [*_ipv4_addresses(), *_ipv6_addresses()]
    found = [
        (str(address), interface)
        for address, interface in own
        if not (address.is_loopback or address.is_link_local or interface.startswith(LOCAL_INTERFACES))
    ]
    return {
        "machine": f"{boot} {Path('/proc/self/ns/net').stat().st_ino}",
        "addresses": sorted(found, key=lambda address: address[0] not in used),
    }


def _ipv4_addresses() -> list[tuple[ipaddress.IPv4Address, str]]:
    found = []
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            with contextlib.suppress(OSError):  # it has no address
                request = fcntl.ioctl(probe, _SIOCGIFADDR, os.fsencode(name).ljust(40, b"\0"))
                found.append((ipaddress.IPv4Address(request[20:24]), name))
    return found


def _ipv6_addresses() -> list[tuple[ipaddress.IPv6Address, str]]:
    with contextlib.suppress(OSError):
        rows = [line.split() for line in Path("/proc/net/if_inet6").read_text().splitlines()]
        return [(ipaddress.IPv6Address(int(row[0], 16)), row[5]) for row in rows]
    return []


def listen(host: LocalHost) -> JsonObject:
    """Sends a random ``greeting`` to everyone who connects to the node's port. It is empty if the port is in use."""
    greeting = os.urandom(16).hex()
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            _listeners.append(socket.create_server(("", host.port), family=family))
        except OSError:
            if family == socket.AF_INET:  # by a node, or by a program that `up` will report
                return {"greeting": ""}
        else:
            threading.Thread(target=_greet, args=(_listeners[-1], greeting), daemon=True).start()
    return {"greeting": greeting}


def _greet(listener: socket.socket, greeting: str) -> None:
    with contextlib.suppress(OSError):  # the listener was shut down
        while True:
            with listener.accept()[0] as connection, contextlib.suppress(OSError):
                connection.sendall(greeting.encode())


def stop_listening(host: LocalHost) -> JsonObject:
    while _listeners:
        with _listeners.pop() as listener, contextlib.suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)  # frees the port although a thread waits in accept
    return {}


def dial(host: LocalHost, targets: dict[str, JsonObject]) -> JsonObject:
    """For each target, the IP version over which it sent its greeting, or None."""
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(64) as threads:
        return dict(zip(targets, threads.map(lambda target: _dial(**target), targets.values()), strict=True))


def _dial(address: str, port: int, greeting: str) -> int | None:
    try:
        found = {family: str(to[0]) for family, *_, to in reversed(socket.getaddrinfo(address, port))}
    except OSError:
        return None
    for _, text in sorted(found.items()):  # IPv4 first
        if (ip := ipaddress.ip_address(text)).is_loopback:  # Debian resolves a host's own name to 127.0.1.1
            continue
        with contextlib.suppress(OSError), socket.create_connection((text, port), DIAL_SECONDS) as connection:
            if not greeting or connection.recv(len(greeting)) == greeting.encode():
                return ip.version
    return None
