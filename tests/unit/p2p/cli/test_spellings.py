"""``p2pctl --help`` lists few commands, and each function has one spelling."""

from __future__ import annotations

import inspect
import re
from typing import Any

import pytest

from coordination.migrations.command_names import IN_WRITTEN_FILES
from p2p.cli.app import COMMANDS, app
from p2p.cli.client import CliClient
from p2p.cli.lazy import built
from tests.support.cli import DONE, USAGE
from tests.support.inside import p2pctl
from tests.support.nodes import ROOT


def test_help_fits_a_screen() -> None:
    said = p2pctl("--help").out
    assert 15 <= len(re.findall(r"^  [a-z-]+  ", said, re.MULTILINE)) <= 20
    assert len(said.splitlines()) <= 40


def test_short_help_leaves_the_other_options_to_help_all() -> None:
    short, whole = p2pctl("submit", "--help").out, p2pctl("submit", "--help-all").out
    assert len(re.findall(r"^  -", short, re.MULTILINE)) <= 20
    assert short.count("\n  p2pctl submit ") == 2 and "--help-all" in short
    assert "--fence" in whole and "--fence" not in short


@pytest.mark.system
def test_help_all_lists_every_command() -> None:
    said = p2pctl("--help-all").out
    for words in ("fleet up", "cluster users add", *(place.spelling(name) for name, place in COMMANDS.items())):
        assert f"  {words}" in said


@pytest.mark.system
@pytest.mark.parametrize("name", sorted(IN_WRITTEN_FILES))
def test_command_in_a_stored_wrapper_or_ssh_configuration_runs_without_its_noun(name: str) -> None:
    top = built(app)
    bare, listed = top.get_command(None, name), top.get_command(None, COMMANDS[name].under).get_command(None, name)
    assert inspect.unwrap(bare.callback) is inspect.unwrap(listed.callback)


@pytest.mark.system
@pytest.mark.parametrize(
    ("line", "path", "body"),
    [
        ("retry --failed", "retry_failed", {}),
        (
            "retry --failed --kind k --group g --user ann --max-age 2 --limit 0",
            "retry_failed",
            {"kind": "k", "group": "g", "user": "ann", "max_age_hours": 2, "limit": 0},
        ),
        ("jobs release --stuck", "release_stuck", {"threshold_seconds": 3_600}),
        ("jobs release --stuck --threshold 0", "release_stuck", {"threshold_seconds": 0}),
        ("cancel --queued -y", "clear", {"include_running": False}),
        ("cancel --queued --yes --user ann --include-running", "clear", {"include_running": True, "user": "ann"}),
    ],
)
def test_bulk_flag_sends_its_request(monkeypatch: pytest.MonkeyPatch, line: str, path: str, body: Any) -> None:
    sent = []
    response = {"retried": 1, "released": 1, "cleared": 1, "ids": ["a"]}
    monkeypatch.setattr(CliClient, "post", lambda _, *request: sent.append(request) or response)
    assert (p2pctl(*line.split()).code, sent) == (DONE, [(f"/work_queue/{path}", body)])


@pytest.mark.system
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("cancel", "ID… is missing"),
        ("cancel 12 --queued", "--queued: cannot be combined with ids"),
        ("cancel 12 --mine", "--mine: requires --queued"),
        ("retry --limit 0", "--limit: requires --failed"),
        ("jobs release --stuck --reason x", "--reason: cannot be combined with --stuck"),
        ("jobs --mine rm 12", "--mine: cannot come before rm"),
        ("drian", "did you mean 'nodes drain'?"),
        ("drain n1", "there is no command 'drain'; did you mean 'nodes drain'?"),
        ("cluster status", "there is no command 'cluster status'; did you mean 'status'?"),
        ("stauts", "did you mean 'status'?"),
        ("nodes readmt", "did you mean 'nodes readmit'?"),
        ("cluster", "missing command"),
    ],
)
def test_wrong_command_line_is_explained(line: str, message: str) -> None:
    p2pctl(*line.split()).refused(USAGE, message)


@pytest.mark.parametrize(("word", "deleting"), [("retry-failed", "purge-failed"), ("clear", "clean")])
def test_similar_command_is_not_suggested_if_it_deletes(word: str, deleting: str) -> None:
    assert deleting not in p2pctl(word).err
    assert f"{deleting}'?" in p2pctl(deleting).err


def test_messages_and_docs_name_each_command_with_its_noun() -> None:
    names = "|".join(name for name, place in COMMANDS.items() if place.under)
    bare = re.compile(rf"p2pctl(?: --json| --(?:url|context|timeout|token-file)[ =][^\s`]+)* (?:{names})(?![\w-])")
    patterns = ("README.md", "docs/**/*.md", "p2p/**/*.py", "p2p/**/*.js", "coordination/**/*.py", "config/*.*")
    found = [
        f"{path.relative_to(ROOT)}: {said}"
        for pattern in (*patterns, "examples/**/*.md", "examples/**/*.py", "tests/lab/**/*.py", "bench/**/*.py")
        for path in ROOT.glob(pattern)
        for said in bare.findall(path.read_text(encoding="utf-8"))
    ]
    assert not found, "p2pctl --help-all lists the commands"
