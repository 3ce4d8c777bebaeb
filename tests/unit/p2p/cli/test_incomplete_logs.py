"""What `p2pctl logs`, a followed submission and `Client.logs` report about a log that lacks a part."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from urllib.parse import parse_qsl, urlsplit

import pytest

from p2p import Client
from p2p.cli.client import CliClient
from p2p.cli.jobs.logs import show_to_the_end
from tests.support.inside import p2pctl
from tests.support.servers.scripted_node import Request, reply, scripted
from tests.unit.p2p.cli.test_redirected_output import COPY, Query, log

JOB = "1mas20mzvzwg3hnt3bxa5"


def capped(query: Query) -> bytes:
    return log(query, b"first\nlast\n", start=6)


def copied(query: Query) -> bytes:
    return log(query, b"last\n", headers=COPY)


@contextmanager
def node_with(stdout: Callable[[Query], bytes]) -> Iterator[str]:
    def respond(request: Request) -> bytes:
        query = dict(parse_qsl(urlsplit(request.path).query))
        if "stream" not in query:
            return reply(id=JOB, number=7, state="completed", attempt=1, started_at=1, finished_at=2)
        query = {"offset": "0", "attempt": "1", **query}
        return stdout(query) if query["stream"] == "stdout" else log(query, b"")

    with scripted(respond) as node:
        yield node.url


@pytest.mark.parametrize(
    ("stdout", "options", "missing"),
    [
        (capped, "", "6 bytes of stdout"),
        (capped, "--follow", "6 bytes of stdout"),
        (capped, "--attempt 1 --grep last", "6 bytes of stdout"),
        (capped, "--stream stdout --offset 2", "4 bytes of stdout"),
        (capped, "--stream stdout --offset 6", ""),
        (capped, "--tail 1", ""),
        (capped, "--tail 1 --follow", ""),
        (copied, "", "the end of stdout"),
        (copied, "--attempt 1", ""),
    ],
)
def test_logs_prints_what_is_left_and_fails_if_more_was_asked_for(stdout, options: str, missing: str) -> None:
    with node_with(stdout) as url:
        said = p2pctl("--url", url, "logs", JOB, *options.split())
    assert (said.code, said.out, missing in said.err) == (int(bool(missing)), "last\n", True)


def test_following_a_log_that_is_gone_fails() -> None:
    with node_with(lambda query: reply(404, detail="it is no longer kept")) as url:
        assert p2pctl("--url", url, "logs", "--follow", JOB).code == 1


def test_followed_submission_fails_if_its_redirected_output_is_incomplete(capfd: pytest.CaptureFixture[str]) -> None:
    with node_with(capped) as url:
        assert show_to_the_end(CliClient([url]), JOB).code == 1
    assert capfd.readouterr().out == "last\n"


def test_client_warns_of_a_missing_beginning() -> None:
    with node_with(capped) as url, pytest.warns(UserWarning, match="the first 6 bytes"):
        assert list(Client(url).logs(JOB)) == ["last\n"]
