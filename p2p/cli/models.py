"""Brings models to every node, and looks after their copies: what ``scripts/sync_models.py`` does.

A model is a name of files of the kind ``model``. Of each the version that counts is the newest one with the tag
``promoted``, or the newest if none has it. Nodes take their copies themselves, from whichever others have them; this
only asks them to, few at first, and more as there are more to take it from.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import quote

from coordination.wording import size_of
from p2p.cli.client import Client, ask_until
from p2p.cli.output.terminal import Bar
from p2p.errors import CliError, Usage

KIND, PROMOTED = "model", "promoted"
MOST_AT_ONCE = 16
PATIENCE_SECONDS = 60.0  # a node that does not answer is asked again for so long
AGAIN_SECONDS = 1.0
REPORT_SECONDS = 6.0  # the leader hears within seconds what a node has; a new one knows nothing before

JsonObject = dict[str, Any]


class Model(NamedTuple):
    """One version of a name. `nodes` have it."""

    name: str
    version: int
    root: str
    size: int
    tags: tuple[str, ...]
    nodes: frozenset[str]

    @property
    def label(self) -> str:
        return f"{self.name}@{self.version}"


@dataclass
class Share:
    """What a node has of the models, and what it took for this. `lacks`: why, by model."""

    state: str
    has: list[str] = field(default_factory=list)
    lacks: dict[str, str] = field(default_factory=dict)
    took: int = 0
    seconds: float = 0.0


def nodes_of(client: Client, named: Collection[str]) -> dict[str, str]:
    """The state of these nodes, or of all that have not left. Raises Usage for one that there is not."""
    states = {node: str(told["state"]) for node, told in client.get("/nodes")["nodes"].items()}
    if unknown := set(named) - states.keys():
        raise Usage(f"--nodes: there is no node {min(unknown)!r}", f"there are {', '.join(sorted(states))}")
    return {node: state for node, state in sorted(states.items()) if node in named or (not named and state != "left")}


def versions_of(client: Client, names: Iterable[str]) -> Iterator[list[Model]]:
    """All versions of each of these names, or of all models, the newest first. Raises Failed for a name that there is
    not."""
    for name in names or _all_names(client):
        found = client.read(f"/files/{quote(name)}")["versions"]
        yield [
            Model(one["name"], one["version"], one["root"], one["size"], tuple(one["tags"]), frozenset(one["nodes"]))
            for one in found
        ]


def _all_names(client: Client) -> Iterator[str]:
    after = ""
    while page := client.read(f"/files?limit=1000&after={quote(after, safe='')}")["files"]:
        yield from (one["name"] for one in page if one["kind"] == KIND)
        after = page[-1]["name"]


def best(versions: Sequence[Model]) -> Model:
    """The version that counts."""
    return next((one for one in versions if PROMOTED in one.tags), versions[0])


def promoted(client: Client, names: Sequence[str]) -> list[Model]:
    """The version that counts of each of these names. Without names: of the promoted models, or of all if none is."""
    found = [best(versions) for versions in versions_of(client, names)]
    chosen = found if names else [model for model in found if PROMOTED in model.tags] or found
    until = time.monotonic() + REPORT_SECONDS
    while not all(model.nodes for model in chosen) and time.monotonic() < until:
        time.sleep(AGAIN_SECONDS)
        chosen = [_again(client, model) for model in chosen]
    return chosen


def _again(client: Client, model: Model) -> Model:
    """The same version, with the nodes that have it now."""
    (found,) = client.read(f"/files/{quote(model.label)}")["versions"]
    return model._replace(nodes=frozenset(found["nodes"]))


def distribute(
    client: Client, models: Sequence[Model], nodes: dict[str, str], bar: Bar, *, dry: bool
) -> dict[str, Share]:
    """Has every one of these nodes take every model; returns what each has then. With `dry` nobody is asked."""
    shares, done = {node: Share(state) for node, state in nodes.items()}, 0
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
    client: Client, model: Model, shares: dict[str, Share], bar: Bar, *, dry: bool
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
            yield node, f"would take {size_of(model.size)}"
        else:
            left.append(node)
    under_way: dict[Future[str], str] = {}
    with ThreadPoolExecutor(MOST_AT_ONCE) as pool:
        while left or under_way:
            while left and len(under_way) < min(2 * len(having), MOST_AT_ONCE):
                node = left.pop(0)
                under_way[pool.submit(_take, client, model, node, shares[node], bar)] = node
            for ended in wait(under_way, return_when=FIRST_COMPLETED).done:
                node, why = under_way.pop(ended), ended.result()
                if not why:
                    having.add(node)
                yield node, why


def _take(client: Client, model: Model, node: str, share: Share, bar: Bar) -> str:
    """Has a node take a model; returns why it does not, or ""."""
    began, all_of_it = time.monotonic(), 0

    def taken(told: JsonObject) -> bool:
        nonlocal all_of_it
        all_of_it = max(all_of_it, told["took"] + told["left"])
        bar.say(f"{model.label} to {node}: {size_of(told['left'])} to come")
        return bool(told["has"] or told["why"])

    try:
        told = _until(client, f"/trees/{model.root}/hold?node={quote(node, safe='')}", taken)
    except CliError as error:
        return error.sentence
    finally:
        share.seconds += time.monotonic() - began
        share.took += all_of_it
    return "" if told["has"] else str(told["why"])


def _until(client: Client, path: str, is_done: Callable[[JsonObject], bool]) -> JsonObject:
    """The last answer to an order for a node. Raises CliError."""
    return ask_until(lambda: client.post(path, {}), is_done, patience=PATIENCE_SECONDS)


def verify(client: Client, models: Sequence[Model], nodes: dict[str, str], bar: Bar) -> dict[str, Share]:
    """Has every node read its copies, and get anew what is damaged. `Share.took` is what it got."""
    shares, done = {node: Share(state) for node, state in nodes.items()}, 0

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


def _read(client: Client, model: Model, node: str, share: Share, bar: Bar) -> str:
    """Has a node read its copy; returns why it lacks the model now, or ""."""
    try:
        path = f"/trees/{model.root}/verify?node={quote(node, safe='')}"
        sound = _until(client, path, lambda told: told["sound"] is not None)["sound"]
    except CliError as error:
        return error.sentence
    return "" if sound else _take(client, model, node, share, bar)


def old_versions(client: Client, names: Sequence[str]) -> list[Model]:
    """The versions that are older than the one that counts."""
    return [one for versions in versions_of(client, names) for one in versions if one.version < best(versions).version]


def drop(client: Client, model: Model) -> None:
    """Raises CliError."""
    client.delete(f"/files/{quote(model.label)}")
