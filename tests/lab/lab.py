"""`Lab`: the set of machines, and the cluster that ``p2pctl fleet up`` creates on them."""

from __future__ import annotations

import http.client
import json
import re
import shlex
import shutil
import ssl
import subprocess
import tempfile
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import cached_property
from pathlib import Path
from typing import Any, Self

import uv
import yaml

from tests.cluster import netns
from tests.lab import packages
from tests.lab.machine import Machine
from tests.lab.network import Switch
from tests.lab.spec import HOSTS, LAPTOP, Spec
from tests.lab.users import MEMBER
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.servers.sshd import keygen

# Program: the Debian package that has it. micromamba is not in Debian.
PROGRAMS = {
    "/usr/sbin/sshd": "openssh-server",
    "/usr/bin/ssh": "openssh-client",
    "/usr/bin/curl": "curl",
    "/usr/bin/git": "git",
    "mkfs.ext4": "e2fsprogs",
    "gcc": "gcc libc6-dev",
    "nft": "nftables",
    "/usr/bin/podman": "podman",
    "runc": "runc",
    "newuidmap": "uidmap",
    packages.SYSTEM_PYTHON: "python3",
}
INVENTORY, PORT = "config/hosts.yaml", 8770


def why_not() -> str:
    """Return why this machine cannot run a lab, or an empty string if it can."""
    if reason := netns.why_no_namespaces():
        return reason
    for program, package in PROGRAMS.items():
        if shutil.which(program) is None:
            return f"{program} is not installed (Debian: apt install {package})"
    if shutil.which("micromamba") is None:
        return "micromamba is not on PATH; it installs the Python of the conda host"
    if not Path("/dev/loop-control").exists():
        return "there are no loop devices for the machines' disks"
    check = [packages.SYSTEM_PYTHON, "-c", "import ensurepip, sys; sys.exit(sys.version_info < (3, 11))"]
    if subprocess.run(check, capture_output=True).returncode:
        return f"{packages.SYSTEM_PYTHON} must be 3.11 or newer, with venv (Debian: apt install python3-venv)"
    return ""


def eventually(condition: Callable[[], Any]) -> Any:
    """Return the first true value of `condition`. The limit allows for a first import of PyTorch on a busy machine."""
    return wait_until(condition, seconds=6 * HUNG, every=0.2, longest=1)


class FromLaptop(http.client.HTTPConnection):
    """An HTTPS connection from the laptop to a host's node. A request costs far less than a start of ``p2pctl``."""

    def __init__(self, lab: Lab, host: Machine) -> None:
        super().__init__(host.address, PORT)
        self._laptop = lab.laptop
        self._tls = ssl.create_default_context(cafile=lab.laptop.path("config/tls/ca.pem"))

    def connect(self) -> None:
        self.sock = self._tls.wrap_socket(self._laptop.connect(self.host, self.port), server_hostname=self.host)


class Lab:
    """A laptop and hosts that accept its ssh key. Nothing of this project is installed until `install` and `up`.

    with Lab() as lab:
        lab.install()
        lab.up()
        lab.laptop.run("p2pctl submit --wait --working-dir . -- hostname")
        lab["box-2"].cut_power()

    With `shared_folder`, every machine mounts the same writable folder at ``/shared``, like a network file system.
    If it is a path, the folder is created there and outlasts the lab.
    With `preinstalled`, hosts without conda reuse the node's dependencies from a mount, so ``fleet up`` is cheaper.
    """

    def __init__(
        self, hosts: Iterable[Spec] = HOSTS, *, shared_folder: bool | Path = False, preinstalled: bool = False
    ) -> None:
        packages.download_dependencies()
        self.hosts: dict[str, Machine] = {}
        self.inventory: dict[str, Any] = {"hosts": {}}  # `up` writes it to the laptop
        self._python = f"{packages.node_dependencies()}/bin/python" if preinstalled else ""
        self._machines: list[Machine] = []
        self._folder = Path(tempfile.mkdtemp(prefix="p2p-lab-"))
        self._shared = self._folder / "shared.mount" if shared_folder else None
        if isinstance(shared_folder, Path):
            self._shared = shared_folder.resolve()
        if self._shared:
            self._shared.mkdir(parents=True)
            self._shared.chmod(0o1777)
        self.switch = Switch()
        try:
            self._key = keygen(self._folder / "id_ed25519")
            self.laptop = self._boot(LAPTOP)
            self.laptop.write({".ssh/id_ed25519": self._key.read_bytes()})
            self.laptop.path(".ssh/id_ed25519").chmod(0o600)
            shutil.copy(uv.find_uv_bin(), self.laptop.path("/usr/local/bin"))
            for spec in hosts:
                self.add_host(spec)
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getitem__(self, name: str) -> Machine:
        return self.hosts[name]

    @property
    def machines(self) -> list[Machine]:
        """The hosts, including those that `forget` has deleted from `hosts`."""
        return [machine for machine in self._machines if machine is not self.laptop]

    def close(self) -> None:
        for machine in self._machines:
            machine.destroy()
        self.switch.close()
        shutil.rmtree(self._folder)

    def add_host(self, spec: Spec, **entry: Any) -> Machine:
        """Boot a new host and add it to the inventory, with `entry` as further keys. The next `up` makes it a node."""
        assert re.fullmatch(r"[a-z][a-z0-9-]*", spec.name), f"{spec.name!r} is not a host name"
        assert all(spec.name != machine.name and spec.address != machine.address for machine in self._machines), (
            "it exists"
        )
        host = self.hosts[spec.name] = self._boot(spec)
        key = " ".join(host.path("/etc/ssh/ssh_host_ed25519_key.pub").read_text().split()[:2])
        self.laptop.run(f"echo '{spec.address},[{spec.address}]:{spec.ssh_port} {key}' >> .ssh/known_hosts")
        self.laptop.run(
            f"printf 'Host {spec.name}\\n HostName {spec.address}\\n Port {spec.ssh_port}\\n User {spec.user}\\n'"
            " >> .ssh/config"
        )
        resources = {"cpus": 4, "memory_mb": 8_000, **({} if spec.gpus else {"gpus": []})}
        login = {"address": spec.address, "port": spec.ssh_port, "user": spec.user}
        if self._python and not spec.conda:
            entry |= {"python": self._python, "reuse_packages": True}
        self.inventory["hosts"][spec.name] = {**login, "resources": resources, **entry}
        return host

    def forget(self, host: Machine) -> Machine:
        """Delete a host from `hosts` and the inventory. The machine and the cluster do not notice."""
        del self.hosts[host.name], self.inventory["hosts"][host.name]
        self.write_inventory()
        return host

    def revive(self) -> None:
        """Boot the hosts that are off, and start their nodes."""
        if stopped := [host for host in self.hosts.values() if not host.is_on]:
            for host in stopped:
                host.power_on()
            self.up()

    def install(self) -> None:
        """Install a wheel of the checkout in ``~/venv`` on the laptop, and activate it in every shell."""
        name, wheel = packages.current_wheel()
        self.laptop.write({f"dist/{name}": wheel})
        self.laptop.run(f"uv venv --seed venv && uv pip install --python venv dist/{name}")
        self.laptop.write({".profile": ". ~/venv/bin/activate\n"})

    def write_inventory(self) -> None:
        self.laptop.write({INVENTORY: yaml.safe_dump(self.inventory, sort_keys=False)})

    def read_inventory(self) -> None:
        """Load changes that were made to the file on the laptop."""
        self.inventory = yaml.safe_load(self.laptop.path(INVENTORY).read_text())

    def write_login_script(self) -> Path:
        """Return a script on this machine that starts a shell on the laptop, with the arguments that it is given."""
        script = self._folder / "laptop.sh"
        script.write_text(f'#!/bin/sh\nexec {shlex.join(self.laptop.login())} "$@"\n')
        script.chmod(0o700)
        return script

    def up(self, options: str = "") -> str:
        """Run ``p2pctl fleet up`` on the laptop, which also logs in, and return the output."""
        self.write_inventory()
        return self.laptop.run(f"p2pctl fleet up {options} 2>&1")

    def use(self, host: Machine) -> None:
        """Make the laptop try this host's node first, which saves the timeout of a host that will lose power."""
        shutil.rmtree(self.laptop.path(".cache/p2pctl/logins"), ignore_errors=True)  # the remembered entry nodes
        for current in self.laptop.path(".").glob(".config*/p2p/current-context"):
            file = current.with_name(f"context-{current.read_text().strip()}.json")
            context = json.loads(file.read_text())
            context["urls"].sort(key=lambda url: f"//{host.address}:" not in url)
            file.write_text(json.dumps(context))

    @cached_property
    def member(self) -> Machine:
        """The laptop, logged in as a member. The nodes confine the jobs that it submits."""
        added = self.laptop.run(f"p2pctl cluster users add {MEMBER} --role member 2>&1 > {MEMBER}.token")
        login = added.splitlines()[-1]
        member = self.laptop.with_variables(XDG_CONFIG_HOME=f"{LAPTOP.home}/.config-{MEMBER}")
        member.run(login)
        return member

    def json(self, arguments: str) -> Any:
        """Return the output of ``p2pctl ARGUMENTS --json``."""
        return json.loads(self.laptop.run(f"p2pctl {arguments} --json"))

    @property
    def token(self) -> str:
        return self.laptop.path("config/token").read_text().strip()

    def request(self, host: Machine, method: str, path: str, body: Any = None, *, token: str = "") -> tuple[int, Any]:
        """Return the status and the JSON or text of a node's response. The default token is the cluster's."""
        with closing(FromLaptop(self, host)) as connection:
            headers = {"Authorization": f"Bearer {token or self.token}", "Content-Type": "application/json"}
            connection.request(method, path, body and json.dumps(body), headers)
            with connection.getresponse() as response:
                is_json = response.headers.get_content_type() == "application/json"
                return response.status, json.load(response) if is_json else response.read().decode()

    def get(self, path: str) -> Any:
        """Return the response of any node. Waits while none can respond, as during an election."""

        def respond() -> tuple[int, Any] | None:
            for host in [host for host in self.hosts.values() if host.is_on]:
                with suppress(OSError, http.client.HTTPException):
                    if (response := self.request(host, "GET", path))[0] < 500:
                        return response
            return None

        status, content = eventually(respond)
        assert status == 200, (path, status, content)
        return content

    def job(self, job: str) -> dict[str, Any]:
        return self.get(f"/jobs/{job}")

    def leader(self) -> Machine:
        return self[eventually(lambda: self.get("/status?brief=1")["leader_id"])]

    def wait_for_log(self, job: str, text: str, *, times: int = 1, rank: int | None = None) -> str:
        """Return the standard output of the job's newest attempt, once it contains `text`."""
        path = f"/jobs/{job}/logs" + ("" if rank is None else f"?rank={rank}")

        def found() -> str | None:
            status, log = self.request(next(host for host in self.hosts.values() if host.is_on), "GET", path)
            return log if status == 200 and log.count(text) >= times else None

        return eventually(found)

    def wait_for(self, job: str, *states: str) -> dict[str, Any]:
        """Return the job's record once it is in one of these states."""

        def reached() -> dict[str, Any] | None:
            record = self.job(job)
            assert record["state"] in states or record["state"] not in ("completed", "failed", "cancelled"), record
            return record if record["state"] in states else None

        return eventually(reached)

    def _boot(self, spec: Spec) -> Machine:
        folder = self._folder / spec.name
        folder.mkdir()
        machine = Machine(spec, folder, self.switch, Path(f"{self._key}.pub").read_text(), self._shared)
        self._machines.append(machine)
        machine.power_on()
        return machine
