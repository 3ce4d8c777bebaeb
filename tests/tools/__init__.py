"""Tools that examine the test suite itself (docs/testing.md)."""
