"""The shared lab's fourth host, which accepts no connections, like a rented container behind NAT."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Self

from tests.lab.lab import Lab, eventually
from tests.lab.machine import Machine
from tests.lab.spec import Spec
from tests.support.platforms.fake_driver import RTX_4090
from tests.support.platforms.kernels import RHEL_9

HIDDEN = Spec(name="hidden", number=21, kernel=RHEL_9, gpus=(RTX_4090,))


@dataclass(frozen=True)
class OutboundOnlyHost:
    """Between uses it is cordoned. It is not in `Lab.hosts` or the inventory, because ssh cannot reach it."""

    lab: Lab
    host: Machine

    @classmethod
    def start_with(cls, lab: Lab) -> Self:
        """Add the host, and run ``fleet up`` for it and the lab's other hosts."""
        host = lab.add_host(HIDDEN, advertise="none")
        lab.up()
        lab.forget(host).block_inbound()
        lab.laptop.run(f"p2pctl nodes cordon {host.name}")
        return cls(lab, host)

    @contextmanager
    def in_use(self) -> Iterator[Machine]:
        if not self.host.is_on:
            self.boot()
        self.lab.laptop.run(f"p2pctl nodes uncordon {self.host.name}")
        try:
            yield self.host
        finally:
            self.lab.laptop.run(f"p2pctl nodes cordon {self.host.name}")

    def boot(self) -> None:
        self.host.power_on()
        self.host.block_inbound()
        self.host.start_node()
        ready = "curl --fail --cacert p2p-fleet/config/ca.pem https://127.0.0.1:8770/ready"
        eventually(lambda: self.host.attempt(ready).returncode == 0)
