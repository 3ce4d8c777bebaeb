"""A command gets the same arguments from our converters as from those of the installed typer."""

from pathlib import Path
from typing import Annotated

import pytest
import typer

from p2p.cli.param_types import make_light

app = typer.Typer(add_completion=False)


@app.command()
def echo(
    words: Annotated[list[str] | None, typer.Argument()] = None,
    names: Annotated[list[str] | None, typer.Option()] = None,
    ports: Annotated[list[int] | None, typer.Option()] = None,
    count: Annotated[int | None, typer.Option()] = None,
    share: Annotated[float, typer.Option()] = 0.5,
    file: Annotated[Path | None, typer.Option()] = None,
    force: Annotated[bool, typer.Option()] = False,
):
    return words, names, ports, count, share, file, force


@pytest.mark.parametrize("line", ["", "a b --names c --names d --ports 1 --count 2 --share 3 --file e --force"])
def test_omitted_and_given_arguments_are_converted_as_typer_does(line):
    plain, light = typer.main.get_command(app), make_light(typer.main.get_command(app))

    assert repr(light.main(line.split(), standalone_mode=False)) == repr(
        plain.main(line.split(), standalone_mode=False)
    )
