"""The table behind ``p2pctl --help`` matches the commands, and starting a command imports little."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from p2p.cli.app import COMMANDS, app
from p2p.cli.call import SHARED
from p2p.cli.lazy import built, walk
from tests.support.nodes import ROOT
from tests.support.patience import HUNG

HEAVY = ("pydantic", "aiohttp", "apsw", "yaml", "asyncssh", "asyncio", "rich", "config.settings", "coordination.queue")

TOP: Any = built(app)
ALL = {context.command_path: command for command, context in walk(TOP, TOP.context_class(TOP, info_name="p2pctl"))}


def test_command_table_matches_the_commands() -> None:
    for name, place in COMMANDS.items():
        assert ALL[f"p2pctl {place.spelling(name)}"].name == name


@pytest.mark.parametrize("path", ALL)
def test_every_help_is_a_full_sentence(path: str) -> None:
    command = ALL[path]
    first = (command.help or "").partition("\n\n")[0]
    assert first[:1].isupper() and first.rstrip()[-1:] in ".:", (path, first)
    for param in command.params:
        text = getattr(param, "help", None) or ""
        assert text.endswith("."), (path, param.name)
        assert "[" not in text, (path, param.name, "rich would take it for markup")
    assert "[" not in (command.help or ""), (path, "rich would take it for markup")


@pytest.mark.parametrize("path", [path for path in ALL if path.split()[1] != "fleet"])
def test_every_command_takes_the_shared_flags(path: str) -> None:
    names = {param.name for param in ALL[path].params}
    assert "as_json" in names or hasattr(ALL[path], "list_commands")
    local = {"recover", "restore", "completion", "node", "logout", "context", "install"}
    if local.isdisjoint(path.split()) and not hasattr(ALL[path], "list_commands"):
        assert set(SHARED) <= names


@pytest.fixture
def refusing_url() -> Iterator[str]:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{unused.getsockname()[1]}"


STARTED = (
    ["--help"],
    ["status"],
    ["jobs"],
    ["job", "x"],
    ["logs", "x"],
    ["submit", "--", "x"],
    ["run", "--attach", "7"],
)


def test_commands_start_without_heavy_imports(refusing_url: str) -> None:
    """No node is listening, so each command has done its imports up to the first request."""
    code = f"""
import sys
from p2p.cli.main import main
for words in {STARTED!r}:
    try:
        main(["--url", {refusing_url!r}, *words])
    except SystemExit:
        pass
    assert not (found := [name for name in {HEAVY!r} if name in sys.modules]), (words, found)
"""
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, timeout=HUNG)
    assert done.returncode == 0, done.stderr


def test_direct_commands_import_neither_typer_nor_the_transfer_of_files(refusing_url: str) -> None:
    code = f"""
import sys
from p2p.cli.main import main
for words in (["status"], ["jobs", "--mine"], ["why", "7"], ["logs", "7", "--tail", "5"]):
    assert main(["--url", {refusing_url!r}, *words]) == 3
    assert not (found := {{"typer", "p2p.transfer.tree", "config.credentials"}} & set(sys.modules)), (words, found)
"""
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, timeout=HUNG)
    assert done.returncode == 0, done.stderr
