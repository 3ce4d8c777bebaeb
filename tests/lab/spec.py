"""The description of a machine, and the machines of the default lab."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from tests.support.platforms.fake_driver import A100, H100, RTX_4090, Card
from tests.support.platforms.kernels import UBUNTU_22_04, UBUNTU_24_04, Kernel

SUBNET = "203.0.113"  # reserved for documentation, so the addresses in the how-to pages work unchanged
SHARED = "/shared"
DRIVER = "/opt/nvidia"  # where a machine with GPUs mounts its fake driver


@dataclass(frozen=True, kw_only=True)
class Spec:
    name: str
    number: int  # the last part of its address
    user: str = "ubuntu"
    interface: str = "eth0"
    kernel: Kernel | None = None  # the one that it imitates, instead of this machine's
    conda: bool = False  # whether conda-forge's Python comes first on PATH, as in PyTorch's container images
    engine: str = ""  # podman or apptainer, for the machine's user
    gpus: tuple[Card, ...] = ()
    ssh_port: int = 22
    mapped_ports: Mapping[int, int] = field(default_factory=dict)  # outside to inside, as on a rented container
    disk_gb: int = 20
    inodes: int | None = None  # of its disk; by default, one for every 16 kB
    user_id: int | None = None  # by default, it differs on every machine

    @property
    def address(self) -> str:
        return f"{SUBNET}.{self.number}"

    @property
    def uid(self) -> int:
        return self.user_id or 20_000 + self.number

    @property
    def home(self) -> str:
        return f"/home/{self.user}"


LAPTOP = Spec(name="laptop", number=2, user="dev", interface="wlan0")
REGISTRY = f"{LAPTOP.address}:5000"  # the hosts' engines use it without TLS
HOSTS = (
    Spec(name="box-1", number=11, user="ubuntu", kernel=UBUNTU_22_04, gpus=(H100, H100), engine="podman"),
    Spec(
        name="box-2",
        number=12,
        user="admin",
        interface="enp5s0",
        kernel=UBUNTU_24_04,
        gpus=(RTX_4090,),
        engine="podman",
    ),
    Spec(name="box-3", number=13, user="ml", interface="ens3", gpus=(A100,), conda=True, engine="apptainer"),
)
