"""The lab's torchrun, grid and power-cut tests, unchanged except that every job runs with ``--image``."""

from __future__ import annotations

import re

import pytest

from tests.lab import images, packages, test_experiments, test_power_cuts, test_torchrun
from tests.lab.lab import eventually
from tests.lab.machine import Folder
from tests.lab.programs import LIGHTNING

pytestmark = pytest.mark.campaign("workloads")
HOME_LINK = "/var/tmp/home"  # on every machine; the trainers look for ~/hurry


class WithImage(Folder):
    """Adds the image to every submission."""

    image = ""

    def run(self, script, *, code=0):
        return super().run(script.replace("p2pctl submit ", f"p2pctl submit --image {self.image} "), code=code)


@pytest.fixture(scope="module")
def published(shared_lab):
    return images.publish_python(shared_lab, packages.site_packages(packages.frameworks()))


@pytest.fixture
def image(lab, published):
    yield published
    eventually(lambda: not images.containers(lab))


@pytest.fixture
def project(lab, image, request):
    folder = WithImage(lab.laptop, re.sub(r"\W+", "-", request.node.name))
    folder.image = image
    return folder


def test_two_nodes_train_one_model_in_an_image(project):
    test_torchrun.train_one_model(project, "python")


def test_frameworks_in_an_image_resume_after_a_power_cut(lab, image):
    """A link in the working directory gives each job the home of its host."""
    for machine in (lab.laptop, *lab.hosts.values()):
        machine.run(f'ln -sfn "$HOME" {HOME_LINK}')
    options = {"image": image, "options": "--env HOME=home", "prepare": f"ln -s {HOME_LINK} home"}
    test_power_cuts.train_through_power_cuts(lab, "in-image", [LIGHTNING], cuts=1, **options)


def test_best_of_a_grid_in_an_image_is_fetched(lab, project):
    test_experiments.test_best_of_a_grid_of_a_program_that_only_prints_is_fetched(lab, project)
