"""The lab's network: a bridge in a namespace of its own, with a cable to each machine and no uplink.

`tests.cluster.netns` passes every packet through Python so that it can delay them. The lab moves gigabytes, so it uses
the kernel's bridge. `tests.lab.sites` divides it into segments, each of which is a bridge.
"""

from __future__ import annotations

import ctypes
import os
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from tests.lab.spec import SUBNET, Spec
from tests.support.patience import HUNG

TAP_BUFFER_BYTES = 64 << 20  # more than any sender has in flight, so no frame is dropped
_CLONE_NEWNET = 0x40000000
_ALL_PROTOCOLS = 0x0003
_SO_SNDBUFFORCE = 32
_SO_RCVBUFFORCE = 33
_SOL_PACKET = 263
_PACKET_VNET_HDR = 15
_PACKET_IGNORE_OUTGOING = 23


class Switch:
    def __init__(self) -> None:
        script = "ip link add switch up type bridge && echo ready && exec cat"
        self._holder = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        assert self._holder.stdout.readline() == b"ready\n", "the switch did not start"
        self._plugged: dict[int, tuple[Spec, int]] = {}  # by the machine's number, with a pid on the machine
        self._disconnected: set[int] = set()
        self._segment_of: dict[int, int] = {}
        self._congestion_control = ""

    def plug(self, spec: Spec, pid: int) -> None:
        """Connect the machine that process `pid` runs on."""
        segment = self._segment_of.setdefault(spec.number, 0)
        cable = f"type veth peer name {spec.interface} address {_mac(spec.number)} netns {pid}"
        _ip(self._holder.pid, f"link add {_port(spec)} master {_bridge(segment)} up {cable}")
        self._plugged[spec.number] = (spec, pid)
        _ip(
            pid,
            "link set lo up",
            "link add docker0 up type bridge",  # most GPU hosts have this interface, which leads to no other host
            "address add 172.17.0.1/16 dev docker0",
            f"address add {spec.address}/24 dev {spec.interface}",
            f"link set {spec.interface} up",
        )
        if self._congestion_control:
            self._route(spec, pid)
        for outside, inside in spec.mapped_ports.items():
            for hook in ("prerouting", "output"):
                rule = f"type nat hook {hook} priority -100; tcp dport {outside} redirect to :{inside};"
                _within(pid, ["nft", "-f", "-"], f"table ip mapped {{\nchain {hook} {{ {rule} }}\n}}")

    def unplug(self, spec: Spec) -> None:
        _ip(self._holder.pid, f"link delete {_port(spec)}")
        del self._plugged[spec.number]
        self._disconnected.discard(spec.number)

    def set_connected(self, spec: Spec, connected: bool) -> None:
        """Pass or drop the machine's packets. Its own interface stays up, as when a router fails."""
        if connected:
            self._disconnected.discard(spec.number)
            _ip(self._holder.pid, f"link set {_port(spec)} master {_bridge(self._segment_of[spec.number])}")
        else:
            self._disconnected.add(spec.number)
            _ip(self._holder.pid, f"link set {_port(spec)} nomaster")

    @contextmanager
    def segment(self, index: int, single_packets: bool) -> Iterator[socket.socket]:
        """Yield a socket for the frames that leave and enter a segment. Segment 0 is the switch's own bridge.

        With `single_packets`, the kernel cuts large frames into the packets that a real network would carry.
        """
        if index:
            _ip(self._holder.pid, f"link add {_bridge(index)} up type bridge")
        cut = "gso_max_segs 1" if single_packets else ""
        uplink = f"link add uplink{index} master {_bridge(index)} {cut} up type veth peer name tap{index}"
        _ip(self._holder.pid, uplink, f"link set tap{index} up")
        try:
            with self.socket(socket.AF_PACKET, socket.SOCK_RAW, 0) as tap:
                tap.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, TAP_BUFFER_BYTES)
                tap.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, TAP_BUFFER_BYTES)
                tap.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
                tap.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
                tap.bind((f"tap{index}", _ALL_PROTOCOLS))
                yield tap
        finally:
            _ip(self._holder.pid, f"link delete uplink{index}")
            if index:
                _ip(self._holder.pid, f"link delete {_bridge(index)}")

    def move(self, number: int, segment: int) -> None:
        """Put the machine with this number on a segment, also for its later boots."""
        self._segment_of[number] = segment
        if number in self._plugged and number not in self._disconnected:
            self.set_connected(self._plugged[number][0], True)

    @contextmanager
    def routed(self, congestion_control: str) -> Iterator[None]:
        """Choose the machines' TCP algorithm. As across routers, no failed ARP request reveals that a host is off."""
        self._congestion_control = congestion_control
        try:
            for spec, pid in self._plugged.values():
                self._route(spec, pid)
            yield
        finally:
            self._congestion_control = ""
            for spec, pid in self._plugged.values():
                _ip(pid, _subnet_route(spec), f"neighbour flush dev {spec.interface} nud permanent")

    def _route(self, spec: Spec, pid: int) -> None:
        neighbours = [
            f"neighbour replace {SUBNET}.{number} lladdr {_mac(number)} dev {spec.interface} nud permanent"
            for number in self._segment_of
        ]
        _ip(pid, f"{_subnet_route(spec)} congctl {self._congestion_control}", *neighbours)

    def limit_download(self, spec: Spec, megabits: int | None) -> None:
        shape = f"replace dev {_port(spec)} root tbf rate {megabits}mbit burst 64k latency 200ms"
        _within(
            self._holder.pid, ["tc", "-batch", "-"], f"qdisc {shape if megabits else f'del dev {_port(spec)} root'}"
        )

    def socket(self, *arguments: int) -> socket.socket:
        """Create a socket on the switch itself."""
        return socket_beside(self._holder.pid, *arguments)

    def close(self) -> None:
        self._holder.communicate(timeout=HUNG)


def block_inbound(pid: int) -> None:
    """Drop the TCP connections that other machines open to the machine of process `pid`."""
    rule = "type filter hook input priority 0; iifname != lo tcp flags & (syn | ack) == syn drop;"
    _within(pid, ["nft", "-f", "-"], f"table inet closed {{\nchain input {{ {rule} }}\n}}")


def socket_beside(pid: int, *arguments: int) -> socket.socket:
    """Create a socket in the network namespace of process `pid`. Only a temporary thread enters that namespace."""

    def create() -> socket.socket:
        with Path(f"/proc/{pid}/ns/net").open("rb") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), _CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        return socket.socket(*arguments)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(create).result()


def _port(spec: Spec) -> str:
    return f"port{spec.number}"


def _bridge(segment: int) -> str:
    return f"segment{segment}" if segment else "switch"


def _mac(number: int) -> str:
    return f"02:00:00:00:00:{number:02x}"  # stable across reboots, so the neighbours' ARP entries stay valid


def _subnet_route(spec: Spec) -> str:
    return f"route replace {SUBNET}.0/24 dev {spec.interface} proto kernel scope link src {spec.address}"


def _ip(pid: int, *commands: str) -> None:
    _within(pid, ["ip", "-batch", "-"], "\n".join(commands))


def _within(pid: int, command: list[str], text: str) -> None:
    done = subprocess.run(["nsenter", f"-t{pid}", "--net", *command], input=f"{text}\n", capture_output=True, text=True)
    assert done.returncode == 0, f"{text}\n{done.stderr}"
