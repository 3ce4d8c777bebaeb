"""A fleet with its own CA: issuing and renewing certificates, and switching TLS on or off for all nodes together."""

from __future__ import annotations

import datetime
import json
import stat

import pytest
from cryptography import x509

from p2p.deploy import inventory
from p2p.deploy.certificates import DAY, authority_of, names_of
from tests.unit.p2p.deploy.fake_fleet import FakeFleet


@pytest.fixture
def secure(bare: FakeFleet) -> FakeFleet:
    bare.body["tls"] = True
    bare("up")
    return bare


@pytest.mark.parametrize("order", ["up", "restart", "upgrade"])
def test_tls_cannot_be_enabled_on_running_nodes(fleet: FakeFleet, order: str) -> None:
    """Nodes switched one at a time could not reach each other. No file is written, because a node would read it at its
    next restart."""
    pids, files = fleet.pids(), fleet.written()
    fleet.body["tls"] = True
    output = fleet(order, code=1)
    assert f"h1, h2, h3: serves http, but {fleet.file} specifies https; nothing was changed" in output
    assert "p2pctl fleet down --keep-jobs, then p2pctl fleet up" in output
    rows = fleet.rows().values()
    assert all(row["ready"] and row["other_scheme"] and row["speaks"] == "http" for row in rows)
    assert (fleet.pids(), fleet.written()) == (pids, files)


def test_stopped_fleet_can_enable_and_disable_tls(fleet: FakeFleet) -> None:
    for tls, speaks in ((True, "https"), (False, "http")):
        fleet("down")
        fleet.body["tls"] = tls
        rows = fleet.rows(fleet.json("up")).values()
        assert all(row["ready"] and row["speaks"] == speaks and not row["other_scheme"] for row in rows)


def test_each_key_is_in_one_file_and_nowhere_else(bare: FakeFleet) -> None:
    bare.body["tls"] = True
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


def test_running_nodes_cannot_change_ca_or_disable_tls(secure: FakeFleet) -> None:
    files = secure.written()
    secure.body["tls_dir"] = "other"
    other = f"h1, h2, h3: does not trust {secure.file.parent}/other/ca.pem; nothing was changed"
    assert other in secure("up", code=1)
    del secure.body["tls_dir"]
    secure.body["tls"] = False
    assert "h1, h2, h3: serves https, but" in secure("restart", code=1)
    assert secure.written() == files
