"""A job finds in its folder what ``tar x`` gives, and every exception is named."""

import os
import random
import subprocess
from pathlib import Path

import pytest

from p2p.transfer.sending import archive_links, outside_links
from p2p.transfer.sending.archived import UnpackedArchive
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import BadTree

KEY = "-----BEGIN PRIVATE KEY-----\n"
FOLDERS = ["game", "game/a", "game/a/b", "game/target", "game/__pycache__", "shared", "shared/a", "other"]
NAMES = ["x.bin", "y.py", "züge 1", "CACHEDIR.TAG", ".DS_Store", "._z"]
DEPTH = 4  # to which folders are compared, because links may form cycles


def write(top, files):
    """A Path is the target of a link."""
    for name, content in {"jobs.yaml": "kinds: {}", **files}.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, Path):
            (top / name).symlink_to(content)
        else:
            (top / name).write_text(content)


def pack(top):
    return subprocess.check_output(["tar", "c", "."], cwd=top)


def as_job_gets(raw, tmp_path, name="game"):
    """The job's folder, and the messages."""
    (scratch := tmp_path / "node/scratch").mkdir(parents=True)
    archive = UnpackedArchive(raw, scratch)
    directory = archive.working_dir(name, archive.top / "jobs.yaml")
    directory.withhold_credentials(None)
    scanned = scan(directory.top, directory.paths)
    (work := tmp_path / "job/work").mkdir(parents=True)
    for entry in scanned.tree.entries:
        (path := work / os.fsdecode(entry.path)).parent.mkdir(parents=True, exist_ok=True)
        if entry.is_link:
            path.symlink_to(os.fsdecode(entry.content))
        elif entry.is_file:
            path.write_bytes(scanned.files[entry.object].read_bytes())
            path.chmod(entry.mode & 0o777)
        else:
            path.mkdir()
    outside_links.create(work, directory.links)
    messages = [*directory.chosen.notes, *directory.notices(), *directory.left_out()]
    return work, "\n".join([*messages, *archive.left_out(archive.top / "jobs.yaml")])


def seen(folder, depth=DEPTH):
    """What a program finds that follows links."""
    found = {}
    for path in folder.iterdir():
        if os.path.isdir(path):  # noqa: PTH112 - a loop of links is no error
            found[path.name] = seen(path, depth - 1) if depth else {}
        elif os.path.isfile(path):  # noqa: PTH113
            found[path.name] = (path.read_text(), path.stat().st_mode)
    return found


def generate(top, seed):
    chance = random.Random(seed)
    write(top, {})
    for folder in FOLDERS:
        (top / folder).mkdir()
        if chance.random() < 0.4:
            (top / folder / ".gitignore").write_text(chance.choice(["*", "*.bin", "a/", "link*\n!link1"]))
    files = [top / folder / name for folder in FOLDERS for name in NAMES if chance.random() < 0.3]
    for file in files:
        file.write_text(chance.choice(["", str(file.relative_to(top))]))
        file.chmod(chance.choice([0o644, 0o755, 0o600]))
    for number, file in enumerate(chance.sample(files, min(2, len(files)))):
        os.link(file, top / chance.choice(FOLDERS) / f"same{number}")
    links = [top / chance.choice(FOLDERS) / f"link{number}" for number in range(chance.randint(1, 8))]
    folders = [top / folder for folder in FOLDERS]
    for link in links:
        target = chance.choice(chance.choice([files or folders, folders, folders, links, [top, top / "missing"]]))
        detour = chance.choice(["", "", "./", f"../{link.parent.name}/"])
        link.symlink_to(detour + os.path.relpath(target, link.parent) + chance.choice(["", "", "", "/a"]))


@pytest.mark.parametrize("seeds", [25, pytest.param(500, marks=pytest.mark.campaign("properties"))])
def test_job_sees_what_tar_extracts(tmp_path, seeds):
    for seed in range(seeds):
        place = tmp_path / str(seed)
        generate(place / "source", seed)
        raw = pack(place / "source")
        (place / "extracted").mkdir()
        subprocess.run(["tar", "xp"], input=raw, cwd=place / "extracted", check=True)
        assert seen(as_job_gets(raw, place)[0]) == seen(place / "extracted/game"), seed
        subprocess.run(["rm", "-rf", place], check=True)


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"game/.git/config": "x"}, "version control data not sent: '.git/'"),
        ({"game/lib": Path("../.git/config"), ".git/config": "x"}, "'lib' -> '../.git/config'"),
        ({"game/env/pyvenv.cfg": "", "game/env/python": Path("/usr/bin/python3")}, "environments not sent: 'env/'"),
        ({"game/env": Path("../venv"), "venv/pyvenv.cfg": ""}, "environments not sent: 'env/'"),
        ({f"game/key{number}": KEY for number in range(5)}, "'key0', 'key1', 'key2', 'key3', 'key4'"),
        ({"game/login": Path("../.aws/credentials"), ".aws/credentials": "x"}, "credentials not sent: 'login'"),
        ({"game/.env": "KEY=x", "game/.gitignore": ".env"}, "credentials not sent: '.env'"),
        ({"game/data": Path("/mnt/data"), "game/.p2pignore": "data"}, "listed in .p2pignore not sent: 'data'"),
        ({"game/lib": Path("../lib")}, "does not provide their targets: 'lib' -> '../lib'"),
        ({"game/._play": "\0\5\x16\7"}, "macOS not sent: 'game/._play'"),
        ({"lib/a.py": "", "README": ""}, "in no kind's working_dir: 'README', 'lib/'"),
    ],
)
def test_path_that_stays_out_is_named(tmp_path, files, message):
    write(tmp_path / "source", {"game/play": "", **files})
    work, messages = as_job_gets(pack(tmp_path / "source"), tmp_path)
    assert {path.name for path in work.iterdir()} - {".gitignore", ".p2pignore"} == {"play"}
    assert message in messages


@pytest.mark.parametrize("name", ["data", ".gitignore", ".p2pignore", "sub/.git"])
@pytest.mark.parametrize("way", ["relative", "absolute", "chained"])
def test_link_out_of_the_archive_reads_no_file_of_the_node(tmp_path, name, way):
    write(tmp_path / "node", {"own": "play\n'private'\n"})
    up = "../" * (name.count("/") + 1)
    target = {"relative": f"{up}../../own", "absolute": tmp_path / "node/own", "chained": f"{up}top/../../own"}[way]
    write(tmp_path / "source", {"game/play": "", f"game/{name}": Path(target), "top": Path()})
    work, messages = as_job_gets(pack(tmp_path / "source"), tmp_path)
    assert name in messages and "private" not in messages
    assert [path.name for path in work.rglob("*") if path.is_file() and not path.is_symlink()] == ["play"]
    assert (work / name).is_symlink() == (way == "absolute" and name != "sub/.git")


def test_working_dir_may_be_a_link_but_not_out_of_the_archive(tmp_path):
    write(tmp_path / "source", {"v2/play": "", "game": Path("v2"), "away": tmp_path / "source/v2"})
    raw = pack(tmp_path / "source")
    work, messages = as_job_gets(raw, tmp_path / "first")
    assert seen(work).keys() == {"play"} and messages.endswith("working_dir: 'away'")
    with pytest.raises(BadTree, match="has no folder away"):
        as_job_gets(raw, tmp_path / "second", "away")


def test_links_that_double_the_files_with_each_folder_are_rejected_early(tmp_path):
    write(tmp_path / "source", {f"{level}/{name}": Path(f"../{level + 1}") for level in range(12) for name in "ab"})
    with pytest.raises(BadTree, match="by more than 100 paths"):
        as_job_gets(pack(tmp_path / "source"), tmp_path, "0")
    assert len(list((tmp_path / "node").rglob("*"))) < 1_000


def test_chain_of_links_that_linux_would_not_follow_is_rejected(tmp_path):
    write(tmp_path / "source", {f"{level}/a": Path(f"../{level + 1}") for level in range(45)})
    with pytest.raises(BadTree, match="more than 40 links"):
        as_job_gets(pack(tmp_path / "source"), tmp_path, "0")


@pytest.mark.parametrize(
    ("limit", "value"),
    [("MAX_PATHS", 5), ("MAX_BYTES", 15), ("MAX_IGNORE_BYTES", 15), ("MAX_IGNORE_LINES", 1), ("MAX_LOOKUPS", 9)],
)
def test_working_directories_of_an_archive_share_its_limits(tmp_path, monkeypatch, limit, value):
    monkeypatch.setattr(archive_links, limit, value)
    shared = {"shared/rules": "#" * 10, "shared/.p2pignore": Path("rules")}
    write(tmp_path / "source", shared | {"a/shared": Path("../shared"), "b/shared": Path("../shared")})
    (scratch := tmp_path / "scratch").mkdir()
    archive = UnpackedArchive(pack(tmp_path / "source"), scratch)
    assert seen(archive.working_dir("a", archive.top / "jobs.yaml").top)["shared"].keys() == {"rules", ".p2pignore"}
    with pytest.raises(BadTree, match="the folders of the archive have more than"):
        archive.working_dir("b", archive.top / "jobs.yaml")
