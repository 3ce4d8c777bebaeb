"""The variables and the ignored files that ``p2pctl run`` passes on, or asks about."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from p2p.cli.output.terminal import say
from p2p.cli.run import missing_settings
from p2p.cli.run.opening import Opening
from p2p.cli.run.shell import question, scanning
from p2p.cli.submit.working_folder import WorkingFolder
from p2p.jobfile import job_flags, reader
from p2p.merge.ledger import Brought, ProjectLedger
from p2p.system.errors import Usage


class Project:
    def __init__(self, top: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.top, self._capsys = top, capsys
        self.env: list[str] = []

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (file := self.top / name).parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)

    def settle(self, *command: str, inputs=(), is_shared: bool = False, **given) -> set[str]:
        """Returns the paths of the upload."""
        fields = {"env": {}} | job_flags.of_flags(given, say).fields
        run = missing_settings.ProjectRun(self.top, "", command, inputs, lambda folder: is_shared)
        working = missing_settings.settled_folder(Opening(self.top), run, fields, lambda: WorkingFolder(self.top))
        self.env = list(map("=".join, fields["env"].items()))
        return set(map(os.fsdecode, working.chosen.sizes))

    def refusal(self, *command: str, **options) -> tuple[str, str, str]:
        """The question, and the lines of each answer."""
        with pytest.raises(Usage, match="not started"):
            self.settle(*command, **options)
        return tuple(re.split(r".*, add to .*\n", self._capsys.readouterr().err))


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Project:
    monkeypatch.setattr(os, "environ", {"XDG_STATE_HOME": str(tmp_path / "state"), "PATH": os.environ["PATH"]})
    (tmp_path / "project").mkdir()
    return Project(tmp_path / "project", capsys)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("train.py", "os.environ.get(\n    'MY_SEED', 0)"),
        ("src/a/b.py", 'seed = setting("MY_SEED")'),
        ("train.py", 'os.getenv(f"MY_{name}")'),
        ("train.py", 'class Settings(BaseSettings):\n    seed: int = 0\n    model_config = dict(env_prefix="my_")'),
        ("train.sh", "python train.py --seed ${MY_SEED:-0}"),
        ("bin/train", "#!/bin/sh\necho $((1 + MY_SEED))"),
        ("Makefile", "all:\n\ttrain $(MY_SEED)"),
        ("conf/config.yaml", "seed: ${oc.env:MY_SEED,0}"),
        ("a.ipynb", '{"cells": [{"cell_type": "code", "source": ["os.getenv(\\"MY_SEED\\")"]}]}'),
    ],
)
def test_variable_that_the_code_reads_is_passed(project: Project, name: str, text: str) -> None:
    os.environ |= {"MY_SEED": "1e-3", "OTHER": "1"}
    project.write({name: text})
    project.settle()
    assert project.env == ["MY_SEED=1e-3"]


def test_credentials_and_variables_of_the_machine_stay_without_a_question(project: Project) -> None:
    shell = {"HOME": "/home/a", "USER": "a", "CUDA_VISIBLE_DEVICES": "1", "HF_HOME": "/big/hub", "TEMP": "/tmp"}
    shell |= {"HF_TOKEN": "short", "DB_PASSWORD": "1234", "DB": "pg://a:b@c/d", "AWS_ACCESS_KEY_ID": "AKIA1" + "B" * 15}
    os.environ |= shell | {"GIVEN": "1"}
    project.write({"train.sh": " ".join(f"${name}" for name in [*shell, "GIVEN", "UNSET"])})
    project.write({".p2pignore": "!$DB"})
    project.settle(env=["GIVEN=2"])
    assert project.env == ["GIVEN=2"]


def test_other_values_are_asked_about_without_being_shown(project: Project) -> None:
    os.environ |= {"PROMPT": "hidden words", "DOOR_PIN": "4711"}
    asked, send, leave = project.refusal(*(command := ["sh", "-c", "echo $PROMPT $DOOR_PIN"]))
    assert "hidden" not in asked and "4711" not in asked
    project.write({".p2pignore": send.splitlines()[1] + "\n" + leave.splitlines()[0]})
    project.settle(*command)
    assert project.env == ["PROMPT=hidden words"] and not WorkingFolder(project.top).chosen.notes
    del os.environ["PROMPT"]
    project.settle(*command)
    assert project.env == []


@pytest.mark.parametrize("name", ["SSHPASS", "AUTHTOKEN", "CLIENTSECRET", "ROOTPW", "LICENSEKEY", "PGPASSWORD2"])
def test_short_password_is_not_passed_unasked(project: Project, name: str) -> None:
    os.environ |= {name: "hunter2", "MAX_TOKENS": "512", "BYPASS": "all", "NUM_PASSES": "3"}
    project.write({"train.sh": f"train ${name} $MAX_TOKENS $BYPASS $NUM_PASSES"})
    assert project.refusal()[1].split() == [f"!${name}"]


def test_question_says_that_a_folder_has_a_dotenv_file(project: Project) -> None:
    project.write({".gitignore": "conf/", "conf/a.yaml": "1", "conf/.env": "KEY=1"})
    assert "may hold credentials" in project.refusal("ls", "conf")[0]


def test_only_changed_code_is_read_again(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    os.environ |= {"A": "1", "B": "2", "NEW": "3"}
    project.write({"a.sh": "$A", "b.sh": "$B"})
    project.settle()
    read, original = [], scanning.read_start
    monkeypatch.setattr(scanning, "read_start", lambda path, size: read.append(path.name) or original(path, size))
    project.write({"b.sh": "$NEW"})
    project.settle()
    assert (project.env, read) == (["A=1", "NEW=3"], ["b.sh"])


@pytest.mark.parametrize("rule", ["data/", "*.csv"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("train.sh", 'echo "on $(cat data/raw/*.csv | wc -l) rows"'),
        ("train.sh", 'for part in "${DIR:-data}"/*; do :; done'),
        ("train.sh", "cat $ROOT/data/$KIND/full.csv"),
        ("train.py", "os.listdir(os.path.join(HERE, 'data', kind))"),
        ("train.py", 'open(f"data/{kind}/{name}.csv")'),
        ("train.py", 'open(ROOT + "/data/raw/full" + suffix)'),
        ("train.py", 'Path().rglob("*.csv")'),
        ("train.py", 'os.system("wc -l data/raw/full.csv")'),
        ("conf/a.yaml", "rows:\n  path: ../data/raw/"),
        ("Makefile", "model: $(wildcard data/*/*.csv)"),
    ],
)
def test_ignored_file_that_the_code_names_follows_the_answer(project: Project, rule: str, name: str, text: str) -> None:
    project.write({".gitignore": rule, "data/raw/full.csv": "1", name: text})
    _, send, leave = project.refusal()
    for lines in (send, leave):
        project.write({".p2pignore": lines})
        assert ("data/raw/full.csv" in project.settle()) == (lines is send)


@pytest.mark.parametrize(
    ("name", "text"),
    [("local_settings.py", "import local_settings"), (".env", "load_dotenv()"), ("a b", "open('a b')")],
)
def test_ignored_module_or_settings_file_is_asked_about(project: Project, name: str, text: str) -> None:
    project.write({".gitignore": name, name: "1", "train.py": text})
    assert name in project.refusal()[0]


def test_ignored_files_that_the_code_does_not_use_need_no_answer(project: Project) -> None:
    unused = ["data/a.csv", "wandb/run/a.py", "backup/train.py", "build/a", "src/a.log", "venv/pyvenv.cfg", "src/a.pyc"]
    project.write(dict.fromkeys(unused, "1") | {".gitignore": "data\nwandb\nbackup\nbuild\nvenv\n*.log\n*.pyc"})
    code = '''"""Reads data/a.csv."""\nimport wandb  # "data"\nprint(f"{a}/{b}", "no data here", row["data"], "src")'''
    project.write({"train.py": code, "pyproject.toml": 'exclude = ["build"]', "a.yaml": "data:\n  url: https://a/data"})
    project.write({"run.sh": "echo loading data\nvenv/bin/python train.py  # data"})
    assert project.settle("sh", "run.sh").isdisjoint(unused)


def test_inputs_outputs_and_paths_that_the_node_has_need_no_answer(project: Project) -> None:
    project.write({".gitignore": "data/", "data/a": "1", "train.py": "open('data/a')"})
    project.settle(inputs=["data"])
    assert "data" in project.settle(output=["data"])
    for path in (project.top, project.top / "data"):
        project.settle("train", f"--from={path}", is_shared=True)
        project.refusal("train", f"--from={path}")


def test_only_the_users_part_of_a_folder_of_results_is_asked_about(project: Project) -> None:
    project.write({".gitignore": "data/", "data/monday": "1"})
    with (ledger := ProjectLedger(project.top)).updated():
        for path in ("data", "data/monday"):
            ledger.note(path, Brought(0, 0, "1", "prepare", ""))
    project.settle("ls", "data")
    project.write({"data/tuesday": "1"})
    assert project.refusal("ls", "data")[2].split() == ["/data/tuesday"]


def test_answers_neither_drop_tracked_files_nor_send_credentials(project: Project) -> None:
    project.write({f"data/{n}.pem": "1" for n in range(10)} | {".gitignore": "*.pem\n!0.pem"})
    project.write({".p2pignore": project.refusal("ls", "data")[2]})
    assert {path for path in project.settle("ls", "data") if ".pem" in path} == {"data/0.pem"}
    project.write({".p2pignore": "", "data/5.pem": "-----BEGIN PRIVATE KEY-----"})
    project.write({".p2pignore": project.refusal("ls", "data")[1]})
    assert "data/5.pem" not in project.settle("ls", "data")


def test_one_question_on_a_terminal_covers_everything(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    os.environ["SETTINGS"] = "conf/local.yaml"
    project.write({".gitignore": "data/\nlocal.yaml\nout/", "conf/local.yaml": "rows: data", ".p2pignore": "data/b"})
    project.write({"data/a": "1", "data/b": "1", "out/a": "1", "train.sh": "train $SETTINGS out"})
    answers = iter(["maybe", "5", "1 3, 4"])
    monkeypatch.setattr(question.terminal, "is_terminal", lambda stream: True)
    monkeypatch.setattr(question, "_prompt", lambda: next(answers))
    for _ in range(2):
        assert project.settle() == {".gitignore", ".p2pignore", "train.sh", "conf/local.yaml", "data/a"}
        assert project.env == ["SETTINGS=conf/local.yaml"]


def test_repository_is_asked_about_only_if_the_command_leads_to_git(project: Project) -> None:
    project.write({".git/HEAD": "", "Makefile": "all:\n\tpython train.py", "train.py": "from lab.log import commit"})
    project.write({"lab/log.py": 'run(["git", "rev-parse", "HEAD"])', "plot.py": ""})
    project.settle("python", "plot.py")
    for command in (["make"], ["dvc", "repro"]):
        assert project.refusal(*command)[1].split() == ["!/.git/"]
    project.write({".p2pignore": "/.git/"})
    project.settle("make")


def test_job_gets_the_ignored_folders_into_which_it_may_write(project: Project) -> None:
    project.write({".gitignore": "out/\nlogs/\nother/", "logs/old": "1", "other/a": "1"})
    (project.top / "out/plots").mkdir(parents=True)
    assert project.settle("touch", "logs/new") == {".gitignore", "out/plots", "logs"}


def test_ignored_files_are_named_except_caches_and_those_of_p2pignore(project: Project) -> None:
    rules = {".gitignore": "*.pkl\n*.pyc\n*.egg-info\n.idea\nenv\nraw\np2p-runs\n", ".p2pignore": "notes\n"}
    quiet = ["a.pyc", "a.egg-info/b", ".idea/a", "env/pyvenv.cfg", "notes", "p2p-runs/1/a", "__pycache__/a"]
    project.write(rules | dict.fromkeys(["data/char/meta.pkl", "raw/a", *quiet], "1"))
    assert WorkingFolder(project.top).not_sent.others() == ["data/char/meta.pkl", "raw/"]


def test_quoted_command_after_a_variable_is_rejected() -> None:
    with pytest.raises(Usage, match="after the variable SEED"):
        missing_settings.split_assignments(["SEED=3 python train.py"])


def test_variable_that_an_image_gets_as_an_argument_is_explained() -> None:
    assert "--env SEED=VALUE" in missing_settings.about_entry_point(["SEED=3", "python"])
    assert missing_settings.about_entry_point(["lr=0.1"]) is None


def test_continue_in_a_job_file_sets_no_field(tmp_path: Path) -> None:
    (tmp_path / "p2p.yaml").write_text("continue: true\ncommand: date")
    assert reader.read(tmp_path / "p2p.yaml", note=say)[0].body == {"command": ["date"]}
