"""Secrets reach their jobs on another node, and appear in no response and in no file of either node."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from p2p import Client
from tests.support import forked_shell
from tests.support.cli import Said
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.sources.documents import Page, run

TOKEN = "token-token-token-token-token-token"
VALUE = "hf_Zq81kT0ps3cr3t"
# The commands check for this, so that they do not contain the value.
HAS_VALUE = 'test "${#KEY}${KEY#hf_Zq81kT0ps}" = 173cr3t'


class Pair:
    """A leader that runs no jobs, and a worker."""

    def __init__(self, cluster: ClusterProcesses) -> None:
        self.folder, self.token_file = cluster.folder, cluster.folder / "token"
        self.token_file.touch(mode=0o600)
        self.token_file.write_text(TOKEN)
        cluster.token = TOKEN
        cluster.flags += ["--auth-token-file", str(self.token_file), "--host", "127.0.0.1"]
        self.leader: NodeProcess = cluster.make("n1", "--no-worker")
        settings = {**cluster.settings, "voter": False}
        self.worker: NodeProcess = cluster.make("n2", "--peers", self.leader.address, settings=settings)
        cluster.start("n1").start("n2")
        self.variables = {"RINGRIFT_CLUSTER_AUTH_TOKEN_FILE": str(self.token_file), "P2P_USER": "ann"}

    def p2pctl(self, *words: object, **more: object) -> Said:
        return p2pctl(*words, via=self.leader, **self.variables, **more)

    def set(self, name: str, value: str = VALUE, user: str = "ann") -> None:
        assert self.leader.request("POST", f"/secrets/{name}?user={user}", {"value": value})[0] == 200

    def submit(self, script: str, **more: object) -> str:
        return self.leader.submit(**{"command": ["sh", "-c", script], "secrets": ["KEY"], "user": "ann", **more})

    def get(self, path: str) -> str:
        status, body = self.leader.request("GET", path)
        assert status == 200, body
        assert VALUE not in str(body)
        return str(body)

    def files_with_value(self) -> list[Path]:
        found = []
        for folder, _, names in os.walk(self.folder, followlinks=True):
            for path in (Path(folder, name) for name in names):
                try:
                    found += [path] if path.is_file() and VALUE.encode() in path.read_bytes() else []
                except FileNotFoundError:
                    continue
        return found


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with ClusterProcesses(tmp_path_factory.mktemp("secrets"), 0, flags=["--no-populate"]) as cluster:
        made = Pair(cluster)
        made.set("KEY")
        yield made


def test_example_runs_as_written(pair: Pair, tmp_path: Path) -> None:
    with Page("docs/guides/secrets.md") as page:
        commands = "\n".join(page.take("bash"))
    (tmp_path / ".env").write_text('OTHER=1\nWANDB_API_KEY="0123456789"\n')
    (tmp_path / "deploy.pem").write_text("first line\nsecond line\n")
    (tmp_path / "train.sh").write_text('echo "$WANDB_API_KEY has ${#WANDB_API_KEY}, and the key ${#SSH_KEY}"')
    said = run(commands, tmp_path, P2P_URL=pair.leader.url, PATH=forked_shell.search_path(), **pair.variables)
    assert "the token is ***\n" in said and "*** has 10, and the key 23\n" in said
    assert (tmp_path / "train.log").read_text() == "*** has 10, and the key 0\n"


def test_job_stays_masked_after_its_node_restarts_and_its_secret_changes(pair: Pair, tmp_path: Path) -> None:
    pair.set("OLD")
    script = f"""{HAS_VALUE} || exit 9
        report() {{ printf '{{"a": "%s"}}\\n' $KEY | tee result.json checkpoint.json reports.jsonl > progress.json; }}
        set -x; env; report; mkfifo {tmp_path}/go
        sh -c 'read x < {tmp_path}/go; :' $KEY
        report; echo after $KEY; exit 3"""
    job = pair.submit(script, secrets={"KEY": "OLD"}, max_attempts=1)
    wait_until((tmp_path / "go").exists)
    pair.worker.kill(signal.SIGKILL)
    pair.set("OLD", "another value")
    pair.worker.start()
    wait_until(lambda: "go; : ***" in str(pair.leader.request("GET", f"/jobs/{job}/processes")))
    wait_until(lambda: pair.leader.job(job).get("progress") == {"a": "***"})
    (tmp_path / "go").write_text("\n")
    record = pair.leader.wait_for(job, "failed", "completed")
    assert (record["exit_code"], record["secrets"]) == (3, {"KEY": "OLD"})
    assert "+ echo after ***" in record["error"]
    assert "\nKEY=***\n" in pair.get(f"/jobs/{job}/logs")
    assert pair.files_with_value() == []


def test_setup_is_masked_and_is_not_shared_with_another_user(pair: Pair, tmp_path: Path) -> None:
    pair.set("KEY", "the key of bob", user="bob")
    (tmp_path / "a").write_text("a")
    flags = ("--working-dir", tmp_path, "--secret", "KEY", "--setup", 'echo "$KEY"; echo ${#KEY} > length')
    said = pair.p2pctl("submit", "--wait", *flags, "--", "cat", "length")
    assert (said.code, said.out) == (0, "17\n")
    root = pair.leader.request("GET", "/jobs?limit=1")[1]["jobs"][0]["working_dir"]
    job = pair.submit("cat length", working_dir=root, setup=flags[-1], user="bob")
    pair.leader.wait_for(job, "completed")
    assert pair.get(f"/jobs/{job}/logs") == "14"
    assert [log.read_text() for log in pair.worker.data.glob("setup/*/log")] == ["***\n", "***\n"]


def test_missing_secret_is_rejected_at_submission_and_fails_a_queued_job(pair: Pair) -> None:
    pair.p2pctl("submit", "--secret", "A=NOPE", "--", "true").refused(1, "--secret A", "ann has no secret NOPE")
    status, body = pair.leader.request("POST", "/jobs", {"command": ["true"], "secrets": ["KEY"], "user": "eve"})
    assert (status, body["field"]) == (422, "secrets.KEY")
    pair.set("SOON")
    assert pair.leader.request("POST", "/nodes/n2/cordon")[0] == 200
    job = pair.submit("true", secrets=["SOON"])
    assert pair.leader.request("DELETE", "/secrets/SOON?user=ann")[0] == 200
    assert pair.leader.request("POST", "/nodes/n2/uncordon")[0] == 200
    record = pair.leader.wait_for(job, "failed")
    assert (record["reason"], record["failed_attempts"]) == ("secret_missing", 1)
    assert "p2pctl jobs secrets set SOON" in record["error"]


def test_sbatch_masks_its_log_file_and_never_sends_the_value(pair: Pair, tmp_path: Path) -> None:
    script = f"""#!/bin/sh
#SBATCH --secret=KEY -o out
{HAS_VALUE} && echo "$KEY"
sbatch --parsable --begin=now+1hour --wrap 'echo $KEY' > child"""
    assert pair.p2pctl("sbatch", "--wait", stdin=script, cwd=tmp_path, KEY="local").code == 0
    assert (tmp_path / "out").read_text() == "***\n"
    child = pair.p2pctl("job", "--json", (tmp_path / "child").read_text().strip()).out
    assert json.loads(child)["secrets"] == {"KEY": "KEY"}
    assert pair.files_with_value() == []


def test_exception_of_a_function_call_is_masked(pair: Pair) -> None:
    client = Client(pair.leader.url, token=TOKEN, working_dir=None)
    with pytest.raises(KeyError, match=r"^'\*{17}'"):
        client.submit(lambda: {}[os.environ["KEY"]], secrets=["KEY"], user="ann", max_attempts=1).result()
