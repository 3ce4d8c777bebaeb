"""The join command of a pool's machine, run as real processes."""

import json
import shlex
import signal
import socket
from contextlib import suppress

import psutil
import pytest

from p2p.features.pools.joining import MAX_COMMAND_CHARS
from tests.support.described import Described
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.pools.pool_machines import ManualPool
from tests.support.secured import TOKEN, log_of
from tests.support.sources.documents import Page, run


@pytest.mark.campaign("pools")
def test_foreground_node_offers_its_allocation_survives_a_crash_and_leaves_nothing(tmp_path, cache):
    gpus = "resources.gpus=[{model: A, memory_mb: 8}, {model: B, memory_mb: 8}, {model: C, memory_mb: 8}]"
    with NodeProcess(tmp_path / "own", ["--no-populate"]) as own, ManualPool(tmp_path / "pool", own, cache) as pool:
        assert pool.add(gpus, "env.GREETING=hello", "settings.work.notice_seconds=1").code == 0
        job = pool.submit('trap "" TERM; setsid sleep 600 & echo "$GREETING,$P2P_JOIN_COMMAND"; p2pctl nodes; wait')
        name, command = pool.next_request()
        assert len(command) < MAX_COMMAND_CHARS and "\n" not in command

        supervisor = pool.start(command, "--foreground", "--cpus", "1.5", "--memory-mb", "700", "--gpus", "0,2")
        pool.wait_joined(name, supervisor)
        wait_until(lambda: name in log_of(own, job))
        assert log_of(own, job).startswith("hello,\n")
        row = own.request("GET", "/nodes")[1]["nodes"][name]
        assert (row["address"], row["pool"]) == (None, "rented")
        offered = wait_until(lambda: own.request("GET", "/nodes")[1]["nodes"][name]["resources"])
        assert (offered["cpus"], offered["memory_mb"]) == (1.5, 700)
        assert [gpu["model"] for gpu in offered["gpus"]] == ["A", "C"]
        token = shlex.split(command)[-2]
        assert not any(token in " ".join(process.cmdline()) for process in pool.processes())

        lock = pool.nodes / name / "data/node.lock"
        first = int(lock.read_text())
        psutil.Process(first).kill()
        wait_until(lambda: pool.output().count("listens on") == 2)
        assert own.job(job)["attempt"] == 1

        supervisor.send_signal(signal.SIGTERM)
        assert supervisor.wait(HUNG) == 0, pool.output()
        assert not pool.processes() and not list(pool.nodes.iterdir())


def test_join_token_works_once_for_one_machine_and_the_certificate_is_stored_encrypted(secured):
    leader, pool = secured
    api = Described(pool.via)
    pool.add(more=("--trusted", "--inventory", "absent.yaml")).refused(2, "need a certificate", "absent.yaml")
    own = (pool.folder / "config/n1.pem").read_text()
    assert "its common name must start with" in pool.add("certificate=config/n1.pem").err
    assert pool.add(more=("--trusted",)).code == 0
    pool.submit("true")
    first, command = pool.next_request()
    token = {"P2P-Join-Token": shlex.split(command)[-2]}

    def use(name, key, status):
        return api.ask("POST", "/join/pool", {"name": name, "key": key * 32}, headers=token, status=status)

    use(first + "0", "a", 401)
    api.ask("GET", f"/join/pool/release?name={first}", headers={"P2P-Join-Token": "wrong"}, status=401)
    plan = use(first, "a", 200)
    assert use(first, "a", 200) == plan, "a machine repeats a request whose response was lost"
    assert "already used" in use(first, "b", 401)["detail"]
    assert pool.start(command).wait(HUNG) == 1 and "already used" in pool.output()

    key = plan["certificate"].splitlines()[1]
    assert plan["cluster_token"] == TOKEN and key not in own
    stored = b"".join(path.read_bytes() for path in leader.data.glob("*.db*"))
    assert stored and key.encode() not in stored and b"PRIVATE KEY" not in stored
    assert "node=cache, certificate, folder, python" in pool.p2pctl("cluster", "audit", "--json").out
    assert api.ask("GET", "/secrets")["secrets"] == [] and key not in json.dumps(api.ask("GET", "/pools"))

    # A machine that is released loses its token.
    assert pool.p2pctl("nodes", "pools", "remove", "rented").code == 0
    wait_until(lambda: not pool.is_requested(first))
    use(first, "a", 401)


@pytest.mark.campaign("pools")
def test_machines_share_a_certificate_and_stop_when_the_cluster_is_lost(secured, tmp_path):
    leader, pool = secured
    options = (f"on_lost=echo $P2P_MACHINE > {tmp_path}/lost", "settings.work.notice_seconds=1")
    assert pool.add(*options, more=("--trusted",)).code == 0
    job = pool.submit("p2pctl cluster whoami")
    first, command = pool.next_request()
    with socket.socket() as closed:  # bound without listening, so that it rejects connections
        closed.bind(("127.0.0.1", 0))
        through_follower = command.replace(f"{leader.address},", f"127.0.0.1:{closed.getsockname()[1]},")
        assert through_follower != command
        assert pool.start(through_follower).wait(3 * HUNG) == 0, pool.output()
    assert pool.via.wait_for(job, "completed", "failed")["state"] == "completed"
    certificate = (pool.nodes / first / "config/node.pem").read_text()
    supervisor = psutil.Process(int((pool.nodes / first / "pid").read_text()))
    assert pool.p2pctl("nodes", "drain", "--remove", first).code == 0
    wait_until(lambda: not pool.is_requested(first))
    assert Described(leader).ask("POST", f"/nodes/{first}/remove")["lock_out"]["certificate"] == "shared"
    with suppress(psutil.NoSuchProcess):  # a node that is locked out may have stopped itself
        supervisor.terminate()
    wait_until(lambda: not pool.processes())

    job = pool.submit("sleep 600")
    second, command = pool.next_request()
    assert pool.start(command, "--set", "cluster.lost_seconds=3").wait(HUNG) == 0, pool.output()
    assert pool.output().count("creating a virtual environment") <= 1
    assert (pool.nodes / second / "config/node.pem").read_text() == certificate
    pool.via.wait_for(job, "running")
    leader.destroy()
    pool.via.destroy()
    wait_until(lambda: not pool.processes())
    assert (tmp_path / "lost").read_text() == f"{second}\n"
    assert "cluster.lost_seconds is 3" in (pool.nodes / f"{second}.log").read_text()
    assert not (pool.nodes / second).exists()


def test_documented_options_are_accepted(tmp_path, cache):
    with NodeProcess(tmp_path / "own", ["--no-populate"]) as own, ManualPool(tmp_path / "pool", own, cache) as pool:
        assert pool.add().code == 0
        _, configure = Page("docs/operating/pools.md").take("bash")
        run(configure, tmp_path, P2P_URL=own.url)
        pool.submit("true")
        name, command = pool.next_request()
        assert shlex.split(command)[4] == "/opt/conda/bin/python"
        token = {"P2P-Join-Token": shlex.split(command)[-2]}
        plan = Described(own).ask("POST", "/join/pool", {"name": name, "key": "k" * 32}, headers=token)
        assert plan["settings"]["cluster"]["lost_seconds"] == "10m"
        assert plan["on_lost"] == "/usr/local/bin/delete-this-machine"
        for option, message in {
            "pyton=x": "python",
            "settings.peers=[a:1]": "is set by the pool",
            "settings.work.max_job=1": "max_jobs",
            "resources.cpus=-1": "node.resources",
            "extras=nothing": "there is no extra",
            "novalue": "is not KEY=VALUE",
        }.items():
            rejected = pool.p2pctl("nodes", "pools", "set", "rented", "--node-option", option)
            assert rejected.code and message in rejected.err, rejected.err
