"""The header that carries the name of a job's submitter."""

from __future__ import annotations

import pytest

from config.submitter import HEADER, header_of, name_in


@pytest.mark.parametrize("name", ["zoë", "Renée Müller", "李雷", "DOMAIN\\user", "100%", "a@b.example"])
def test_name_round_trips_through_the_header(name: str) -> None:
    header = header_of({"P2P_USER": name})[HEADER]
    assert header.isascii()
    assert " " not in header
    assert name_in(header) == name


def test_name_cannot_inject_headers_or_control_characters() -> None:
    header = header_of({"P2P_USER": "eve\r\nX-P2P-Hops: 9\x1b[31m"})[HEADER]
    assert not set(header) & set("\r\n\x1b")
    name = name_in(header)
    assert name is not None
    assert name.isprintable()


@pytest.mark.parametrize("header", [None, "", " ", "%20"])
def test_blank_header_gives_none(header: str | None) -> None:
    assert name_in(header) is None


@pytest.mark.parametrize("header", ["%ff%fe", "\udcff", "a%0Ab", "%", "x" * 9_999])
def test_malformed_name_is_sanitized(header: str) -> None:
    name = name_in(header)
    assert name
    assert len(name) <= 100
    assert name.isprintable()


def test_default_is_the_login_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LOGNAME", "anna")
    assert header_of({}) == {HEADER: "anna"}
