"""Hydra's own launcher tests, from the installed package, with our launcher. `tests.cluster.client.test_hydra` runs
them."""

import pytest
from hydra.test_utils import launcher_common_tests as common


@pytest.fixture
def overrides():
    return []


@pytest.mark.parametrize("launcher_name", ["p2p"])
class TestLauncher(common.LauncherTestSuite): ...


@pytest.mark.parametrize(("launcher_name", "overrides"), [("p2p", ["hydra.sweeper.max_batch_size=2"])])
class TestBatches(common.BatchedSweeperTestSuite): ...


# This suite asserts that a run's paths are those of the caller, which is what `shared_filesystem` provides.
@pytest.mark.parametrize(
    ("task_launcher_cfg", "extra_flags"), [({}, ["-m", "hydra/launcher=p2p", "hydra.launcher.shared_filesystem=true"])]
)
class TestIntegration(common.IntegrationTestSuite): ...
