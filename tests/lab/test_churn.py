"""Every machine is replaced under a steady stream of jobs, with default settings, and nothing is lost."""

from __future__ import annotations

import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.lab.lab import Lab, eventually
from tests.lab.machine import Folder
from tests.lab.spec import Spec

NOTICE_SECONDS = 20
SPOT = {"work": {"drain_on_sigterm": True, "notice_seconds": NOTICE_SECONDS}}
MOST_PAUSE_SECONDS = 5


class Churn:
    """Three hosts and the stream of jobs. The oldest host is always replaced next."""

    def __init__(self, lab):
        self.lab, self.project, self._count = lab, Folder(lab.laptop, "churn"), 0
        for _ in range(3):
            self._add()
        lab.install()
        self._up()
        self.project.write({"stream.py": Path(__file__).with_name("steady_stream.py").read_text()})
        self._stream = lab.laptop.start("cd churn && python stream.py", stdout=subprocess.PIPE)
        eventually(lambda: lab.json("files list")["files"])

    def _add(self):
        self._count += 1
        self.lab.add_host(Spec(name=f"spot-{self._count}", number=20 + self._count, user="spot"), settings=SPOT)

    def _up(self):
        self.lab.up()
        self._list_addresses()

    def _list_addresses(self):
        self.project.write({"addresses.new": " ".join(f"{host.address}:8770" for host in self.lab.hosts.values())})
        self.project.path("addresses.new").replace(self.project.path("addresses"))

    def replace(self, times, *, every, notice):
        """Each new host is installed while the previous one leaves. The cluster is not notified that a host is gone."""
        last = time.monotonic()
        with ThreadPoolExecutor(1) as provider:
            leaving = provider.submit(lambda: None)
            for _ in range(times):
                self._add()
                self._up()
                leaving.result()
                time.sleep(max(last + every - time.monotonic(), 0))  # the provider's pace; it synchronises nothing
                name, interval, last = next(iter(self.lab.hosts)), time.monotonic() - last, time.monotonic()
                del self.lab.inventory["hosts"][name]
                leaving = provider.submit(self._take_away, self.lab.hosts.pop(name), interval, notice)
            leaving.result()

    def _take_away(self, host, interval, notice):
        began = time.monotonic()
        host.spot_notice(NOTICE_SECONDS) if notice else host.cut_power()
        print(f"{host.name} went after {interval:.0f} s, and took {time.monotonic() - began:.0f} s", flush=True)

    def report(self):
        self._list_addresses()
        self.project.write({"stop": ""})
        report = json.loads(self._stream.communicate(timeout=900)[0])
        print(report)
        return report


@pytest.fixture
def churn():
    with Lab(hosts=()) as lab:
        yield Churn(lab)


def test_nothing_is_lost_when_machines_are_replaced(churn):
    """A short version. Its pace depends on the speed of this machine, so pauses are not checked."""
    churn.replace(1, every=0, notice=True)
    churn.replace(1, every=0, notice=False)
    assert churn.report()["lost"] == []


@pytest.mark.campaign("churn")
def test_every_machine_is_replaced_three_times_over(churn):
    churn.replace(9, every=30, notice=True)
    churn.replace(9, every=60, notice=False)
    report = churn.report()
    assert (report["lost"], report["longest_pause"] <= MOST_PAUSE_SECONDS) == ([], True)
