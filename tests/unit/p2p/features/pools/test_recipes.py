"""The scripts in examples/pools, run by the command provider against mocks of the clouds' command lines."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from coordination.pools.records import Pool, Resources
from p2p.features.pools.providers.base import ProviderError
from p2p.features.pools.providers.command import CommandProvider
from tests.support.nodes import ROOT
from tests.support.platforms.programs import needs
from tests.support.servers.cloud_mock import ERROR, install

pytestmark = pytest.mark.system
NAME = "gpu-0123abcd-1"
OTHERS = [None, "mine", "gpu-ffffffff-1", f"copy of {NAME}"]
AWKWARD = """it's "$HOME" `x` \\ ; {a}"""
REPORT = "import json, os, sys; print(json.dumps([sys.argv[1:], [name for name in os.environ if 'P2P' in name]]))"
JOIN = shlex.join([sys.executable, "-I", "-c", REPORT, AWKWARD])


class Cloud:
    """An account that has machines of others, and a provider whose PATH starts with the mocks."""

    def __init__(self, recipe: str, folder: Path) -> None:
        needs("jq")
        self.file = folder / "cloud.json"
        self.change(machines=[{"id": id, "name": name} for id, name in enumerate(OTHERS)], failing=[])
        install(folder)
        files = {file.stem: file.read_text() for file in (ROOT / "examples/pools" / recipe).iterdir()}
        resources = Resources(**yaml.safe_load(files.pop("resources")))
        pool = Pool(name="gpu", provider="command", resources=resources, max_nodes=2, options=files)
        self.variables = {"PATH": f"{folder}:{os.environ['PATH']}", "CLOUD": str(self.file)}
        self.variables["SKYPILOT_API_SERVER_ENDPOINT"] = "unused"
        self.provider = CommandProvider(pool, "0123abcd", self.variables)

    def change(self, **fields: object) -> None:
        self.file.write_text(
            json.dumps({**(json.loads(self.file.read_text()) if self.file.exists() else {}), **fields})
        )

    def machines(self) -> list[dict]:
        return json.loads(self.file.read_text())["machines"]


@pytest.fixture(params=["skypilot", "vast", "runpod"])
def cloud(request: pytest.FixtureRequest, tmp_path: Path) -> Cloud:
    return Cloud(request.param, tmp_path)


async def test_machine_is_listed_until_it_is_deleted_and_no_other_is_touched(cloud: Cloud) -> None:
    assert await cloud.provider.list() == {}
    for name in (NAME, f"{NAME}0"):
        await cloud.provider.up(name, JOIN)
    assert list(await cloud.provider.list()) == [NAME, f"{NAME}0"]
    for _ in range(2):  # the second time, it is already gone
        await cloud.provider.down(NAME)
    assert [machine["name"] for machine in cloud.machines()] == [*OTHERS, f"{NAME}0"]


async def test_empty_account_has_an_empty_list(cloud: Cloud) -> None:
    cloud.change(machines=[])
    assert await cloud.provider.list() == {}
    await cloud.provider.down(NAME)


async def test_machine_runs_the_join_command_unchanged_and_without_it_in_the_environment(cloud: Cloud) -> None:
    await cloud.provider.up(NAME, JOIN)
    machine = cloud.machines()[-1]
    printed = subprocess.check_output(machine["argv"], env={"PATH": os.defpath, **machine["env"]})
    arguments, variables = json.loads(printed)
    assert (arguments[:2], variables) == ([AWKWARD, "--foreground"], [])


async def test_each_script_fails_with_the_message_of_the_service(cloud: Cloud) -> None:
    await cloud.provider.up(NAME, JOIN)
    provider = cloud.provider
    calls = [
        ("up", lambda: provider.up(f"{NAME}0", JOIN)),
        ("list", provider.list),
        ("down", lambda: provider.down(NAME)),
        ("list", lambda: provider.down(NAME)),
    ]
    for failing, call in calls:
        cloud.change(failing=[failing])
        with pytest.raises(ProviderError, match=ERROR):
            await call()


@pytest.mark.parametrize("output", ["", "{}", "null", "Please log in", '[\n{"name": "gpu-0123abcd-1"},'])
async def test_output_that_is_no_complete_list_is_an_error(cloud: Cloud, output: str) -> None:
    cloud.change(failing=["output"], output=output)
    with pytest.raises(ProviderError):
        await cloud.provider.list()
    with pytest.raises(ProviderError):
        await cloud.provider.down(NAME)


async def test_vast_reports_that_no_offer_matches(tmp_path: Path) -> None:
    cloud = Cloud("vast", tmp_path)
    cloud.change(failing=["search"])
    with pytest.raises(ProviderError, match="no offer matches num_gpus=1"):
        await cloud.provider.up(NAME, JOIN)


async def test_skypilot_needs_a_shared_api_server(tmp_path: Path) -> None:
    cloud = Cloud("skypilot", tmp_path)
    cloud.variables["SKYPILOT_API_SERVER_ENDPOINT"] = ""
    with pytest.raises(ProviderError, match="must name the API server"):
        await cloud.provider.list()
