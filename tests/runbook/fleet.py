"""Several hosts that form one cluster with a token. `deployment` describes what is simulated.

Blocks run on box-1 unless a scene names another host. One fleet serves a whole page, and `heal` restores its three
voters before each section.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.runbook.blocks import SETTINGS, Block
from tests.runbook.deployment import TOKEN, Deployment, Outcome
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.processes import words_of

CONTENT = {"peers": [], "auth_token_file": "config/token"}
QUICK = {"young_steady_seconds": 0.3, "steady_seconds": 0.3}
START = "nohup .venv/bin/python scripts/p2p_orchestrator.py >> logs/p2p.log 2>&1 &"
VOTERS = ("box-1", "box-2", "box-3")
Link = tuple[str, str, bool]  # the other node, the channel, and whether this node dialled


class Box(Deployment):
    """A host of a fleet. Its node is not started yet."""

    def __init__(self, fleet: Path, name: str) -> None:
        super().__init__(fleet / name, name=name)
        self.settings |= {
            "cluster": dict(QUICK),
            "queue": {},
            "health": {},
        }  # default heartbeat and health intervals
        self.write_settings()

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def data(self) -> Path:
        return self.project / "data" / self.name

    def log(self) -> str:
        with contextlib.suppress(OSError):
            return (self.project / "logs/p2p.log").read_text()
        return ""

    def put_token(self) -> None:
        assert self.token is not None
        file = self.project / "config/token"
        file.write_text(self.token)
        file.chmod(0o600)

    def launch(self) -> None:
        self.shell(START)

    @property
    def running(self) -> bool:
        try:
            return b"p2p_orchestrator" in words_of(self.node_pid)
        except (OSError, ValueError):
            return False

    def page(self, path: str) -> bytes:
        """Return the response body, or b"" for an HTTP error."""
        asked = urllib.request.Request(self.url + path, headers={"Authorization": f"Bearer {self.token}"})
        try:
            with urllib.request.urlopen(asked, timeout=HUNG) as answer:
                return bytes(answer.read())
        except urllib.error.HTTPError as error:
            with error:
                return b""

    def status(self) -> dict[str, Any]:
        """Return the node's status, or {} if it does not respond."""
        with contextlib.suppress(OSError, ValueError):
            code, told = self.request("GET", "/status?consistency=stale")
            if code == 200:
                return dict(told)
        return {}


class Fleet:
    """Hosts box-1 to box-4. The first three form the cluster, and the fourth is a spare."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.boxes = {name: Box(folder, name) for name in (*VOTERS, "box-4")}
        self.here = self.boxes["box-1"]
        self.use_token(TOKEN)
        self.here.environment["RINGRIFT_CLUSTER_AUTH_TOKEN_FILE"] = "config/token"

    def __getitem__(self, name: str) -> Box:
        return self.boxes[name]

    def use_token(self, token: str) -> None:
        """Sets the token for the requests of the tests."""
        for box in self.boxes.values():
            box.token = token

    def wipe(self, *names: str) -> None:
        """Stop these hosts and delete their data."""
        for name in names:
            box = self[name]
            if box.running:
                box.kill()
            box.destroy()
            for folder in (box.project / "data", box.project / "logs"):
                shutil.rmtree(folder, ignore_errors=True)
            (box.project / "logs").mkdir()
            box.home.mkdir(exist_ok=True)

    def quick(self) -> None:
        """Restore the initial fast settings after a page has changed them."""
        for box in self.boxes.values():
            box.settings["cluster"] = dict(QUICK)
            box.settings["priority"] = 0
            box.write_settings()

    def settle(self, *names: str, peers: tuple[str, ...] = VOTERS, **settings: Any) -> None:
        """Write the page's cluster.yaml and token to the hosts, with local peer addresses."""
        for box in [self[name] for name in names] or self.boxes.values():
            box.settings |= {**CONTENT, "peers": [self[peer].address for peer in peers], **settings}
            box.write_settings()
            box.put_token()

    def heal(self) -> Fleet:
        """Restore three healthy voters and stop the spare host."""
        for box in self.alive():
            os.kill(box.node_pid, signal.SIGCONT)
        spare = self["box-4"]
        if spare.running:
            spare.kill(signal.SIGTERM)
        self.settle(*VOTERS)
        for name in VOTERS:
            if not self[name].running:
                self[name].launch()
        return self.wait_voters(*VOTERS)

    def wait_voters(self, *names: str) -> Fleet:
        """Wait until each of these nodes reports them as the voters and all follow one leader."""

        def agreed() -> bool:
            said = [self[name].status() for name in names]
            return all(status.get("voters") == sorted(names) for status in said) and (
                len({status["leader_id"] for status in said} | {None}) == 2
            )

        wait_until(agreed, every=0.1)
        wait_until(lambda: all(self[name].ready() for name in names), every=0.1)
        return self

    @property
    def leader(self) -> Box:
        found = wait_until(
            lambda: next((s["leader_id"] for b in self.alive() if (s := b.status()).get("leader_id")), None)
        )
        return self[str(found)]

    def alive(self) -> list[Box]:
        return [box for box in self.boxes.values() if box.running]

    def lead(self, name: str) -> None:
        """Make this host the leader."""

        def leads() -> bool:
            """Retry the transfer, because a new leader may not yet know that the target is healthy, and a loaded
            machine can cause an election at any time."""
            if self.leader.name != name:
                self.here.request("POST", "/admin/leadership/transfer", {"to": name})
            return all(box.status().get("leader_id") == name for box in self.alive())

        wait_until(leads)

    def lead_with_links(self, name: str, links: set[Link]) -> None:
        """Make this host the leader, and wait until box-1 has these links. A node can learn who leads before they are
        open, and a host that could not reach it earlier dials again only after a backoff."""

        def linked() -> bool:
            self.lead(name)
            return links <= links_in(self.here.ask("/peer/links"))

        wait_until(linked)

    def signal(self, name: str, number: int) -> None:
        os.kill(self[name].node_pid, number)

    def run(self, block: Block) -> Outcome:
        done = self.here.run(block)
        if block.language == SETTINGS:
            self.settle(*VOTERS)
        return done

    def wait_election_logged(self) -> None:
        """Wait until this host's coordination.log, which is written in batches, has the current leader."""
        log = self.here.project / "logs/coordination.log"
        wait_until(
            lambda: f"LEADER_ELECTED node={self.leader.name} term={self.leader.status()['term']}" in log.read_text()
        )

    def destroy(self) -> None:
        for box in self.boxes.values():
            box.destroy()


def links_in(page: dict[str, Any]) -> set[Link]:
    """The links in a response of ``/peer/links``."""
    return {(link["voter"].partition("@")[0], link["channel"], link["dialed"]) for link in page["links"]}


@contextlib.contextmanager
def fleet_in(folder: Path) -> Iterator[Fleet]:
    fleet = Fleet(folder)
    try:
        yield fleet
    finally:
        fleet.destroy()


@pytest.fixture(scope="module")
def shared_fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    """A fleet for the whole module. The first `heal` starts it."""
    with fleet_in(tmp_path_factory.mktemp("fleet")) as fleet:
        yield fleet
