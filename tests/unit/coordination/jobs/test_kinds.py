"""Job kinds: templates, defaults, errors in jobs.yaml, and the bundled kinds."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from config.settings import ROOT
from coordination.errors import InvalidInput
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kind, Kinds
from coordination.leader.submitting.submission import Submission

PLAY = Kind.model_validate(
    {
        "aliases": ["games"], "command": ["play", "--game", "{game}", "--n={n}", "{{x}}"],
        "params": {"n": 10, "unused": 1}, "timeout_seconds": 60.0,
    }
)  # fmt: skip


def kinds(environment: dict[str, str] | None = None) -> Kinds:
    return Kinds({"play": PLAY, "bare": Kind()}, environment or {})


def filled(**spec: Any) -> list[str]:
    job = JobSpec.model_validate(spec)
    return kinds().command(job, kinds().canonical(job.kind))


def test_template_is_filled_from_the_job_then_from_the_kind() -> None:
    assert filled(kind="play", params={"game": "hex", "n": 3, "x": True}) == [
        "play",
        "--game",
        "hex",
        "--n=3",
        "{true}",
    ]
    assert filled(kind="play", params={"game": "hex", "x": 1.5})[3] == "--n=10"


def test_value_is_not_filled_again() -> None:
    assert filled(kind="play", params={"game": "{n}", "x": 1})[2] == "{n}"


@pytest.mark.parametrize(
    ("script", "job", "expected", "warned"),
    [
        ("${HOME} ${A:-x} ${#A} ${n%.*} $n ${A:-{n}}", {}, "${HOME} ${A:-x} ${#A} ${n%.*} $n ${A:-5}", []),
        ("{n} ${n}", {}, "5 $5", ["${n}"]),
        ("${cost}", {"params": {"cost": 3}}, "$3", ["${cost}"]),
        ("${HOME}", {"params": {"HOME": "{HOME}"}}, "${HOME}", []),
        ("${lr} ${HOME}", {"grid": {"lr": [1, 2]}}, "${lr} ${HOME}", ["${lr}"]),
        ("${array_index}", {"array": "1-2"}, "${array_index}", ["${array_index}"]),
        ("", {"command": ["sh", "${n} ${m}"], "params": {"m": 1}}, "${n} $1", ["${m}"]),
    ],
)
def test_shell_variable_passes_through_unless_it_is_a_param(script, job, expected, warned) -> None:
    submission = Submission(Kinds({"shell": Kind(command=["sh", script], params={"n": 5})}, {}), 0, batch=False)
    submission.add({"kind": "shell", **job})
    (new,), _ = submission.finish()
    assert json.loads(new.spec)["command"] == ["sh", expected]
    assert [warning.split()[1] for warning in submission.warnings] == warned


def test_own_command_keeps_braces_it_gives_no_param_for() -> None:
    assert filled(command=["echo", '{"a": {b}}', "{c}"], params={"c": 1}) == ["echo", '{"a": {b}}', "1"]


@pytest.mark.parametrize(
    ("spec", "field", "words"),
    [
        ({"kind": "play", "params": {"x": 1}}, "params.game", "needs it"),
        ({"kind": "play", "params": {"gmae": "hex"}}, "params.gmae", "did you mean 'game'"),
        ({"kind": "play", "params": {"zzz": 1}}, "params.zzz", "it takes game, n, unused, x"),
        ({"kind": "plya", "command": ["a"]}, "kind", "did you mean 'play'"),
        ({"kind": "qqq", "command": ["a"]}, "kind", "known kinds: bare, command, play"),
        ({"kind": "bare"}, "command", "'bare' has no command of its own"),
    ],
)
def test_error_names_the_field_and_suggests_the_closest_name(spec: dict[str, Any], field: str, words: str) -> None:
    with pytest.raises(InvalidInput) as refused:
        filled(**spec)
    assert refused.value.field == field
    assert words in refused.value.detail


def test_alias_resolves_to_its_kind() -> None:
    assert kinds().canonical("games") == "play"


def test_command_is_always_a_kind() -> None:
    assert Kinds({}, {}).canonical("command") == "command"
    assert Kinds.load(None, {}).canonical("command") == "command"


@pytest.mark.parametrize("alias", ["bare", "command"])
def test_alias_that_is_another_kinds_name_is_rejected(alias: str) -> None:
    clash = PLAY.model_copy(update={"aliases": [alias]})
    with pytest.raises(InvalidInput, match="already the name of a kind") as refused:
        Kinds({"play": clash, "bare": Kind()}, {})
    assert refused.value.field == "kinds.play.aliases"


def test_alias_clash_in_a_file_has_its_location_as_the_field(tmp_path: Path) -> None:
    path = tmp_path / "jobs.yaml"
    path.write_text("kinds:\n  a: {}\n  b:\n    aliases: [a]")
    with pytest.raises(InvalidInput) as refused:
        Kinds.load(path, {})
    assert refused.value.field == f"{path}:4: kinds.b.aliases"
    assert str(refused.value) == f"{path}:4: kinds.b.aliases: 'a' is already the name of a kind"


# -- RINGRIFT_<KIND>_TIMEOUT -----------------------------------------------------------------------------------------


def test_environment_overrides_a_kinds_timeout() -> None:
    assert kinds().timeout_seconds("play") == 60
    assert kinds({"RINGRIFT_PLAY_TIMEOUT": "7.5"}).timeout_seconds("play") == 7.5
    assert kinds({"RINGRIFT_BARE_TIMEOUT": "5"}).timeout_seconds("bare") == 5
    dashed = Kinds({"self-play": Kind()}, {"RINGRIFT_SELF_PLAY_TIMEOUT": "9"})
    assert dashed.timeout_seconds("self-play") == 9
    assert kinds({"RINGRIFT_PLAY_TIMEOUT": "1h30m"}).timeout_seconds("play") == 5400


@pytest.mark.parametrize(
    ("kind", "variable", "default"),
    [
        ("selfplay", "RINGRIFT_SELFPLAY_TIMEOUT", 7_200),
        ("training", "RINGRIFT_TRAINING_TIMEOUT", 86_400),
        ("evaluation", "RINGRIFT_EVALUATION_TIMEOUT", 3_600),
        ("gauntlet", "RINGRIFT_EVALUATION_TIMEOUT", 3_600),
        ("tournament", "RINGRIFT_TOURNAMENT_TIMEOUT", 3_600),
    ],
)
def test_timeouts_of_bundled_kinds_can_be_overridden(kind: str, variable: str, default: int) -> None:
    def timeout_ms(environment: dict[str, str], **job: Any) -> int:
        submission = Submission(Kinds.load(ROOT / "config/jobs.yaml", environment), 0, batch=False)
        submission.add({"kind": kind, "command": ["true"], **job})
        return submission.finish()[0][0].timeout_ms

    assert timeout_ms({}) == default * 1_000
    assert timeout_ms({variable: "77"}) == 77_000
    assert timeout_ms({variable: "77"}, timeout_seconds=5) == 5_000, "the job's own timeout takes precedence"


@pytest.mark.parametrize("text", ["", "soon", "0", "-1", "inf", "nan", "1e16"])
def test_invalid_timeout_override_is_rejected_at_startup(text: str) -> None:
    """1e16 s overflows a database integer in milliseconds, which would stop every voter that applied it."""
    with pytest.raises(InvalidInput, match="positive number of seconds") as refused:
        kinds({"RINGRIFT_PLAY_TIMEOUT": text})
    assert refused.value.field == "RINGRIFT_PLAY_TIMEOUT"


# -- jobs.yaml -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "line", "words"),
    [
        ("kinds:\n  a: {comand: [x]}", 2, "kinds.a: unknown key `comand`; did you mean `command`?"),
        ("kinds: {a: {priority: 500}}", 1, "kinds.a.priority: must be less than or equal to 100"),
        ("kinds:\n  a:\n    requires: {gpu: 1}", 3, "kinds.a.requires: unknown key `gpu`; did you mean `gpus`?"),
        ("kinds: {a: {timeout_seconds: 0}}", 1, "kinds.a.timeout_seconds: must be greater than 0"),
        ("kinds: {a: {timeout_seconds: 1.0e+16}}", 1, "kinds.a.timeout_seconds: must be less than or equal"),
        ("kinds: {a: {timeout_seconds: 2 fortnights}}", 1, "kinds.a.timeout_seconds: must be a time such as 90, 5m"),
        ("kinds: {a: {command: play}}", 1, "kinds.a.command: must be a list, such as [a, b], not text"),
        ("kinds: {a: {command: [play, {n}]}}", 1, "kinds.a.command[1]: must be text, not a mapping; text with braces"),
        ("kinds: {a: {params: {n: }}}", 1, "kinds.a.params.n: has no value"),
        ("kinds: {a: {populate: {}}}", 1, "kinds.a.populate.pending: is missing"),
        ("kinds: {a: {populate: {pending: 1, vary: {game: []}}}}", 1, "kinds.a.populate.vary.game: "),
        ("kinds:\n  a: {}\n  b:\n    aliases: [a]", 4, "kinds.b.aliases: 'a' is already the name of a kind"),
        ("kind: {}", 1, "unknown key `kind`; did you mean `kinds`?"),
        ("{}", 1, "kinds: is missing"),
        ("[]", 1, "must be a mapping"),
        ("", 1, "kinds: is missing"),
        ("kinds:\n  a: {}\n  a: {}", 3, "a is there twice, first in line 2"),
    ],
)
def test_catalogue_error_names_the_file_line_and_field(tmp_path: Path, text: str, line: int, words: str) -> None:
    path = tmp_path / "jobs.yaml"
    path.write_text(text)
    with pytest.raises(InvalidInput) as refused:
        Kinds.load(path, {})
    assert str(refused.value).startswith(f"{path}:{line}: {words}")


def test_catalogue_scalars_keep_their_written_form_and_accept_units(tmp_path: Path) -> None:
    path = tmp_path / "jobs.yaml"
    path.write_text("""
x-box: &box {cpus: 2, memory_mb: 16G, labels: {rack: 07, country: NO}}
kinds:
  a:
    command: [echo, 5, NO, 1.10, "{at}"]
    params: {at: 12:30, zip: 01234}
    env: {SEED: 1, DEBUG: true}
    timeout_seconds: 2h
    retry_backoff_seconds: 1_0
    preemptible: no
    requires: *box
  b:
#   description: nothing yet
""")
    kinds = Kinds.load(path, {})
    a = kinds.by_name["a"]
    assert kinds.command(JobSpec(kind="a"), "a") == ["echo", "5", "NO", "1.10", "12:30"]
    assert (a.params, a.env) == ({"at": "12:30", "zip": "01234"}, {"SEED": "1", "DEBUG": "true"})
    assert (a.timeout_seconds, a.retry_backoff_seconds, a.preemptible) == (7200, 10, False)
    assert (a.requires.memory_mb, a.requires.labels) == (16_384, {"rack": "07", "country": "NO"})
    assert kinds.by_name["b"] == Kind()


def test_catalogue_accepts_unicode_encodings_and_reports_others_by_line(tmp_path: Path) -> None:
    path, text = tmp_path / "jobs.yaml", "kinds:\n  a: {description: für alle}\n"
    path.write_bytes(text.encode("cp1252"))
    with pytest.raises(InvalidInput, match=r"jobs.yaml:2: is not UTF-8 \(byte 0xfc\): save it as UTF-8"):
        Kinds.load(path, {})
    for encoding in ("utf-8-sig", "utf-16"):
        path.write_bytes(text.encode(encoding))
        assert Kinds.load(path, {}).by_name["a"].description == "für alle"


def test_unreadable_file_is_reported(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput, match="cannot be read: No such file"):
        Kinds.load(tmp_path / "none.yaml", {})
    broken = tmp_path / "jobs.yaml"
    broken.write_text("kinds: [")
    with pytest.raises(InvalidInput, match="is not YAML"):
        Kinds.load(broken, {})


@pytest.mark.parametrize(
    ("name", "priority", "timeout"),
    [
        ("training", 100, 86_400),
        ("evaluation", 85, 3_600),
        ("tournament", 80, 3_600),
        ("selfplay", 75, 7_200),
        ("command", 50, None),
    ],
)
def test_bundled_kinds_have_the_expected_priority_and_timeout(name: str, priority: int, timeout: float | None) -> None:
    shipped = Kinds.load(ROOT / "config/jobs.yaml", {})
    assert shipped.by_name[name].priority == priority
    assert shipped.timeout_seconds(name) == timeout


def test_shipped_catalogue_as_a_whole() -> None:
    shipped = Kinds.load(ROOT / "config/jobs.yaml", {})
    published = {name: kind.publish.format(**kind.params) for name, kind in shipped.by_name.items() if kind.populate}
    assert published == {
        "selfplay": "hex5-games",
        "training": "hex5-network",
        "evaluation": "hex5-best",
        "tournament": "hex5-ratings",
    }
    assert shipped.by_name.keys() == {*published, "command"}
    assert shipped.canonical("gauntlet") == "evaluation"
    others = max(shipped.by_name[name].requires.memory_mb for name in ("evaluation", "tournament", "selfplay"))
    assert shipped.by_name["training"].requires.memory_mb > others, "training goes to high-memory nodes"
