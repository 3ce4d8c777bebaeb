"""``p2pctl fleet`` on a host behind a real ssh server: the how-to page, a crash, a tunnel and a stop.

The commands' decisions are tested in tests/unit/p2p/deploy, and three-host fleets in test_fleet_lifecycle.py. These
hosts have no systemd, so they use nohup and the keeper.
"""

from __future__ import annotations

import contextlib
import re
import signal
import subprocess
import zipfile
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from p2p.deploy import inventory
from tests.runbook import pages
from tests.support.long_job import LongJob
from tests.support.nodes import ROOT, UNKNOWN, wait_until
from tests.support.ports import free_port
from tests.support.processes import wait_ended, words_of
from tests.support.servers.sshd import FleetOfHosts
from tests.support.sources.documents import Page, activated, run

PAGE = "docs/operating/fleet.md"


@pytest.fixture(scope="module")
def bare(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FleetOfHosts]:
    """An empty host, whose inventory is at config/hosts.yaml as in the guide."""
    (config := tmp_path_factory.mktemp("reader") / "config").mkdir()
    with FleetOfHosts(config, 1) as made:
        made.write()
        yield made


@pytest.fixture(scope="module")
def said(bare: FleetOfHosts) -> str:
    """The output of the guide's `fleet up`, which turns the host into a cluster."""
    return run(Page(PAGE).take("bash")[1], bare.folder.parent)


@pytest.fixture
def fleet(bare: FleetOfHosts, said: str) -> FleetOfHosts:
    return bare


def test_examples_in_the_fleet_guide_work(fleet: FleetOfHosts, said: str, tmp_path: Path) -> None:
    """Runs the guide's commands as written and parses its files."""
    reader = fleet.folder.parent
    with Page(PAGE) as page:
        hosts, packages = page.take("yaml")
        first, up, tunnel, use, wheels = page.take("bash")
    (tmp_path / "hosts.yaml").write_text(hosts)
    assert [host.name for host in inventory.load(tmp_path / "hosts.yaml").hosts] == [
        *("box-1", "box-2", "box-3", "gpu-1", "gpu-2"),
    ]
    (tmp_path / "hosts.yaml").write_text(f"{packages}hosts: {{box-1: 203.0.113.11}}\n")
    assert inventory.load(tmp_path / "hosts.yaml").hosts[0].reuse_packages

    listed = fleet.file.read_text()
    same_host = f"h1 ssh://127.0.0.1:{fleet.servers['h1'].port}"
    assert "nothing to do" in run(first.replace("box-1 box-2 box-3", same_host), reader)
    assert fleet.file.read_text() == listed
    assert up.startswith("p2pctl fleet up ") and re.search(
        r"^h1 +ok +nohup +h1 +alive +leader +yes ", said, re.MULTILINE
    )
    port = free_port()
    order = f"exec {tunnel.partition('#')[0]} --port {port}"
    with subprocess.Popen(
        ["bash", "-c", order], cwd=reader, env=activated(), stderr=subprocess.PIPE, text=True
    ) as through:
        try:
            assert through.stderr is not None
            assert any(f"is at http://127.0.0.1:{port}/dashboard" in line for line in through.stderr)
            export = next(line for line in through.stderr if "for p2pctl: " in line).partition("for p2pctl: ")[2]
            here = use.replace("gpu-1 -- nvidia-smi -L", "h1 -- echo a job")
            assert "a job\n" in run(export + here, reader)
        finally:
            through.terminate()
    download, upload = wheels.splitlines()
    # Everything except the part that needs a package index.
    here = download.replace(" wheels .", f" {reader}/wheels .")
    run(here, ROOT, PIP_NO_DEPS="1", PIP_NO_INDEX="1", PIP_NO_BUILD_ISOLATION="0")
    before = fleet.pids()
    printed = [line for line in run(upload, reader).splitlines() if line.startswith(("  p2pctl status", "  curl "))]
    assert fleet.pids() == before
    assert len(printed) == 2 and '"ok"' in run("\n".join(printed), reader)


@pytest.mark.campaign("variants")
def test_the_runbooks_work_on_a_fleet_host(fleet: FleetOfHosts) -> None:
    """Runs the preamble and the blocks that depend on the kind of host."""
    folder, before = fleet.servers["h1"].folder, fleet.pids()
    url = f"http://127.0.0.1:{fleet.ports['h1']}"
    restart = pages.Page(ROOT / "docs/runbooks/WORK_QUEUE_STALLS.md").sections["Restart a node"][0]
    (models,) = pages.Page(ROOT / "docs/runbooks/MODEL_DISTRIBUTION_TROUBLESHOOTING.md").sections["List the models"]
    checks = "command -v p2pctl; node_log; p2pctl jobs purge-failed\n"  # the last one needs the token
    output = run(pages.PREAMBLE + checks + models.text + restart.text, folder, P2P_URL=url)
    assert output.startswith(f"{folder}/") and "leads term" in output
    wait_until(lambda: fleet.pids()["h1"] not in (0, before["h1"]))
    run(f"curl -fsS --retry 120 --retry-delay 1 --retry-all-errors {url}/ready", folder)


def test_p2pctl_on_a_host_finds_its_node_without_variables(fleet: FleetOfHosts, tmp_path: Path) -> None:
    script = "current/bin/p2pctl --token-file config/token cluster whoami"
    assert "the cluster token" in run(script, fleet.servers["h1"].folder, XDG_CONFIG_HOME=str(tmp_path))


def test_wheel_contains_what_a_node_needs_and_no_more(fleet: FleetOfHosts) -> None:
    (wheel,) = (fleet.servers["h1"].folder / "wheels").iterdir()
    names = {name.removeprefix("p2porchestrator/") for name in zipfile.ZipFile(wheel).namelist()}
    assert {
        "p2p/main.py", "p2p/deploy/onhost/loader.py", "p2p/runner/__main__.py", "coordination/queue/schema.sql",
        "config/jobs.yaml", "config/systemd/p2p-orchestrator.service", "scripts/p2p_orchestrator.py", "app.py",
    } <= names  # fmt: skip
    assert not [name for name in names if name.startswith("tests/") or "hosts.yaml" in name]


def test_a_command_is_run_by_the_hosts_shell(fleet: FleetOfHosts) -> None:
    told = fleet.json("run", "--", "echo $((6 * 7)); echo oh >&2; exit 7", code=1)
    assert told["exit_codes"] == {"h1": 7}
    assert sorted(line["line"] for line in told["output"]) == ["42", "oh"]


def test_up_finds_a_rotated_token_that_is_in_no_token_file(fleet: FleetOfHosts) -> None:
    new, before = "a-new-token-" * 4, fleet.pids()
    assert fleet.ask("POST", "/admin/token/prepare", {"token": new})[0] == 200
    assert fleet.ask("POST", "/admin/token/activate", {"token": new, "grace_seconds": 0})[0] == 200
    (row,) = fleet.json("up")["nodes"]
    assert (fleet.token, (fleet.servers["h1"].folder / "config/token").read_text().strip()) == (new, new)
    assert (row["pid"], row["restart_needed"]) == (before["h1"], False)


def test_tunnel_carries_a_large_request_and_exits_quietly_on_ctrl_c(fleet: FleetOfHosts) -> None:
    port = free_port()
    with fleet.start("tunnel", "--port", str(port)) as tunnel, contextlib.closing(fleet.connected(port)) as connection:
        tunnel.says("Ctrl-C")
        headers = {"Authorization": f"Bearer {fleet.token}", "Content-Type": "application/json"}
        connection.request("POST", "/jobs", " " * 8_000_000 + '{"command": ["true"]}', headers)
        assert connection.getresponse().status == 201
        tunnel.process.send_signal(signal.SIGINT)
        assert "Traceback" not in tunnel.end(130)


def is_ready(fleet: FleetOfHosts) -> bool:
    with contextlib.suppress(*UNKNOWN):
        return fleet.ask("GET", "/ready")[0] == 200
    return False


def test_killed_node_is_restarted_by_a_single_keeper(fleet: FleetOfHosts) -> None:
    before = fleet.pids()["h1"]
    psutil.Process(before).kill()
    wait_until(lambda: fleet.pids()["h1"] != before and is_ready(fleet))
    folder = bytes(fleet.servers["h1"].folder)
    commands = [words_of(p.pid) for p in fleet.processes()]  # the new node's probes may exit at any moment
    assert len([words for words in commands if b"keeper.py" in words and folder in words.split(b"\0")]) == 1


@pytest.mark.campaign("variants")
def test_down_waits_for_jobs_and_rejects_concurrent_commands(fleet: FleetOfHosts, tmp_path: Path) -> None:
    job = LongJob(fleet.ask, tmp_path)
    with fleet.start("down", "--drain") as draining:
        draining.says("1 job is still running")
        assert "another command is running there: down, by" in fleet("up", code=1)
        assert draining.process.poll() is None and job.process.is_running()
        job.end()
        assert "stopped: h1" in draining.end()
    wait_ended(fleet.processes())  # an idle runner exits with its node
    assert not fleet.processes()
    assert fleet.json("up")["nodes"][0]["ready"]
