"""Fixtures for the tests that share one lab. They leave it running, with all hosts on and no job unfinished."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.lab import packages
from tests.lab.lab import Lab, why_not
from tests.lab.machine import Folder, Machine
from tests.lab.outbound_only import OutboundOnlyHost
from tests.lab.users import MEMBER, ran_confined
from tests.support.platforms.programs import lack

# Fixture: the download that it waits for.
DOWNLOADS = {
    "container_tools": packages.container_tools,
    "torch_python": packages.frameworks,
    "jupyter": lambda: (packages.download("jupyterlab"), packages.download("idna==2.10")),
}


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """The shared lab lasts until its worker exits, so the tests that start labs of their own run before it."""
    places = [place for place, item in enumerate(items) if item.path.parent == Path(__file__).parent]
    ordered = sorted((items[place] for place in places), key=lambda item: "_lab_and_hidden_host" in item.fixturenames)
    for place, item in zip(places, ordered, strict=True):
        items[place] = item


@pytest.fixture(scope="session", autouse=True)
def _can_run() -> None:
    if reason := why_not():
        lack(reason)


@pytest.fixture(scope="session")
def _lab_and_hidden_host(request: pytest.FixtureRequest) -> Iterator[tuple[Lab, OutboundOnlyHost]]:
    """With an empty cache, the packages of later tests are downloaded while the first ones run."""
    used = {name for item in request.session.items for name in item.fixturenames}
    with ThreadPoolExecutor(1) as background:
        for name, download in DOWNLOADS.items():
            if name in used:
                background.submit(download)  # after a failure, the fixture repeats it and reports the error
        with Lab(preinstalled=True) as lab:
            lab.install()
            hidden = OutboundOnlyHost.start_with(lab)
            lab.laptop.run("p2pctl cluster confinement allow box-2")  # it is open, and members' jobs must try it too
            yield lab, hidden


@pytest.fixture(scope="session")
def shared_lab(_lab_and_hidden_host: tuple[Lab, OutboundOnlyHost]) -> Lab:
    return _lab_and_hidden_host[0]


@pytest.fixture(scope="session")
def outbound_only(_lab_and_hidden_host: tuple[Lab, OutboundOnlyHost]) -> OutboundOnlyHost:
    return _lab_and_hidden_host[1]


@pytest.fixture
def lab(shared_lab: Lab) -> Iterator[Lab]:
    """Three hosts after ``p2pctl fleet up`` with default settings. Hosts that a test has stopped are started again."""
    yield shared_lab
    shared_lab.revive()


@pytest.fixture(scope="module")
def mounts_on_every_host(shared_lab: Lab) -> Iterator[None]:
    """New processes on ``box-2`` see the real kernel, so that a resumed job gets its folder at the earlier path."""

    def preload(text: str) -> None:
        shared_lab.revive()
        with shared_lab["box-2"].path("/etc/ld.so.preload").open("w") as file:
            print(text, end="", file=file, flush=True)
            os.fsync(file)

    before = shared_lab["box-2"].path("/etc/ld.so.preload").read_text()
    preload("")
    yield
    preload(before)


@pytest.fixture
def hidden(outbound_only: OutboundOnlyHost) -> Iterator[Machine]:
    """A fourth host, which accepts no connections. It takes jobs only in the tests that use this fixture."""
    with outbound_only.in_use() as host:
        yield host


@pytest.fixture
def user(lab: Lab, request: pytest.FixtureRequest) -> Iterator[Machine]:
    """The laptop, logged in as the admin unless the test has a mark of `tests.lab.users`. A member's jobs must have
    run confined."""
    if getattr(request, "param", "admin") == "admin":
        yield lab.laptop
        return

    def jobs() -> set[str]:
        return {job["id"] for job in lab.get(f"/jobs?user={MEMBER}&limit=1000")["jobs"]}

    earlier = jobs()
    yield lab.member
    started = [record for record in map(lab.job, jobs() - earlier) if record.get("attempt")]
    assert started and all(map(ran_confined, started)), started


@pytest.fixture
def project(user: Machine, request: pytest.FixtureRequest) -> Folder:
    """An empty folder on the laptop, whose commands `user` types."""
    return Folder(user, re.sub(r"\W+", "-", request.node.name))


@pytest.fixture(scope="session")
def torch_python() -> str:
    """The path, on every machine, of a Python with PyTorch, Lightning and Hugging Face Transformers."""
    return f"{packages.frameworks()}/bin/python"


@pytest.fixture(scope="session")
def container_tools() -> None:
    DOWNLOADS["container_tools"]()


@pytest.fixture(scope="session")
def jupyter() -> None:
    DOWNLOADS["jupyter"]()
