"""A viewer, a member and an admin share a new cluster. The tests share it too, and the switch records all of them."""

from __future__ import annotations

import itertools
import json
import secrets
import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest

from p2p.api.server.policy import ADMIN, MEMBER, NODE, OPEN, VIEWER
from tests.cluster.access.test_roles import try_route
from tests.lab.capture import Capture
from tests.lab.lab import PORT, FromLaptop, Lab, eventually
from tests.lab.machine import Folder
from tests.support.route_policies import ROLES

SECRET, NOT_SECRET = f"hf_{secrets.token_hex(16)}", f"plain_{secrets.token_hex(16)}"
# The job uses its own credential until the file ~/stop appears, and fails with the first request that is rejected.
POLL = """
import os, pathlib, time, urllib.request, ssl
tls = ssl.create_default_context(cafile=os.environ["P2P_TLS_CA"])
headers = {"Authorization": f"Bearer {os.environ['P2P_TOKEN']}"}
pathlib.Path("~/job-token").expanduser().write_text(os.environ["P2P_TOKEN"])
print("polling", flush=True)
while not pathlib.Path("~/stop").expanduser().exists():
    urllib.request.urlopen(urllib.request.Request(f"{os.environ['P2P_URL']}/whoami", headers=headers), context=tls)
    time.sleep(0.2)
"""


class User:
    """Has a folder and contexts of their own on the laptop, and logs in with the line that ``users add`` prints."""

    def __init__(self, lab, name, role):
        added = lab.laptop.attempt(f"p2pctl cluster users add {name} --role {role}")
        assert added.returncode == 0, added.stderr
        self.token, self.folder = added.stdout.strip(), Folder(lab.laptop, name)
        self.run(added.stderr.splitlines()[-1])

    def run(self, script, code=0):
        return self.folder.run(f"export XDG_CONFIG_HOME=$PWD/.config\n{script}", code=code)


class Team:
    """`confidential` has every value that must not appear on the network."""

    def __init__(self, lab, capture):
        self.lab, self.capture, self.flows = lab, capture, defaultdict(bytearray)
        self.val, self.ann, self.ada = User(lab, "val", "viewer"), User(lab, "ann", "member"), User(lab, "ada", "admin")
        (context,) = lab.laptop.path(".config/p2p").glob("context-*.json")
        tokens = (lab.token, json.loads(context.read_text())["token"], self.val.token, self.ann.token)
        self.confidential = {SECRET, NOT_SECRET, self.ada.token, *tokens}

    def follower(self):
        leader = self.lab.leader()
        return next(host for host in self.lab.hosts.values() if host is not leader)

    def request(self, host, token, method, path, body=None):
        return self.lab.request(host, method, path, body, token=token)


@pytest.fixture(scope="module")
def team():
    """The only setting makes the nodes write snapshots of the journal, which would otherwise take 50,000 entries."""
    with Lab(preinstalled=True) as lab, closing(Capture(lab.switch)) as capture:
        lab.inventory["defaults"] = {"settings": {"cluster": {"snapshot_entries": 10}}}
        lab.install()
        lab.up()
        lab.laptop.run("p2pctl cluster confinement allow box-2")  # it is open
        yield Team(lab, capture)


@pytest.mark.campaign("hosts")
def test_every_route_with_every_role_on_a_follower(team):
    tokens = {OPEN: None, VIEWER: team.val.token, MEMBER: team.ann.token, ADMIN: team.ada.token}
    with closing(FromLaptop(team.lab, team.follower())) as connection:
        for (has, token), (route, needed) in itertools.product(tokens.items(), ROLES.items()):
            status, text = try_route(connection, route, {"Authorization": f"Bearer {token}"} if token else {})
            assert "no such endpoint" not in text, route
            expected = (401, 403) if needed is NODE else (403,) if token else (401,)
            assert status not in (401, 403) if needed <= has else status in expected, (route, has, text)


def test_leader_applies_the_role_of_a_request_that_a_follower_forwards(team):
    follower, later = team.follower(), {"command": ["true"], "not_before": "+1h"}
    assert team.request(follower, team.val.token, "POST", "/jobs", later)[0] == 403
    ann, ada = (team.request(follower, user.token, "POST", "/jobs", later)[1]["id"] for user in (team.ann, team.ada))
    assert team.request(follower, team.ann.token, "POST", f"/jobs/{ada}/cancel", {"reason": "mine"})[0] == 403
    team.ada.run(f"p2pctl cancel {ann} {ada}")
    assert json.loads(team.val.run(f"p2pctl job {ann} --json"))["user"] == "ann"


def test_only_the_owner_and_admins_enter_a_job_and_each_entry_is_audited(team):
    lab, ann, cy = team.lab, team.ann, User(team.lab, "cy", "member")
    script = "printf %s $P2P_TOKEN > ~/job-token; echo up; sleep 100000"
    job = ann.run(f"p2pctl submit --no-cwd --node {team.follower().name} -- sh -c '{script}'").strip()
    lab.wait_for(job, "running")
    lab.wait_for_log(job, "up")
    assert "ann" in cy.run(f"p2pctl jobs exec {job} -- true 2>&1", code=1)
    assert "needs the role member" in team.val.run(f"p2pctl jobs shell {job} 2>&1", code=1)
    team.confidential.add(ann.run(f"p2pctl jobs exec {job} -- sh -c 'cat ~/job-token'"))
    team.ada.run(f"p2pctl jobs exec {job} -- true")

    def both_entries():
        """A node that cannot deliver a record in time lets the caller enter, and delivers it later."""
        found = [line for line in team.ada.run("p2pctl cluster audit").splitlines() if f"ENTER /jobs/{job}" in line]
        return len(found) >= 2 and found

    entries = eventually(both_entries)
    assert sorted((" ann " in line, " ada " in line) for line in entries) == [(False, True), (True, False)]
    ann.run(f"p2pctl cancel {job}")


def test_no_database_snapshot_backup_or_log_contains_a_secret(team):
    """The control is a value of ``--env``, which the same search finds in all of these places."""
    lab = team.lab
    team.ann.run(f"echo {SECRET} | p2pctl jobs secrets set HF_TOKEN")
    script = """sh -xc 'echo "$HF_TOKEN $PLAIN ${#HF_TOKEN}"; exit 3'"""
    for name in lab.hosts:
        submit = f"p2pctl submit --wait --no-cwd --max-attempts 1 --node {name} --secret HF_TOKEN"
        assert f"*** {NOT_SECRET} {len(SECRET)}\n" in team.ann.run(f"{submit} --env PLAIN={NOT_SECRET} -- {script}", 3)
    team.ada.run("p2pctl cluster backup backup")

    def files_with(value, machine):
        search = f"grep -rlF -D skip --exclude-dir=releases --exclude-dir=venv {value} ~ /tmp /var/tmp /dev/shm"
        return machine.attempt(search).stdout

    for host in lab.hosts.values():
        for place in ("/raft.db", "/state.db", "/snapshots/", "/stdout", "/stderr"):
            eventually(lambda: place in files_with(NOT_SECRET, host))  # noqa: B023
        assert files_with(SECRET, host) == ""
    assert "/ada/backup/" in files_with(NOT_SECRET, lab.laptop) and files_with(SECRET, lab.laptop) == ""


@pytest.mark.campaign("hosts")
def test_rotating_the_cluster_token_and_revoking_a_user_fails_no_other_request(team):
    lab, hosts, old = team.lab, list(team.lab.hosts.values()), team.lab.token
    bob, done, jobs = User(lab, "bob", "member"), threading.Event(), []
    team.ann.folder.write({"poll/poll.py": POLL})
    submit = "p2pctl submit --working-dir poll --max-attempts 1"
    jobs += [team.ann.run(f"{submit} --node {host.name} -- python poll.py").strip() for host in hosts]
    for job in jobs:
        lab.wait_for(job, "running")
        lab.wait_for_log(job, "polling")
    inside = [f"p2pctl jobs exec {job} -- sh -c" for job in jobs]  # a member's job has a home of its own
    team.confidential |= {team.ann.run(f"{shell} 'cat ~/job-token'") for shell in inside}
    term = team.request(hosts[0], team.val.token, "GET", "/status")[1]["term"]

    def load(host):
        statuses = Counter()
        while not done.wait(0.2):
            status, job = team.request(host, team.ann.token, "POST", "/jobs", {"command": ["true"]})
            statuses[status] += 1
            if status == 201:
                jobs.append(job["id"])
                statuses[team.request(host, team.val.token, "GET", f"/jobs/{job['id']}")[0]] += 1
        return statuses

    def is_rejected(token):
        return all(team.request(host, token, "GET", "/whoami")[0] == 401 for host in hosts)

    with ThreadPoolExecutor() as pool:
        loads = [pool.submit(load, host) for host in hosts]
        try:
            printed = team.ada.run("p2pctl cluster users revoke bob >&2; p2pctl cluster token rotate --grace 0").strip()
            eventually(lambda: is_rejected(bob.token))
            eventually(lambda: is_rejected(old))
            assert "because the token was rotated" in lab.up()
        finally:
            done.set()
    statuses = sum((future.result() for future in loads), Counter())
    had_election = team.request(hosts[0], team.val.token, "GET", "/status")[1]["term"] != term  # on a starved machine
    assert statuses.keys() - ({503, 504} if had_election else set()) == {200, 201}
    assert lab.token == printed != old
    assert "revoked" in bob.run("p2pctl jobs 2>&1", code=1)

    team.confidential |= {bob.token, printed}
    for shell in inside:
        team.ann.run(f"{shell} 'touch ~/stop' || true")  # the job may finish before the command does
    team.val.run(f"p2pctl wait {' '.join(jobs)}")


@pytest.mark.campaign("hosts")
def test_removed_host_that_starts_again_stays_out_and_raises_an_alert(team):
    """The host is off during the removal, so it keeps its token, its certificate and its copy of the queue."""
    lab, host = team.lab, team.follower()
    host.run("sync -f .")
    lab.use(next(other for other in lab.hosts.values() if other is not host))
    host.cut_power()
    for other in lab.hosts.values():  # `fleet remove` refuses a host whose node is alive
        if other is not host:
            status = partial(team.request, other, team.val.token, "GET", "/status?consistency=stale")
            eventually(lambda: status()[1]["peers"][host.name]["state"] != "alive")  # noqa: B023
    assert f"locked out: {host.name}" in lab.laptop.run(f"p2pctl fleet remove {host.name} 2>&1")
    host.power_on()
    host.start_node()
    lab.laptop.run("cp config/hosts.yaml config/old.yaml")
    lab.forget(host)
    eventually(lambda: "node_refused" in json.dumps(lab.get("/alerts")))
    assert f"node_refused:{host.name}" in lab.laptop.attempt("p2pctl cluster alerts").stdout
    ready = f"curl -s --cacert p2p-fleet/config/ca.pem https://127.0.0.1:{PORT}/ready"
    eventually(lambda: f"p2pctl nodes readmit {host.name}" in host.attempt(ready).stdout)
    assert host.name not in [row["node"] for row in lab.json("cluster voters list")["voters"]]
    assert "was removed from the cluster" in lab.laptop.run("p2pctl fleet up --inventory config/old.yaml 2>&1", code=1)
    assert team.ann.run("p2pctl submit --wait --no-cwd -- hostname").strip() in lab.hosts


@pytest.mark.parametrize("tier", ["system", pytest.param("hosts", marks=pytest.mark.campaign("hosts"))])
def test_capture_of_all_the_above_contains_no_token_and_no_secret(team, tier):
    """The controls are a header that is sent without TLS, and the TLS records between all pairs of machines. Each
    tier runs other tests above, so each checks its own capture."""
    lab, control = team.lab, f"control_{secrets.token_hex(16)}"
    lab.laptop.run(f"curl -s -H 'X-Control: {control}' http://{team.follower().address}:{PORT}/health")
    flows = team.flows
    for flow, data in team.capture.read().items():
        flows[flow] += data
    everything = b"\n".join(flows.values())
    assert {value for value in (control, *team.confidential) if value.encode() in everything} == {control}
    handshakes = [flow for flow, data in flows.items() if flow and flow.target_port == PORT and data[:2] == b"\x16\x03"]
    pairs = itertools.combinations((machine.address for machine in (lab.laptop, *lab.hosts.values())), 2)
    assert {frozenset((flow.source, flow.target)) for flow in handshakes} >= set(map(frozenset, pairs))
