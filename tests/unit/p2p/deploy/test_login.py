"""`fleet up` logs its user in."""

from __future__ import annotations

import pytest

from config import contexts
from p2p.deploy import addresses, inventory
from tests.unit.p2p.deploy.fake_fleet import FakeFleet

URLS = tuple(f"https://127.0.0.1:{port}" for port in (20_001, 20_002, 20_003))


def current() -> contexts.ClusterContext:
    return contexts.load(contexts.current_name())


def test_repeated_up_creates_one_user_with_one_token(bare: FakeFleet) -> None:
    output = bare("up")
    context = current()
    assert "created the admin user dev and logged you in (context fleet-01234567)" in output
    assert (context.urls, context.ca, bare.users) == (URLS, bare.ca.read_text(), {context.token: "dev"})
    output += bare("up") + str(bare.json("up"))
    assert "logged in as dev, role admin" in output and context.token not in output + "".join(bare.commands)
    assert (current(), bare.users) == (context, {context.token: "dev"})


def test_existing_user_of_the_same_name_is_not_taken_over(bare: FakeFleet) -> None:
    bare.users["p2p_theirs"] = "dev"
    assert "logged in with the cluster token (context fleet-01234567), because the user dev exists" in bare("up")
    assert (current().token, bare.users) == (bare.token, {"p2p_theirs": "dev"})


def test_own_login_to_the_same_cluster_is_reused(fleet: FakeFleet) -> None:
    first = current()
    contexts.remove(first.name)
    contexts.save("other-cluster", URLS, "p2p_must_not_be_sent", "another CA")
    fleet.users["p2p_must_not_be_sent"] = "dev"
    contexts.save("pasted", URLS[:1], first.token, first.ca)
    assert "logged in as dev" in fleet("up") and current() == first


def test_no_token_is_issued_if_it_cannot_be_stored(bare: FakeFleet) -> None:
    (bare.folder / "laptop").write_text("a file in place of the configuration folder")
    assert "warning: you were not logged in: cannot write" in bare("up") and bare.users == {}


def test_variables_that_override_the_login_are_named(bare: FakeFleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("P2P_URL", "http://127.0.0.1:20001")
    assert "to use it: unset P2P_URL" in bare("up")


def test_removed_host_leaves_the_context(fleet: FakeFleet) -> None:
    token = current().token
    fleet("remove", "h1")
    assert (current().urls, current().token) == (URLS[1:], token)


@pytest.mark.parametrize(
    ("ca", "open_ports", "expected"),
    [
        ("CA", "a:8770 b:8770 c:40770", "https://a:8770 https://b:8770 https://c:40770 https://127.0.0.1:8770"),
        ("CA", "private:8770", "https://private:8770 https://127.0.0.1:8770"),
        ("CA", "", "https://127.0.0.1:8770"),
    ],
    ids=["public", "private", "firewall"],
)
async def test_context_has_the_addresses_that_work_from_here(tmp_path, monkeypatch, ca, open_ports, expected) -> None:
    async def accepts(address: str, _: str | None) -> bool:
        return address in open_ports.split()

    monkeypatch.setattr(addresses, "accepts", accepts)
    (file := tmp_path / "hosts.yaml").write_text(
        "hosts: {a: , b: {advertise: 'private:8770'}, c: {advertise: 'c:40770'}, d: {advertise: none}}"
    )
    assert await addresses.urls_of(inventory.load(file), ca) == expected.split()
