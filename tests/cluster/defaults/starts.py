"""The four ways to start a cluster, each with default settings and in folders that other accounts can enter.

The two with a token have two nodes, which reach each other through recording relays. Their second node imitates a stock
Ubuntu 24.04. All send their notifications to a recording server.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.cli import DONE, Said
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.platforms import kernels
from tests.support.platforms.checkout import checkout, move_default_port
from tests.support.ports import free_port
from tests.support.servers.relay import Relay, relay_to
from tests.support.servers.sshd import FleetOfHosts
from tests.support.sources.documents import Page, run

AS_USER = ["setpriv", "--bounding-set=-sys_admin"]  # Ubuntu's restriction exempts root


@dataclass
class Started:
    """`homes` has the folder of each node, with its data and logs. `port` is that of the first."""

    homes: list[Path]
    port: int
    token: str | None = None
    relays: list[Relay] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.node = NodeProcess(self.homes[0])  # only as a client
        self.node.port, self.node.token = self.port, self.token
        wait_until(lambda: sum(row["state"] == "alive" for row in self._rows()) == len(self.homes))

    def _rows(self) -> list[dict]:
        return list(self.node.status().get("peers", {}).values())

    def tried(self, *words: object, token: str | None = None, **options: object) -> Said:
        """Runs p2pctl as an admin, or with a personal token. With relays, the client uses one too."""
        url = self.relays[0].address if self.relays and token is None else self.node.url
        return p2pctl(*words, P2P_URL=url, P2P_TOKEN=token or self.token or "", **options)

    def __call__(self, *words: object, **options: object) -> Said:
        said = self.tried(*words, **options)
        assert said.code == DONE, said.out + said.err
        return said

    def user(self, name: str, role: str) -> str | None:
        """A personal token. A cluster without a token has only its owner."""
        return self("cluster", "users", "add", name, "--role", role).out.strip() if self.token else None


@contextmanager
def _checkout(folder: Path, settings: dict, *existing: str) -> Iterator[Path]:
    """The operator has made the `existing` folders, which every account can read."""
    folder.mkdir()
    with checkout(folder) as here:
        for name in ("logs", *existing):
            (here / name).mkdir(parents=True)
        (here / "settings.yaml").write_text(json.dumps(settings))
        yield here


@contextmanager
def readme(folder: Path, settings: dict) -> Iterator[Started]:
    make_token, _, nohup, _ = Page("README.md").take("bash")[2].splitlines()
    run(make_token.replace("config/token", "token"), folder)
    ports, ubuntu = [free_port(), free_port()], kernels.UBUNTU_24_04.library(folder)
    with ExitStack() as stack:
        relays, homes = [stack.enter_context(relay_to(port)) for port in ports], []
        for name, port, relay in zip(("h1", "h2"), ports, relays, strict=True):
            homes.append(stack.enter_context(_checkout(folder / name, settings, f"data/{name}")))
            own = f"--node-id {name} --port {port} --advertise {relay.address} --config settings.yaml --no-populate"
            line = re.sub(r"--peers \S+", f"--peers {relays[0].address},{relays[1].address} {own}", nohup)
            line = line.replace("config/token", "../token").replace(" &", " > logs/p2p.log 2>&1 &")
            prefix = f"LD_PRELOAD={ubuntu} {' '.join(AS_USER)} " if name == "h2" else ""
            run(prefix + line, homes[-1], P2P_CONTAINER_ENGINE="none")
        yield Started(homes, ports[0], (folder / "token").read_text().strip(), relays)


@contextmanager
def fleet_up(folder: Path, settings: dict) -> Iterator[Started]:
    with FleetOfHosts(folder, 2, prefix=AS_USER) as fleet, ExitStack() as stack:
        relays = [stack.enter_context(relay_to(port)) for port in fleet.ports.values()]
        fleet.body["settings"] |= settings | {"work": {"container_engine": "none"}}
        for host, relay in zip(fleet.body["hosts"].values(), relays, strict=True):
            host["advertise"] = relay.address
        fleet.body["hosts"]["h2"]["env"] = {"LD_PRELOAD": str(kernels.UBUNTU_24_04.library(folder))}
        fleet("up")
        yield Started([server.folder for server in fleet.servers.values()], fleet.ports["h1"], fleet.token, relays)


@contextmanager
def bare(folder: Path, settings: dict) -> Iterator[Started]:
    with _checkout(folder / "h1", settings, "data/h1") as here:
        flags = f"--node-id h1 --port {(port := free_port())} --config settings.yaml --no-populate"
        run(
            f"nohup python scripts/p2p_orchestrator.py {flags} > logs/p2p.log 2>&1 &", here, P2P_CONTAINER_ENGINE="none"
        )
        yield Started([here], port)


@contextmanager
def of_run(folder: Path, settings: dict) -> Iterator[Started]:
    """`run` gives its node no settings, so this one sends no notifications."""
    with _checkout(folder / "h1", {}) as here:
        port = move_default_port(here)
        first = "scripts/p2pctl run --working-dir examples/spirals -- true"
        run(first, here, XDG_STATE_HOME=f"{here}/state", P2P_CONTAINER_ENGINE="none")
        yield Started([here / "state/p2p/node"], port)


ALL = {"nohup": readme, "fleet up": fleet_up, "bare": bare, "run": of_run}
