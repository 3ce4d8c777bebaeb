"""A client sends nothing to another account's port, and a forwarded port serves no other account."""

from __future__ import annotations

import socket
from contextlib import closing

import pytest

from coordination.http import local_accounts, target
from coordination.http.local_accounts import ForeignPort, check_server, why_not_served
from coordination.http.target import Target, resolve
from p2p.cli import port_forward
from p2p.cli.main import main
from tests.support.accounts import NOBODY, SOMEBODY, needs_root, socket_of, sockets_of

pytestmark = needs_root


@pytest.fixture
def foreign(monkeypatch):
    """Another account listens on the default port."""
    with socket_of(NOBODY) as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        monkeypatch.setattr(target, "LOCAL_URL", f"http://127.0.0.1:{listener.getsockname()[1]}")
        monkeypatch.delenv("P2P_URL", raising=False)
        yield listener


def connect(chosen: Target):
    return closing(chosen.connect(chosen.nodes[0], 60))


@pytest.mark.parametrize("command", [["run", "true"], ["submit", "--working-dir", ".", "--", "true"], ["jobs"]])
def test_command_sends_nothing_to_another_accounts_port(foreign, command, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert main(["--timeout", "1", *command]) != 0
    assert "another account (nobody)" in capsys.readouterr().err
    with foreign.accept()[0] as accepted:
        assert accepted.recv(1) == b""


def test_named_address_may_belong_to_another_account(foreign):
    for named in (resolve(target.LOCAL_URL, env={}), resolve(env={"P2P_URL": target.LOCAL_URL, "P2P_JOB_ID": "j"})):
        with connect(named):
            pass


def test_default_port_may_belong_to_the_user_or_root(foreign, monkeypatch):
    monkeypatch.setattr(local_accounts.os, "geteuid", lambda: NOBODY)
    with connect(Target.of(None)), socket.create_server(("127.0.0.1", 0)) as of_root:
        monkeypatch.setattr(target, "LOCAL_URL", f"http://127.0.0.1:{of_root.getsockname()[1]}")
        with connect(Target.of(None)):
            pass


def test_server_cannot_hide_by_closing_its_listener(foreign):
    with connect(Target.of(target.LOCAL_URL)) as connection:
        with sockets_of(NOBODY):
            accepted, _ = foreign.accept()
        foreign.close()
        with accepted, pytest.raises(ForeignPort):
            check_server(connection, target.LOCAL_URL)


def test_forwarded_port_serves_only_its_owner_and_root(monkeypatch, capsys):
    monkeypatch.setattr(local_accounts.os, "geteuid", lambda: SOMEBODY)
    with port_forward.listen(None, 0) as listener, socket_of(NOBODY) as other:
        other.connect(listener.getsockname())
        for uid in (SOMEBODY, 0):
            with socket_of(uid) as own:
                own.connect(listener.getsockname())
                with port_forward.accept(listener) as accepted:
                    assert accepted.getpeername() == own.getsockname()
        assert other.recv(1) == b""
    assert "closed a connection from another account (nobody)" in capsys.readouterr().err


def test_forwarded_port_does_not_serve_a_program_that_sends_and_exits():
    """The kernel lists its socket as root's."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with socket_of(NOBODY) as other:
            other.connect(listener.getsockname())
            other.sendall(b"DELETE /notes.txt")
        with listener.accept()[0] as accepted:
            assert why_not_served(accepted)
