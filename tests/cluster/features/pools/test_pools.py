"""Pools of the command provider, whose machines are real nodes that the scripts of examples/pools/local start."""

from __future__ import annotations

import contextlib
import os
import shlex
from pathlib import Path

import psutil
import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ROOT, ClusterProcesses, wait_until
from tests.support.processes import kill_all
from tests.support.sources.documents import Page, run

LOCAL = ROOT / "examples/pools/local"
KILLS = int(os.environ.get("P2P_CRASH_ROUNDS", "20"))
# Records each request with the number of machines that exist at that moment, before the example's script continues.
COUNTED = """
flock "$HOME/lock" sh -c 'mkdir -p "$HOME/p2p-local-pool/$1"; echo "$1 $(ls "$HOME/p2p-local-pool" | grep -c ^local-)" >> "$HOME/requests"' sh "$1"
"""  # noqa: E501


@pytest.fixture
def home(tmp_path):
    """The home of the pool's scripts and its machines."""
    folder = tmp_path / "home"
    folder.mkdir()
    yield folder
    kill_all(lambda: processes_of(folder))


def processes_of(home):
    found = []
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if process.environ().get("HOME") == str(home) and process.status() != psutil.STATUS_ZOMBIE:
                found.append(process)
    return found


@contextlib.contextmanager
def own_nodes(home, count=1, *, worker=False, environment=None):
    (resources := home / "own.yaml").write_text("cpus: 1")
    flags = ["--no-populate", *(["--resources", str(resources)] if worker else ["--no-worker"])]
    with ClusterProcesses(home.parent, count, flags=flags, settings=QUICK) as cluster:
        for node in cluster.all:
            node.environment = environment or {}
        yield cluster.start(voters=count)


def variables(home):
    return {"HOME": str(home), "PATH": f"{ROOT}/.venv/bin:{os.environ['PATH']}"}


def example(home, name, before=""):
    """The example's script. It sets the variables itself, because a node with its own could not be a fork."""
    exports = "".join(f"export {key}={shlex.quote(value)}\n" for key, value in variables(home).items())
    return script(home, f"example-{name}", exports + before + (LOCAL / name).read_text())


def add_pool(via, *options, **scripts):
    home = via.folder.parent / "home"
    files = {name: scripts.get(name) or example(home, name) for name in ("up", "down", "list")}
    flags = [word for name, path in files.items() for word in (f"--{name}", path)]
    return p2pctl(
        "nodes",
        "pools",
        "add",
        "local",
        "--provider",
        "command",
        "--resources",
        LOCAL / "resources.yaml",
        *flags,
        *options,
        via=via,
    )


def script(home, name, text):
    (home / name).write_text(text)
    return home / name


def counted_up(home, before=""):
    return example(home, "up", before + COUNTED)


def requests(home):
    lines = (home / "requests").read_text().splitlines() if (home / "requests").exists() else []
    return [(name, int(existing)) for name, existing in map(str.split, lines)]


def machines(home):
    return sorted(path.name for path in home.glob("p2p-local-pool/*"))


def pool_of(node):
    return node._led("GET", "/pools")[1]["pools"][0]


def waits_for(gate: Path):
    return ["sh", "-c", f'until [ -e {gate} ]; do sleep 0.1; done; echo "$P2P_NODE_ID" | tee "$P2P_OUTPUT_DIR/node"']


def test_jobs_overflow_into_a_pool_and_their_results_outlive_its_machines(home):
    (home / "p2p-local-pool/someone-elses").mkdir(parents=True)
    with own_nodes(home, worker=True) as cluster:
        node = cluster["n1"]
        added = add_pool(node, "--max", "2", "--idle", "1s", "--price-per-hour", "360", up=counted_up(home))
        assert added.code == 0, added.err
        jobs = [node.submit(command=waits_for(home / "go"), requires={"cpus": 1}) for _ in range(4)]
        wait_until(lambda: "2 nodes of pool local are on their way" in node.job(jobs[3]).get("why_pending", ""))
        for job in jobs[:3]:
            node.wait_for(job, "running")
        wait_until(lambda: node.job(jobs[3])["why_pending"].endswith("pool local is limited to 2 nodes"))
        assert list(node.voters()) == ["n1"]

        (home / "go").touch()
        ran_on = [node.wait_for(job, "completed")["worker"] for job in jobs]
        wait_until(lambda: not pool_of(node)["machines"])
        assert machines(home) == ["someone-elses"]
        assert ran_on[0] == "n1" and set(ran_on[1:3]) == {name for name, _ in requests(home)}
        for job, name in zip(jobs, ran_on, strict=True):
            assert p2pctl("fetch", job, home / job, via=node).code == 0
            assert (home / job / "node").read_text() == p2pctl("logs", job, via=node).out == f"{name}\n"
        assert pool_of(node)["spent"] > 0 and "pool_" not in p2pctl("cluster", "alerts", via=node).out


@pytest.mark.campaign("pools")
def test_a_dead_node_and_a_machine_that_is_not_deleted_are_shown(home):
    """The machine is released once its node is locked out."""
    with own_nodes(home) as cluster:
        node = cluster["n1"]
        assert add_pool(node, "--max", "1", down=script(home, "down", "true")).code == 0
        name = node.wait_for(node.submit(command=["true"]), "completed")["worker"]
        kill_all(lambda: [process for process in processes_of(home) if "p2p-releases" in " ".join(process.cmdline())])
        wait_until(lambda: "its node does not respond" in p2pctl("nodes", "pools", via=node).out, every=0.5)
        assert node.request("POST", f"/nodes/{name}/remove")[0] == 200
        wait_until(lambda: "the provider still lists it" in pool_of(node)["machines"][0]["message"])
        assert p2pctl("nodes", "pools", "set", "local", "--down", example(home, "down"), via=node).code == 0
        wait_until(lambda: not pool_of(node)["machines"])
        assert machines(home) == []


@pytest.mark.campaign("pools")
@pytest.mark.parametrize("kills", [1, KILLS])
def test_leaders_die_while_a_pool_grows(home, kills):
    """The script kills the leader that calls it, before or after it creates the machine, or dies with that leader."""
    fates = ['trap "kill -9 $PPID" EXIT', "kill -9 $PPID; sleep 2", "kill -9 $PPID; exit", "kill -9 $PPID"]
    up = counted_up(home, 'if mv "$HOME/fate" "$HOME/fate.taken" 2> /dev/null; then . "$HOME/fate.taken"; fi')
    # A request that was never sent holds its place for about `join_seconds`. That cannot happen with one machine and
    # the first two fates, so the short version needs no time limit that load could break.
    most, join_seconds = (2, 40) if kills > 2 else (1, 600)
    with own_nodes(home, 3) as cluster:
        assert (
            add_pool(cluster["n1"], "--max", str(most), "--idle", "1s", "--join-timeout", str(join_seconds), up=up).code
            == 0
        )
        for number in range(kills):
            leader, gate = cluster.leader(), home / f"go-{number}"
            (home / "fate").write_text(fates[number % len(fates)])
            jobs = [leader.submit(command=waits_for(gate), requires={"cpus": 1}) for _ in range(most + 1)]
            wait_until(lambda: not all(node.running for node in cluster.all))
            cluster.restore()
            node = cluster.leader()
            node.wait_for(jobs[0], "running")
            gate.touch()
            assert [node.wait_for(job, "completed")["attempt"] for job in jobs] == [1] * len(jobs)
            wait_until(lambda node=node: not pool_of(node)["machines"])
            assert machines(home) == []
        names, counts = zip(*requests(home), strict=True)
        assert len(set(names)) == len(names) >= kills and max(counts) <= most
        assert not [process for process in processes_of(home) if "p2p-pool" in " ".join(process.cmdline())]
        print(f"{kills} leaders killed, {len(names)} machines, at most {max(counts)} at a time")


@pytest.mark.campaign("pools")
def test_the_guide(home):
    """test_nodes.py runs the second commands, and test_spot_notices.py the second settings."""
    with Page("docs/operating/pools.md") as page:
        (commands, _), (resources, _) = page.take("bash"), page.take("yaml")
    resources += "compute_capability: 8.0\ndisk_mb: 200G\nlabels: {site: campus}\n"
    with own_nodes(home, worker=True, environment=variables(home)) as cluster:
        node = cluster["n1"]
        assert "ran on local-" in run(commands, ROOT, P2P_URL=node.url)
        wait_until(lambda: not node.request("GET", "/pools")[1]["pools"])
        assert machines(home) == []
        added = add_pool(node, "--max", "0", "--resources", script(home, "a100.yaml", resources))
        assert "2 x NVIDIA A100" in added.out, added.err


@pytest.fixture
def node(start_node):
    return start_node("--no-populate", "--no-worker")


def test_a_failed_request_is_an_alert_with_the_providers_message_and_without_its_secret(node, home):
    up = script(home, "up", '\ufeff#!/bin/sh\r\necho "no stock for $KEY" >&2\r\nexit 3\r\n')
    add_pool(node, "--max", "1", "--secret", "KEY", up=up).refused(1, "no secret KEY")
    assert node.request("POST", "/secrets/KEY", {"value": "key-5f2b9c41d7"})[0] == 200
    assert add_pool(node, "--max", "1", "--secret", "KEY", up=up).code == 0
    job = node.submit(command=["true"], array="1-3")
    wait_until(lambda: "after a failure" in node.job(job).get("why_pending", ""))
    for command in (["cluster", "alerts"], ["nodes", "pools"], ["why", job]):
        shown = " ".join(p2pctl(*command, via=node).out.split())
        assert "the up script exited with code 3: no stock for" in shown and "5f2b9c41d7" not in shown
    assert "5f2b9c41d7" not in node.log_text
    assert (
        "delete these machines yourself: local-" in p2pctl("nodes", "pools", "remove", "local", "--force", via=node).out
    )


def test_mistakes_in_a_pools_settings_are_named(node, home):
    for options, words in [
        (["--price-per-hour", "$2"], "without a currency"),
        (["--idle", "soon"], "--idle"),
        (["--resources", script(home, "typo.yaml", "cpus: 1\ngpu: 2")], "typo.yaml:2"),
        (["--resources", script(home, "model.yaml", "cpus: 1\ngpu_model: H100")], "how many"),
        (["--down", home / "absent"], "cannot read"),
    ]:
        add_pool(node, "--max", "1", *options).refused(2, words)
    add_pool(node, "--max", "1", "--budget", "5").refused(1, "needs a price")
    add_pool(node, "--max", "1", "--option", "partition=gpu").refused(1, "options.partition")
    add_pool(node, "--max", "1", "--wall-time", "1m").refused(1, "grace_seconds")
    added = add_pool(node, "--max", "1", list=script(home, "list", "echo not logged in >&2; exit 1"))
    assert "local cannot list its machines: the list script exited with code 1: not logged in" in added.out
    assert (
        "not logged in" not in p2pctl("nodes", "pools", "set", "local", "--list", example(home, "list"), via=node).out
    )
    p2pctl("nodes", "pools", "pause", "other", via=node).refused(1, "there is no pool 'other'")
