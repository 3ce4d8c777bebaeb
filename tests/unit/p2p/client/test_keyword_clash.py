"""A keyword that could be meant for the job or for its function is rejected before anything is sent."""

from __future__ import annotations

from functools import partial, wraps

import pytest

from coordination.errors import InvalidInput
from p2p import AsyncClient, Client
from p2p.client.keyword_clash import reject_clash


def train(rate, name="small", *, seed=0, calls_per_job=None): ...


def decorated(function):
    return wraps(function)(lambda *arguments, **named: function(*arguments, **named))


class Model:
    def __init__(self, rate, name): ...
    def __call__(self, rate, name): ...


@pytest.mark.parametrize("function", [train, decorated(train), partial(train, seed=1), Model, Model(1, 2)])
def test_field_that_names_an_unbound_parameter_is_rejected(function):
    with pytest.raises(InvalidInput, match=r"name: could be meant.*partial\(\w+, name=\.\.\.\).*For the job"):
        reject_clash(function, 1, {"name": "large", "cpus": 1})


@pytest.mark.parametrize(
    ("function", "positional"),
    [
        (train, 2),
        (partial(train, 0.1), 1),
        (partial(train, name="small"), 1),
        (decorated(partial(train, name="small")), 1),
        (lambda **name: None, 0),
        (lambda *name: None, 0),
        (lambda name="small", /: None, 0),
        (max, 2),
    ],
)
def test_bound_and_unnamed_parameters_are_no_conflict(function, positional):
    reject_clash(function, positional, {"name": "large"})


async def test_every_method_that_takes_a_function_rejects_it(tmp_path):
    client, asynchronous = (kind("http://127.0.0.1:1", working_dir=tmp_path) for kind in (Client, AsyncClient))
    with pytest.raises(InvalidInput, match=r"name, seed: .*partial\(train, name='small', seed=0\)"):
        client.submit(train, 0.1, name="large", seed=1)
    with pytest.raises(InvalidInput, match="calls_per_job: could be meant"):
        client.map(train, [0.1], calls_per_job=1)
    for method in (asynchronous.submit, asynchronous.map):
        with pytest.raises(InvalidInput, match="seed: could be meant"):
            await method(train, [0.1], seed=1)
