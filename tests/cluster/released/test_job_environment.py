"""Programs that worked in 0.3.0, and failed on the streams, variables and mounts that 0.4.0 gave to jobs.

The campaign runs them on both releases, to prove that each test shows the difference.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support import cli
from tests.support.nodes import NodeProcess
from tests.support.patience import HUNG
from tests.support.platforms import builds, kernels
from tests.support.platforms.programs import needs
from tests.support.repository import ROOT
from tests.support.secured import TOKEN
from tests.support.servers.hub import Hub

WORKED = "2fa1dd11"
FAILED = "93d43de6"
PRESENT = "present"
EARLIER = [pytest.param(commit, marks=pytest.mark.campaign("releases")) for commit in (WORKED, FAILED)]
DEBIAN_12 = replace(kernels.UBUNTU_22_04, name="debian-12", release="6.1.0", abi=2, last_call=450)
STATE_BYTES = len("/home/ubuntu/.local/state")
RUN = ("run", "--working-dir", "none", "--no-cwd", "--cpus", "0")
ONCE = ("--max-attempts", "1")
WITH_PATH = {"set": "hf://datasets/org/set"}
READS_VARIABLE = "import os; assert 'datasets--org--set' in os.listdir(os.environ['HF_HUB_CACHE'])"
LOADS_BY_NAME = """
import os
os.environ["HF_HOME"] = "own"
import huggingface_hub
huggingface_hub.hf_hub_download("org/set", "rows.csv", repo_type="dataset", local_files_only=True)
"""


class Site(NamedTuple):
    build: str
    source: Path
    node: NodeProcess
    member: str  # a token

    def finish(self, program: str, token: str = TOKEN, **fields: Any) -> dict[str, Any]:
        body = {"command": [sys.executable, "-c", program], "max_attempts": 1, **fields}
        _, response = self.node.request("POST", "/jobs", body, headers={"Authorization": f"Bearer {token}"})
        return self.node.wait_for(response["id"], "completed", "failed")

    def run(self, folder: Path, *command: str, stdout: Any, flags: tuple[str, ...] = ONCE) -> subprocess.Popen[str]:
        env = cli.environment(self.node, PYTHONPATH=str(self.source), RINGRIFT_CLUSTER_AUTH_TOKEN=TOKEN)
        argv = cli.command([*RUN, *flags, "--", *command])
        return subprocess.Popen(argv, env=env, cwd=folder, stdin=subprocess.DEVNULL, stdout=stdout, text=True)

    def assert_restored(self, record: dict[str, Any], symptom: str) -> None:
        if self.build == FAILED:
            assert symptom in record["error"]
        else:
            assert record["state"] == "completed", record["error"]


@pytest.fixture(scope="module", params=[PRESENT, *EARLIER])
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    needs("gcc")
    folder = tmp_path_factory.mktemp("environment")
    token_file = folder / "node/config/token"
    token_file.parent.mkdir(parents=True)
    token_file.touch(mode=0o600)
    token_file.write_text(TOKEN)
    node = NodeProcess(folder / "node", ["--no-populate", "--host", "127.0.0.1"], {"auth_token_file": str(token_file)})
    node.token = TOKEN
    source = ROOT
    if request.param != PRESENT:
        source = folder / "build"
        node.prefix = builds.node_prefix(request.param, source)
    with Hub() as hub, tempfile.TemporaryDirectory(dir="/var/tmp") as short:
        hub.push("datasets/org/set", {"rows.csv": b"row"})
        node.data = Path(short, "data")  # job folders stay on its disk
        node.environment = hub.variables | {
            "LD_PRELOAD": str(DEBIAN_12.library(folder)),
            "XDG_STATE_HOME": f"{short}/".ljust(STATE_BYTES, "s"),
            "XDG_CACHE_HOME": str(folder / "cache"),
        }
        with node:
            assert node.request("POST", "/confinement", {"enabled": True})[0] == 200
            _, user = node.request("POST", "/users", {"name": "ann", "role": "member"})
            yield Site(request.param, source, node, user["token"])


def test_program_writes_to_dev_stdout_in_a_pipe(site: Site, tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    script = f"echo training; read _ < {gate}; echo ok > /dev/stdout"
    with site.run(tmp_path, "sh", "-c", script, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == "training\n"
        gate.write_text("\n")
        rest, _ = process.communicate(timeout=HUNG)
    assert process.returncode == (1 if site.build == FAILED else 0)
    assert rest == "ok\n" or site.build != PRESENT


def test_program_whose_output_is_redirected_to_a_file_can_sync_it(site: Site, tmp_path: Path) -> None:
    program = "import os; os.write(1, b'row\\n'); os.fsync(1)"
    with (tmp_path / "out").open("w") as out, site.run(tmp_path, sys.executable, "-c", program, stdout=out) as process:
        assert process.wait(HUNG) == 0
    assert (tmp_path / "out").read_text() == "row\n"


def test_program_that_syncs_its_output_in_a_pipe_gets_log_files(
    site: Site, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    program = "import os; print('header', flush=True); os.fsync(1); print('row')"
    with site.run(tmp_path, sys.executable, "-c", program, stdout=subprocess.PIPE, flags=()) as process:
        assert (process.communicate(timeout=HUNG)[0], process.returncode) == ("header\nrow\n", 0)
    assert "it was run again with log files" in capfd.readouterr().err or site.build != PRESENT


def test_script_loads_a_model_from_its_own_hf_home(site: Site, tmp_path: Path) -> None:
    commit = "c" * 40
    for name in ("refs/main", f"snapshots/{commit}/config.json"):
        file = tmp_path / "hub/models--org--own" / name
        file.parent.mkdir(parents=True)
        file.write_text(commit)
    program = f"""
import os
os.environ.setdefault("HF_HOME", "{tmp_path}")
import huggingface_hub
assert open("set/rows.csv").read() == "row"
huggingface_hub.hf_hub_download("org/own", "config.json", local_files_only=True)
"""
    record = site.finish(program, inputs=WITH_PATH, max_attempts=2, retry_backoff_seconds=0)
    site.assert_restored(record, "LocalEntryNotFoundError")
    if site.build == PRESENT:
        assert "pass it with --env" in str(record["warnings"])
        advised = site.finish(program, inputs=WITH_PATH, env={"HF_HOME": str(tmp_path)})
        assert (advised["state"], advised["attempt"]) == ("completed", 1)


@pytest.mark.parametrize("program", [READS_VARIABLE, LOADS_BY_NAME], ids=["variable", "name"])
def test_script_finds_an_input_with_a_path_in_the_hub_cache(site: Site, program: str) -> None:
    record = site.finish(program, inputs=WITH_PATH)
    state = "failed" if site.build == WORKED else "completed"  # these are programs of 0.4.0
    assert (record["state"], record["attempt"]) == (state, 1), record["error"]


def test_only_a_cache_miss_beside_inputs_with_paths_is_repeated(site: Site) -> None:
    if site.build != PRESENT:
        pytest.skip("earlier releases repeat nothing")
    misses = LOADS_BY_NAME.replace("org/set", "org/absent")

    def attempts(program: str, **fields: object) -> int:
        usual = {"inputs": WITH_PATH, "max_attempts": 2, "retry_backoff_seconds": 0}
        return site.finish(program, site.member, **usual | fields)["attempt"]

    assert attempts(misses) == 3
    assert attempts(misses, max_attempts=1) == attempts(misses, no_retry_exit_codes=[1]) == 1
    assert attempts(misses, inputs=list(WITH_PATH.values())) == 2
    assert attempts(misses, env={"HF_HOME": "own"}) == attempts("1 / 0") == 2


def test_member_binds_a_socket_in_the_resolved_temporary_folder(site: Site) -> None:
    program = """
import pathlib, socket, tempfile
folder = pathlib.Path(tempfile.mkdtemp()).resolve()
socket.socket(socket.AF_UNIX).bind(str(folder / "server.sock"))
"""
    site.assert_restored(site.finish(program, site.member), "path too long")


def test_member_who_renames_into_the_home_is_told_what_to_change(site: Site) -> None:
    """The later release stands: one mount for both folders would open those of other jobs (decision 0031)."""
    program = "import os, shutil; open('part', 'w').close(); {}('part', os.path.expanduser('~/cached'))"
    record = site.finish(program.format("os.replace"), site.member)
    if site.build == WORKED:
        assert record["state"] == "completed", record["error"]
    else:
        assert "cross-device" in record["error"] and "shutil.move" in record["error"]
    assert site.finish(program.format("shutil.move"), site.member)["state"] == "completed"
