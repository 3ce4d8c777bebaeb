"""Nine hosts at three sites, each with one GPU and a node that is started with nohup in a checkout, with TLS."""

from __future__ import annotations

import hashlib
import json
import secrets
import shutil
import subprocess
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any

from tests.lab import packages
from tests.lab.lab import PORT, FromLaptop, Lab
from tests.lab.machine import Machine
from tests.lab.sites import Link, far_apart
from tests.lab.spec import SHARED, Spec
from tests.support.platforms.builds import unpack
from tests.support.platforms.fake_driver import RTX_4090
from tests.support.repository import ROOT

HOME = "home"  # the slow host behind NAT
HOME_LINK = Link(download_megabits=10, upload_megabits=2)
SITES = {"us": ("us-1", "us-2", "us-3"), "eu": ("eu-1", "eu-2", HOME), "asia": ("asia-1", "asia-2", "asia-3")}
ROUND_TRIP_SECONDS = {("us", "eu"): 0.08, ("us", "asia"): 0.16, ("eu", "asia"): 0.25}
LOSS = 0.01
NAMES = [name for names in SITES.values() for name in names]
HOSTS = [Spec(name=name, number=number, gpus=(RTX_4090,)) for number, name in enumerate(NAMES, start=11)]
SOURCE = ("p2p", "coordination", "config", "scripts", "examples")
NEW_CERTIFICATE = "openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365"


def prepare_checkout(commit: str, folder: Path) -> None:
    """Put the compiled source of a commit into `folder`, or that of this checkout if `commit` is empty."""
    source = unpack(commit, folder.with_name("unpacked")) if commit else ROOT
    for name in SOURCE:
        shutil.copytree(source / name, folder / name)
    shutil.copy(source / "pyproject.toml", folder)
    subprocess.run([packages.SYSTEM_PYTHON, "-m", "compileall", "-q", folder], check=True)


class Fleet:
    """The nodes write their logs to the lab's shared folder, so that a power cut loses no line."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self._python = f"{packages.node_dependencies()}/bin/python"

    def install(self, checkout: Path, jobs_file: dict[str, Any]) -> None:
        self.lab.laptop.write({"config/token": secrets.token_hex(32)})
        self.lab.laptop.run(
            f"mkdir config/tls; cd config/tls; {NEW_CERTIFICATE} -subj /CN=fleet -keyout ca.key -out ca.pem"
            " -addext basicConstraints=critical,CA:true -addext keyUsage=critical,keyCertSign"
        )
        for host in self.lab.machines:
            subprocess.run(["cp", "-a", checkout, host.path("p2p")], check=True)
            subprocess.run(["chown", "-R", f"{host.spec.uid}:{host.spec.uid}", host.path("p2p")], check=True)
            files = {
                "token": self.lab.token,
                "cluster.yaml": json.dumps(self._settings(host)),
                "jobs.yaml": json.dumps(jobs_file),
                **self._certificate(host),
            }
            host.write({f"p2p/config/{name}": text for name, text in files.items()})
            host.run(f"chmod 600 p2p/config/{{token,node.key}}; mkdir -p {SHARED}/{host.name}/processes; sync -f .")

    def far_apart(self, seed: int, congestion_control: str) -> AbstractContextManager[None]:
        sites = {site: [self.lab[name] for name in names] for site, names in SITES.items()}
        links = {self.lab[HOME]: HOME_LINK}
        return far_apart(
            self.lab,
            sites,
            ROUND_TRIP_SECONDS,
            loss=LOSS,
            links=links,
            seed=seed,
            congestion_control=congestion_control,
        )

    def start(self, host: Machine) -> None:
        if not host.is_on:
            host.power_on()
        if host.name == HOME:
            host.block_inbound()
        node = f"{self._python} scripts/p2p_orchestrator.py >> {SHARED}/{host.name}/p2p.log 2>&1"
        host.run(f"cd p2p; TZ=UTC PYTHONPATH=$PWD setsid nohup {node} &")

    def reachable(self) -> list[Machine]:
        """The hosts that the laptop can connect to, nearest first."""
        return [host for host in self.lab.machines if host.is_on and host.name != HOME]

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Return the nearest node's response. Raises `OSError` or `HTTPException` if the request fails."""
        status, content = self.lab.request(self.reachable()[0], method, path, body)
        if status >= 300:
            raise OSError(f"{method} {path}: {status} {content}")
        return content

    def digest_of_games(self, job: str, host: Machine) -> str:
        """Download a job's games through this host's node. Raises as `call` does."""
        with closing(FromLaptop(self.lab, host)) as connection:
            headers = {"Authorization": f"Bearer {self.lab.token}"}
            connection.request("GET", f"/jobs/{job}/files/games.db", headers=headers)
            with connection.getresponse() as response:
                if response.status != 200:
                    raise OSError(f"{response.status} {response.read().decode()}")
                return hashlib.sha256(response.read()).hexdigest()

    def _settings(self, host: Machine) -> dict[str, Any]:
        return {
            "peers": [f"{peer.address}:{PORT}" for peer in self.reachable()],
            "advertise": "none" if host.name == HOME else f"{host.address}:{PORT}",
            "log_dir": f"{SHARED}/{host.name}",
            "auth_token_file": "config/token",
            "tls_ca": "config/ca.pem",
            "tls_cert": "config/node.pem",
            "tls_key": "config/node.key",
        }

    def _certificate(self, host: Machine) -> dict[str, str]:
        self.lab.laptop.run(
            f"cd config/tls; {NEW_CERTIFICATE} -subj /CN={host.name} -keyout node.key -out node.pem"
            " -CA ca.pem -CAkey ca.key -addext extendedKeyUsage=serverAuth,clientAuth"
            f" -addext subjectAltName=DNS:{host.name},DNS:localhost,IP:127.0.0.1,IP:{host.address}"
        )
        folder = self.lab.laptop.path("config/tls")
        return {name: (folder / name).read_text() for name in ("ca.pem", "node.pem", "node.key")}
