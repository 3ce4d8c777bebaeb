"""``p2pctl --help`` lists few commands, each function has one listed spelling, and released names keep working."""

from __future__ import annotations

import inspect
import re
from typing import Any

import pytest

from p2p.cli.app import COMMANDS, app
from p2p.cli.client import CliClient
from p2p.cli.lazy import built, older_spellings
from tests.support.cli import DONE, USAGE
from tests.support.inside import p2pctl
from tests.support.nodes import ROOT

RELEASED = """
    submit jobs job logs wait fetch files secrets rm exec shell notebook port-forward ssh-config ssh-proxy results plot
    why stack cancel keep retry rerun diff notify release sbatch srun squeue scancel sinfo sacct scontrol sacctmgr
    sshare slurm stats events alerts failures stuck schedules quota populate populator retry-failed release-stuck
    purge-failed clear node pools top dashboard status nodes gpus workers drain undrain clean cordon uncordon daemons
    clear-inactive-workers users token audit whoami leader transfer voters doctor fleet recover backup restore login
    logout context completion
"""
OLDER = older_spellings(COMMANDS)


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
    for words in ("fleet up", "cluster users add", *(place.spelling(name) for name, place in COMMANDS.items()), *OLDER):
        assert f"  {words}" in said


@pytest.mark.system
def test_released_name_and_listed_spelling_are_the_same_command() -> None:
    def found(words: str) -> Any:
        command = built(app)
        for word in words.split():
            command = command.get_command(None, word)
        function = command.callback and inspect.unwrap(command.callback)
        return (
            function,
            command.help,
            [parameter.opts for parameter in command.params],
            list(getattr(command, "commands", ())),
        )

    assert set(RELEASED.split()) <= COMMANDS.keys()
    for old, new in OLDER.items():
        assert COMMANDS[old].now or found(old) == found(new), old


@pytest.mark.system
@pytest.mark.parametrize(
    ("old", "options"),
    [
        ("retry-failed", ""),
        ("retry-failed", "--kind k --group g --user ann --max-age 2 --limit 0"),
        ("release-stuck", ""),
        ("release-stuck", "--threshold 0"),
        ("clear", "-y"),
        ("clear", "--yes --mine --include-running"),
    ],
)
def test_bulk_flag_does_what_its_released_command_does(monkeypatch: pytest.MonkeyPatch, old: str, options: str) -> None:
    sent = []
    response = {"retried": 1, "released": 1, "cleared": 1, "ids": ["a"]}
    monkeypatch.setattr(CliClient, "post", lambda _, *request: sent.append(request) or response)
    before, now = (p2pctl(*words.split(), *options.split()) for words in (old, OLDER[old]))
    assert (now.code, now.out) == (DONE, before.out) and sent[0] == sent[1]
    offered = p2pctl(*OLDER[old].split(), "--help").out
    assert set(re.findall(r"--[a-z-]+", p2pctl(old, "--help").out)) <= set(re.findall(r"--[a-z-]+", offered))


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
        ("retry-faild", "did you mean 'retry --failed'?"),
        ("cluster status", "there is no command 'cluster status'; did you mean 'status'?"),
        ("nodes readmt", "did you mean 'nodes readmit'?"),
        ("cluster", "missing command"),
    ],
)
def test_wrong_command_line_is_explained(line: str, message: str) -> None:
    p2pctl(*line.split()).refused(USAGE, message)


def test_completion_offers_an_unlisted_name_only_if_no_listed_one_matches() -> None:
    top = built(app)
    for typed, offered in (("ret", ["retry"]), ("uncor", ["uncordon"]), ("cl", ["cluster"])):
        assert [completion.value for completion in top.shell_complete(top.context_class(top), typed)] == offered


def test_messages_and_docs_use_only_listed_spellings() -> None:
    """``ssh-proxy`` is exempt, because users have it in their ssh configuration."""
    names = "|".join(OLDER.keys() - {"ssh-proxy"})
    older = re.compile(rf"p2pctl(?: --json| --(?:url|context|timeout|token-file)[ =][^\s`]+)* (?:{names})(?![\w-])")
    patterns = ("README.md", "docs/**/*.md", "p2p/**/*.py", "p2p/**/*.js", "coordination/**/*.py", "config/*.*")
    found = [
        f"{path.relative_to(ROOT)}: {said}"
        for pattern in (*patterns, "examples/**/*.md", "examples/**/*.py")
        for path in ROOT.glob(pattern)
        for said in older.findall(path.read_text(encoding="utf-8").partition("\n## Older spellings\n")[0])
    ]
    assert not found, "p2pctl --help-all has the listed spellings"
