"""Calls of a provider, with real scripts: time limits, secrets and messages."""

from __future__ import annotations

from types import SimpleNamespace

from coordination.errors import Refused
from coordination.pools.records import RentedMachine
from p2p.features.pools.provider_calls import ProviderCalls
from p2p.features.pools.providers import PROVIDERS
from tests.unit.coordination.pools.support import pool
from tests.unit.p2p.system.test_subprocesses import check_cancelled_call

KEY, TOKEN = "key-5f2b9c41d7", "token-77e1a0c3b2"


class Secrets:
    async def for_attempt(self, owner, names):
        if "missing" in names.values():
            raise Refused(404, "there is no secret missing")
        return SimpleNamespace(values=dict.fromkeys(names, KEY))


def now_ms():
    return 1_000_000


async def join_command(pool, name, token):
    return f"join {token}"


async def error_of_up(script, *, age_ms=0, **fields):
    calls = ProviderCalls(Secrets(), join_command, now_ms)
    rented = pool(provider="command", options={"up": script}, **{"secrets": {"API_KEY": "key"}, **fields})
    calls.up(rented, RentedMachine(name="m", pool="a", requested_ms=now_ms() - age_ms), TOKEN)
    assert calls.calling == {"m"}
    await calls.responded.wait()
    assert not calls.calling
    return calls.ups["m"].error


async def test_a_script_gets_the_name_the_join_command_and_the_secrets():
    assert await error_of_up(f'test "$1/$P2P_JOIN_COMMAND/$API_KEY" = "m/join {TOKEN}/{KEY}"') == ""


async def test_an_error_is_one_line_without_secrets():
    error = await error_of_up(r'printf "\033[31m$API_KEY\n$P2P_JOIN_COMMAND\n" >&2; seq 9000 >&2; exit 3')
    assert error.startswith("the up script exited with code 3: ") and error.endswith("9000")
    assert KEY not in error and TOKEN not in error and error.isprintable() and len(error) < 1_100


async def test_a_request_ends_at_its_time_limit():
    assert "took longer than" in await error_of_up("sleep 600", join_seconds=0.5)


async def test_a_request_is_not_sent_after_its_time_limit(tmp_path):
    assert "too slow" in await error_of_up(f"touch {tmp_path}/sent", age_ms=901_000)
    assert not (tmp_path / "sent").exists()


async def test_a_deleted_secret_is_named():
    assert "there is no secret missing" in await error_of_up("true", secrets={"API_KEY": "missing"})


async def test_script_has_exited_when_its_cancelled_call_returns(monkeypatch):
    provider = PROVIDERS["command"](pool(provider="command"), "label", {})
    await check_cancelled_call(lambda: provider.run(["sleep"]), monkeypatch)
