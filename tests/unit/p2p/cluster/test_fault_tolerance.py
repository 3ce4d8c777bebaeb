"""How many failures a cluster survives, and the warning when it survives none."""

from __future__ import annotations

import pytest

from p2p.cluster.fault_tolerance import assess


@pytest.mark.parametrize(
    ("voters", "healthy", "joining", "wanted", "failures", "pending", "warning"),
    [
        ("abc", "abc", "d", 3, 1, False, None),
        ("abcde", "abcde", "", 5, 2, False, None),
        ("abcde", "abcd", "", 5, 1, False, None),
        ("abcd", "abc", "", 3, 0, False, "another failure: 3 of 4 voters are healthy (down or behind: d)"),
        ("abc", "ab", "d", 3, 0, False, "another failure: 2 of 3 voters are healthy (down or behind: c)"),
        ("abc", "ab", "c", 3, 0, True, "another failure: 2 of 3 voters are healthy (down or behind: c)"),
        ("a", "a", "bc", 3, 0, True, "a failure yet: only a votes; more voters are being added"),
        ("ab", "ab", "c", 3, 0, True, "a failure yet: only a, b vote; more voters are being added"),
        ("a", "a", "b", 3, 0, False, "a failure: only a votes, and fault tolerance needs three nodes that can vote"),
        ("a", "a", "bc", 1, 0, False, "a failure: only a votes, because cluster.voter_target is 1"),
    ],
)
def test_assessment(
    voters: str, healthy: str, joining: str, wanted: int, failures: int, pending: bool, warning: str | None
) -> None:
    found = assess(voters=set(voters), healthy=set(healthy), joining=set(joining), wanted=wanted)
    warning = warning and f"the cluster cannot survive {warning}"
    assert found == {"failures": failures, "pending": pending, "warning": warning}
