"""Users have copies of the released ``up`` scripts, which must keep working with this build's join command."""

import json
import os
import shlex
import subprocess

import pytest

from p2p.features.pools.joining import MAX_COMMAND_CHARS
from tests.support.patience import HUNG
from tests.support.platforms import builds
from tests.support.platforms.programs import needs
from tests.support.servers import cloud_mock
from tests.support.servers.cloud_services import Account

VAST_START_CHARS = 4_048  # the limit of `onstart` in Vast.ai's API specification
OFFER = {"id": 7, "dph_total": 0.5}


def start_command(recipe, script, folder, name, join):
    """Runs an ``up`` script with stand-ins, and returns the command and the variables of the machine."""
    folder.mkdir()
    if recipe == "runpod":
        (folder / "runpodctl").write_text(f"#!/bin/sh\nprintf '%s\\0' \"$@\" > {folder}/words\n")
        (folder / "runpodctl").chmod(0o755)
    else:
        cloud_mock.save(folder, Account(offers=[OFFER]))
        cloud_mock.install(folder, recipe)
    env = {"PATH": f"{folder}:{os.environ['PATH']}", "P2P_JOIN_COMMAND": join, **cloud_mock.SECRETS}
    subprocess.run(["sh", script, name], env=env, check=True, timeout=HUNG)
    if recipe == "runpod":
        words = (folder / "words").read_text().split("\0")
        return words[words.index("--docker-args") + 1], json.loads(words[words.index("--env") + 1])
    (machine,) = cloud_mock.load(folder).machines
    return shlex.join(machine["argv"]), machine["env"]


@pytest.mark.campaign("pools")
@pytest.mark.parametrize("recipe", ["vast", "runpod", "skypilot"])
def test_machine_of_a_released_recipe_joins_and_its_process_is_the_supervisor(secured, tmp_path, recipe):
    needs("jq")
    _, pool = secured
    script = builds.unpack(builds.THIRD_RELEASE, tmp_path / "released") / "examples/pools" / recipe / "up"
    assert pool.add().code == 0
    pool.submit("true")
    name, join = pool.next_request()
    command, variables = start_command(recipe, script, tmp_path / "cloud", name, join)
    assert len(command) - len(join) + MAX_COMMAND_CHARS < VAST_START_CHARS
    process = pool.start(command, **variables)
    pool.wait_joined(name, process)
    assert any(candidate.pid == process.pid and "python" in candidate.cmdline()[0] for candidate in pool.processes())
