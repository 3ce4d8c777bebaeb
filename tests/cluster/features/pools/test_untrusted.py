"""A pool of untrusted machines, and one that is switched to them."""

import shlex

import pytest

from tests.support.nodes import NodeProcess, wait_until
from tests.support.pools.pool_machines import ManualPool
from tests.support.secured import TOKEN, log_of
from tests.support.untrusted_nodes import node_with


def with_token(folder, name, *flags):
    folder.mkdir(exist_ok=True)
    (file := folder / f"{name}.token").touch(mode=0o600)
    file.write_text(TOKEN)
    flags = ["--no-populate", "--no-worker", "--host", "127.0.0.1", "--auth-token-file", str(file), *flags]
    node = NodeProcess(folder / name, flags, node_id=name)
    node.token = TOKEN
    return node


def test_pool_is_rented_for_a_job_with_a_secret_after_the_printed_command(tmp_path):
    own, command = with_token(tmp_path, "n1"), "p2pctl jobs secrets release --pool rented"
    with own, ManualPool(tmp_path / "pool", own, tmp_path / "cache", P2P_TOKEN=TOKEN, P2P_USER="ann") as pool:
        assert command in pool.add().out
        assert own.request("POST", "/secrets/KEY?user=ann", {"value": "a value"})[0] == 200
        submitted = pool.p2pctl("submit", "--no-cwd", "--secret", "KEY", "true")
        assert command in submitted.err and command in pool.p2pctl("why", submitted.id).out
        assert pool.p2pctl(*command.split()[1:]).code == 0
        assert pool.next_request()
        assert pool.p2pctl("nodes", "pools", "remove", "rented", "--force").code == 0
        assert pool.add().code == 0 and own.request("GET", "/secrets")[1]["releases"] == []


@pytest.mark.campaign("pools")
def test_trusted_pool_keeps_its_machine_and_is_switched_for_new_ones(tmp_path, cache):
    own = with_token(tmp_path, "n1")
    with own, ManualPool(tmp_path / "pool", own, cache, P2P_TOKEN=TOKEN) as pool:
        assert pool.add(more=("--trusted",)).code == 0
        job = pool.submit(f"until [ -e {tmp_path}/go ]; do sleep 0.1; done; p2pctl nodes")
        first, command = pool.next_request()
        token = {"P2P-Join-Token": shlex.split(command)[-2]}
        plan = own.request("POST", "/join/pool", {"name": first, "key": "k" * 32}, headers=token)[1]
        (tmp_path / "resources.yaml").write_text("{cpus: 1, labels: {site: far}}")
        settings = plan["settings"] | {"resources": str(tmp_path / "resources.yaml")}
        settings |= {"advertise": "none", "host": "127.0.0.1"}  # as the join script does
        old = node_with(plan["cluster_token"], own, tmp_path / "old", first, **settings)
        with old:
            own.wait_for(job, "running")
            assert pool.p2pctl("cluster", "confinement", "on").code == 0
            assert own.request("GET", "/pools")[1]["pools"][0]["trusted"]

            said = pool.p2pctl(
                "nodes", "pools", "set", "rented", "--untrusted", "--node-option", "settings.advertise=auto"
            )
            assert f"have the cluster token: {first}" in said.out and "ignore settings.advertise" in said.out, said.err
            later = pool.submit("echo $P2P_NODE_ID")
            second, command = pool.next_request()
            assert pool.wait_joined(second, pool.start(command))["untrusted"]
            assert TOKEN not in (pool.nodes / second / "config/token").read_text()
            own.wait_for(later, "completed")
            assert wait_until(lambda: log_of(own, later)) == f"{second}\n"
            (tmp_path / "go").touch()
            assert [own.wait_for(job, "completed", "failed")[key] for key in ("exit_code", "attempt")] == [0, 1]
