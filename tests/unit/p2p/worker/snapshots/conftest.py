from tests.unit.p2p.snapshots.conftest import _simulated_costs, either_staging  # noqa: F401 - fixtures
