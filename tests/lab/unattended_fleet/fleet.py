"""Starts the fleet on three hosts, injects its faults, and counts its work."""

from __future__ import annotations

import http.client
import re
import time
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any

import yaml

from coordination.events import EventType
from tests.lab.lab import Lab
from tests.lab.machine import Machine
from tests.lab.spec import Spec
from tests.support.platforms.fake_driver import A100

DISK_BYTES, DISK_INODES = 1 << 30, 12_288  # of each host, including its system and the node's installation
HOSTS = [
    Spec(name=f"box-{number}", number=10 + number, gpus=(A100, A100), disk_gb=DISK_BYTES >> 30, inodes=DISK_INODES)
    for number in (1, 2, 3)
]
COPIES = 2  # the default of files.copies
BATCH_SECONDS = 3.0  # the fleet completes one batch of games in this time
BATCH_FILES, FILE_BYTES = 330, 88 << 10
PLAYERS = 4
RESULT = re.compile(
    rf"(?P<at>[0-9T:.-]{{23}}Z) \w+ (?P<event>{EventType.WORK_COMPLETED}|{EventType.WORK_FAILED}) job=(?P<job>\S+) .*"
)
SETTINGS = {
    "populator": {"enabled": True},
    "cluster": {"snapshot_entries": 500, "keep_entries": 100},  # by default, the journal is compacted only after hours
    # The files that `keep` deletes during an outage stay for an hour, and the defaults leave no room for them here.
    "files": {"disk_share": 0.75},
    "queue": {"min_free_disk_mb": 64},
}


def definition(first_at: float) -> dict[str, Any]:
    def kind(*arguments: object, **fields: Any) -> dict[str, Any]:
        return {"working_dir": "game", "command": ["python3", "-S", "game.py", *map(str, arguments)], **fields}

    selfplay = kind(
        *("play", "{number}", first_at, BATCH_SECONDS, PLAYERS * BATCH_SECONDS, BATCH_FILES, FILE_BYTES),
        requires={"gpus": 1},
        inputs={"best": "best@latest"},
        outputs=["games"],
        publish="games",
        keep=4,
        populate={"pending": PLAYERS, "seed_param": "number"},
    )
    training = kind(
        *("train", BATCH_FILES, FILE_BYTES),
        inputs={"games": "games@last2", "previous": "net@latest"},
        outputs=["net"],
        publish="net",
        keep=3,
        populate={"after": {"games": 4}, "every_seconds": 30},
    )
    gauntlet = kind(
        "gauntlet",
        inputs={"candidate": "net@latest", "best": "best@latest"},
        outputs=["net"],
        publish="best",
        publish_if={"win_rate": 0.55},
        keep=3,
        populate={"after": {"net": 1}},
    )
    return {"kinds": {"selfplay": selfplay, "training": training, "gauntlet": gauntlet}}


class Fleet:
    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self.completed_at: dict[str, float] = {}  # by job
        self.failures: dict[str, str] = {}  # by job
        self.versions = {"games": 0, "net": 0, "best": 0}  # the newest of each name
        self.alerts: dict[str, str] = {}  # the first message of each alert
        lab.install()
        lab.inventory["settings"] = SETTINGS
        lab.up()
        program = Path(__file__).with_name("game.py").read_text()
        lab.laptop.write({"game/game.py": program, "jobs.yaml": yaml.safe_dump(definition(time.time()))})
        lab.laptop.run("p2pctl jobs apply jobs.yaml")

    def observe(self) -> None:
        """Reads the results from the event logs, because `keep` deletes a job's record within seconds."""
        for host in [host for host in self._lab.hosts.values() if host.is_on]:
            for match in RESULT.finditer(host.path("p2p-fleet/logs/coordination.log").read_text(errors="replace")):
                if match["event"] == EventType.WORK_COMPLETED:
                    self.completed_at[match["job"]] = datetime.fromisoformat(match["at"]).timestamp()
                else:
                    self.failures[match["job"]] = match[0]
        for name, newest in self.versions.items():
            versions = self._get(f"/files/{name}").get("versions", ())
            self.versions[name] = max([newest, *(version["version"] for version in versions)])
        for alert in self._get("/alerts").get("alerts", ()):
            self.alerts.setdefault(alert["alert"], alert["message"])

    def passes(self) -> tuple[float, float]:
        """How many times the stored games would fill the bytes and the inodes of all disks. Job folders, windows and
        networks do not count."""
        files = self.versions["games"] * BATCH_FILES * COPIES / len(HOSTS)
        return files * FILE_BYTES / DISK_BYTES, files / DISK_INODES

    def cut_power_of_leader(self) -> Machine:
        host = self._lab.leader()
        host.cut_power()
        return host

    def restart_all_nodes(self) -> None:
        """No node starts before all have stopped."""
        hosts = self._lab.hosts.values()
        stop = "keeper=$(cat p2p-fleet/run/keeper.lock); kill $keeper; tail -s 0.2 -f --pid $keeper /dev/null"
        for stopping in [host.start(stop) for host in hosts]:
            assert stopping.wait() == 0
        for host in hosts:
            host.start_node()

    def _get(self, path: str) -> dict[str, Any]:
        """Empty if no node can respond."""
        for host in [host for host in self._lab.hosts.values() if host.is_on]:
            with suppress(OSError, http.client.HTTPException):
                status, response = self._lab.request(host, "GET", path)
                return response if status == 200 else {}
        return {}
