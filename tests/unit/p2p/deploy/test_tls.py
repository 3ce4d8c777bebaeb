"""A fleet with its own CA: issuing and renewing certificates, and switching all nodes to it or from it."""

from __future__ import annotations

import datetime
import json
import shutil
import stat

import pytest
from cryptography import x509

from config import contexts
from coordination.http import token_authority
from p2p.deploy import inventory
from p2p.deploy.certificates import DAY, authority_of, names_of
from tests.support.certificates import Authority
from tests.unit.p2p.deploy.fake_fleet import FakeFleet


@pytest.fixture
def secure(bare: FakeFleet) -> FakeFleet:
    bare("up")
    return bare


@pytest.fixture
def plain(bare: FakeFleet) -> FakeFleet:
    """A cluster that uses its token's CA, and whose inventory does not say so."""
    bare.body["tls"] = False
    bare("up")
    del bare.body["tls"]
    return bare


def own_cas(fleet: FakeFleet) -> list[bool | None]:
    return [row.get("own_ca") for row in fleet.rows().values()]


def move_to_another_laptop(fleet: FakeFleet) -> None:
    fleet.token_file.unlink()
    shutil.rmtree(fleet.ca.parent, ignore_errors=True)


def test_new_cluster_gets_its_own_ca_by_default(bare: FakeFleet) -> None:
    output = bare("up") + bare("status")
    assert own_cas(bare) == [True] * 3 and "warning" not in output


def test_tls_false_leaves_the_certificates_to_the_token(bare: FakeFleet) -> None:
    bare.body["tls"] = False
    assert "warning" not in bare("up")
    assert contexts.load(contexts.current_name()).ca == token_authority.of(bare.token).pem
    assert own_cas(bare) == [False] * 3 and not bare.ca.parent.exists()


def test_own_certificates_need_no_ca(bare: FakeFleet) -> None:
    ca = str(Authority(bare.folder / "own").ca)
    bare.body["defaults"]["settings"] = {"tls_cert": "c.pem", "tls_key": "c.key", "tls_ca": ca}
    assert "warning" not in bare("up") and not bare.ca.parent.exists()


def test_existing_cluster_keeps_its_tokens_ca_on_any_laptop(plain: FakeFleet) -> None:
    token, files = plain.token, plain.written()
    plain.checkout("1.2.0")
    for orders in (["up"], ["restart"], ["upgrade"], ["down", "up"]):
        move_to_another_laptop(plain)
        for order in orders:
            plain(order)
        assert (own_cas(plain), plain.token, plain.written()) == ([False] * 3, token, files)
    assert not plain.ca.parent.exists()


@pytest.mark.parametrize("order", ["up", "restart", "upgrade"])
def test_fleet_in_clear_is_left_alone_and_told_the_steps(plain: FakeFleet, order: str) -> None:
    for machine in plain.machines.values():
        machine.node.in_clear = True
    pids, files = plain.pids(), plain.written()
    output = plain(order, code=1)
    assert "drain the pools" in output and "p2pctl fleet down --keep-jobs, then p2pctl fleet up" in output
    assert (plain.pids(), plain.written()) == (pids, files)
    plain("down", "--keep-jobs")
    plain("up")


@pytest.mark.parametrize("options", [("--limit", "h3"), ("--skip", "h1")], ids=" ".join)
def test_added_host_follows_the_hosts_that_can_be_reached(plain: FakeFleet, options: tuple[str, str]) -> None:
    plain("down", "--limit", "h3")
    shutil.rmtree(plain.machines["h3"].folder)
    plain.machines["h1"].off = True
    plain("up", *options)
    assert own_cas(plain) == [None, False, False] and not plain.ca.parent.exists()


def test_ca_is_not_guessed_when_no_installed_host_can_be_reached(plain: FakeFleet) -> None:
    plain("down", "--limit", "h3")
    shutil.rmtree(plain.machines["h3"].folder)
    plain.machines["h1"].off = plain.machines["h2"].off = True
    assert "cannot tell whether the cluster has its own CA: h1, h2" in plain("up", "--limit", "h3", code=1)
    assert not plain.ca.parent.exists() and plain.did == []


def test_ca_is_not_guessed_when_stopped_hosts_disagree(plain: FakeFleet) -> None:
    plain("down")
    settings = plain.machines["h1"].folder / "config/cluster.yaml"
    settings.write_text(settings.read_text() + "tls_ca: config/ca.pem\ntls_cert: config/node.pem\n")
    assert "h2, h3: lacks the CA of the other hosts" in plain("up", code=1)


@pytest.mark.parametrize("tls", [{}, {"tls": True}], ids=["default", "explicit"])
@pytest.mark.parametrize("before", ["status", "down"])
def test_second_laptop_never_creates_a_second_ca(secure: FakeFleet, before: str, tls: dict[str, bool]) -> None:
    secure.body |= tls
    ca, files = secure.ca.read_bytes(), secure.written()
    secure(before)
    move_to_another_laptop(secure)
    assert f"copied {secure.ca} from h1" in secure("up")
    assert (list(secure.ca.parent.iterdir()), secure.ca.read_bytes(), secure.written()) == ([secure.ca], ca, files)
    secure("down", "--limit", "h3")
    shutil.rmtree(secure.machines["h3"].folder)
    assert "ca.key is missing" in secure("up", "--limit", "h3", code=2) and secure.did == []


@pytest.mark.parametrize("order", ["up", "restart", "upgrade"])
def test_running_nodes_cannot_get_an_own_ca(plain: FakeFleet, order: str) -> None:
    """Nodes switched one at a time could not reach each other. No file is written, because a node would read it at its
    next restart."""
    pids, files = plain.pids(), plain.written()
    plain.body["tls"] = True
    output = plain(order, code=1)
    assert f"h1, h2, h3: uses the CA of its token, unlike {plain.file}; nothing was changed" in output
    assert "p2pctl fleet down --keep-jobs, then p2pctl fleet up" in output
    rows = plain.rows().values()
    assert all(row["ready"] and not row["own_ca"] for row in rows)
    assert (plain.pids(), plain.written()) == (pids, files)


def test_stopped_fleet_can_switch_its_ca(plain: FakeFleet) -> None:
    for tls in (True, False):
        plain("down")
        plain.body["tls"] = tls
        rows = plain.rows(plain.json("up")).values()
        assert all(row["ready"] and row["own_ca"] == tls for row in rows)


def test_each_key_is_in_one_file_and_nowhere_else(bare: FakeFleet) -> None:
    result = bare.json("up")
    places = [bare.ca.with_name("ca.key")]
    for machine in bare.machines.values():
        places.append(machine.folder / "config/node.pem")
        assert (machine.folder / "config/ca.pem").read_bytes() == bare.ca.read_bytes()
    keys = {place: place.read_text().splitlines()[1] for place in places}
    assert len(set(keys.values())) == 4 and all(stat.S_IMODE(place.stat().st_mode) == 0o600 for place in places)
    files = {path: path.read_bytes() for path in bare.folder.rglob("*") if path.is_file()}
    for place, key in keys.items():
        assert [path for path, content in files.items() if key.encode() in content] == [place]
        assert key not in json.dumps(result) + "".join(bare.commands)


def test_up_renews_an_expiring_certificate_without_a_restart(secure: FakeFleet) -> None:
    hosts = inventory.load(secure.file)
    authority = authority_of(hosts)
    assert authority is not None
    place = secure.machines["h2"].folder / "config/node.pem"
    place.write_bytes(authority.issue("h2", names_of(hosts.hosts[1]), valid=10 * DAY))
    short, pids, files = expiry_of(place.read_text()), secure.pids(), secure.written()
    result = secure.json("up")
    assert result["hosts"] == {
        "h1": [],
        "h2": [f"issued a certificate (the current one expires on {short:%Y-%m-%d})"],
        "h3": [],
    }
    assert result["notes"] == [] and not any(row["restart_needed"] for row in result["nodes"])
    assert expiry_of(place.read_text()) > short + 600 * DAY
    assert {path for path, text in secure.written().items() if files[path] != text} == {place}
    assert secure.json("up")["changed"] is False and secure.pids() == pids


def expiry_of(pem: str) -> datetime.datetime:
    return x509.load_pem_x509_certificate(pem.encode()).not_valid_after_utc


def test_running_nodes_cannot_change_or_drop_their_own_ca(secure: FakeFleet) -> None:
    files = secure.written()
    secure.body["tls_dir"] = "other"
    secure("status")
    authority_of(inventory.load(secure.file))
    other = f"h1, h2, h3: does not trust {secure.file.parent}/other/ca.pem; nothing was changed"
    assert other in secure("up", code=1)
    del secure.body["tls_dir"]
    secure.body["tls"] = False
    assert "h1, h2, h3: uses a CA file, unlike" in secure("restart", code=1)
    assert secure.written() == files
