"""A direct command gets the same values as from typer, or its command line is left to typer."""

import inspect
from functools import wraps

import pytest

from p2p.cli import direct, main
from p2p.cli.call import Invocation, parameters_of

ARGUMENTS = {"why": ["7"], "logs": ["7"], "wait": ["7", "last"]}
SIMPLE = [
    "--url a:1,b:2 --json status --since=7d --all",
    "--context c --token-file t jobs -q --mine --limit -3 -u jobs",
    "logs --tail 5 7 -f --grep=a=b --stream stderr",
    "logs -g -- 7",
    "wait 1 --within 5m 2",
]
FOR_TYPER = [
    *("", "--json", "--version", "--help status", "nodes", "statsu", "--all status", "status -h", "status extra"),
    *("jobs rm 7", "jobs --mine rm 7", "jobs --limit", "jobs --limit x", "jobs --mine=1", "jobs -qx", "jobs -q=x"),
    *("why", "why 7 8", "why -", "why -- 7", "wait", "logs 7 -fg x", "logs 7 --tai 5", "logs 7 --tail 1 --tail 2"),
    *("--url a status --url b", "status --timeout 0", "status --token x", "--context= status"),
]


@pytest.fixture
def calls(monkeypatch):
    """Replaces each command with one that records what it gets."""
    found, real = [], direct.function_of

    def function_of(name):
        @wraps(real(name))
        def record(*args, **values):
            bound = inspect.signature(real(name)).bind(*args, **values)
            bound.apply_defaults()
            found.append((name, bound.arguments))

        return record

    monkeypatch.setattr(direct, "function_of", function_of)
    return found


def lines_with_each_option():
    for name in direct.COMMANDS:
        yield [name, *ARGUMENTS.get(name, ())]
        for parameter in parameters_of(direct.function_of(name)):
            for flag in parameter.annotation.__metadata__[0].names if parameter.name != "timeout" else ():
                yield [name, flag, *["3"] * (parameter.default is not False), *ARGUMENTS.get(name, ())]


@pytest.mark.parametrize("words", [*lines_with_each_option(), *map(str.split, SIMPLE)], ids=" ".join)
def test_command_gets_the_same_values_as_from_typer(calls, words):
    assert direct.run(words, Invocation()) == main._run_with_typer(words, Invocation()) == 0
    ours, typers = calls
    assert repr(ours) == repr(typers)


@pytest.mark.parametrize("line", FOR_TYPER)
def test_other_command_lines_are_left_to_typer_untouched(calls, line):
    assert direct.run(line.split(), call := Invocation()) is None
    assert (calls, call) == ([], Invocation())
