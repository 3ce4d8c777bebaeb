"""A machine that cannot join says why, and is released long before the join timeout."""

import shlex
import sys
from pathlib import Path

import pytest

from p2p.access.join_script import report_key
from tests.support.described import Described
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.pools.pool_machines import bare_path
from tests.support.secured import TOKEN


def program(path, text):
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


def shown(pool, *command):
    return " ".join(pool.p2pctl(*command).out.split())


@pytest.mark.parametrize("downloader", ["curl", pytest.param("wget", marks=pytest.mark.campaign("pools"))])
def test_machine_without_python_reports_what_it_tried(secured, tmp_path, downloader):
    _, pool = secured
    tools = bare_path(tmp_path / "bin", downloader, "seq")
    program(
        tools / "uv",
        r"""printf '\033[31m"<b>" %s https://ann:hunter2@mirror %s' "$P2P_JOIN_TOKEN" key-5f2b9c41d7; exit 2""",
    )
    program(tools / "conda", "seq -s ' x' 500; exit 1")  # these make the report too long
    program(tools / "apt-get", "seq -s ' x' 500; exit 1")
    assert pool.add("env.INDEX_KEY=key-5f2b9c41d7", python="absent").code == 0
    job = pool.submit("true")
    name, command = pool.next_request()
    api, key = Described(pool.via), report_key(token := shlex.split(command)[-2])

    def report(status, key, **body):
        api.ask("POST", "/join/pool/report", {"name": name, **body}, headers={"P2P-Join-Token": key}, status=status)

    report(401, report_key("another"), error="forged")
    report(200, key, step=f"reading {TOKEN}\n")
    report(413, key, error="x" * 2_000)
    api.ask("POST", "/join/pool", {"name": name, "key": "k" * 32}, headers={"P2P-Join-Token": key}, status=401)
    assert "reading ***" in shown(pool, "nodes", "pools") and "search_cache" in api.ask("GET", "/join.sh")

    assert pool.start(command, PATH=str(tools), HOME=str(tmp_path)).wait(HUNG) == 1
    wait_until(lambda: not pool.is_requested(name))
    for words in (["nodes", "pools"], ["why", job], ["cluster", "alerts"]):
        text = wait_until(lambda words=words: "it cannot join" in (text := shown(pool, *words)) and text)
        assert "with venv was found on this machine; uv python install exited with code 2" in text
        assert "https://***@mirror ***" in text
        assert not any(hidden in text for hidden in (token, "hunter2", "5f2b9c41d7", "\033"))
    report(401, key, error="too late")


@pytest.mark.campaign("pools")
def test_old_python_is_replaced_and_a_node_that_does_not_start_is_reported(secured, tmp_path):
    _, pool = secured
    pretend = "import sys; sys.version_info = (3, 10); $code"
    program(old := tmp_path / "old", f'code=$3; shift 3; exec {sys.executable} -I -c "{pretend}" "$@"')
    assert pool.add(python=old).code == 0
    pool.submit("true")
    name, command = pool.next_request()
    path = f"{Path(sys.executable).parent}:{bare_path(tmp_path / 'bin')}"
    assert pool.start(command, "--foreground", "--set", "work.max_job=1", PATH=path).wait(3 * HUNG) == 2, pool.output()
    assert "using the Python" in pool.output() and "max_job" in pool.output()
    wait_until(lambda: not pool.is_requested(name))
    assert (
        "its node exited with code 2. Its last output:" in (text := shown(pool, "nodes", "pools")) and "max_job" in text
    )


@pytest.mark.campaign("pools")
def test_pool_pauses_after_three_failures_until_it_is_resumed(secured):
    _, pool = secured
    assert pool.add(more=("--price-per-hour", 3_600)).code == 0
    job = pool.submit("true")
    for options, code in [(["--cpus", "0"], 2), (["--folder", "/dev/null/x"], 1), (["--set", "work.max_job=1"], 1)]:
        assert pool.start(pool.next_request()[1], *options).wait(3 * HUNG) == code, pool.output()
    for words in (["nodes", "pools"], ["why", job], ["cluster", "alerts"]):
        text = wait_until(lambda words=words: "in a row failed, and cost" in (text := shown(pool, *words)) and text)
        assert all(part in text for part in ("pools resume rented", "max_job", "cannot create", "greater than 0")), text
    assert "in a row" not in shown(pool, "nodes", "pools", "resume", "rented")
    pool.next_request()
