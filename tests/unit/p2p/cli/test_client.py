"""The errors of requests, as commands handle them."""

import pytest

from p2p.cli.client import ignoring
from p2p.system.errors import CommandFailed, TargetUnreachable


def test_only_the_named_statuses_are_ignored() -> None:
    with ignoring(404, 405):
        raise CommandFailed("there is no such route", status=405)
    for error in (CommandFailed("there is no leader", status=503), TargetUnreachable("no node responds")):
        with pytest.raises(type(error)), ignoring(404, 405):
            raise error
