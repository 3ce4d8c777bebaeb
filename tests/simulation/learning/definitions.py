"""Generates jobs.yaml files, as data that the oracle reads without the product's parser."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import product
from random import Random
from typing import Any, NamedTuple

FOLDER = "game"
PARAMS = {"size": 9, "rate": 1}  # the defaults of every kind
WIN_RATE = 0.55
REVISION = "REVISION"  # the variable that tells the oracle under which definition a job was submitted
CODE = "CODE"  # a service has this variable instead, so that its instances outlast the deploys of other kinds
BROKEN = "BROKEN"  # the variable that makes every attempt fail
KEEPERS = ("selfplay", "training", "gauntlet")  # the kinds of `Definition.keeps`
NEW_NAMES = {"selfplay": "playing", "training": "learning", "indexer": "cataloguer"}
LOOP_STATE = "loops/main"


class Series(NamedTuple):
    kind: str
    params: tuple[tuple[str, Any], ...]  # the varied ones

    def __str__(self) -> str:
        return " ".join([self.kind, *(f"{name}={value}" for name, value in self.params)])

    def fill(self, text: str) -> str:
        return text.format_map(PARAMS | dict(self.params))

    def continues(self, other: Series) -> bool:
        """Whether this series takes over what the other has used, after a change of the params of `vary`."""
        theirs = dict(other.params)
        return self.has_other_axes(other) and all(theirs.get(name, value) == value for name, value in self.params)

    def has_other_axes(self, other: Series) -> bool:
        """Whether the two belong to definitions of one kind that vary different params."""
        return self.kind == other.kind and dict(self.params).keys() != dict(other.params).keys()


@dataclass(frozen=True)
class Kind:
    name: str
    inputs: Mapping[str, str]
    publish: str | None
    keep: int
    vary: Mapping[str, list[int]] = field(default_factory=dict)
    pending: int = 0
    after: Mapping[str, int] = field(default_factory=dict)
    more: Mapping[str, Any] = field(default_factory=dict)
    has_seed: bool = False
    code: int = 0  # only of a service

    def series_of(self, params: Mapping[str, Any]) -> Series:
        return Series(self.name, tuple((name, (PARAMS | params)[name]) for name in sorted(self.vary)))

    def all_series(self) -> list[Series]:
        rows = product(*(sorted(set(values)) for values in self.vary.values()))
        return [self.series_of(dict(zip(self.vary, row, strict=True))) for row in rows]

    def trigger_of(self, series: Series) -> dict[str, int]:
        return {series.fill(name): least for name, least in self.after.items()}

    def as_yaml(self, revision: int) -> dict[str, Any]:
        body = {"working_dir": FOLDER, "command": [f"./{self.name}", "{size}", "{rate}"], "params": PARAMS}
        body |= {"env": {REVISION: str(revision)}, "inputs": self.inputs, "keep": self.keep, **self.more}
        if self.publish:
            body |= {"outputs": ["out"], "publish": self.publish}
        if self.code:
            body |= {"service": True, "outputs": ["out/*"], "env": {CODE: str(self.code)}}
            body["description"] = f"{REVISION} {revision}"
        if self.pending or self.after:
            body["populate"] = {"vary": self.vary} | (
                {"after": self.after} if self.after else {"pending": self.pending}
            )
        if self.has_seed:
            body |= {"command": [*body["command"], "{seed}"], "params": PARAMS | {"seed": 0}}
            body["populate"]["seed_param"] = "seed"
        return body


@dataclass(frozen=True)
class Definition:
    """The choices from which a file is generated. The defaults give the file of the self-play guide."""

    sizes: tuple[int, ...] = (9, 13)
    players: int = 60  # `pending` of selfplay; without it, a loop or a schedule must play
    has_loop: bool = False
    has_schedule: bool = False
    has_nightly_training: bool = False  # it competes with the triggered one
    best: str = "@latest"  # the form in which selfplay reads the model
    window: str = "last2000"
    after: int = 50
    rates: tuple[int, ...] = ()  # a second varied param of the readers of games
    keeps: tuple[int, int, int] = (2_000, 5, 50)
    gate: Any = field(default_factory=lambda: {"win_rate": WIN_RATE})
    attempts: int = 3
    indexer: str = ""  # what a reader of @new publishes: "index" (which it also reads), "report" or "nothing"
    removed: str = ""  # a kind
    is_renamed: bool = False  # its kinds have their `NEW_NAMES`
    has_aliases: bool = False  # each of those kinds also answers to its other name
    baseline: str = ""  # a version that it names by its number
    revision: int = 0
    # Only in the scenarios with services:
    code: int = 0  # the release of the services' programs
    long_lived: tuple[str, ...] = ()  # the kinds that are services
    is_trainer_broken: bool = False  # only if it runs as jobs

    @cached_property
    def kinds(self) -> dict[str, Kind]:
        return {kind.name: kind for kind in self._kinds() if kind.name != self.removed}

    def _kinds(self) -> Iterator[Kind]:
        games, net, best = "games-{size}", "net-{size}", "best-{size}"
        sizes, retries = {"size": list(self.sizes)}, {"max_attempts": self.attempts}
        readers = sizes | ({"rate": list(self.rates)} if self.rates else {})
        trainers = sizes | ({"rate": [self.rates[0]]} if self.rates else {})  # two would overwrite each other's model
        shares = {"size": [self.sizes[0], *self.sizes]} if self.players else {}
        has_seed = bool(self.code and self.players and not self.has_loop)
        player = Kind("selfplay", {"best": best + self.best}, games, self.keeps[0], shares, self.players)
        if "selfplay" in self.long_lived:
            follow = {"best": f"{best}@last{min(self.keeps[2], 2)}"}
            player = replace(player, inputs={}, vary=sizes, more={"follow": follow}, code=self.code)
        yield replace(player, has_seed=has_seed)
        window, previous = {"games": f"{games}@{self.window}"}, {"previous": f"{net}@latest"}
        if "training" in self.long_lived:
            more = {"follow": window}
            yield Kind("training", previous, net, self.keeps[1], sizes, len(self.sizes), more=more, code=self.code)
        else:
            more = retries | ({"env": {REVISION: str(self.revision), BROKEN: "1"}} if self.is_trainer_broken else {})
            yield Kind(
                "training", window | previous, net, self.keeps[1], trainers, after={games: self.after}, more=more
            )
        inputs, gate = {"candidate": f"{net}@latest", "best": f"{best}@latest"}, retries | {"publish_if": self.gate}
        yield Kind("gauntlet", inputs, best, self.keeps[2], sizes, after={net: 1}, more=gate)
        if self.indexer:
            name = None if self.indexer == "nothing" else self.indexer + "-{size}"
            inputs = {"games": f"{games}@new"} | ({"previous": f"{name}@latest"} if self.indexer == "index" else {})
            vary = trainers if self.indexer == "index" else readers
            yield Kind("indexer", inputs, name, 2, vary, after={games: 2}, more=retries)
        if self.has_loop or self.has_schedule:  # an array, which cannot publish
            yield Kind("rating", {"best": f"{best}@latest", "games": f"{games}@last2"}, None, 2)
        if self.has_loop:
            yield Kind("summary", {}, None, 2)
        if self.baseline:
            yield Kind("audit", {"model": self.baseline}, None, 2)

    @cached_property
    def readers_of_new(self) -> list[tuple[Series, str]]:
        """Each series that reads a name through ``@new``, with that name."""
        return [
            (series, series.fill(text.removesuffix("@new")))
            for kind in self.kinds.values()
            for text in kind.inputs.values()
            if text.endswith("@new")
            for series in kind.all_series()
        ]

    @cached_property
    def continued(self) -> set[str]:
        """The names of which a trainer or a loop reads the newest version in order to make the next."""
        trainers = (kind for kind in self.kinds.values() if "previous" in kind.inputs)
        names = {series.fill(kind.publish) for kind in trainers for series in kind.all_series()}
        return names | ({LOOP_STATE} if self.has_loop and "selfplay" in self.kinds else set())

    def name_of(self, kind: str) -> str:
        return NEW_NAMES.get(kind, kind) if self.is_renamed else kind

    def _as_yaml(self, kind: Kind) -> dict[str, Any]:
        other = kind.name if self.is_renamed else NEW_NAMES.get(kind.name)
        return kind.as_yaml(self.revision) | (
            {"aliases": [other]} if self.has_aliases and kind.name in NEW_NAMES else {}
        )

    @property
    def text(self) -> str:
        plays = [{"kind": self.name_of("selfplay"), "params": {"size": size}} for size in 2 * self.sizes]
        plays = [*plays, {"kind": "rating", "array": "1-3%2"}] if "selfplay" in self.kinds else []
        file = {
            "kinds": {self.name_of(name): self._as_yaml(kind) for name, kind in self.kinds.items()},
            "schedules": {},
        }
        if self.has_loop and plays:
            last = {"kind": "summary", "depends_on": [f"#{number}:ended" for number in range(len(plays))]}
            last["from"] = {"games": "#0", "ratings": f"#{len(plays) - 1}"}
            file["loops"] = {"main": {"jobs": [*plays, last]}}
        for number, job in enumerate(plays if self.has_schedule else ()):
            file["schedules"][f"play-{number}"] = {"cron": f"{10 * number} * * * *", "job": job}
        if self.has_nightly_training and "training" in self.kinds and self.window != "new":
            file["schedules"]["train"] = {"cron": "0 */2 * * *", "job": {"kind": self.name_of("training")}}
        return json.dumps(file, indent=1)


def revision_in(text: str) -> int:
    return int(re.search(rf"{REVISION}\W+(\d+)", text)[1])


def first_name(kind: str) -> str:
    return next((first for first, new in NEW_NAMES.items() if new == kind), kind)


def series_in(key: str) -> Series:
    """From its name in a response."""
    params = tuple((name, int(value)) for name, value in re.findall(r"(\w+)=(\d+)", key))
    return Series(first_name(re.match(r"\w+", key)[0]), params)


_CHOICES: dict[str, list[Any]] = {
    "sizes": [(9,), (9, 13), (13, 9)],
    "players": [0, 3, 5],
    "has_loop": [False, False, True],
    "has_schedule": [False, False, True],
    "has_nightly_training": [False, False, True],
    "window": ["last2", "last4", "last2h", "new", "new"],
    "after": [1, 2, 4],
    "rates": [(), (), (1,), (1, 2)],
    "keeps": [(4, 1, 1), (4, 2, 3), (6, 3, 2), (10, 5, 5)],
    "gate": [{"win_rate": WIN_RATE}, "has_outputs"],
    "attempts": [1, 1, 3],
    "indexer": ["", "index", "report", "nothing"],
}
_LONG_LIVED = [("selfplay",), ("selfplay",), ("selfplay", "training"), ("selfplay", "training"), ("training",), ()]


def drawn(rng: Random, *, has_services: bool) -> Definition:
    definition = Definition(**{name: rng.choice(values) for name, values in _CHOICES.items()})
    if has_services:
        definition = replace(definition, code=1, long_lived=rng.choice(_LONG_LIVED[:-1]))
    return _with_producer(_fitted_to_services(definition))


def changed(definition: Definition, rng: Random) -> Definition:
    """Changes some choices, renames kinds, and removes or restores one. The product may reject the result."""
    changes = {name: rng.choice(_CHOICES[name]) for name in rng.sample(list(_CHOICES), 3)}
    removed = rng.choice(["selfplay", "training", "gauntlet", "indexer"]) if rng.random() < 0.2 else ""
    best = rng.choice(["", "@milestone"]) if rng.random() < 0.15 else "@latest"
    renames = rng.random() < 0.15
    if definition.code:
        changes |= {"code": definition.code + rng.randint(0, 1), "is_trainer_broken": rng.random() < 0.25}
        changes |= {"long_lived": rng.choice(_LONG_LIVED)} if rng.random() < 0.4 else {}
    new = _with_producer(_fitted_to_services(replace(definition, **changes, removed=removed, best=best)))
    needs_aliases = renames or not new.kinds.keys() <= definition.kinds.keys()
    return replace(new, is_renamed=new.is_renamed != renames, has_aliases=needs_aliases or rng.random() < 0.5)


def _fitted_to_services(definition: Definition) -> Definition:
    """A service never completes, so no loop or schedule submits it, and it cannot use up ``@new``."""
    if "selfplay" in definition.long_lived:
        definition = replace(definition, players=definition.players or 2, has_loop=False, has_schedule=False)
    if "training" in definition.long_lived:
        definition = replace(definition, window=definition.window.replace("new", "last4"), has_nightly_training=False)
    return definition


def _with_producer(definition: Definition) -> Definition:
    has_producer = definition.players or definition.has_loop or definition.has_schedule
    return definition if has_producer else replace(definition, has_schedule=True)
