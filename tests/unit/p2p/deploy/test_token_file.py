"""After `p2pctl cluster token rotate`, fleet commands neither bring the old token back nor lose the new one."""

from __future__ import annotations

import shutil

import pytest

from p2p.deploy.onhost.token import digest
from tests.unit.p2p.deploy.fake_fleet import FakeFleet

NEW = "the-token-after-the-rotation"


def rotate(fleet: FakeFleet, *, finished: bool = True) -> None:
    """Rotates as a personal admin does: the running nodes get the token, and no token file changes."""
    old, new = digest(fleet.token), digest(NEW)
    record = {"current": new, "pending": [], "former": [[old, 0]]}
    unfinished = {"current": old, "pending": [new], "former": []}
    fleet.record("cluster_token", "digests", {"serial": 1, **(record if finished else unfinished)})
    for machine in fleet.machines.values():
        machine.tokens = [fleet.token, NEW] if machine.node else []


def on_hosts(fleet: FakeFleet) -> list[str]:
    return [(machine.folder / "config/token").read_text().strip() for machine in fleet.machines.values()]


@pytest.mark.parametrize("is_saved", [False, True], ids=["printed", "saved"])
def test_up_updates_all_token_files_without_a_restart(fleet: FakeFleet, is_saved: bool) -> None:
    pids = fleet.pids()
    rotate(fleet)
    if is_saved:
        fleet.token_file.write_text(NEW)
    assert "the token was rotated; to update" in fleet("status")
    assert "restart" not in fleet("up") and "rotated" not in fleet("status")
    assert (fleet.token, on_hosts(fleet), fleet.pids()) == (NEW, [NEW] * 3, pids)


@pytest.mark.parametrize("orders", ["restart", "upgrade", "down up"])
def test_laptop_with_the_old_token_does_not_bring_it_back(fleet: FakeFleet, orders: str) -> None:
    old = fleet.token
    rotate(fleet)
    fleet("up")
    fleet.token_file.write_text(old)
    assert "because the token was rotated" in "".join(fleet(order) for order in orders.split())
    assert (fleet.token, on_hosts(fleet)) == (NEW, [NEW] * 3)


@pytest.mark.parametrize("state", ["new", "stopped", "running"])
def test_host_that_missed_the_rotation_gets_the_new_token(fleet: FakeFleet, state: str) -> None:
    fleet("down", "--limit", "h1")
    rotate(fleet)
    if state == "new":
        shutil.rmtree(fleet.machines["h1"].folder)
    elif state == "running":
        fleet.start(fleet.machines["h1"])
    assert fleet.json("up", "--limit", "h1")["hosts"]["h1"][-1] == "started"
    assert on_hosts(fleet)[0] == NEW


def test_token_of_an_unfinished_rotation_is_kept(fleet: FakeFleet) -> None:
    old = fleet.token
    rotate(fleet, finished=False)
    fleet.token_file.write_text(NEW)
    assert "is not finished; repeat it" in fleet("up")
    assert (fleet.token, on_hosts(fleet)) == (NEW, [old] * 3)


def test_token_of_a_stopped_cluster_can_be_replaced(fleet: FakeFleet) -> None:
    fleet("down")
    fleet.token_file.write_text(NEW)
    assert "secrets that were stored with it must be set again" in fleet("up") and on_hosts(fleet) == [NEW] * 3
