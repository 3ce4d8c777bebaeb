"""The scripts in examples/pools, run by the command provider against mocks of the clouds' APIs.

RunPod's scripts use the real curl. The others use stand-ins, and in a campaign the vendors' own programs.
"""

from __future__ import annotations

import base64
import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest
import uv
import yaml

from coordination.pools.records import MachinePool, OfferedResources
from p2p.features.pools.joining import MAX_COMMAND_CHARS
from p2p.features.pools.providers.base import ProviderError
from p2p.features.pools.providers.command import CommandProvider
from tests.support.nodes import ROOT
from tests.support.platforms.programs import lack, needs, needs_packages
from tests.support.servers import cloud_mock
from tests.support.servers.cloud_services import ERROR, KEY, Account

pytestmark = pytest.mark.system
NAME = "gpu-0123abcd-1"
OTHERS = [None, "mine", "gpu-ffffffff-1", f"copy of {NAME}"]  # more than one page
AWKWARD = """it's "$HOME" `x` \\ ; {a}"""
REPORT = "import json, os, sys; print(json.dumps([sys.argv[1:], [name for name in os.environ if 'P2P' in name]]))"
JOIN = shlex.join([sys.executable, "-I", "-c", REPORT, AWKWARD])
OFFER = {"dph_total": 0.5, "inet_down_cost": 0.001, "inet_up_cost": 0.001, "cuda_max_good": 13.0}
VAST_START_CHARS = 4_048  # the limit of `onstart` in Vast.ai's API specification
VENDORS = {"skypilot": "sky", "vast": "vastai"}  # recipe: program
PACKAGES = {"sky": "skypilot", "vastai": "vastai"}


class Cloud:
    """An account with machines of others, and a provider whose PATH starts with the mocks. `sleep` does not wait."""

    def __init__(self, recipe: str, folder: Path, real: str | Path | None) -> None:
        needs("jq")
        self.recipe, self.folder = recipe, folder
        cloud_mock.install(folder, recipe, real)
        (folder / "sleep").symlink_to(needs("true"))
        self.change(machines=[{"id": id, "name": name} for id, name in enumerate(OTHERS)])
        self.change(offers=[OFFER | {"id": id} for id in (7, 8)])
        files = {file.stem: file.read_text() for file in (ROOT / "examples/pools" / recipe).iterdir()}
        resources = OfferedResources(**yaml.safe_load(files.pop("resources")))
        pool = MachinePool(name="gpu", provider="command", resources=resources, max_nodes=2, options=files)
        self.variables = {"PATH": f"{folder}:{os.environ['PATH']}", **cloud_mock.SECRETS}
        self.provider = CommandProvider(pool, "0123abcd", self.variables)

    @property
    def account(self) -> Account:
        return cloud_mock.load(self.folder)

    def change(self, **fields: object) -> None:
        cloud_mock.save(self.folder, Account(**vars(self.account) | fields))

    def names(self) -> list[str]:
        return [machine["name"] for machine in self.account.machines]

    def requests(self, operation: str) -> list:
        return [argument for name, argument in self.account.requests if name == operation]

    def boot(self) -> str:
        """Runs the newest machine's start command beside the mock, and returns its output."""
        machine = self.account.machines[-1]
        cloud_mock.install(self.folder, self.recipe, needs(machine["argv"][0]), name="boot")
        env = {"PATH": f"{self.folder}:{Path(sys.executable).parent}:{os.defpath}", **machine["env"]}
        if "P2P_START" in env:
            script = cloud_mock.at_mock(base64.b64decode(env["P2P_START"]).decode())
            env["P2P_START"] = base64.b64encode(script.encode()).decode()
        return subprocess.check_output([self.folder / "boot", *machine["argv"][1:]], env=env, text=True)


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """Installs the newest release of a vendor's program."""
    needs("ip")
    if subprocess.run([*cloud_mock.ISOLATED, "true"]).returncode:
        lack("this user cannot create a network namespace")

    @cache
    def install(program: str) -> Path:
        needs_packages(PACKAGES[program])
        folder, installer = tmp_path_factory.mktemp(program), uv.find_uv_bin()
        subprocess.run([installer, "venv", "--quiet", "--python", sys.executable, folder], check=True)
        subprocess.run([installer, "pip", "install", "--quiet", "--python", folder, PACKAGES[program]], check=True)
        return folder / "bin" / program

    return install


@pytest.fixture
def cloud(request: pytest.FixtureRequest, tmp_path: Path, installed: Callable[[str], Path]) -> Cloud:
    recipe, _, program = request.param.partition("-with-real-")
    return Cloud(recipe, tmp_path, needs("curl") if recipe == "runpod" else program and installed(program))


def recipes(*names: str, real: bool = True) -> pytest.MarkDecorator:
    campaign = pytest.mark.campaign("libraries")
    with_real = [pytest.param(f"{n}-with-real-{VENDORS[n]}", marks=campaign) for n in names if real and n in VENDORS]
    return pytest.mark.parametrize("cloud", [*names, *with_real], indirect=True)


every_recipe = recipes("skypilot", "vast", "runpod")


@every_recipe
async def test_machine_is_listed_until_it_is_deleted_and_no_other_is_touched(cloud: Cloud) -> None:
    assert await cloud.provider.list() == {}
    for name in (NAME, f"{NAME}0"):
        await cloud.provider.up(name, JOIN)
    assert list(await cloud.provider.list()) == [NAME, f"{NAME}0"]
    for _ in range(2):  # the second time, it is already gone
        await cloud.provider.down(NAME)
    assert cloud.names() == [*OTHERS, f"{NAME}0"]
    assert KEY not in str(cloud.account.command_lines) + str(cloud.account.machines)


@every_recipe
async def test_empty_account_has_an_empty_list(cloud: Cloud) -> None:
    cloud.change(machines=[])
    assert await cloud.provider.list() == {}
    await cloud.provider.down(NAME)


@every_recipe
async def test_machine_runs_the_join_command_unchanged_and_is_deleted_after_its_node_exits(cloud: Cloud) -> None:
    await cloud.provider.up(NAME, JOIN)
    arguments, variables = json.loads(cloud.boot())
    assert (arguments[:2], variables) == ([AWKWARD, "--foreground"], [])
    if cloud.recipe == "skypilot":
        assert cloud.account.machines[-1]["autostop"].items() >= {"down": True, "idle_minutes": 5}.items()
    else:
        assert cloud.names() == OTHERS


@recipes("vast", "runpod", real=False)
async def test_machine_that_has_lost_its_cluster_retries_its_deletion(cloud: Cloud) -> None:
    await cloud.provider.up(NAME, "sh -c 'exit 3'")
    cloud.change(errors={"down": [429], "stop": [429]})
    cloud.boot()
    assert cloud.names() == OTHERS


@recipes("runpod")
async def test_pod_that_may_not_delete_itself_stops(cloud: Cloud) -> None:
    await cloud.provider.up(NAME, "false")
    cloud.change(errors={"down": [403]})
    cloud.boot()
    assert cloud.requests("stop") == [str(cloud.account.machines[-1]["id"])]


@recipes("vast", "runpod", real=False)
async def test_node_gets_the_sigterm_of_its_container_and_does_not_ignore_sigint(cloud: Cloud) -> None:
    node = """if True:
        import os, signal
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        os.kill(os.getppid(), signal.SIGTERM)
        print(signal.sigtimedwait([signal.SIGTERM], 60).si_signo, signal.getsignal(signal.SIGINT) == signal.SIG_IGN)"""
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)  # the tests may run in the background
    try:
        await cloud.provider.up(NAME, shlex.join([sys.executable, "-c", node]))
        assert cloud.boot().split() == ["15", "False"]
    finally:
        signal.signal(signal.SIGINT, previous)


@every_recipe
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
        cloud.change(errors={failing: [500] * 9})
        with pytest.raises(ProviderError, match=ERROR) as raised:
            await call()
        assert KEY not in str(raised.value)


@pytest.mark.parametrize("response", ["", "{}", "null", "Please log in", '[\n{"name": "gpu-0123abcd-1"},'])
@pytest.mark.parametrize(
    "cloud",
    ["skypilot", "vast", "runpod", pytest.param("vast-with-real-vastai", marks=pytest.mark.campaign("libraries"))],
    indirect=True,
)
async def test_response_that_is_no_complete_list_is_an_error(cloud: Cloud, response: str) -> None:
    cloud.change(list_response=response)
    with pytest.raises(ProviderError):
        await cloud.provider.list()
    with pytest.raises(ProviderError):
        await cloud.provider.down(NAME)


@recipes("vast", "runpod")
async def test_list_fails_if_a_later_page_fails(cloud: Cloud) -> None:
    cloud.change(errors={"list": [None, 500]})
    with pytest.raises(ProviderError, match=ERROR):
        await cloud.provider.list()


@recipes("vast", "runpod")
async def test_scripts_wait_for_the_rate_limit(cloud: Cloud) -> None:
    cloud.change(errors={operation: [429] * 3 for operation in ("search", "up", "list", "down")})
    await cloud.provider.up(NAME, JOIN)
    assert list(await cloud.provider.list()) == [NAME]
    await cloud.provider.down(NAME)
    assert cloud.names() == OTHERS


@recipes("vast", "runpod")
async def test_rental_that_may_have_succeeded_is_not_repeated(cloud: Cloud) -> None:
    cloud.change(errors={"up": [504]})
    with pytest.raises(ProviderError):
        await cloud.provider.up(NAME, JOIN)
    assert len(cloud.requests("up")) == 1


@recipes("vast", "runpod")
async def test_down_succeeds_if_the_machine_disappears_after_it_was_listed(cloud: Cloud) -> None:
    cloud.change(machines=[{"id": 1, "name": NAME}], errors={"down": [404]})
    await cloud.provider.down(NAME)


@recipes("vast")
async def test_vast_tries_each_offer_with_cheap_traffic_and_a_new_driver_while_they_are_gone(cloud: Cloud) -> None:
    unfit = [{"inet_down_cost": 0.04}, {"inet_up_cost": 0.04}, {"cuda_max_good": 12.4}, {"dph_total": 0.7}]
    offers = [OFFER | {"id": id, "dph_total": 0.1} | fault for id, fault in enumerate(unfit)]
    cloud.change(offers=[*offers, *cloud.account.offers], errors={"up": [410]})
    await cloud.provider.up(NAME, JOIN)
    assert sorted(cloud.requests("up")) == [7, 8]
    assert "-cuda12.8-" in cloud.account.machines[-1]["image"]
    cloud.change(offers=offers)
    with pytest.raises(ProviderError, match="no offer matches num_gpus=1"):
        await cloud.provider.up(NAME, JOIN)


@recipes("vast", real=False)
async def test_vast_shuffles_the_five_cheapest_offers(cloud: Cloud) -> None:
    (cloud.folder / "shuf").symlink_to(needs("tac"))
    cloud.change(offers=[OFFER | {"id": id, "dph_total": id / 100} for id in range(1, 9)])
    await cloud.provider.up(NAME, JOIN)
    assert cloud.requests("up") == [5]


@recipes("vast", real=False)
async def test_vast_accepts_the_longest_join_command(cloud: Cloud) -> None:
    await cloud.provider.up(NAME, "x" * MAX_COMMAND_CHARS)
    assert len(shlex.join(cloud.account.machines[-1]["argv"])) < VAST_START_CHARS


@recipes("runpod")
async def test_pod_needs_a_driver_for_the_cuda_of_its_image(cloud: Cloud) -> None:
    await cloud.provider.up(NAME, JOIN)
    pod = cloud.account.machines[-1]
    assert f"-cu{pod['gpu']['minCudaVersion'].replace('.', '')}" in pod["image"]


@recipes("skypilot", real=False)
async def test_skypilot_needs_a_shared_api_server(cloud: Cloud) -> None:
    cloud.variables["SKYPILOT_API_SERVER_ENDPOINT"] = ""
    with pytest.raises(ProviderError, match="must name the API server"):
        await cloud.provider.list()
