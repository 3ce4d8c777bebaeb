"""The decisions about a job with an image that need no engine. `tests/cluster/features/test_containers.py` runs real
ones."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from config.settings import WorkerSettings
from coordination.jobs import features
from coordination.jobs.job import JobSpec
from coordination.jobs.values import images
from coordination.scheduling.fit import Offer, PlannedNode, compile_need, with_defaults
from coordination.scheduling.reasons import tally
from p2p.features.containers import engines, node_python
from p2p.features.containers.engines import Engine, GpuAccess, cdi_names
from p2p.features.containers.images import Images
from p2p.features.containers.launch import Image, Runtime
from p2p.runner.containers import keeper
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.hooks import CannotStart, WorkerHooks
from p2p.worker.launch.start_specs import StartSpecs

VOID = ["--env", "NVIDIA_VISIBLE_DEVICES=void"]


@pytest.mark.parametrize(
    ("more", "words"),
    [
        ({"image": "--privileged"}, "is not an image in a registry"),
        ({"image": "/images/a.sif"}, "is not an image in a registry"),
        ({"folder": False}, "cannot run in an image"),
        ({"working_dir": "0" * 64, "environment": "uv.lock"}, "add packages to an image with setup"),
        ({"env": {"REGISTRY_PASSWORD": "x"}}, "give it as a secret"),
        ({"secrets": ["REGISTRY_PASSWORD"]}, "needs both"),
    ],
)
def test_job_that_cannot_work_in_an_image_is_rejected(more: dict, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        JobSpec.model_validate({"command": ["true"], "image": "python:3.12", **more})


def test_short_names_refer_to_docker_hub() -> None:
    given = ["python:3.12", "team/a", "localhost:5000/a", "ghcr.io/a/b"]
    assert [*map(images.qualified, given)] == ["docker.io/python:3.12", "docker.io/team/a", *given[2:]]


@pytest.mark.parametrize(
    ("has", "reason"),
    [
        ({features.NODE, features.ENGINE}, ""),
        ({features.NODE}, "needs a container engine (Docker, Podman or Apptainer)"),
    ],
)
def test_job_with_an_image_needs_a_node_with_an_engine(has: set[str], reason: str) -> None:
    need = compile_need(with_defaults({"features": features.needed_by({"image": "a"})}))
    node = PlannedNode.of(Offer(node="n1", cpus=1, features=frozenset(has)))
    assert (node.admits(need) is not None, tally(need, [node], idle=True)[0]) == (not reason, reason)


def test_container_gets_only_the_gpus_of_its_job(tmp_path) -> None:
    (tmp_path / "nvidia.yaml").write_text('kind: nvidia.com/gpu\ndevices:\n- name: "1"\n- name: GPU-a\n')
    cdi, docker = GpuAccess(cdi_names([str(tmp_path)])), GpuAccess(option="--gpus")
    assert cdi.options(["GPU-a"], ["0"]) == [*VOID, "--device", "nvidia.com/gpu=GPU-a"]
    assert cdi.options(["GPU-b"], ["1"]) == [*VOID, "--device", "nvidia.com/gpu=1"]
    assert docker.options(["GPU-a", "GPU-b"], []) == ["--gpus", '"device=GPU-a,GPU-b"']
    assert cdi.options([], []) == docker.options([], []) == VOID


def test_pulled_image_replaces_the_command_and_the_environment_of_the_node(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("OF_THE_NODE", "1")
    allocations = Allocations("n", Offer(node="n", cpus=1), tmp_path, 9)
    fields = {"image": "python", "setup": "true", "stdin": "", "signal": "group", "requires": {"memory_mb": 100}}
    job = allocations.add({"id": "a", "attempt": 1, "command": ["train"], "env": {"OWN": "1"}, **fields})
    engine = Engine("docker", "docker", {}, GpuAccess(), limits_memory=True)
    job.launch.container = Image("id", "id", Runtime(engine, node_python.describe(), tmp_path, tmp_path))
    spec = StartSpecs(allocations, WorkerHooks(), "http://x").of(job, WorkerSettings())
    plan = json.loads(spec.argv[-2])
    assert (spec.argv[-1], spec.cwd, spec.container in plan["run"]) == ("train", "/", True)
    assert (plan["stdin"], plan["signal_group"], plan["has_memory_limit"]) == (f"{job.directory}/stdin", True, True)
    inside = {name.removeprefix(keeper.PREFIX) for name in spec.env}
    assert {"OWN", "PYTHONUSERBASE"} <= inside and "OF_THE_NODE" not in inside


async def test_without_an_engine_only_a_job_with_an_image_fails(tmp_path) -> None:
    allocations = Allocations("n", Offer(node="n"), tmp_path, 9)
    hook = Images("none", tmp_path, tmp_path, None, print, pinning=None)
    await hook.prepare(allocations.add({"id": "a", "attempt": 1}))
    with pytest.raises(CannotStart, match="no container engine") as failed:
        await hook.prepare(allocations.add({"id": "b", "attempt": 1, "image": "python"}))
    assert failed.value.cause == "image_missing"


def test_upgrade_leaves_the_commands_of_running_containers_alone(tmp_path, monkeypatch):
    """A container has mounted only the release that started it."""
    monkeypatch.setattr(engines, "find", lambda *_: (SimpleNamespace(name="podman", gpus=False), []))
    old = Images("auto", tmp_path, tmp_path, None, print, pinning=None)._probe()
    before = (old.commands / "p2pctl").read_text()
    monkeypatch.setattr(node_python, "describe", lambda: old.python._replace(path="/releases/new"))
    new = Images("auto", tmp_path, tmp_path, None, print, pinning=None)._probe()
    assert (old.commands / "p2pctl").read_text() == before
    assert "/releases/new" in (new.commands / "p2pctl").read_text()
