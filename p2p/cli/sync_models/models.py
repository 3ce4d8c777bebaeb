"""Distributes, verifies and prunes models for ``scripts/sync_models.py``.

A model is a named file of kind ``model``. Its current version is the newest one tagged ``promoted``, or else the
newest. Nodes download copies from each other. This module only requests that, from more nodes at a time as more sources
exist.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import quote

from coordination.http.endpoint import JsonObject
from coordination.jobs.values.choices import PROMOTED, Single
from coordination.wording import size_of
from p2p.cli.client import CliClient, ask_until
from p2p.cli.interrupts import WAKE_SECONDS
from p2p.cli.output.terminal import Bar
from p2p.cli.versions import read_newest, read_one
from p2p.system.errors import CliError, Usage

KIND = "model"
MOST_AT_ONCE = 16
PATIENCE_SECONDS = 60.0  # how long an unresponsive node is retried
AGAIN_SECONDS = 1.0
REPORT_SECONDS = 6.0  # time for a new leader to learn which nodes have a file


class Model(NamedTuple):
    """One version of a model, and the `nodes` that store it."""

    name: str
    version: int
    root: str
    size: int
    tags: tuple[str, ...]
    nodes: frozenset[str]
    is_held: bool

    @property
    def label(self) -> str:
        return f"{self.name}@{self.version}"


@dataclass
class NodeModels:
    """A node's models, the bytes that it downloaded (`took`), and why each missing model is missing (`lacks`)."""

    state: str
    has: list[str] = field(default_factory=list)
    lacks: dict[str, str] = field(default_factory=dict)
    took: int = 0
    seconds: float = 0.0


def nodes_of(client: CliClient, named: Collection[str]) -> dict[str, str]:
    """The states of the named nodes, or of all that have not left. Raises Usage for an unknown node."""
    states = {node: str(response["state"]) for node, response in client.get("/nodes")["nodes"].items()}
    if unknown := set(named) - states.keys():
        raise Usage(f"--nodes: there is no node {min(unknown)!r}", f"there are {', '.join(sorted(states))}")
    return {node: state for node, state in sorted(states.items()) if node in named or (not named and state != "left")}


def versions_of(client: CliClient, names: Iterable[str]) -> Iterator[list[Model]]:
    """All versions of each name, or of all models, newest first. Raises Failed for an unknown name."""
    for name in names or _all_names(client):
        yield [_model(version) for version in read_newest(client, name)["versions"]]


def _model(version: JsonObject) -> Model:
    tags, nodes = tuple(version["tags"]), frozenset(version["nodes"])
    is_held = version.get("held", False)
    return Model(version["name"], version["version"], version["root"], version["size"], tags, nodes, is_held)


def _current(client: CliClient, name: str) -> Model:
    """As `best`, without listing all versions."""
    try:
        response = read_one(client, Single(name, tag=PROMOTED))
    except LookupError:
        response = read_one(client, Single(name))
    return _model(response["versions"][0])


def _all_names(client: CliClient) -> Iterator[str]:
    after = ""
    while page := client.read(f"/files?limit=1000&after={quote(after, safe='')}")["files"]:
        yield from (row["name"] for row in page if row["kind"] == KIND)
        after = page[-1]["name"]


def best(versions: Sequence[Model]) -> Model:
    """The current version."""
    return next((version for version in versions if PROMOTED in version.tags), versions[0])


def promoted(client: CliClient, names: Sequence[str]) -> list[Model]:
    """The current version of each name. Without names, select the promoted models, or all if none is promoted."""
    found = [_current(client, name) for name in names or _all_names(client)]
    chosen = found if names else [model for model in found if PROMOTED in model.tags] or found
    until = time.monotonic() + REPORT_SECONDS
    while not all(model.nodes for model in chosen) and time.monotonic() < until:
        time.sleep(AGAIN_SECONDS)
        chosen = [_again(client, model) for model in chosen]
    return chosen


def _again(client: CliClient, model: Model) -> Model:
    """The same version, with the nodes that have it now."""
    (found,) = client.read(f"/files/{quote(model.label)}")["versions"]
    return model._replace(nodes=frozenset(found["nodes"]))


def distribute(
    client: CliClient, models: Sequence[Model], nodes: dict[str, str], bar: Bar, *, dry: bool
) -> dict[str, NodeModels]:
    """Make every node download every model, and return each node's result. With `dry`, send no requests."""
    shares, done = {node: NodeModels(state) for node, state in nodes.items()}, 0
    for model in models:
        for node, why in _spread(client, model, shares, bar, dry=dry):
            if why:
                shares[node].lacks[model.label] = why
            else:
                shares[node].has.append(model.label)
            done += 1
            bar.done(done)
    return shares


def _spread(
    client: CliClient, model: Model, shares: dict[str, NodeModels], bar: Bar, *, dry: bool
) -> Iterator[tuple[str, str]]:
    """Each node, and why it lacks the model, if it does."""
    having, left = set(model.nodes), []
    for node, share in shares.items():
        if node in having:
            yield node, ""
        elif share.state in ("dead", "left"):
            yield node, f"the node is {share.state}"
        elif not having:
            yield node, "no node that can be reached has it"
        elif dry:
            yield node, f"would download {size_of(model.size)}"
        else:
            left.append(node)
    under_way: dict[Future[str], str] = {}
    with ThreadPoolExecutor(MOST_AT_ONCE) as pool:
        while left or under_way:
            while left and len(under_way) < min(2 * len(having), MOST_AT_ONCE):
                node = left.pop(0)
                under_way[pool.submit(_take, client, model, node, shares[node], bar)] = node
            for ended in wait(under_way, WAKE_SECONDS, return_when=FIRST_COMPLETED).done:
                node, why = under_way.pop(ended), ended.result()
                if not why:
                    having.add(node)
                yield node, why


def _take(client: CliClient, model: Model, node: str, share: NodeModels, bar: Bar) -> str:
    """Make a node download a model. Return the error, or ""."""
    began, all_of_it = time.monotonic(), 0

    def taken(response: JsonObject) -> bool:
        nonlocal all_of_it
        all_of_it = max(all_of_it, response["took"] + response["left"])
        bar.say(f"{model.label} to {node}: {size_of(response['left'])} remaining")
        return bool(response["has"] or response["why"])

    try:
        response = _until(client, f"/trees/{model.root}/hold?node={quote(node, safe='')}", taken)
    except CliError as error:
        return error.sentence
    finally:
        share.seconds += time.monotonic() - began
        share.took += all_of_it
    return "" if response["has"] else str(response["why"])


def _until(client: CliClient, path: str, is_done: Callable[[JsonObject], bool]) -> JsonObject:
    """Repeat a request until `is_done` accepts the response. Raises CliError."""
    return ask_until(lambda: client.post(path, {}), is_done, patience=PATIENCE_SECONDS)


def verify(client: CliClient, models: Sequence[Model], nodes: dict[str, str], bar: Bar) -> dict[str, NodeModels]:
    """Make every node check its copies and download corrupt data again. `NodeModels.took` counts those bytes."""
    shares, done = {node: NodeModels(state) for node, state in nodes.items()}, 0

    def read(node: str) -> None:
        nonlocal done
        share = shares[node]
        for model in models:
            if node in model.nodes:
                bar.say(f"{node} reads {model.label}")
                began, before = time.monotonic(), share.seconds
                why = _read(client, model, node, share, bar)
                share.seconds = before + time.monotonic() - began
                if why:
                    share.lacks[model.label] = why
                else:
                    share.has.append(model.label)
                done += 1
                bar.done(done)

    with ThreadPoolExecutor(MOST_AT_ONCE) as pool:
        list(pool.map(read, shares))
    return shares


def _read(client: CliClient, model: Model, node: str, share: NodeModels, bar: Bar) -> str:
    """Make a node check and repair its copy. Return the error, or ""."""
    try:
        path = f"/trees/{model.root}/verify?node={quote(node, safe='')}"
        sound = _until(client, path, lambda response: response["sound"] is not None)["sound"]
    except CliError as error:
        return error.sentence
    return "" if sound else _take(client, model, node, share, bar)


def old_versions(client: CliClient, names: Sequence[str]) -> list[Model]:
    """The versions that are older than the current one, except those that are held, or that ``NAME@TAG`` chooses."""
    old = []
    for versions in versions_of(client, names):
        current = best(versions).version
        later_tags: set[str] = set()
        for version in versions:
            tags = {tag for tag in version.tags if not tag.startswith("job-")}
            if version.version < current and tags <= later_tags and not version.is_held:
                old.append(version)
            later_tags |= tags
    return old


def drop(client: CliClient, model: Model) -> None:
    """Later versions usually descend from it, and stay."""
    client.delete(f"/files/{quote(model.label)}?alone=1")
