"""Workspaces of pixi, which comes from conda-forge. Their packages are in a channel in a folder."""

from __future__ import annotations

import os
from dataclasses import replace

import pytest

from p2p.features.environments.worker import SetupFailed
from tests.support.platforms.programs import from_conda
from tests.support.warning_texts import text_of
from tests.unit.p2p.features.environments.layouts.channels import SUBDIR
from tests.unit.p2p.features.environments.layouts.comparison import Layout, each

pytestmark = pytest.mark.campaign("libraries")
WORKSPACE = f'[workspace]\nchannels = ["@CHANNEL@"]\nplatforms = ["{SUBDIR}"]\n'
FEATURE = (
    '[feature.gpu.dependencies]\nmesh = "*"\n[feature.gpu.tasks]\nshow = "python"\n[environments]\ngpu = ["gpu"]\n'
)
LOCKED = Layout(  # after rerun-io/rerun: features, environments and tasks, and a lock file of an earlier day
    name="default environment",
    files={"pixi.toml": WORKSPACE + '[dependencies]\nsolver = "<2"\n' + FEATURE},
    prepare="pixi lock; sed -i 's/<2/<3/' pixi.toml",
    reference="pixi install",
    python='pixi run "$PYTHON"',
    job={"environment": "pixi.toml"},
    expected={"conda:solver": "1.0 h1_0 lab"},
)
OF_FEATURE = {"python": 'pixi run -e gpu "$PYTHON"', "expected": {"conda:mesh": "1.0 h1_0 lab"}}


@pytest.fixture(scope="module")
def pixi(tmp_path_factory):
    return from_conda(tmp_path_factory.mktemp("pixi") / "prefix", "pixi")


@pytest.fixture
def comparison(comparison, channel, pixi, monkeypatch):
    monkeypatch.setenv("PATH", str(pixi), prepend=os.pathsep)
    comparison.node.restart()
    comparison.places["@CHANNEL@"] = channel
    return comparison


@each(
    LOCKED,
    replace(LOCKED, name="environment in a variable", env={"PIXI_ENVIRONMENT_NAME": "gpu"}, **OF_FEATURE),
    replace(LOCKED, name="task of another environment", job_python="pixi run show", **OF_FEATURE),
)
async def test_job_gets_the_packages_of_pixi(comparison, layout):
    job = await comparison.check(layout)
    assert text_of(job.environment.warnings) == ""


async def test_environment_that_pixi_run_names_is_built_ahead(comparison):
    job = await comparison.check(replace(LOCKED, job_python="pixi run -e gpu show", **OF_FEATURE))
    assert job.launch.variables["PIXI_ENVIRONMENT_NAME"] == "gpu"


async def test_outdated_lock_file_is_updated_with_a_warning(comparison):
    prepare, expected = "pixi lock; sed -i 's/<2/>=2/' pixi.toml", {"conda:solver": "2.0 h1_0 lab"}
    job = await comparison.check(replace(LOCKED, prepare=prepare, expected=expected))
    assert "pixi.lock does not match pixi.toml" in text_of(job.environment.warnings)


async def test_empty_environment_and_missing_platform_are_named(comparison, node):
    node.project["pixi.toml"] = comparison.filled(WORKSPACE + FEATURE)
    await node.work.make(job := node.job(environment="pixi.toml"))
    assert "environment default has no packages" in text_of(job.environment.warnings)
    node.project["pixi.toml"] = comparison.filled(WORKSPACE.replace(SUBDIR, "osx-arm64"))
    with pytest.raises(SetupFailed, match=f"platform add {SUBDIR}"):
        await node.run(environment="pixi.toml")
