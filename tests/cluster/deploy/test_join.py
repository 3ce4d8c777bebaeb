"""Invites: docs/operating/join.md with a real node and its line. tests/lab/test_fleet_page.py uses real hosts."""

from __future__ import annotations

import base64
import contextlib
import re
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psutil
import pytest
import yaml

from p2p.access import join_script
from p2p.deploy import certificates, inventory, wheels
from tests.support.cli import DONE, REFUSED, Said
from tests.support.described import Described
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.ports import free_port
from tests.support.processes import kill_all
from tests.support.secured import TOKEN
from tests.support.servers.systemd import Systemd
from tests.support.sources.documents import SECONDS, Page, activated

SECRET = "the-private-key-of-the-node"


class Admin:
    """A fleet's folder with its CA, and a node that has a certificate from it."""

    def __init__(self, folder: Path) -> None:
        self.folder, config = folder, folder / "config"
        config.mkdir()
        files = {"auth_token_file": config / "token", "tls_ca": config / "tls/ca.pem"}
        files |= dict.fromkeys(("tls_cert", "tls_key"), config / "node.pem")
        self.node = NodeProcess(folder, ["--no-populate", "--host", "127.0.0.1"], {k: str(v) for k, v in files.items()})
        defaults = {"python": sys.executable, "reuse_packages": True, "service": "nohup", "voter": False}
        hosts = {"n1": {"address": "127.0.0.1", "p2p_port": self.node.port}}
        body = {"settings": {"host": "127.0.0.1"}, "defaults": defaults | {"resources": {"gpus": []}}, "hosts": hosts}
        (config / "hosts.yaml").write_text(yaml.safe_dump(body))
        ca = certificates.authority_of(inventory.load(config / "hosts.yaml"))
        inventory.make_once(config / "node.pem", ca.issue("n1", frozenset({"127.0.0.1"})))
        inventory.make_once(config / "token", TOKEN.encode())
        self.node.token, self.node.tls = TOKEN, ssl.create_default_context(cafile=files["tls_ca"])
        self._ca = str(files["tls_ca"])

    def __call__(self, *words: object) -> Said:
        return p2pctl(*words, via=self.node, cwd=self.folder, P2P_TLS_CA=self._ca, P2P_TOKEN=self.node.token)


@pytest.fixture(scope="module")
def admin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Admin]:
    made = Admin(tmp_path_factory.mktemp("admin"))
    with made.node:
        yield made


@pytest.fixture(scope="module")
def api(admin: Admin) -> Described:
    return Described(admin.node)


@pytest.fixture
def home(tmp_path: Path) -> Iterator[Path]:
    """The home directory of a new machine. Its processes are killed afterwards."""

    def processes() -> list[psutil.Process]:
        found = []
        for process in psutil.process_iter():
            with contextlib.suppress(psutil.Error):
                if process.environ().get("HOME") == str(tmp_path):
                    found.append(process)
        return found

    yield tmp_path
    kill_all(processes)


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A wheel that takes no build backend. test_installed.py compares it with a built one."""
    built = wheels.running()
    (file := tmp_path_factory.mktemp("wheel") / built.file_name).write_bytes(built.content)
    return file


def create(api: Described, node: str, *, headers: dict[str, str] | None = None, **more: Any) -> dict[str, str]:
    """Creates an invite without a release, and returns the header with its token."""
    body = {"node": node, "root": "5f" * 32, "size": 1, "install": {"wheel": "w"}, "files": {"key": SECRET}, **more}
    return {"P2P-Join-Token": api.ask("POST", "/invites", body, status=201, headers=headers)["token"]}


def rejection(api: Described, token: dict[str, str]) -> str:
    return str(api.ask("POST", "/join", headers=token, status=401)["detail"])


def test_one_of_concurrent_requests_gets_the_credentials(admin: Admin, api: Described) -> None:
    token = create(api, "raced")
    assert api.ask("GET", "/join", headers=token) == {"node": "raced", "is_member": False, "install": {"wheel": "w"}}
    api.ask("GET", "/join/release", headers=token, status=404)
    releases = api.ask("GET", "/files?prefix=p2p-invites/")["files"]
    stored = b"".join(path.read_bytes() for path in admin.node.data.glob("*.db*"))
    hidden = (SECRET.encode(), base64.b64encode(SECRET.encode())[:24], token["P2P-Join-Token"].encode())
    assert b"raced" in stored and not any(text in stored for text in hidden)

    with ThreadPoolExecutor(4) as pool:
        responses = list(pool.map(lambda _: admin.node.exchange("POST", "/join", headers=token), range(4)))
    (won,) = [response for response in responses if response[0] == 200]
    api.check("POST", "/join", *won)
    assert (won[2]["cluster_token"], won[2]["files"]) == (admin.node.token, {"key": SECRET})
    assert len(api.ask("GET", "/files?prefix=p2p-invites/")["files"]) == len(releases) - 1


def test_caller_without_credentials_gets_the_script_and_cannot_send_much(api: Described) -> None:
    assert api.ask("GET", "/join.py") == Path(join_script.__file__).read_text()
    api.ask("POST", "/join", {"padding": "x" * 2_000}, status=413)


def test_closed_invites_say_why_they_are_rejected(api: Described) -> None:
    assert "no such join token" in rejection(api, {"P2P-Join-Token": "p2pjoin_wrong"})
    assert "has expired" in rejection(api, create(api, "late", expires_seconds=0.000_001))
    replaced, revoked = create(api, "twice"), create(api, "twice")
    api.ask("DELETE", "/invites/twice")
    assert "was revoked" in rejection(api, replaced) and "was revoked" in rejection(api, revoked)

    ann = api.ask("POST", "/users", {"name": "ann", "role": "admin"}, status=201)["token"]
    by_ann = create(api, "by-ann", headers={"Authorization": f"Bearer {ann}"})
    api.ask("POST", "/users/ann", {"role": "member"})
    assert "has lapsed" in rejection(api, by_ann)

    before, new = create(api, "before"), "the-next-token-of-the-whole-cluster"
    api.ask("POST", "/admin/token/prepare", {"token": new})
    api.node.token = new
    api.ask("POST", "/admin/token/activate", {"token": new, "grace_seconds": 0})
    began = time.monotonic()
    assert "has lapsed" in rejection(api, before)
    assert time.monotonic() - began >= 0.1, "the sixth failure is delayed"
    states = {invite["node"]: invite["state"] for invite in api.ask("GET", "/invites")["invites"]}
    assert {"late": "expired", "twice": "revoked", "by-ann": "lapsed", "before": "lapsed"}.items() <= states.items()


def paste(line: str, home: Path, code: int, prefix: Sequence[str] = ()) -> str:
    command = [*prefix, "env", f"HOME={home}", "sh", "-c", f"cd; {line}"]
    done = subprocess.run(command, env=activated(), capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == code and "Traceback" not in done.stderr, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_pasted_line_verifies_the_cluster_and_works_once(admin: Admin, home: Path, wheel: Path) -> None:
    with Page("docs/operating/join.md") as page:
        invite, manage = page.take("bash")
    listing, revoke = (line.split()[1:] for line in manage.splitlines())
    (line,) = admin(*invite.split()[1:], "--package", wheel, "--set", f"p2p_port={free_port()}").out.splitlines()

    assert "no node sent the expected" in paste(re.sub('=="[0-9a-f]{8}', '=="00000000', line), home, 1)
    assert "the token was not sent" in paste(re.sub("sha256:[0-9a-f]{8}", "sha256:00000000", line), home, 1)
    joined = paste(f"export CUDA_VISIBLE_DEVICES=2,3; {line}", home, 0)
    assert "gpu-7 is ready" in joined and "keeping CUDA_VISIBLE_DEVICES=2,3" in joined
    assert "CUDA_VISIBLE_DEVICES=2,3\n" in (home / "p2p-fleet/config/env").read_text()
    assert admin.node.request("GET", "/nodes")[1]["nodes"]["gpu-7"]["state"] == "alive"
    assert {path.stat().st_mode & 0o777 for path in (home / "p2p-fleet/config").iterdir()} == {0o600}
    assert "was already used from 127.0.0.1" in paste(line, home, 1)
    assert re.search(r"gpu-7 +used .* 127\.0\.0\.1", admin(*listing).out)
    assert re.search("POST /join +node=gpu-7", admin("cluster", "audit").out)
    admin(*revoke).refused(REFUSED, "no unused invite")


@pytest.mark.campaign("crashes")
def test_invite_keeps_the_kind_of_a_member_unless_an_admin_trusts_it(admin: Admin, home: Path, wheel: Path) -> None:
    def invite(*more: str) -> Said:
        return admin("fleet", "invite", "gpu-9", "--package", wheel, "--set", f"p2p_port={port}", *more)

    def token() -> str:
        return (home / "p2p-fleet/config/token").read_text().strip()

    port, leave = free_port(), "p2p-fleet/current/bin/p2pctl fleet leave"
    first = invite(
        "--untrusted",
        "--set",
        f"advertise=127.0.0.1:{port}",
        "--set",
        "settings={alerts: {webhooks: ['http://127.0.0.1:9/hidden']}}",
    )
    assert "ignores advertise" in first.err and "does not get these settings: alerts" in first.err
    assert "reveals a worker's credential" in first.err and "gpu-9 is ready" in paste(first.out, home, 0)
    config = "".join(path.read_text() for path in (home / "p2p-fleet/config").iterdir())
    assert not [text for text in (admin.node.token, "PRIVATE KEY", "hidden") if text in config]
    assert "it only runs jobs" in paste("p2p-fleet/current/bin/p2pctl jobs", home, 1)
    job = admin.node.submit(command=["sleep", "600"], requires={"node": "gpu-9"})
    admin.node.wait_for(job, "running")

    before = token()
    assert "gpu-9 is ready" in paste(invite().out, home, 0) and token() not in (before, admin.node.token)
    assert (admin.node.job(job)["state"], admin.node.job(job)["attempt"]) == ("running", 1)
    admin.node.request("POST", f"/jobs/{job}/cancel")
    assert "is still in the cluster" in paste(leave, home, 1)
    assert "cluster token" not in (removed := admin("nodes", "remove", "gpu-9")).out + removed.err
    wait_until(lambda: "rejects this node" in (home / "p2p-fleet/logs/p2p.log").read_text())
    paste(leave, home, 0)

    assert "gpu-9 is ready" in paste(invite().out, home, 0) and token() != admin.node.token
    assert "gpu-9 is ready" in paste(invite("--trusted").out, home, 0) and token() == admin.node.token
    assert "reveals the cluster token" in invite().err
    invite("--untrusted").refused(REFUSED, "gpu-9 is a trusted node")


@pytest.mark.campaign("crashes")
def test_node_under_systemd_is_reconfigured_removed_and_readmitted(admin: Admin, home: Path, wheel: Path) -> None:
    def invite(*more: str) -> Said:
        return admin(
            "fleet", "invite", "gpu-8", "--package", wheel, "--set", port, "--set", "service=auto", "--trusted", *more
        )

    port, leave = f"p2p_port={free_port()}", "p2p-fleet/current/bin/p2pctl fleet leave"
    with Systemd(home) as machine:
        inside = machine.command()
        assert "run by systemd" in paste(invite().out, home, 0, inside)
        wait = ["sh", "-c", f"touch {home}/started; until [ -e {home}/go ]; do sleep 0.1; done"]
        job = admin.node.submit(command=wait, requires={"node": "gpu-8"})
        wait_until((home / "started").exists)

        again = invite("--set", "labels={zone: eu}")
        assert "has joined" in again.err and "gpu-8 is ready" in paste(again.out, home, 0, inside)
        assert "zone: eu" in (home / "p2p-fleet/config/resources.yaml").read_text()
        (home / "go").touch()
        wait_until(lambda: admin.node.job(job)["state"] == "completed")
        assert admin.node.job(job)["attempt"] == 1

        assert "is still in the cluster" in paste(leave, home, 1, inside)
        assert admin("nodes", "remove", "gpu-8").code == DONE
        attempt = f'{leave}; echo "exit code $?"'  # it is refused until the node has heard of its removal
        left = wait_until(lambda: "still in the cluster" not in (said := paste(attempt, home, 0, inside)) and said)
        assert "exit code 0" in left, left
        assert not {"token", "node.pem"} & {path.name for path in (home / "p2p-fleet/config").iterdir()}

        back = invite()
        assert "readmits it" in back.err and "gpu-8 is ready" in paste(back.out, home, 0, inside)
