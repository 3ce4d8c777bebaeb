"""Users and roles on real nodes with TLS: a leader, and a worker that accepts no connections from other nodes."""

from __future__ import annotations

import copy
import hashlib
import http.client
import json
import os
import re
import shlex
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import urlopen

import pytest
import yaml

from config.settings import WorkerSettings
from coordination.errors import Refused
from p2p import Client
from p2p.api.server.policy import ADMIN, MEMBER, NODE, OPEN, VIEWER
from p2p.client.warm.channel import WorkerChannel
from tests.cluster.streams import streaming
from tests.support.certificates import Authority
from tests.support.cli import DONE, REFUSED, USAGE, Said, begin, command, environment
from tests.support.described import Described
from tests.support.inside import p2pctl
from tests.support.nodes import NEVER, ROOT, ClusterProcesses, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.ports import free_port
from tests.support.route_policies import ROLES, TOKENLESS, harmless_request
from tests.support.sources.documents import Page

TOKEN = "a-token-that-only-the-tests-may-have"


class Team:
    """`leader` serves its status pages without a token, and `worker` does not."""

    def __init__(self, cluster: ClusterProcesses) -> None:
        self.authority = Authority(cluster.folder / "tls")
        token_file = cluster.folder / "token"
        token_file.touch(mode=0o600)
        token_file.write_text(TOKEN)
        cluster.token = TOKEN
        cluster.flags += ["--auth-token-file", str(token_file), "--host", "127.0.0.1"]
        self.leader = cluster.make("n1", *self.authority.flags("n1"))
        behind_nat = ("--peers", self.leader.address, "--advertise", "none")
        self.worker = cluster.make(
            "n2", *self.authority.flags("n2"), *behind_nat, settings={"voter": False, "local_reads": False}
        )
        self.leader.tls = self.worker.tls = ssl.create_default_context(cafile=self.authority.ca)
        self.leader.tls.load_cert_chain(*self.authority.issue("client"))  # so that only the token decides on /peer
        cluster.start("n1").start("n2")
        wait_until(lambda: self.leader.request("GET", "/peer/tunnel/n2/health")[0] == 200)

    def add(self, name: str, role: str) -> str:
        status, issued = self.leader.request("POST", "/users", {"name": name, "role": role})
        assert status == 201, issued
        return issued["token"]

    def p2pctl(self, *words: str, token: str = TOKEN) -> Said:
        return p2pctl(*words, via=self.leader, P2P_TLS_CA=str(self.authority.ca), RINGRIFT_CLUSTER_AUTH_TOKEN=token)


@pytest.fixture(scope="module")
def team(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Team]:
    with ClusterProcesses(tmp_path_factory.mktemp("team"), 0, flags=["--no-populate"]) as cluster:
        yield Team(cluster)


def with_token(node: NodeProcess, token: str | None) -> NodeProcess:
    client = copy.copy(node)
    client.token = token
    return client


def try_route(connection: http.client.HTTPConnection, route: str, headers: dict[str, str]) -> tuple[int, str]:
    """Sends a request that is invalid in its query and its content type, so that an allowed one has no effect."""
    method, path, invalid = harmless_request(route)
    connection.request(method, path, headers=headers | invalid)
    with connection.getresponse() as response:
        return response.status, response.read().decode(errors="replace")


@pytest.mark.quick
def test_every_route_with_every_role(team: Team) -> None:
    def bearer(token: str) -> dict[str, str]:
        return {"Authorization": f"Bearer {token}"}

    callers = [
        (team.leader, {"X-Forwarded-For": "203.0.113.7"}, OPEN, 401),  # from another machine
        (team.leader, {}, OPEN, 401),
        (team.worker, {}, OPEN, 401),
        *((team.leader, bearer(team.add(has.label, has.label)), has, 403) for has in (VIEWER, MEMBER, ADMIN)),
        (team.leader, bearer(TOKEN), NODE, None),
    ]
    for node, headers, has, rejection in callers:
        connection = node.connection()
        for route, needed in ROLES.items():
            status, text = try_route(connection, route, headers)
            assert "no such endpoint" not in text, route
            if needed <= has or (node is team.leader and not headers and route in TOKENLESS):
                assert status not in (401, 403), (route, has, text)
            else:
                named = "cluster's token" if needed is NODE else f"role {needed.label}"
                assert (status, named in text) == (rejection, True), (route, has, text)
        connection.close()


def test_worker_behind_nat_follows_changes_of_tokens(team: Team) -> None:
    eve = with_token(team.worker, team.add("eve", "member"))
    job = eve.submit(command=["sh", "-c", "echo started; exec sleep 600"], requires={"node": "n2", "cpus": 0.1})
    assert eve.job(job)["user"] == "eve"
    relayed = with_token(team.leader, eve.token)
    with streaming(eve, "/events") as events, streaming(relayed, f"/jobs/{job}/logs?follow=1") as log:
        assert log.line() == "started\n"
        assert team.leader.request("DELETE", "/users/eve/tokens")[0] == 200
        for stream in (events, log):
            with pytest.raises((http.client.IncompleteRead, OSError)):
                stream.rest()
    wait_until(lambda: eve.request("GET", "/status")[0] == 401)
    assert team.leader.job(job)["state"] == "running"


def test_commands_of_the_guide(team: Team) -> None:
    with Page("docs/operating/team.md") as page:
        blocks, (settings,) = page.take("bash"), page.take("yaml")
    assert WorkerSettings(**yaml.safe_load(settings)["work"]).shared_paths[-1] == "/scratch/team:rw"
    add, *changes = [shlex.split(line, comments=True)[1:] for block in blocks for line in block.splitlines()]
    added = team.p2pctl(*add)
    token = added.out.removesuffix("\n")
    digest = hashlib.sha256(ssl.PEM_cert_to_DER_cert(team.authority.ca.read_text())).hexdigest()
    assert (
        added.err.splitlines()[-1] == f"p2pctl login {team.leader.url} --ca-fingerprint sha256:{digest} --token {token}"
    )
    assert team.p2pctl("cluster", "whoami", token=token).out.split()[:4] == ["user:", "ann", "role:", "member"]
    team.p2pctl("cluster", "users", token=token).refused(
        REFUSED, "needs the role admin", "ann has the role member", "whoami"
    )
    for words in changes:
        assert team.p2pctl(*words).code == DONE, words
    assert team.p2pctl("cluster", "quota", "clear", "--default").code == DONE  # other tests share the cluster
    assert re.search(r"127.0.0.1 to n1 +POST /users/ann +role=admin", team.p2pctl("cluster", "audit", "/users/ann").out)
    team.p2pctl("jobs", token=token).refused(REFUSED, "revoked", "p2pctl login")
    team.p2pctl("cluster", "users", "add", "bob", "--expires", "soon").refused(USAGE, "--expires")


def leave_work(team: Team, name: str) -> list[str]:
    """Adds a member with a service, an array and a schedule. Returns the ids."""
    user, later = with_token(team.leader, team.add(name, "member")), {"command": ["true"], "not_before": "+1h"}
    schedule = {"name": f"{name}/tick", "cron": "@yearly", "job": {"command": ["true"]}}
    assert user.request("POST", "/schedules", schedule)[0] == 200
    return [user.submit(**later, service=True, name="llm"), user.submit(**later, array="1-3")]


def test_commands_that_end_access_list_what_still_runs(team: Team) -> None:
    ids, others = leave_work(team, "rob"), leave_work(team, "sue")
    printed = {"revoke rob": "1 token of rob revoked\n", "set rob --role viewer": "rob has the role viewer\n"}
    for words in (*printed, "remove rob", "add rob"):
        said = team.p2pctl("cluster", "users", *words.split())
        assert (said.code, said.out) == (DONE, printed.get(words, said.out))
        assert all(text in said.err for text in (*ids, "service llm", "rob/tick", "p2pctl cluster users stop rob\n"))
    assert team.p2pctl("cluster", "users", "stop", "rob").out == "4 jobs of rob cancelled, and 1 schedule paused\n"
    assert [team.leader.job(id)["state"] for id in (*ids, others[0])] == ["cancelled", "cancelled", "waiting"]
    assert team.p2pctl("cluster", "users", "revoke", "rob").err == ""
    team.p2pctl("cluster", "users", "stop", "bop").refused(REFUSED, "there is no user")


def test_revoke_asks_a_person_but_not_a_script_on_the_same_terminal(team: Team) -> None:
    service, _ = leave_work(team, "tom")
    env = environment(team.leader, P2P_TLS_CA=str(team.authority.ca), RINGRIFT_CLUSTER_AUTH_TOKEN=TOKEN)
    revoke = shlex.join(command(["cluster", "users", "revoke", "tom"]))
    for job_control, state in (("+m", "waiting"), ("-m", "cancelled")):  # an interactive shell has job control
        ours, theirs = os.openpty()
        os.write(ours, b"y\n")
        shell = ["setsid", "--wait", "--ctty", "bash", "-c", f"set {job_control}; {revoke}; exit $?"]
        subprocess.run(shell, stdin=theirs, stdout=theirs, stderr=theirs, env=env, cwd=ROOT, timeout=HUNG, check=True)
        os.close(theirs)
        os.close(ours)
        assert team.leader.job(service)["state"] == state


def test_commands_report_a_missing_permission_and_do_the_rest(team: Team, tmp_path: Path) -> None:
    kim, lee, viewer = team.add("kim", "member"), team.add("lee", "member"), team.add("val", "viewer")
    later = {"command": ["true"], "name": "train", "not_before": "+1h"}
    jobs = [with_token(team.leader, token).submit(**later) for token in (lee, kim, lee)]
    said = team.p2pctl("scancel", "--name", "train", token=kim)
    assert (said.code, "2 jobs not cancelled" in said.err, "belongs to lee" in said.err) == (DONE, True, True)
    assert [team.leader.job(job)["state"] for job in jobs] == ["waiting", "cancelled", "waiting"]
    (tmp_path / "words").write_text("one two")
    assert team.p2pctl("files", "put", str(tmp_path / "words"), "words", token=kim).code == DONE
    team.p2pctl("files", "get", "words", str(tmp_path / "got"), token=viewer).refused(REFUSED, "needs the role member")


def test_port_forward_fails_immediately_without_permission(team: Team) -> None:
    owner, member = with_token(team.leader, team.add("pat", "member")), team.add("max", "member")
    job = owner.submit(command=["true"], not_before="+1h", service=True, name="web")
    team.p2pctl("jobs", "port-forward", job, token=member).refused(REFUSED, "belongs to pat")
    team.p2pctl("jobs", "port-forward", "pat/web", token=member).refused(REFUSED, "belongs to pat")
    team.p2pctl("jobs", "port-forward", job, token=team.add("vic", "viewer")).refused(REFUSED, "needs the role member")


SERVER = """
import http.server, os, socket, sys

class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.path == "/exit":
            os._exit(0)
        self.wfile.write(b"HTTP/1.1 200 OK\\r\\nContent-Length: 9\\r\\n\\r\\nattempt " + os.environb[b"P2P_ATTEMPT"])

debugger = socket.create_server(("127.0.0.1", 0))
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""


def test_shared_service_behind_nat_is_reached_by_a_colleague_and_her_job(team: Team, monkeypatch) -> None:
    tokens, port = {name: team.add(name, "member") for name in ("ida", "joy", "ken")}, free_port()
    monkeypatch.setenv("P2P_TLS_CA", str(team.authority.ca))
    flags = f"--no-cwd --service --name llm --port {port} --share joy --node n2 --cpus 0.1 --retry-backoff 0 --env A=b"
    id = team.p2pctl(
        "submit", *flags.split(), "--", sys.executable, "-c", SERVER, port, token=tokens["ida"]
    ).out.strip()
    joy = partial(team.p2pctl, token=tokens["joy"])
    login = {"P2P_TLS_CA": str(team.authority.ca), "RINGRIFT_CLUSTER_AUTH_TOKEN": tokens["joy"]}
    with begin("jobs", "port-forward", "ida/llm", via=team.leader, more=login) as forward:
        try:
            url = forward.stdout.readline().decode().split()[0]
            assert urlopen(url, timeout=HUNG).read() == b"attempt 1"
            assert "shared with joy" in joy("jobs").out
            assert {"ida/llm", "A=***"} <= set(joy("job", "ida/llm").out.split())

            listening = {listener["port"] for listener in team.leader.request("GET", f"/jobs/{id}/ports")[1]["ports"]}
            (other,) = listening - {port}
            assert (
                with_token(team.leader, tokens["joy"]).request("GET", f"/ports/n2/{id}/1/{other}/{'a' * 16}")[0] == 403
            )
            joy("jobs", "port-forward", "ida/llm", other).refused(REFUSED, f"shares only its port {port}")
            joy("cancel", "ida/llm").refused(REFUSED, "belongs to ida")
            assert "belongs to ida" in joy("jobs", "exec", "ida/llm", "--", "true").err
            team.p2pctl("jobs", "port-forward", "ida/llm", token=tokens["ken"]).refused(REFUSED, "belongs to ida")

            with pytest.raises(ConnectionError):
                urlopen(f"{url}/exit", timeout=HUNG)
            wait_until(lambda: team.leader.job(id)["attempt"] == 2)
            get = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read().decode())"
            call = ["p2pctl", "jobs", "port-forward", "ida/llm", "--", sys.executable, "-c", get, "{url}"]
            job = Client(team.leader.url, token=tokens["joy"], working_dir=None).submit(call, cpus=0.1, node="n1")
            assert team.leader.wait_for(job.id, "completed", "failed")["state"] == "completed"
            assert joy("logs", job.id).out == "attempt 2\n"

            with closing(http.client.HTTPConnection(urlsplit(url).netloc, timeout=HUNG)) as kept:
                kept.request("GET", "/")
                assert kept.getresponse().read() == b"attempt 2"
                team.leader.request("DELETE", "/users/joy/tokens")
                with suppress(ConnectionResetError):
                    assert kept.sock.recv(1) == b""
        finally:
            forward.kill()
    records = team.p2pctl("cluster", "audit", "CONNECT", "--json").json["records"]
    assert {(record["user"], record["via"], record["target"]) for record in records} == {
        ("joy", via, f"port={port}") for via in ("token", "job")
    }
    team.p2pctl("cancel", id)


def test_dashboard_command_lends_the_token_only_to_requests_with_its_key(team: Team) -> None:
    login = {"P2P_TLS_CA": str(team.authority.ca), "RINGRIFT_CLUSTER_AUTH_TOKEN": team.add("uma", "member")}
    with begin("cluster", "dashboard", via=team.leader, more=login) as relay:
        try:
            link = urlsplit(relay.stdout.readline().decode().strip())

            def get(path: str, **headers: str) -> tuple[int, str]:
                with closing(http.client.HTTPConnection(link.netloc)) as connection:
                    connection.request("GET", path, headers=headers)
                    response = connection.getresponse()
                    return response.status, response.read().decode()

            key = f"Bearer {link.fragment}"
            assert (link.scheme, link.hostname, get(link.path)[0]) == ("http", "127.0.0.1", 200)
            assert json.loads(get("/whoami", Authorization=key)[1])["user"] == "uma"
            assert get("/whoami")[0] == 401  # although the node serves reads from loopback
            assert "earlier run" in get("/whoami", Authorization=f"{key}0")[1]
            assert get("/whoami", Authorization=key, Origin="http://other.example")[0] == 403
            assert get("/whoami", Authorization=key, Host="other.example")[0] == 403
        finally:
            relay.kill()


def test_responses_match_the_description(team: Team) -> None:
    api = Described(team.leader)
    api.ask("POST", "/users", {"name": "dan"}, status=201)
    issued: dict[str, Any] = api.ask("POST", "/users/dan/tokens", {"expires_seconds": 60}, status=201)
    api.ask("GET", "/whoami", headers={"Authorization": f"Bearer {issued['token']}"})
    api.ask("GET", "/users")
    assert api.ask("GET", "/audit")["records"][0]["action"] == "POST /users/dan/tokens"
    api.ask("POST", "/users/dan", {"role": "viewer"})
    api.ask("POST", "/users/dan/stop", {})
    for path in (f"/users/dan/tokens/{issued['id']}", "/users/dan/tokens", "/users/dan"):
        api.ask("DELETE", path)
    assert api.told["paths"]["/users"]["get"]["x-role"] == "admin"


def test_only_the_owner_reads_the_unmasked_spec_of_a_job(team: Team) -> None:
    tokens = {name: team.add(name, role) for name, role in (("olga", "member"), ("milo", "member"), ("amy", "admin"))}
    job = {"command": ["true"], "env": {"A": "1", "MY_KEY": "2"}, "requires": {"labels": {"zone": "none"}}}
    id = with_token(team.leader, tokens["olga"]).submit(**job)

    def env(token: str, query: str = "?unmasked=1") -> list[str]:
        return list(with_token(team.leader, token).request("GET", f"/jobs/{id}/spec{query}")[1]["spec"]["env"].values())

    assert env(tokens["olga"]) == env(TOKEN) == ["1", "2"]
    assert env(tokens["olga"], "") == env(tokens["amy"]) == ["1", "***"]
    assert env(tokens["milo"]) == ["***", "***"]
    team.p2pctl("rerun", id, "--env=A=3", token=tokens["milo"]).refused(REFUSED, "only the owner", "env.MY_KEY")


def test_only_an_admin_reads_or_sets_the_address_of_another_user(team: Team) -> None:
    nora = team.add("nora", "member")
    assert team.p2pctl("jobs", "notify", "--email", "nora@example.org", "--json", token=nora).json["user"] == "nora"
    assert "e-mail:   nora@example.org\n" in team.p2pctl("jobs", "notify", token=nora).out
    assert "address was deleted" in team.p2pctl("jobs", "notify", "--no-email", token=nora).out
    assert "nora@example.org (saved)" in team.p2pctl("jobs", "notify", "--email", "nora@example.org", token=nora).out
    for words in (("--user", "ann"), ("--user", "ann", "--email", "nora@example.org")):
        team.p2pctl("jobs", "notify", *words, token=nora).refused(REFUSED, "role admin")
    assert team.leader.request("GET", "/notifications?user=nora")[1]["email"] == "nora@example.org"
    team.leader.request("DELETE", "/users/nora", {})
    assert team.leader.request("GET", "/notifications?user=nora")[1]["email"] is None


def test_only_its_owner_reaches_the_worker_of_an_executor(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    """The calls go over TLS, and through the tunnel of the node behind NAT."""
    monkeypatch.setenv("P2P_TLS_CA", str(team.authority.ca))
    owner, other = (Client(team.leader.url, token=team.add(name, "member"), working_dir=None) for name in ("wu", "xi"))
    with owner.executor(node="n2", cpus=0.1) as pool:
        call = pool.submit(abs, -1)
        assert call.result(NEVER) == 1
        ports = other.connection.get(f"/jobs/{call.job}/ports")
        with pytest.raises(Refused) as caught:
            WorkerChannel(other.connection, ports, ports["ports"][0]["port"], b"")
        assert caught.value.status == 403
