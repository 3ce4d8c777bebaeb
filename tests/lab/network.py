"""The lab's network: a bridge in a namespace of its own, with a cable to each machine and no uplink.

`tests.cluster.netns` passes every packet through Python so that it can delay them. The lab moves gigabytes, so it uses
the kernel's bridge.
"""

from __future__ import annotations

import subprocess

from tests.lab.spec import Spec
from tests.support.patience import HUNG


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

    def plug(self, spec: Spec, pid: int) -> None:
        """Connect the machine that process `pid` runs on."""
        mac = f"02:00:00:00:00:{spec.number:02x}"  # stable across reboots, so the neighbours' ARP entries stay valid
        cable = f"type veth peer name {spec.interface} address {mac} netns {pid}"
        _ip(self._holder.pid, f"link add {_port(spec)} master switch up {cable}")
        _ip(
            pid,
            "link set lo up",
            "link add docker0 up type bridge",  # most GPU hosts have this interface, which leads to no other host
            "address add 172.17.0.1/16 dev docker0",
            f"address add {spec.address}/24 dev {spec.interface}",
            f"link set {spec.interface} up",
        )
        for outside, inside in spec.mapped_ports.items():
            for hook in ("prerouting", "output"):
                rule = f"type nat hook {hook} priority -100; tcp dport {outside} redirect to :{inside};"
                _within(pid, ["nft", "-f", "-"], f"table ip mapped {{\nchain {hook} {{ {rule} }}\n}}")

    def unplug(self, spec: Spec) -> None:
        _ip(self._holder.pid, f"link delete {_port(spec)}")

    def set_connected(self, spec: Spec, connected: bool) -> None:
        """Pass or drop the machine's packets. Its own interface stays up, as when a router fails."""
        _ip(self._holder.pid, f"link set {_port(spec)} {'master switch' if connected else 'nomaster'}")

    def close(self) -> None:
        self._holder.communicate(timeout=HUNG)


def _port(spec: Spec) -> str:
    return f"port{spec.number}"


def _ip(pid: int, *commands: str) -> None:
    _within(pid, ["ip", "-batch", "-"], "\n".join(commands))


def _within(pid: int, command: list[str], text: str) -> None:
    done = subprocess.run(["nsenter", f"-t{pid}", "--net", *command], input=f"{text}\n", capture_output=True, text=True)
    assert done.returncode == 0, f"{text}\n{done.stderr}"
