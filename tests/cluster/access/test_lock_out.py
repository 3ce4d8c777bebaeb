"""A removed node cannot return, and a rotated token stops working. The tests share one cluster with TLS."""

from __future__ import annotations

import shutil
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from coordination.http.endpoint import tls_context
from tests.support.certificates import Authority
from tests.support.cli import DONE, Said
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.sources.documents import Page

TOKEN = "the-first-token-of-these-tests-alone"


class Team(ClusterProcesses):
    """The voters n1, n2 and n3 with their own certificates, and n4, an outbound-only worker with that of n1."""

    def __init__(self, folder: Path) -> None:
        self.authority = Authority(folder / "tls")
        self.certificates = {name: self.authority.flags(name) for name in ("n1", "n2", "n3")}
        self.node_file, self.admin_file = folder / "token-of-nodes", folder / "token-of-admin"
        for file in (self.node_file, self.admin_file):
            file.touch(mode=0o600)
            file.write_text(TOKEN)
        flags = ["--no-populate", "--no-worker", "--host", "127.0.0.1", "--auth-token-file", str(self.node_file)]
        node_flags = self.certificates | {"n4": [*self.certificates["n1"], "--no-voter", "--advertise", "none"]}
        super().__init__(folder, 4, flags=flags, each=node_flags)
        self.token = TOKEN
        for node in self.all:
            node.token, node.tls = TOKEN, tls_context(self.authority.ca)

    def admin(self, *words: object, via: str = "n1") -> Said:
        ca = str(self.authority.ca)
        return p2pctl(*words, "--token-file", self.admin_file, via=self[via], P2P_TLS_CA=ca)

    def as_node(self, name: str, target: str) -> NodeProcess:
        """A client of `target` with the certificate of `name`."""
        client = NodeProcess(self.folder)
        client.port, client.token, client.tls = self[target].port, self.token, tls_context(self.authority.ca)
        client.tls.load_cert_chain(self.certificates[name][1], self.certificates[name][3])
        return client

    def use(self, token: str) -> None:
        self.token = token
        for node in self.all:
            node.token = token

    def alert(self, name: str) -> str:
        def message() -> str:
            alerts = self.leader().request("GET", "/alerts")[1]["alerts"]
            return next((alert["message"] for alert in alerts if alert["alert"] == name), "")

        return str(wait_until(message))


@pytest.fixture(scope="module")
def team(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Team]:
    with Team(tmp_path_factory.mktemp("team")) as made:
        made.start(voters=3)
        yield made


def wait_rejected(node: NodeProcess, words: str) -> None:
    wait_until(lambda: words in node.log_text)
    local = NodeProcess(node.folder)  # without a token, since this node may not know the current one
    local.port, local.tls = node.port, node.tls

    def reason() -> str:
        try:
            return local.request("GET", "/ready")[1].get("reason", "")
        except OSError:  # the log line was from before a restart
            return ""

    wait_until(lambda: words in reason())


def test_running_leader_is_locked_out_by_id_and_certificate_until_it_is_readmitted(team: Team) -> None:
    assert team.admin("cluster", "transfer", "--to", "n3").code == DONE
    removed = team.admin("nodes", "remove", "n3", "--now")
    assert removed.code == DONE and "p2pctl cluster token rotate" in removed.out and "only by its id" not in removed.out
    assert "n3" not in team["n1"].voters()
    for name in ("n1", "n2", "n4"):
        wait_until(lambda: team.as_node("n3", name).request("GET", "/peer/hello")[0] == 403)  # noqa: B023
        links = team.as_node("n1", name)
        wait_until(lambda: "n3@" not in str(links.request("GET", "/peer/links")[1]["links"]))  # noqa: B023
    wait_rejected(team["n3"], "p2pctl nodes readmit n3")
    assert "was removed from the cluster" in team.alert("node_refused:n3")
    assert team["n1"].request("POST", "/admin/voters/add", {"node": "n3"})[0] == 409

    status, problem = team.as_node("n3", "n4").request("GET", "/peer/hello", headers={"X-P2P-Node": "other"})
    assert status == 403 and "the certificate of the removed node n3" in problem["detail"]
    assert team.admin("nodes", "removed", "--json").json["removed"]["n3"]["certificate"] == "locked"

    assert team.admin("nodes", "readmit", "n3", "--new-certificate").code == DONE
    assert team.as_node("n3", team.leader().node_id).request("GET", "/peer/hello")[0] == 403
    assert team.admin("nodes", "readmit", "n3").code == DONE
    team["n3"].wait_ready()


def test_rotation_under_load_fails_no_request_and_a_node_that_was_down_rejoins(team: Team) -> None:
    team.restore()
    old, running = team.token, [team["n1"], team["n3"], team["n4"]]
    assert team.admin("cluster", "transfer", "--to", "n1").code == DONE
    ann = {"Authorization": f"Bearer {team['n1'].request('POST', '/users', {'name': 'ann'})[1]['token']}"}
    assert team["n1"]._led("POST", "/secrets/KEY", {"value": "the value of a secret"}, headers=ann)[0] == 200
    wait_until(lambda: team["n4"].request("GET", "/whoami", headers=ann)[0] == 200)  # it may still follow n2
    team["n2"].kill(signal.SIGTERM)
    done = threading.Event()

    def submit(node: NodeProcess) -> set[int]:
        statuses = set()
        while not done.wait(0.03):
            statuses.add(node.request("POST", "/jobs", {"command": ["true"]}, headers=ann)[0])
        return statuses

    with ThreadPoolExecutor() as pool:
        load = [pool.submit(submit, node) for node in running]
        try:
            rotated = team.admin("cluster", "token", "rotate", "--grace", "0", via="n4")
            assert rotated.code == DONE and "these nodes are down: n2" in rotated.err, rotated.err
            assert "p2pctl fleet up" in rotated.err
            wait_until(lambda: all(node.request("GET", "/jobs?limit=1")[0] == 401 for node in running))
        finally:
            done.set()
    # A starved machine can lose its leader, which is 503 or 504. A rotation can only cause 401.
    assert [future.result() - {503, 504} for future in load] == [{201}] * 3
    assert "was rotated" in team["n4"].request("GET", "/jobs")[1]["detail"]

    team.use(new := team.admin_file.read_text().strip())
    assert team.node_file.read_text() == old != new
    team["n2"].start()
    for file in team.folder.glob("n?/**/*"):
        with suppress(FileNotFoundError):  # a node has renamed its draft of access.json
            assert not file.is_file() or new.encode() not in file.read_bytes(), file
    assert team.admin("cluster", "transfer", "--to", "n2").code == DONE
    assert [secret["readable"] for secret in team["n2"]._led("GET", "/secrets", headers=ann)[1]["secrets"]] == [True]


@pytest.mark.campaign("variants")
def test_rotation_survives_a_change_of_leader_and_a_restart_with_the_first_token(team: Team) -> None:
    body = {"token": "0123456789abcdef" * 4}
    assert team["n1"]._led("POST", "/admin/token/prepare", body)[0] == 200
    leader = team.leader()
    leader.kill()
    leader.start()
    assert team["n1"]._led("POST", "/admin/token/activate", body)[0] == 200
    assert team["n4"]._led("GET", "/jobs?limit=1")[0] == 200, "the old token is in its grace time"
    team.use(body["token"])
    team.admin_file.write_text(body["token"])
    assert [node._led("GET", "/jobs?limit=1")[0] for node in team.all] == [200] * 4
    assert team["n1"]._led("POST", "/admin/token/prepare", body)[0] == 409


def test_node_that_stops_after_a_drain_for_removal_is_locked_out_but_its_shared_certificate_is_not(team: Team) -> None:
    assert team.admin("nodes", "drain", "n4", "--remove").code == DONE
    team["n4"].kill(signal.SIGTERM)
    removed = wait_until(lambda: team["n1"].request("GET", "/admin/removed-nodes")[1].get("removed"))
    assert removed["n4"]["certificate"] == "shared"
    assert team.as_node("n1", "n2").request("GET", "/peer/hello")[0] == 200
    shutil.rmtree(team["n4"].data)
    team["n4"].start(wait=False)
    wait_rejected(team["n4"], "p2pctl nodes readmit n4")
    outdated = team.as_node("n1", team.leader().node_id)
    outdated.token = TOKEN
    assert outdated.request("POST", "/peer/token/fetch", headers={"X-P2P-Node": "n5"})[0] == 403
    assert team.admin("nodes", "undrain", "n4").code == DONE
    team["n4"].wait_ready()


def test_commands_of_the_guide(team: Team) -> None:
    with Page("docs/operating/remove.md") as page:
        _, *blocks = page.take("bash")  # tests/unit/p2p/deploy/test_guides.py runs `fleet remove`
    remove, listing, readmit, rotate = (
        line.split()[1:] for line in "".join(blocks).replace("gpu-7", "n4").splitlines()
    )
    team.restore()
    assert "n4 is removed" in team.admin(*remove).out
    assert "n4" in team.admin(*listing).out
    assert "n4 may join again" in team.admin(*readmit).out
    team["n4"].wait_ready()
    assert team.admin(*rotate).code == DONE
    old = team.token
    team.use(team.admin_file.read_text().strip())
    assert team.token != old and team["n1"].request("GET", "/whoami")[0] == 200
