"""Tools that examine the test suite itself.

- `regressions`, `planting`: reintroduce fixed bugs, and check that the tests still detect them.
- `dawdle`, `stall`: pytest plugins that imitate a busy machine. A test that fails under them is flaky.
- `costs`: a pytest plugin that lists the tests that use the most CPU time.

Load a plugin with ``scripts/test -p tests.tools.NAME``.
"""
