"""The ignored files and the variables that ``p2pctl run`` names."""

from __future__ import annotations

from pathlib import Path

import pytest

from p2p.cli.run import code_variables, missing_settings
from p2p.cli.run.opening import Opening
from p2p.cli.submit import job_keys
from p2p.cli.submit.working_folder import WorkingFolder
from p2p.system.errors import Usage


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))

    def with_files(files: dict[str, str]) -> WorkingFolder:
        for name, text in files.items():
            (file := tmp_path / "project" / name).parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
        return WorkingFolder(tmp_path / "project")

    return with_files


def variables(working: WorkingFolder, *command: str, passed=(), **shell: str) -> str:
    missing_settings.name_variables(opening := Opening(working.top), working, command, passed, shell)
    return "".join(opening.problems_of(""))


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("train.py", "os.environ.get(\n    'SEED', 0)"),
        ("src/a/b.py", 'NAME = "SEED"\nos.getenv(NAME)'),
        ("train.sh", "python train.py --seed ${SEED:-0}"),
        ("Makefile", "all:\n\ttrain $(SEED)"),
        ("conf/config.yaml", "seed: ${oc.env:SEED,0}"),
    ],
)
def test_variable_that_the_code_mentions_is_named_without_its_value(project, name: str, text: str) -> None:
    said = variables(project({name: text}), SEED="hidden", OTHER="1")
    assert "--env SEED" in said and "hidden" not in said and "OTHER" not in said


def test_variables_of_the_session_and_those_that_the_job_gets_are_not_named(project) -> None:
    working = project({"train.sh": "echo $HOME $PATH $A $B $UNSET", "notes.md": "$C", "a.py": "C = 'C'"})
    assert variables(working, "env", "B=1", "sh", passed=["A"], HOME="/", PATH="/", A="1", B="2", C="3") == ""


def test_only_changed_code_is_read_again(project, monkeypatch: pytest.MonkeyPatch) -> None:
    variables(project({"a.sh": "$A", "b.sh": "$B"}))
    read, original = [], code_variables.read_start
    monkeypatch.setattr(code_variables, "read_start", lambda path, size: read.append(path.name) or original(path, size))
    assert "mentions A, NEW (" in variables(project({"b.sh": "$NEW"}), A="", B="", NEW="")
    assert read == ["b.sh"]


def test_ignored_files_are_named_except_caches_and_those_of_p2pignore(project) -> None:
    rules = {".gitignore": "*.pkl\n*.pyc\n*.egg-info\n.idea\nenv\nraw\np2p-runs\n", ".p2pignore": "notes\n"}
    quiet = ["a.pyc", "a.egg-info/b", ".idea/a", "env/pyvenv.cfg", "notes", "p2p-runs/1/a", "__pycache__/a"]
    working = project(rules | dict.fromkeys(["data/char/meta.pkl", "raw/a", *quiet], "1"))
    assert working.not_sent.others() == ["data/char/meta.pkl", "raw/"]


def test_quoted_command_after_a_variable_is_rejected() -> None:
    with pytest.raises(Usage, match="after the variable SEED"):
        missing_settings.split_assignments(["SEED=3 python train.py"])


def test_variable_that_an_image_gets_as_an_argument_is_explained() -> None:
    assert "--env SEED=VALUE" in missing_settings.about_entry_point(["SEED=3", "python"])
    assert missing_settings.about_entry_point(["lr=0.1"]) is None


def test_continue_in_a_job_file_sets_no_field() -> None:
    (settings := job_keys.JobSettings()).read({"continue": True, "command": "true"}, Path())
    assert settings.body(Path(), ()) == {"command": ["true"]}
