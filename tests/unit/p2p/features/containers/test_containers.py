"""The decisions about a job with an image that need no engine. `tests/cluster/features/test_containers.py` runs real
ones."""

from __future__ import annotations

import pytest

from coordination.jobs import features
from coordination.jobs.job import JobSpec
from coordination.jobs.values import images
from coordination.scheduling.fit import Node, Offer, compile_need, with_defaults
from coordination.scheduling.reasons import tally
from p2p.features.containers.gpus import GpuAccess, cdi_names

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
        ({"images", features.ENGINE}, ""),
        ({"images"}, "needs a container engine (Docker, Podman or Apptainer)"),
        (set(), "needs support for container images; waits for an upgrade of n1"),
    ],
)
def test_job_with_an_image_needs_a_node_with_an_engine(has: set[str], reason: str) -> None:
    need = compile_need(with_defaults({"features": features.needed_by({"image": "a"})}))
    node = Node.of(Offer(node="n1", cpus=1, features=frozenset(has)))
    assert (node.admits(need) is not None, tally(need, [node], idle=True)[0]) == (not reason, reason)


def test_container_gets_only_the_gpus_of_its_job(tmp_path) -> None:
    (tmp_path / "nvidia.yaml").write_text('kind: nvidia.com/gpu\ndevices:\n- name: "1"\n- name: GPU-a\n')
    cdi, docker = GpuAccess(cdi_names([str(tmp_path)])), GpuAccess(option="--gpus")
    assert cdi.options(["GPU-a"], ["0"]) == [*VOID, "--device", "nvidia.com/gpu=GPU-a"]
    assert cdi.options(["GPU-b"], ["1"]) == [*VOID, "--device", "nvidia.com/gpu=1"]
    assert docker.options(["GPU-a", "GPU-b"], []) == ["--gpus", '"device=GPU-a,GPU-b"']
    assert cdi.options([], []) == docker.options([], []) == VOID
