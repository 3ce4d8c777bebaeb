"""The scenes of MODEL_DISTRIBUTION_TROUBLESHOOTING.md. See `scenes`."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from tests.runbook.deployment import Outcome
from tests.runbook.fleet import VOTERS, Fleet
from tests.runbook.pages import Steps
from tests.support.nodes import wait_until

SCENES: dict[str, Callable[[Fleet], Steps]] = {}


def scene(section: str) -> Callable[[Callable[[Fleet], Steps]], Callable[[Fleet], Steps]]:
    def register(function: Callable[[Fleet], Steps]) -> Callable[[Fleet], Steps]:
        assert section not in SCENES, section
        SCENES[section] = function
        return function

    return register


def train(f: Fleet, text: str) -> None:
    """Write the checkpoint that the page promotes."""
    folder = f.here.project / "checkpoints/best"
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "weights").write_text(text)


def put(f: Fleet, text: str, *flags: str, name: str = "models/best", via: str = "box-1") -> dict[str, Any]:
    """Upload a new version and return its record."""
    train(f, text)
    words = " ".join(("--kind model --tag promoted", *flags))
    f.here.shell(f"P2P_URL={f[via].url} p2pctl files put checkpoints/best {name} {words}")
    wait_until(lambda: newest(f, name)["nodes"])
    return newest(f, name)


def newest(f: Fleet, name: str = "models/best") -> dict[str, Any]:
    found: dict[str, Any] = f.here.ask(f"/files/{quote(name)}")["versions"][0]
    return found


def all_have(done: Outcome) -> bool:
    return all(re.search(rf"^{box} +alive +(\d+) of \1 ", done.output, re.MULTILINE) for box in VOTERS)


@scene("List the models")
def list_the_models(f: Fleet) -> Steps:
    made = put(f, "first")
    done = yield
    assert f"models/best@{made['version']}" in done.output


@scene("Promote a model")
def promote(f: Fleet) -> Steps:
    train(f, "promoted")
    done = yield
    assert all_have(done), done.output
    wait_until(lambda: set(newest(f)["nodes"]) == set(VOTERS))  # nodes report their copies in the background


@scene("A node lacks a model")
def a_node_lacks_it(f: Fleet) -> Steps:
    made = put(f, "lacking", "--copies 1")
    done = yield
    assert re.search(rf"^box-\d lacks models/best@{made['version']}: would download ", done.output, re.MULTILINE)
    done = yield
    assert all_have(done), done.output


@scene("A copy is corrupt")
def damaged(f: Fleet) -> Steps:
    made = put(f, "sound", "--copies -1")
    wait_until(lambda: set(newest(f)["nodes"]) == set(VOTERS))
    (file,) = [path for path in (f["box-2"].data / "files/objects").glob("*/*") if path.read_text() == "sound"]
    file.chmod(0o600)
    file.write_text("wrong")
    done = yield
    assert all_have(done), done.output
    assert re.search(r"^box-2 +alive +\S+ of \S+ +5 B ", done.output, re.MULTILINE), (made, done.output)
    assert file.read_text() == "sound"
    done = yield f["box-2"]
    assert "damaged on this disk" in done.output


@scene("No node has the model")
def nobody_has_it(f: Fleet) -> Steps:
    f.lead("box-1")
    assert put(f, "alone", "--copies 1", name="models/alone", via="box-3")["nodes"] == ["box-3"]
    f["box-3"].kill()
    wait_until(lambda: newest(f, "models/alone")["nodes"] == [])
    done = yield
    assert re.search(r"^box-3 .*\bdead\b", done.output, re.MULTILINE)
    f["box-3"].launch()
    wait_until(lambda: newest(f, "models/alone")["nodes"])
    done = yield
    assert all_have(done), done.output
    f.here.shell("p2pctl files drop models/alone")


@scene("Not enough disk space")
def no_room(f: Fleet) -> Steps:
    for text in ("older", "newer"):
        made = put(f, text)
    done = yield
    assert f"models/best@{made['version'] - 1} " in done.output
    assert "would be dropped" in done.output
    yield
    versions = f.here.ask("/files/models/best")["versions"]
    assert [version["version"] for version in versions] == [made["version"]]
    shutil.rmtree(f.here.project / "checkpoints")
