"""The folder that a start chooses. tests/cluster/nodes/test_restart.py has real nodes."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
from pathlib import Path

import pytest

from config.access import SettingsError
from config.settings import load
from p2p.startup import stored_node
from p2p.startup.start_folder import AmbiguousStart, choose
from p2p.startup.start_line import TOKEN, TOKEN_FILE
from p2p.system import locks

SECRET = "made-up-token-for-tests"
IN_FILE = "{node_id: n1, port: 9001, peers: ['b:9001'], auth_token_file: config/token}"
with_and_without_record = pytest.mark.parametrize("is_recorded", [True, False], ids=["recorded", "not recorded"])


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    """It is in the current folder, which stands for the home."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("socket.gethostname", lambda: "box")
    write(tmp_path / "repo/config/token", SECRET)
    return tmp_path / "repo"


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o600)


def ran(folder, flags="", *, is_recorded=True, others=("n2",), at=1, env=None):
    """Leaves the data of a node that was started in `folder` and killed. Returns its settings."""
    with contextlib.chdir(folder):
        settings = load(flags.split(), env or {})
        addresses = dict.fromkeys(others, "b:1")
        if settings.advertise != "none":
            addresses[settings.node_id] = settings.advertise or f"a:{settings.port}"
        for name, text in {"raft.db": "", "node.lock": "1", "members.json": json.dumps(addresses)}.items():
            write(settings.data_dir / name, text)
        os.utime(settings.data_dir / "node.lock", (at, at))
        if is_recorded:
            stored_node.record_start(settings, flags.split(), env or {}, folder)
    return settings


def advised(flags, checkout):
    """The settings that result from the command with which this start stops."""
    with pytest.raises(AmbiguousStart) as stopped:
        choose(flags.split(), {}, checkout)
    words = shlex.split(str(stopped.value).partition("run: ")[2].splitlines()[0])
    env = dict(word.split("=") for word in words[3 : words.index("-m") - 1])
    with contextlib.chdir(words[1]):
        return choose(words[words.index("start") + 1 :], env, checkout).settings


@with_and_without_record
@pytest.mark.parametrize(
    ("file", "flags"),
    [
        ("", ""),
        (IN_FILE, ""),
        (IN_FILE, "--port 9002"),
        (IN_FILE, "--config config/cluster.yaml"),
        (IN_FILE, "--config {}/config/cluster.yaml"),
        ("data_dir: ../disk", ""),
        ("", "--node-id n1 --port 9001 --peers b:9001"),
        ("", "--data-dir state --log-dir out --auth-token-file config/token"),
        ("", "--port 9001 --peers b:9001 --advertise none"),
        ("", "--port 9001 --advertise gateway:40123"),
    ],
)
def test_repeated_command_has_the_settings_of_the_checkout(checkout, file, flags, is_recorded):
    write(checkout / "config/cluster.yaml", file)
    before = ran(checkout, flags.format(checkout), is_recorded=is_recorded)
    start = choose(flags.format(checkout).split(), {}, checkout)
    assert (start.settings, start.folder) == (before, checkout)
    assert str(before.data_dir) in start.warning and Path.cwd() == checkout.parent


@pytest.mark.parametrize("flags", ["--config {}/etc.yaml", "--data-dir {}/disk"])
def test_repeated_path_outside_the_checkout_returns(checkout, flags):
    write(Path("etc.yaml"), IN_FILE)
    before = ran(checkout, flags := flags.format(Path.cwd()))
    assert choose(flags.split(), {}, checkout).settings == before


@pytest.mark.parametrize(
    ("flags", "env"),
    [
        ("--auth-token-file repo/config/token --log-dir repo/logs", {}),
        ("--auth=repo/config/token --data-dir=repo/data/box", {}),
        ("", {TOKEN_FILE: "repo/config/token"}),
    ],
)
def test_paths_that_were_written_for_the_home_keep_their_meaning(checkout, flags, env):
    before = ran(checkout, "--auth-token-file config/token")
    assert choose(flags.split(), env, checkout).settings == before


@with_and_without_record
@pytest.mark.parametrize("flags", ["--port 9002", "--port 0", "--data-dir own", "--node-id own", "--config own.yaml"])
def test_deliberate_second_cluster_starts_as_typed(checkout, flags, is_recorded):
    write(Path("own.yaml"), "")
    ran(checkout, is_recorded=is_recorded, others=())
    start = choose(flags.split(), {}, checkout)
    assert (start.settings, start.folder, start.warning) == (load(flags.split(), {}), None, None)


@pytest.mark.parametrize("file", [IN_FILE, "{data_dir: state, advertise: 'gateway:40123'}"])
@pytest.mark.parametrize("flags", ["--port 9002", "--node-id own"])
def test_file_of_the_checkout_does_not_capture_another_port_or_id(checkout, file, flags):
    write(checkout / "config/cluster.yaml", file)
    ran(checkout)
    assert choose(flags.split(), {}, checkout).folder is None


@pytest.mark.parametrize("name", ["cluster.yaml", "jobs.yaml"])
def test_folder_with_its_own_configuration_is_kept(checkout, name):
    ran(checkout)
    write(Path("config", name), "")
    assert choose([], {}, checkout).folder is None


def test_first_start_moves_only_to_a_checkout_that_names_peers(checkout):
    assert choose([], {}, checkout).folder is None
    write(checkout / "config/cluster.yaml", IN_FILE)
    assert choose([], {}, checkout).folder == checkout
    assert choose(["--port", "9002"], {}, checkout).folder is None


@with_and_without_record
@pytest.mark.parametrize("folder", [".", "repo"])
def test_renamed_machine_stops_with_the_command_of_its_node(checkout, monkeypatch, folder, is_recorded):
    before = ran(checkout, "--port 9001", is_recorded=is_recorded)
    (ran(checkout, "--port 9001 --node-id blank", at=2).data_dir / "members.json").unlink()
    monkeypatch.setattr("socket.gethostname", lambda: "renamed")
    monkeypatch.chdir(folder)
    assert advised("--port 9001", checkout) == before


@with_and_without_record
@pytest.mark.parametrize("folder", [".", "repo"])
def test_renamed_machine_with_peers_objects_with_a_command_for_each_choice(checkout, monkeypatch, folder, is_recorded):
    write(checkout / "config/cluster.yaml", "{peers: ['b:8770'], auth_token_file: config/token}")
    before = ran(checkout, is_recorded=is_recorded)
    monkeypatch.setattr("socket.gethostname", lambda: "renamed")
    write(checkout / "data/renamed/raft.db", "")  # from a start that has stopped already
    monkeypatch.chdir(folder)
    commands = [shlex.split(line) for line in re.findall("run: (.*)", choose([], {}, checkout).founding_objection)]
    monkeypatch.chdir(commands[0][1])
    old, new = (choose(words[words.index("start") + 1 :], {}, checkout) for words in commands)
    assert (old.settings, new.settings.data_dir) == (before, checkout / "data/renamed")
    assert not old.founding_objection and not new.founding_objection


def test_neighbours_in_a_shared_checkout_cause_no_objection(checkout, monkeypatch):
    def objection(flags=""):
        return choose(f"--peers b:8770 {flags}".split(), {}, checkout).founding_objection

    neighbour = ran(checkout, "--peers b:8770")
    monkeypatch.setattr("socket.gethostname", lambda: "second")
    monkeypatch.chdir(checkout)
    assert objection() and not objection("--port 9001")
    with locks.take(neighbour.data_dir / "node.lock"):
        assert not objection()
    (neighbour.data_dir / "members.json").unlink()  # it has never been in a cluster
    assert not objection()


@pytest.mark.parametrize(
    ("flags", "env"),
    [
        ("--node-id n1 --peers b:1 --no-worker", {}),
        ("--data-dir data/moved", {"P2P_NODE_ID": "n1"}),
        ("--auth-token-file config/token", {}),
        ("", {TOKEN_FILE: "config/token"}),
    ],
)
def test_start_without_its_id_or_token_stops_with_the_previous_command(checkout, flags, env):
    before = ran(checkout, f"{flags} --adopt", env=env)
    assert advised("", checkout) == before.model_copy(update={"adopt": False})


def test_token_in_a_variable_is_named_but_not_stored(checkout):
    before = ran(checkout, env={TOKEN: SECRET})
    assert SECRET not in (before.data_dir / stored_node.RECORD).read_text()
    with pytest.raises(AmbiguousStart, match=f"set {TOKEN} and"):
        choose([], {}, checkout)


@pytest.mark.parametrize(("others", "at"), [((), 3), (("n2",), 1)], ids=["alone", "older"])
def test_stray_data_in_the_home_stops_the_start(checkout, others, at):
    before, stray = ran(checkout, at=2), ran(Path.cwd(), is_recorded=False, others=others, at=at)
    assert advised("", checkout) == before
    assert choose(["--data-dir", str(stray.data_dir)], {}, checkout).settings == stray


def test_node_that_lives_in_the_home_is_not_displaced_by_an_old_trial(checkout):
    trial, own = ran(checkout, others=()), ran(Path.cwd(), is_recorded=False, others=(), at=2)
    start = choose([], {}, checkout)
    assert start.settings == own and str(trial.data_dir) in start.warning


def test_member_that_lives_in_the_home_is_not_displaced_by_a_later_trial(checkout):
    own, _ = ran(Path.cwd(), is_recorded=False), ran(checkout, others=(), at=2)
    assert choose([], {}, checkout).settings == own


@with_and_without_record
def test_start_that_joins_a_cluster_does_not_open_a_trial(checkout, is_recorded):
    ran(checkout, is_recorded=is_recorded, others=())
    assert choose(["--peers", "b:8770"], {}, checkout).folder is None


def test_founder_without_a_record_and_with_settings_elsewhere_founds_no_second_cluster(checkout):
    write(file := Path("etc.yaml").absolute(), "")
    before = ran(checkout, f"--config {file}", is_recorded=False)
    assert advised(f"--config {file}", checkout) == before


def test_running_node_counts_unless_it_is_on_another_machine(checkout, monkeypatch):
    before = ran(checkout, "--node-id n1")
    with locks.take(before.data_dir / "node.lock"):
        assert advised("", checkout) == before
        monkeypatch.setattr("socket.gethostname", lambda: "neighbour")
        assert choose([], {}, checkout).folder is None


def test_invalid_file_in_the_checkout_stops_only_its_own_node(checkout):
    ran(checkout)
    write(checkout / "config/cluster.yaml", "prot: 1")
    with pytest.raises(SettingsError, match=r"repo: config/cluster\.yaml:1"):
        choose([], {}, checkout)
    assert choose(["--port", "9002"], {}, checkout).folder is None


@pytest.mark.parametrize("name", ["node.lock", "raft.db", "members.json", stored_node.RECORD])
def test_node_returns_with_a_truncated_or_missing_file(checkout, name):
    before = ran(checkout, "--port 9001")
    for damage in (lambda path: path.write_text(""), Path.unlink):
        damage(before.data_dir / name)
        assert choose(["--port", "9001"], {}, checkout).settings == before


def test_node_returns_from_a_deleted_folder(checkout, monkeypatch):
    before = ran(checkout)
    (gone := checkout.parent / "gone").mkdir()
    monkeypatch.chdir(gone)
    gone.rmdir()
    assert choose([], {}, checkout).settings == before
