"""Inputs from cloud storage on a node without credentials, with the real drivers against mocks of the services."""

from __future__ import annotations

import json
import subprocess

import pytest

from p2p.filestore.remote_fetch import ANSWER, CONTENT, ORDER
from tests.support.patience import HUNG
from tests.support.platforms.libraries import python_with
from tests.support.repository import ROOT
from tests.support.servers.bucket_mock import WRONG_CREDENTIALS, bucket_service

pytestmark = pytest.mark.campaign("libraries")

# The hook stops a later driver that ignores the mock's variables, before it contacts another host.
PROGRAM = """
import os, sys

def stay_on_loopback(event, arguments):
    host = {"socket.getaddrinfo": lambda: arguments[0], "socket.connect": lambda: arguments[1][0]}.get(event)
    if host and host() != "127.0.0.1":
        print("the driver tried to reach", host(), file=sys.stderr, flush=True)
        os._exit(1)

sys.addaudithook(stay_on_loopback)
from p2p.filestore.remote_fetch import main
main()
"""
SCHEMES = ["s3", "gs", "az"]


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    return python_with(tmp_path_factory.mktemp("drivers") / "environment", "s3fs", "gcsfs", "adlfs")


@pytest.fixture
def fetch(python, tmp_path):
    def fetch(url, mark="", **more):
        (tmp_path / ORDER).write_text(json.dumps([url, mark, False]))
        with bucket_service(url.partition("://")[0].rpartition(":")[2], tmp_path) as variables:
            subprocess.run([python, "-c", PROGRAM, tmp_path], env=variables | more, cwd=ROOT, check=True, timeout=HUNG)
        return json.loads((tmp_path / ANSWER).read_text())

    return fetch


@pytest.mark.parametrize("scheme", [*SCHEMES, "simplecache::s3"])
def test_public_folder_needs_no_credentials(fetch, tmp_path, scheme):
    answer = fetch(f"{scheme}://public/data")
    assert "problem" not in answer, answer
    assert (tmp_path / CONTENT / "two").read_bytes() == b"other"


@pytest.mark.parametrize("scheme", SCHEMES)
def test_public_file_is_read_from_a_bucket_that_may_not_be_listed(fetch, tmp_path, scheme):
    answer = fetch(f"{scheme}://unlisted/data/one")
    assert "problem" not in answer, answer
    assert (tmp_path / CONTENT).read_bytes() == b"first"
    assert not fetch(f"{scheme}://unlisted/data/one", answer["mark"])["changed"]


@pytest.mark.parametrize(
    ("scheme", "missing"), [("s3", "Unable to locate credentials"), ("gs", ""), ("az", "failed to retrieve a token")]
)
def test_error_for_a_private_bucket_has_the_response_and_the_missing_credentials(fetch, scheme, missing):
    problem = fetch(f"{scheme}://private/data")["problem"]
    assert "Anonymous callers have no access" in problem and missing in problem
    assert problem.count("://private/data") == 1


@pytest.mark.parametrize("scheme", WRONG_CREDENTIALS)
def test_rejected_credentials_are_reported_even_for_a_public_bucket(fetch, scheme):
    assert "The credentials are wrong" in fetch(f"{scheme}://public/data", **WRONG_CREDENTIALS[scheme])["problem"]


def test_missing_profile_is_reported_even_for_a_public_bucket(fetch):
    assert "(lab) could not be found" in fetch("s3://public/data", AWS_PROFILE="lab")["problem"]


def test_incomplete_azure_identity_is_reported_even_for_a_public_bucket(fetch):
    assert "not fully configured" in fetch("az://public/data", AZURE_CLIENT_ID="lab")["problem"]
