"""The lab's torchrun, sweep and power-cut tests, unchanged except that every job runs with ``--image``."""

from __future__ import annotations

import re

import pytest

from tests.lab import images, packages, test_experiments, test_power_cuts, test_torchrun
from tests.lab.lab import eventually
from tests.lab.machine import Folder

pytestmark = pytest.mark.campaign("workloads")
HOME_LINK = "/var/tmp/home"  # on every machine; the trainers look for ~/hurry
submit = test_power_cuts.submit


class WithImage(Folder):
    """Adds the image to every submission, and gives the job its host's home through a link."""

    options = ""

    def run(self, script, *, code=0):
        return super().run(script.replace("p2pctl submit ", f"p2pctl submit {self.options} "), code=code)


@pytest.fixture(scope="module")
def image(shared_lab, frameworks_python):
    for machine in (shared_lab.laptop, *shared_lab.hosts.values()):
        machine.run(f'ln -sfn "$HOME" {HOME_LINK}')
    site = f"venvs/torch/lib/python{packages.python_version()}/site-packages"
    return images.publish_python(shared_lab, shared_lab["box-1"].path(site))


@pytest.fixture
def project(lab, image, request):
    folder = WithImage(lab.laptop, re.sub(r"\W+", "-", request.node.name))
    folder.run(f"ln -s {HOME_LINK} home")
    folder.options = f"--image {image} --env HOME=home"
    yield folder
    eventually(lambda: not images.containers(lab))


def test_two_nodes_train_one_model_in_an_image(project):
    test_torchrun.test_two_nodes_train_one_model(project, "python")


def test_frameworks_in_an_image_resume_after_a_power_cut(lab, project, submit):
    test_power_cuts.train_through_power_cuts(lab, project, submit, "python", cuts=1, max_delay=10)


def test_best_of_a_grid_in_an_image_is_fetched(lab, project):
    test_experiments.test_best_of_a_grid_of_a_program_that_only_prints_is_fetched(lab, project)
