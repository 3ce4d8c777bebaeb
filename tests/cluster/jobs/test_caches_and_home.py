"""Programs that use the Hugging Face cache, the home or the temporary folder, on a node that confines members."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support.nodes import NodeProcess
from tests.support.platforms import kernels
from tests.support.platforms.programs import needs
from tests.support.secured import TOKEN
from tests.support.servers.hub import Hub

DEBIAN_12 = replace(kernels.UBUNTU_22_04, name="debian-12", release="6.1.0", abi=2, last_call=450)
STATE_BYTES = len("/home/ubuntu/.local/state")
WITH_PATH = {"set": "hf://datasets/org/set"}
READS_VARIABLE = "import os; assert 'datasets--org--set' in os.listdir(os.environ['HF_HUB_CACHE'])"
LOADS_BY_NAME = """
import os
os.environ["HF_HOME"] = "own"
import huggingface_hub
huggingface_hub.hf_hub_download("org/set", "rows.csv", repo_type="dataset", local_files_only=True)
"""


class Site(NamedTuple):
    node: NodeProcess
    member: str  # a token

    def finish(self, program: str, token: str = TOKEN, **fields: Any) -> dict[str, Any]:
        body = {"command": [sys.executable, "-c", program], "max_attempts": 1, **fields}
        _, response = self.node.request("POST", "/jobs", body, headers={"Authorization": f"Bearer {token}"})
        return self.node.wait_for(response["id"], "completed", "failed")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    needs("gcc")
    folder = tmp_path_factory.mktemp("environment")
    token_file = folder / "node/config/token"
    token_file.parent.mkdir(parents=True)
    token_file.touch(mode=0o600)
    token_file.write_text(TOKEN)
    node = NodeProcess(folder / "node", ["--no-populate", "--host", "127.0.0.1"], {"auth_token_file": str(token_file)})
    node.token = TOKEN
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
            yield Site(node, user["token"])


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
    assert record["state"] == "completed", record["error"]
    assert "pass it with --env" in str(record["warnings"])
    advised = site.finish(program, inputs=WITH_PATH, env={"HF_HOME": str(tmp_path)})
    assert (advised["state"], advised["attempt"]) == ("completed", 1)


@pytest.mark.parametrize("program", [READS_VARIABLE, LOADS_BY_NAME], ids=["variable", "name"])
def test_script_finds_an_input_with_a_path_in_the_hub_cache(site: Site, program: str) -> None:
    record = site.finish(program, inputs=WITH_PATH)
    assert (record["state"], record["attempt"]) == ("completed", 1), record["error"]


@pytest.mark.campaign("variants")
def test_only_a_cache_miss_beside_inputs_with_paths_is_repeated(site: Site) -> None:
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
    record = site.finish(program, site.member)
    assert record["state"] == "completed", record["error"]


def test_member_who_renames_into_the_home_is_told_what_to_change(site: Site) -> None:
    """One mount for both folders would open those of other jobs (decision 0031)."""
    program = "import os, shutil; open('part', 'w').close(); {}('part', os.path.expanduser('~/cached'))"
    record = site.finish(program.format("os.replace"), site.member)
    assert "cross-device" in record["error"] and "shutil.move" in record["error"]
    assert site.finish(program.format("shutil.move"), site.member)["state"] == "completed"
