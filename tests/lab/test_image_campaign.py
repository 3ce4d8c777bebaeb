"""The lab's torchrun, grid and power-cut tests, unchanged except that every job runs with ``--image``."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from tests.lab import images, packages, test_experiments, test_power_cuts, test_torchrun
from tests.lab.lab import eventually
from tests.lab.machine import Folder
from tests.lab.programs import LIGHTNING
from tests.lab.users import as_member_and_admin

pytestmark = pytest.mark.campaign("workloads")
TRAINER = """
import os, time, torch, torch.distributed as dist
dist.init_process_group("gloo")
torch.manual_seed(0)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 1))
is_resumed = os.path.exists("out/half.pt")
if is_resumed:
    model.load_state_dict(torch.load("out/half.pt"))
for step in range(10, 20) if is_resumed else range(20):
    if step == 10 and not is_resumed and os.environ["HALT"] == "yes":
        if dist.get_rank() == 0:
            os.makedirs("out", exist_ok=True)
            torch.save(model.state_dict(), "out/half.pt")
        while print("waiting", flush=True) is None:
            time.sleep(1)
    model.zero_grad()
    model(torch.full((4,), step / 20 + dist.get_rank())).square().sum().backward()
    for weight in model.parameters():
        weight.data -= 0.01 * weight.grad
if dist.get_rank() == 0:
    with open("weights.txt", "w") as file:
        print(model.module.weight.tolist(), file=file)
dist.barrier()
"""


class WithImage(Folder):
    """Adds the image to every submission."""

    image = ""

    def run(self, script, *, code=0):
        return super().run(script.replace("p2pctl submit ", f"p2pctl submit --image {self.image} "), code=code)


@pytest.fixture(scope="module")
def published(shared_lab):
    return images.publish_python(shared_lab, packages.site_packages(packages.frameworks()), TRAINER)


@pytest.fixture
def image(lab, published):
    yield published
    eventually(lambda: not images.containers(lab))


@pytest.fixture
def project(user, image, request):
    folder = WithImage(user, re.sub(r"\W+", "-", request.node.name))
    folder.image = image
    return folder


@as_member_and_admin
def test_two_nodes_train_one_model_in_an_image(project):
    test_torchrun.train_one_model(project, "python")


def test_frameworks_in_an_image_resume_after_a_power_cut(lab, image):
    """A link in the working directory gives each job the home of its host, which only an admin's job may read."""
    options = {"image": image, "options": "--env HOME=home", "prepare": f"ln -s {images.link_homes(lab)} home"}
    test_power_cuts.train_through_power_cuts(
        lab, "in-image", [replace(LIGHTNING, is_confined=False)], cuts=1, **options
    )


def test_gang_with_its_code_in_the_image_resumes_after_a_power_cut(lab, image):
    run = f"p2pctl run --image {image.removesuffix('1')}trainer --gpus 0 --nodes 2 --torchrun --env HALT"
    project, reference = Folder(lab.laptop, "baked"), Folder(lab.laptop, "baked-reference")
    for folder in (project, reference):
        folder.write({"note": ""})
    job = project.run(f"{run}=yes -d -- python train.py").strip()
    eventually(lambda: (lab.job(job)["snapshot"] or {}).get("files", 0) >= 2)
    first, second = (lab[member["worker"]] for member in lab.job(job)["members"])
    lab.use(second)
    first.cut_power()
    project.run(f"p2pctl run --attach {job}")
    reference.run(f"{run}=no -- python train.py")
    assert project.path("weights.txt").read_text() == reference.path("weights.txt").read_text()
    assert lab.job(job)["attempt"] == 2


def test_best_of_a_grid_in_an_image_is_fetched(lab, project):
    test_experiments.test_best_of_a_grid_of_a_program_that_only_prints_is_fetched(lab, project)
