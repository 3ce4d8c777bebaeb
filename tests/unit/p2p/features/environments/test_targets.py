"""A result that was built from source serves only the GPUs that it was built for, and none crosses architectures."""

from __future__ import annotations

import asyncio
import platform
import subprocess
import sys

import pytest

from p2p.features.environments import gpu_target, host
from tests.support.platforms.builds import unpack
from tests.unit.p2p.features.environments.test_environments import REQUIREMENTS, index  # noqa: F401 - a fixture

KERNELS = "python -m kernels"
WITHOUT_TARGETS = "61fb0272"  # 0.4.0
OLD_NODE = """
import asyncio, pathlib, sys
from tests.unit.p2p.features.environments.conftest import CacheLeader, Node
async def main(folder, gpu, *packages):
    node = Node(pathlib.Path(folder), CacheLeader(), "n1")
    for package in packages:
        node.project["requirements.txt"] = package
        await node.run(environment="requirements.txt", gpus=[gpu])
asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.campaign("libraries")
async def test_source_build_is_shared_only_by_gpus_of_one_compute_capability(make_node):
    first, second = make_node("n1"), make_node("n2")
    first.project = second.project = {"requirements.txt": "flavoured"}
    runs = [(first, "", ""), (first, "h100", "h100"), (second, "a100", "a100"), (first, "a30", "a100")]
    for node, gpus, built_for in [*runs, (second, "h100", "h100")]:
        assert await node.run(KERNELS, gpus=gpus.split(), **REQUIREMENTS) == built_for


async def test_concurrent_jobs_on_different_gpus_share_neither_a_build_nor_its_wheels(node):
    node.project["requirements.txt"] = "flavoured"
    gpus = ["declared-t4", "declared-l4"]
    assert await asyncio.gather(*(node.run(KERNELS, gpus=[gpu], **REQUIREMENTS) for gpu in gpus)) == gpus
    await node.run(KERNELS, **REQUIREMENTS)
    assert node.builds == 2, "a job without GPUs takes either"


@pytest.mark.parametrize(
    "installer", ["uv pip", pytest.param(f"{sys.executable} -m pip", marks=pytest.mark.campaign("libraries"), id="pip")]
)
async def test_setup_gets_no_cached_wheel_of_another_gpu(node, index, tmp_path, installer):  # noqa: F811
    setup = f"{installer} install --index-url {index.url} --target . flavoured"
    env = {"XDG_CACHE_HOME": str(tmp_path / "cache")}
    for gpu in ("h100", "a100"):
        assert await node.run(KERNELS, setup=setup, gpus=[gpu], env=env) == gpu


async def test_job_has_the_uv_cache_that_its_setup_has_filled(node):
    output = await node.run("cat seen; echo $UV_CACHE_DIR", setup="echo $UV_CACHE_DIR > seen", gpus=["h100"])
    of_setup, of_job = output.split()
    assert of_job == of_setup


@pytest.mark.parametrize("has_chosen_cache", [False, pytest.param(True, marks=pytest.mark.campaign("libraries"))])
async def test_environment_of_wheels_is_shared_by_all_gpus(node, tmp_path, has_chosen_cache):
    node.project["requirements.txt"] = "tiny"
    env = {"UV_CACHE_DIR": str(tmp_path / "chosen")} if has_chosen_cache else {}
    await asyncio.gather(*(node.run("tiny", gpus=gpus, env=env, **REQUIREMENTS) for gpus in (["h100"], ["a100"], [])))
    assert node.builds == 1


@pytest.mark.campaign("libraries")
async def test_source_build_in_a_chosen_uv_cache_gets_a_warning(node, tmp_path):
    node.project["requirements.txt"] = "flavoured"
    job = node.job(gpus=["h100"], env={"UV_CACHE_DIR": str(tmp_path / "chosen")}, **REQUIREMENTS)
    await node.work.make(job)
    (warning,) = job.environment.warnings
    assert "UV_CACHE_DIR" in warning["message"]


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"WHEEL": "Tag: cp311-cp311-manylinux_2_28_x86_64", "RECORD": "a/_C.so,,"}, False),
        ({"WHEEL": "Tag: cp311-cp311-linux_x86_64"}, True),
        ({"WHEEL": "Tag: cp311-cp311-linux_x86_64", "INSTALLER": "conda\n"}, False),
        ({"WHEEL": "Tag: py3-none-any", "RECORD": "a/libkernels.so.1,,"}, True),
        ({"direct_url.json": '{"vcs_info": {}}'}, True),
        ({"direct_url.json": '{"dir_info": {"editable": true}}'}, False),
    ],
)
def test_metadata_shows_source_builds(tmp_path, files, expected):
    (info := tmp_path / "lib/python3.11/site-packages/a-1.dist-info").mkdir(parents=True)
    for name, text in files.items():
        (info / name).write_text(text)
    assert gpu_target.has_source_builds([tmp_path]) is expected


@pytest.mark.campaign("libraries")
async def test_stored_results_without_a_target_are_used_unless_they_may_be_for_another_gpu(make_node, tmp_path):
    release = unpack(WITHOUT_TARGETS, tmp_path / "release")

    def run_old_node(*arguments):
        subprocess.run([sys.executable, "-c", OLD_NODE, tmp_path / "n1", *arguments], cwd=release, check=True)

    run_old_node("h100", "tiny", "flavoured")
    node = make_node("n1")
    steps = [("tiny", ["a100"], 2), ("flavoured", [], 2), ("other", ["a100"], 3), ("flavoured\ntiny", ["a100"], 4)]
    for packages, gpus, builds in steps:
        node.project["requirements.txt"] = packages
        await node.run(gpus=gpus, **REQUIREMENTS)
        assert node.builds == builds
    node.project["requirements.txt"] = "flavoured"
    assert await node.run(KERNELS, gpus=["a100"], **REQUIREMENTS) == "a100"


async def test_environment_is_shared_only_within_an_architecture(make_node, monkeypatch):
    monkeypatch.setattr(host, "system", host.system.__wrapped__)
    for name, machine, builds in (("n1", "x86_64", 1), ("n2", "aarch64", 1), ("n3", "aarch64", 0)):
        monkeypatch.setattr(platform, "machine", lambda machine=machine: machine)
        node = make_node(name)
        node.project["requirements.txt"] = "tiny"
        await node.run("tiny", **REQUIREMENTS)
        assert node.builds == builds
