"""Named contexts in the user's configuration folder."""

from __future__ import annotations

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from config import contexts
from config.access import SettingsError
from config.contexts import ClusterContext

URLS = ("https://a:8770", "https://b:8770")


def test_saved_context_is_current_and_private():
    contexts.save("lab", URLS, "secret", "PEM")
    assert contexts.current_name() == "lab"
    assert contexts.load("lab") == ClusterContext("lab", URLS, "secret", "PEM")
    assert "secret" not in repr(contexts.load("lab"))
    assert {path.stat().st_mode & 0o777 for path in contexts.folder().iterdir()} == {0o600}
    assert contexts.folder().stat().st_mode & 0o777 == 0o700


def test_each_test_and_its_subprocesses_start_without_contexts_outside_the_real_home():
    assert (contexts.names(), contexts.current_name()) == ([], None)
    code = "from config import contexts; print(contexts.folder())"
    folder = Path(subprocess.check_output([sys.executable, "-c", code], text=True).strip())
    assert folder == contexts.folder() != Path.home() / ".config/p2p"


def test_removing_the_current_context_leaves_none_current():
    contexts.save("one", URLS, None, None)
    contexts.save("two", URLS, None, None, make_current=False)
    assert (contexts.names(), contexts.current_name()) == (["one", "two"], "one")
    contexts.use("two")
    contexts.remove("two")
    assert (contexts.names(), contexts.current_name()) == (["one"], None)
    for action in (contexts.load, contexts.use, contexts.remove):
        with pytest.raises(SettingsError, match="no context 'two'; the contexts are: one"):
            action("two")


def test_concurrent_writers_lose_no_context_and_readers_see_whole_files():
    def write(n):
        contexts.save(f"own{n}", URLS, None, None)
        contexts.save("shared", URLS, str(n), str(n) * 5000)
        seen = contexts.load("shared")
        return seen.ca == seen.token * 5000

    with ThreadPoolExecutor(8) as pool:
        assert all(pool.map(write, range(16)))
    assert len(contexts.names()) == 17
    assert len(list(contexts.folder().iterdir())) == 18


@pytest.mark.parametrize("name", ["", "../x", "a/b", ".hidden", "a b", "x" * 65, "a\n"])
def test_invalid_name_is_rejected_and_can_be_made_valid(name):
    with pytest.raises(SettingsError, match="not a context name"):
        contexts.save(name, URLS, None, None)
    contexts.save(contexts.name_from(name), URLS, None, None)


@pytest.mark.parametrize("text", ["", "[]", '{"urls": []}', '{"urls": "a"}', '{"urls": ["a"], "token": 1}'])
def test_corrupt_file_is_reported_and_can_be_removed(text):
    contexts.save("lab", URLS, None, None)
    contexts.path_of("lab").write_text(text)
    with pytest.raises(SettingsError, match="corrupt"):
        contexts.load("lab")
    contexts.remove("lab")


def test_file_that_others_can_read_is_rejected():
    contexts.save("lab", URLS, "secret", None)
    contexts.path_of("lab").chmod(0o644)
    with pytest.raises(SettingsError, match="chmod 600"):
        contexts.load("lab")
