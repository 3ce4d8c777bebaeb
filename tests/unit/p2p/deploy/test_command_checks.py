"""Helpers of the fleet commands, tested without hosts: draining, the majority check and version notes."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from p2p.deploy import orders
from p2p.deploy.host_pool import HostPool
from p2p.deploy.rolling import RollingFacts
from p2p.system.errors import CommandFailed


class Draining:
    """A host whose node may already be draining."""

    def __init__(self, name: str, *, draining: bool) -> None:
        self.plan, self.asked = SimpleNamespace(node_id=name), list[str]()
        self.look = {"node_pid": 1, "jobs": [], "node": {"peers": {name: {"draining": draining, "running_jobs": 0}}}}

    async def ask(self, method: str, path: str, body: Any) -> None:
        self.asked.append(path)

    async def order(self, op: str, **_: Any) -> Any:
        return self.look


async def test_existing_drain_is_not_overwritten() -> None:
    """`up` clears drains that have fleet's reason, so an operator's reason must be kept."""
    drained, free = Draining("his", draining=True), Draining("free", draining=False)
    pool = HostPool([], SimpleNamespace(), lambda *_: None, parallel=2)  # type: ignore[arg-type]
    pool.hosts = {"his": drained, "free": free}  # type: ignore[dict-item]
    looks = {name: await host.order("look") for name, host in pool.hosts.items()}
    await orders._drain(SimpleNamespace(say=print), pool, looks, 5.0)  # type: ignore[arg-type]
    assert (drained.asked, free.asked) == ([], ["/nodes/free/drain"])


@pytest.mark.parametrize(
    ("stopped", "dead", "allowed"),
    [("a", "", True), ("ab", "", False), ("abc", "", True), ("a", "b", False), ("ad", "", True), ("c", "ab", True)],
    ids=["one", "two", "all", "one beside a dead one", "a worker too", "the last of a lost majority"],
)
def test_down_must_keep_a_majority_or_stop_all_voters(stopped: str, dead: str, allowed: bool) -> None:
    """`d` does not vote."""
    facts = RollingFacts(voters=frozenset("abc"), serving=frozenset("abcd") - set(dead), leader="c")
    if allowed:
        orders._check_majority(facts, set(stopped))
    else:
        with pytest.raises(CommandFailed, match="1 of 3 voters serving and 2 needed; nothing was stopped"):
            orders._check_majority(facts, set(stopped))


def test_majority_check_passes_without_a_leader() -> None:
    orders._check_majority(RollingFacts(voters=frozenset(), serving=frozenset("a"), leader=None), {"a"})


def known(**versions: str | None) -> dict[str, Any]:
    """Returns the rows of ``/nodes``. A trailing underscore in a name marks a dead node."""
    return {
        name.strip("_"): {"version": version, "state": "dead" if name.endswith("_") else "alive"}
        for name, version in versions.items()
    }


@pytest.mark.parametrize(
    ("nodes", "noted"),
    [
        (known(new="0.2", a="0.1", b="0.1"), ["new: 0.2, while the other nodes have 0.1;"]),
        (known(new="0.2", a="0.1", b="0.2"), []),  # an upgrade is in progress
        (known(new="0.2", a_="0.1"), []),
        (known(new="0.2"), []),
        (known(new=None, a="0.1"), []),  # it has not reported a version yet
    ],
    ids=["another", "half", "of a dead one", "alone", "untold"],
)
def test_new_host_with_a_different_version_gets_a_note(nodes: dict[str, Any], noted: list[str]) -> None:
    told = orders._version_notes({"new"}, nodes)
    assert [note.partition(" p2pctl")[0] for note in told] == noted


def test_new_host_with_different_code_of_the_same_version_gets_a_note() -> None:
    rows = {name: {"version": "0.1", "state": "alive", "code": code} for name, code in (("new", "bb"), ("a", "aa"))}
    (told,) = orders._version_notes({"new"}, rows)
    assert told.startswith("new: 0.1 with code bb, while the other nodes have 0.1 with code aa;")
    assert not orders._version_notes({"new"}, {**rows, "a": {**rows["a"], "code": None}})
