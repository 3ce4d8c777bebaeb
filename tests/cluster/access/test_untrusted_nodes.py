"""The life of a worker's credential, and a real node that runs with one."""

from __future__ import annotations

import json
import re
from contextlib import suppress

import pytest

from p2p import Client
from p2p.cluster.refused_nodes import ASKER
from tests.support import cli, inside
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs
from tests.support.secured import TOKEN, log_of, secured_node
from tests.support.ssh_client import Ssh
from tests.support.untrusted_nodes import as_worker, invited, node_with, rented, untrusted_node

HERE = {"node": "guest", "cpus": 0}


@pytest.fixture(scope="module")
def own(tmp_path_factory):
    node = secured_node(tmp_path_factory.mktemp("own"))
    node.flags.append("--no-worker")
    with node:
        yield node


@pytest.fixture(scope="module")
def guest(own, tmp_path_factory):
    """Its settings ask for what it must not get."""
    folder = tmp_path_factory.mktemp("guest")
    (folder / "resources.yaml").write_text("gpus: [{model: A, memory_mb: 8}]")
    with untrusted_node(
        own, folder, "guest", flags=["--voter", "--resources", "resources.yaml"], advertise="127.0.0.1:9"
    ) as node:
        yield node


def row(via, name):
    return via.request("GET", "/nodes")[1]["nodes"].get(name, {})


def client_of(via):
    return {"via": via, "P2P_TLS_CA": via.settings["tls_ca"], "P2P_TOKEN": via.token}


def hello(via, credential):
    return via.request("GET", "/peer/hello", headers=as_worker(credential))


def test_owner_reads_enters_and_probes_a_job_through_the_tunnel(own, guest):
    server = "echo '{\"loss\": 1}' > $P2P_JOB_DIR/progress.json; echo up; exec python3 -m http.server 0 -b 127.0.0.1"
    at_start = len(guest.log_text)
    job = own.submit(command=["sh", "-c", server], requires=HERE, name="web", service=True)
    wait_until(lambda: own.job(job).get("ready"))
    assert log_of(own, job).startswith("up\n")
    assert cli.p2pctl("jobs", "exec", job, "--", "sh", "-c", "echo $P2P_NODE_ID", **client_of(own)).out == "guest\n"
    assert own.request("GET", f"/jobs/{job}/ports")[1]["ports"]
    for path in ("/gpus", "/gpus/timeline", "/gpus/hours"):
        assert own.request("GET", path)[1]["unreachable"] == [], path
    assert own.request("GET", "/file-usage")[1]["silent"] == []
    assert not wait_until(lambda: (found := own.request("GET", f"/curves?jobs={job}")[1])["charts"] and found)[
        "missing"
    ]
    own.request("POST", f"/jobs/{job}/cancel")
    own.wait_for(job, "cancelled")
    own.request("POST", "/delete-job-files", {"ids": [job]})
    wait_until(lambda: not list((guest.data / "jobs").glob(f"{job}.*")))
    assert not re.findall(".* (?:WARNING|ERROR|CRITICAL) .*", guest.log_text[at_start:])
    assert "untrusted" not in json.dumps(guest.status()["loops"]), "a loop makes a request that is refused"


def test_job_and_user_learn_why_the_node_does_not_serve_them(own, guest):
    job = own.submit(command=["sh", "-c", "$CTL jobs"], env={"CTL": "p2pctl"}, requires=HERE, max_attempts=1)
    assert own.wait_for(job, "completed", "failed")["state"] == "failed"
    assert "runs on an untrusted node" in (said := log_of(own, job, "stderr")) and "--trusted-only" in said
    for token in (guest.token, "p2p_of_a_user", ""):
        for command in (["jobs"], ["logs", job]):
            assert (
                "use the URL of one of the cluster's own nodes"
                in inside.p2pctl(*command, via=guest, P2P_TOKEN=token).err
            )


def test_node_is_shown_as_untrusted_and_gets_no_trusted_only_job_or_secret(own, guest, tmp_path):
    def said(*words, stdin=""):
        result = inside.p2pctl(*words, stdin=stdin, cwd=tmp_path, **client_of(own))
        assert result.code == cli.DONE, result.err
        return result

    own.wait_for(own.submit(command=["true"], requires=HERE), "completed")
    for command in ("nodes", "status"):
        assert re.findall(r"(?m)^(\S+) .*, untrusted", said(command).out) == ["guest"]
    said("jobs", "secrets", "set", "--shared", "--trusted-only", "KEY", stdin="the first value")
    said("jobs", "secrets", "set", "--shared", "KEY", stdin="the second value")
    assert "ok, trusted-only" in said("jobs", "secrets", "list").out
    for option in ("--trusted-only", "--secret=KEY"):
        submitted = said("submit", "--no-folder", option, "true")
        assert "needs a trusted node" in submitted.err and "untrusted: guest" in own.job(submitted.id)["why_pending"]
        said("cancel", submitted.id)


def test_job_with_a_secret_waits_until_the_printed_command_releases_it(own, guest, tmp_path):
    def said(*words, stdin=""):
        return inside.p2pctl(*words, stdin=stdin, cwd=tmp_path, **client_of(own))

    said("jobs", "secrets", "set", "HF_TOKEN", stdin="made-up-secret")
    submitted = said("submit", "--no-cwd", "--secret", "HF_TOKEN", "--", "sh", "-c", "echo ${#HF_TOKEN}")
    assert own.job(submitted.id)["attempt"] == 0
    (command,) = re.findall("`p2pctl (jobs secrets release --node guest)`", submitted.err)
    assert "released to the node guest: all present and future secrets of" in said(*command.split()).out
    assert own.wait_for(submitted.id, "completed", "failed")["worker"] == "guest"
    assert wait_until(lambda: log_of(own, submitted.id)) == "14"
    assert said("jobs", "secrets", "withdraw", "--node", "guest").code == cli.DONE
    assert "released" not in said("jobs", "secrets").out


@pytest.mark.parametrize(("user", "option"), [("ann", ""), ("populator", "--shared ")])
def test_job_with_a_credential_waits_until_the_printed_command_releases_it(own, guest, user, option):
    body = {"command": ["sh", "-c", "echo ${#HF_TOKEN}"], "env": {"HF_TOKEN": "made-up-secret"}, "user": user}
    submitted = own.request("POST", "/jobs", body)[1]
    assert f"`p2pctl jobs secrets release {option}--node guest`" in str(submitted["warnings"])
    for verb in ("release", "withdraw"):
        words = f"jobs secrets {verb} {option}--node guest".split()
        assert inside.p2pctl(*words, P2P_USER="ann", **client_of(own)).code == cli.DONE
        assert own.wait_for(submitted["id"], "completed", "failed")["worker"] == "guest"
    assert wait_until(lambda: log_of(own, submitted["id"])) == "14"


def test_node_has_no_address_vote_or_start_command_whatever_its_settings(own, guest):
    shown = wait_until(lambda: (found := row(own, "guest"))["resources"] and found)
    assert (shown["address"], shown["role"]) == (None, "worker")
    assert not {"start", "pid"} & shown["resources"].keys(), "alerts would tell an admin to run them"
    status, refusal = own.request("POST", "/admin/voters/add", {"node": "guest"})
    assert status == 409 and "untrusted" in refusal["detail"]
    assert own.request("GET", "/peer/hello", headers={**as_worker(guest.token), ASKER: "n1"})[0] == 403


def test_rotation_neither_waits_for_the_node_nor_gives_it_a_token_or_a_hash(own, guest):
    user = own.request("POST", "/users", {"name": "ann", "role": "admin"})[1]
    new = "the-next-token-of-the-whole-cluster"
    assert own.request("POST", "/admin/token/prepare", {"token": new})[1] == {"nodes": ["n1"], "missed": []}
    own.token = new
    assert own.request("POST", "/admin/token/activate", {"token": new, "grace_seconds": 0})[0] == 200
    for query in ("", "?own=1"):
        assert own.request("GET", f"/peer/access{query}", headers=as_worker(guest.token))[1]["records"].keys() == {
            "removed_node"
        }
    assert own.wait_for(own.submit(command=["true"], requires=HERE), "completed", "failed")["exit_code"] == 0
    stored = b""
    for path in guest.folder.rglob("*"):
        with suppress(FileNotFoundError):  # the node has renamed its draft of access.json
            stored += path.read_bytes() if path.is_file() else b""
    assert not [text for text in (TOKEN, new, user["id"]) if text.encode() in stored]


def test_invite_cannot_take_the_name_of_a_trusted_node(own):
    body = {"node": "n1", "root": "5f" * 32, "size": 1, "install": {}, "files": {}, "trusted": False}
    status, refusal = own.request("POST", "/invites", body)
    assert status == 409 and "n1 is a trusted node" in refusal["detail"]
    invited(own, "taken")
    assert own.request("GET", "/peer/hello", headers={ASKER: "taken"})[0] == 403, "nor the other way round"


def test_new_invite_replaces_the_credential_and_a_removal_ends_it_for_good(own):
    first, second = invited(own, "twice"), invited(own, "twice")
    assert (hello(own, first)[0], hello(own, second)[0]) == (401, 200)
    version = own.request("GET", "/peer/access", headers=as_worker(second))[1]
    held = own.connection()
    held.request("GET", "/peer/access?wait=60&version={cluster}.{version}".format(**version), headers=as_worker(second))
    assert hello(own, second)[0] == 200

    assert own.request("POST", "/nodes/twice/remove")[1]["lock_out"] == {
        "locked": True,
        "certificate": None,
        "warnings": [],
    }
    with pytest.raises(OSError):
        held.getresponse()
    held.close()
    assert "was released or removed" in hello(own, second)[1]["detail"]
    assert "p2pctl fleet invite twice" in inside.p2pctl("nodes", "readmit", "twice", **client_of(own)).out
    assert hello(own, second)[0] == 401


def test_node_of_a_pool_stops_when_its_machine_is_released(own, tmp_path):
    name, credential = rented(own, tmp_path / "machines")
    (tmp_path / "resources.yaml").write_text("labels: {site: far}")
    flags = ["--resources", str(tmp_path / "resources.yaml")]
    with node_with(credential, own, tmp_path / "node", name, flags=flags, pool="far") as node:
        wait_until(lambda: "ready" in json.dumps(own.request("GET", "/pools")[1]))
        own.request("DELETE", "/pools/far")
        wait_until(lambda: not own.request("GET", "/pools")[1]["pools"])
        assert hello(own, credential)[0] == 401
        wait_until(lambda: not node.running)
        assert node.process.returncode == 0 and "the pool has released this machine" in node.log_text
    assert row(own, name)["state"] == "left"


@pytest.mark.campaign("pools")
def test_gang_steps_ssh_and_calls_work_on_untrusted_nodes(own, guest, tmp_path):
    needs("ssh")
    with untrusted_node(own, tmp_path / "other", "other"):
        script = "srun sh -c 'echo on $SLURMD_NODENAME'"
        said = cli.p2pctl(
            "sbatch",
            "--parsable",
            "--wait",
            "--nodes=2",
            "--wrap",
            script,
            cwd=tmp_path / "other/logs",
            **client_of(own),
        )
        assert said.code == 0, said.err
        printed = cli.p2pctl("logs", said.out.strip(), **client_of(own)).out
        assert "on guest" in printed and "on other" in printed

    job = own.submit(command=["sleep", "600"], requires=HERE)
    own.wait_for(job, "running")
    assert Ssh(own, tmp_path / "laptop").out("ssh", f"{job}.p2p", "echo $P2P_NODE_ID") == "guest\n"
    own.request("POST", f"/jobs/{job}/cancel")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("P2P_TLS_CA", own.settings["tls_ca"])
        with Client(own.url, token=own.token, working_dir=None).executor(1) as executor:
            assert executor.submit(pow, 2, 5).result(HUNG) == 32


@pytest.mark.campaign("pools")
def test_credential_outlasts_a_new_leader_restarts_and_a_recovery(tmp_path):
    def runs(via):
        assert via.wait_for(via.submit(command=["true"], requires=HERE), "completed", "failed")["exit_code"] == 0

    first = secured_node(tmp_path / "n1")
    second = NodeProcess(tmp_path / "n2", [*first.flags, "--peers", first.address], first.settings, node_id="n2")
    second.token, second.tls = first.token, first.tls
    with first, second, untrusted_node(first, tmp_path / "guest", "guest") as node:
        assert first.request("POST", "/admin/voters/add", {"node": "n2"})[0] == 200
        assert first.request("POST", "/admin/leadership/transfer", {"to": "n2"})[0] == 200
        runs(second)
        for restarted in (node, second):
            restarted.kill()
            restarted.start()
            runs(first)

        first.kill()
        second.kill()
        wait_until(lambda: node.request("GET", "/ready")[0] == 503)
        assert inside.p2pctl("cluster", "recover", "--data-dir", first.data, "--i-accept-data-loss").code == 0
        first.start()
        node.kill()
        for file in [*node.data.glob("raft.db*"), *node.data.glob("state.db*")]:
            file.unlink()
        node.start()
        runs(first)
