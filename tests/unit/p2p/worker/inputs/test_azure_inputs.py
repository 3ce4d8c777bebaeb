"""``az://`` inputs, with the real adlfs against a mock of the service."""

from __future__ import annotations

import json
import subprocess

import pytest

from p2p.filestore.remote_fetch import ANSWER, CONTENT, ORDER
from tests.support.patience import HUNG
from tests.support.platforms.libraries import python_with
from tests.support.repository import ROOT
from tests.support.servers.blob_mock import blob_service

pytestmark = pytest.mark.campaign("libraries")


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    return python_with(tmp_path_factory.mktemp("adlfs") / "environment", "adlfs")


@pytest.mark.parametrize(
    ("url", "file"), [("az://box/data/one", ""), ("abfs://box/data", "one")], ids=["file", "folder"]
)
def test_input_is_fetched_again_only_if_it_has_changed(python, tmp_path, url, file):
    blobs = {"data/one": b"first", "data/two": b"other"}

    def fetch(mark):
        (tmp_path / ORDER).write_text(json.dumps([url, mark, False]))
        program = [python, "-c", "from p2p.filestore.remote_fetch import main; main()", tmp_path]
        subprocess.run(program, env=variables, cwd=ROOT, check=True, timeout=HUNG)
        answer = json.loads((tmp_path / ANSWER).read_text())
        assert "problem" not in answer, answer
        return answer

    with blob_service(blobs) as variables:
        mark = fetch("")["mark"]
        assert (tmp_path / CONTENT / file).read_bytes() == b"first"
        assert not fetch(mark)["changed"]
        blobs["data/one"] = b"later"
        assert fetch(mark)["changed"] and (tmp_path / CONTENT / file).read_bytes() == b"later"
