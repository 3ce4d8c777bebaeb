"""The checks before an invite is created, and those of the machine before it uses one."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from coordination.http import authority
from p2p.access import join_script
from p2p.deploy import certificates, inventory, invite, join
from p2p.deploy.layout import FleetSecrets, HostLayout
from p2p.deploy.service import ProbedMachine
from p2p.system.errors import CliError

HOSTS = "defaults: {labels: {a: b}}\nsettings: {host: 127.0.0.1}\nhosts: {box-1: 127.0.0.1}\n"


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "hosts.yaml").write_text(HOSTS)
    return tmp_path / "hosts.yaml"


def contents(file: Path, **keys: object) -> dict:
    listed, plan = inventory.load_with(file, "gpu-7", keys)
    return invite.contents(listed, plan, certificates.authority_of(listed), peers=["a:1"], release="1", wheel=file)


def test_new_host_gets_the_defaults_and_accepts_no_connections(file: Path) -> None:
    _, plan = inventory.load_with(file, "gpu-7", {"labels": {"zone": "eu"}})
    assert (plan.labels, plan.advertise) == ({"a": "b", "zone": "eu"}, "none")
    assert inventory.load_with(file, "box-1", {"spot": True})[1].advertise == "127.0.0.1:8770"


@pytest.mark.parametrize(
    ("name", "keys", "message"),
    [
        ("a b", {}, "not a valid node id"),
        ("a", {"lables": {}}, "labels"),
        ("a", {"advertise": "127.0.0.1:8770"}, "box-1 has 127.0.0.1:8770 already"),
        ("a", {"settings": {"port": 1}}, "is managed by fleet"),
    ],
)
def test_invalid_host_is_rejected(file: Path, name: str, keys: dict, message: str) -> None:
    with pytest.raises(CliError, match=message):
        inventory.load_with(file, name, keys)


def test_invite_needs_a_token_and_the_key_of_the_clusters_ca(file: Path) -> None:
    listed = inventory.load(file)
    with pytest.raises(CliError, match="has no token"):
        invite.issuer(listed, {"ca_fingerprints": []})
    with pytest.raises(CliError, match="needs the CA that `fleet up` created"):
        invite.issuer(listed, {"ca_fingerprints": ["sha256:0"]})
    assert not listed.tls_dir.exists()
    trusted = authority.certificates(certificates.authority_of(listed).ca)
    with pytest.raises(CliError, match="does not trust"):
        invite.issuer(listed, {"ca_fingerprints": ["sha256:0"]})
    (listed.tls_dir / "ca.key").unlink()
    with pytest.raises(CliError, match="key is missing"):
        invite.issuer(listed, {"ca_fingerprints": trusted})


def test_invited_machine_gets_the_files_of_fleet_up(file: Path) -> None:
    listed, plan = inventory.load_with(file, "gpu-7", {})
    layout = HostLayout(
        plan, listed, ProbedMachine(home="/home/ann", user="ann", uid=1, python="python3", systemd=None)
    )
    wanted = layout.files(FleetSecrets(token="t", authority=certificates.authority_of(listed)))
    sent = {
        path.replace(join.HOME, "/home/ann"): (text.replace(join.HOME, "/home/ann").encode(), mode)
        for path, (text, mode) in contents(file)["files"].items()
    }
    differing = {path for path in wanted.keys() | sent.keys() if wanted.get(path) != sent.get(path)}
    assert differing == {layout.token, layout.certificate, layout.peers}


def test_machine_that_cannot_join_leaves_the_invite_unused(file: Path, tmp_path: Path) -> None:
    def error(*, is_member: bool = False) -> str:
        install = contents(file, dir=str(tmp_path), p2p_port=taken.getsockname()[1])["install"]
        umask = os.umask(0o022)
        try:
            return join.join({"node": "gpu-7", "is_member": is_member, "install": install}, b"", "", pytest.fail)
        finally:
            os.umask(umask)

    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert "is taken by" in error() and "the invite is still valid" in error()
        assert "the cluster has a node with this name" in error(is_member=True)
        (tmp_path / "config").mkdir()
        (tmp_path / "config/cluster.yaml").write_text("node_id: gpu-7\n")
        assert "a node of another cluster" in error()


def test_joining_needs_only_the_standard_library() -> None:
    program = "import p2p.access.join_script, p2p.deploy.join"
    subprocess.run([sys.executable, "-S", "-c", program], cwd=Path(join.__file__).parents[2], check=True)


@pytest.mark.parametrize("end", [["token", "\r"], ["token\r"], ["token", "", "\u00a0"]])
def test_whitespace_after_a_pasted_line_is_ignored(monkeypatch: pytest.MonkeyPatch, end: list[str]) -> None:
    monkeypatch.setattr(join_script, "join", lambda *arguments: arguments)
    monkeypatch.setattr(sys, "argv", ["-c", "addresses", "fingerprints", *end])
    assert join_script.main() == ("addresses", "fingerprints", "token")
