"""The store of secrets: its routes, its keys, and which job gets which value."""

import pytest

from coordination.errors import Refused
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.scheduling.fit import Offer
from p2p.access import secret_keys
from p2p.access.cluster_token import ClusterToken
from p2p.access.secret_keys import DataKeys
from p2p.access.secrets import Secrets
from tests.unit.p2p.api.boxes import TOKEN, boxes

VALUE, OTHER_TOKEN = "hf_Zq81kT0ps3cr3t", "other-other-other-other"
ADMIN = {"Authorization": f"Bearer {TOKEN}"}
JOB = {"command": ["true"], "secrets": ["KEY"]}


@pytest.fixture(autouse=True)
def cheap_scrypt(monkeypatch):
    monkeypatch.setattr(secret_keys, "SCRYPT_COST", 2)


@pytest.fixture
async def led(tmp_path):
    async with boxes(tmp_path, token=TOKEN) as made:
        await made.elect(made.a)
        yield made


async def member(led, name):
    added = await led.a.ask("POST", "/users", {"name": name}, headers=ADMIN)
    return {"Authorization": f"Bearer {added.body['token']}"}


def restarted(led, token):
    """The store of a node that has only the records, this token and the key file."""
    return Secrets(led.a.context.access, DataKeys(ClusterToken(token), lambda: led.a.folder / "secrets.key"))


async def value_of(secrets, name="KEY", user="ann"):
    return (await secrets.for_attempt(user, {"V": name})).values["V"]


async def test_members_see_and_change_only_their_own_secrets(led):
    ann, bob = await member(led, "ann"), await member(led, "bob")
    answers = [
        await led.b.ask("POST", "/secrets/KEY", {"value": VALUE}, headers=ann),
        await led.b.ask("POST", "/secrets/ALL?shared=1", {"value": VALUE}, headers=ADMIN),
        await led.b.ask("POST", "/secrets/ALL?shared=1", {"value": VALUE}, headers=bob),
        await led.b.ask("POST", "/secrets/KEY?user=ann", {"value": VALUE}, headers=bob),
        await led.b.ask("DELETE", "/secrets/KEY?user=ann", {}, headers=bob),
        await led.b.ask("DELETE", "/secrets/KEY", {}, headers=bob),
        await led.b.ask("GET", "/secrets/KEY", headers=ann),
    ]
    assert [answer.status for answer in answers] == [200, 200, 403, 403, 403, 404, 405]
    for caller, names in ((ann, ["ALL", "KEY"]), (bob, ["ALL"]), (ADMIN, ["ALL", "KEY"])):
        answers.append(await led.b.ask("GET", "/secrets", headers=caller))
        assert [secret["name"] for secret in answers[-1].body["secrets"]] == names
    assert VALUE not in repr(answers)
    assert not [command for command in led.queue.commands if VALUE.encode() in c.encode(command)]


async def test_removing_a_user_deletes_the_users_secrets(led):
    await led.a.ask("POST", "/secrets/KEY", {"value": VALUE}, headers=await member(led, "ann"))
    assert (await led.a.ask("DELETE", "/users/ann", {}, headers=ADMIN)).status == 200
    assert await led.a.context.secrets.describe() == []


@pytest.mark.parametrize(
    ("name", "value", "field"),
    [("1x", VALUE, "name"), ("A%2FB", VALUE, "name"), ("A", " \n", "value"), ("A", f"{VALUE}\0", "value"),
     ("A", f"{VALUE}\ud800", "value"), ("A", VALUE * 4000, "value")],
    ids=["digit", "slash", "blank", "nul", "surrogate", "large"],
)  # fmt: skip
async def test_bad_secret_is_rejected_without_showing_it(led, name, value, field):
    answer = await led.a.ask("POST", f"/secrets/{name}", {"value": value}, headers=ADMIN)
    assert (answer.status, answer.body["field"]) == (422, field)
    assert VALUE not in repr(answer)


async def test_own_secret_takes_precedence_over_a_shared_one(led):
    secrets = led.a.context.secrets
    await secrets.put(None, "KEY", "shared")
    await secrets.put("ann", "KEY", VALUE)
    assert [await value_of(secrets, user=user) for user in ("ann", "bob", None)] == [VALUE, "shared", "shared"]


async def test_another_token_cannot_decrypt_but_can_set_secrets_again(led):
    await led.a.context.secrets.put("ann", "KEY", VALUE)
    assert await value_of(restarted(led, TOKEN)) == VALUE
    other = restarted(led, OTHER_TOKEN)
    await other.maintain()
    assert [secret["readable"] for secret in await other.describe()] == [False]
    with pytest.raises(Refused, match="stored under another cluster token"):
        await value_of(other)
    await other.put("ann", "KEY", "again")
    assert await value_of(restarted(led, OTHER_TOKEN)) == "again"


async def test_rotation_moves_secrets_to_the_new_token_and_retires_the_key(led):
    access, secrets = led.a.context.access, led.a.context.secrets
    await secrets.put("ann", "KEY", VALUE)
    await access.change(*await secrets.rewrap(OTHER_TOKEN))
    with pytest.raises(Refused):
        await value_of(restarted(led, TOKEN))
    rotated = restarted(led, OTHER_TOKEN)
    assert await value_of(rotated) == VALUE
    await rotated.put("ann", "NEW", VALUE)
    assert len({record["key"] for record in (await access.stored("secret")).values()}) == 2


async def test_cluster_that_gains_a_token_stops_needing_the_key_file(led):
    key_file = led.a.folder / "secrets.key"
    await restarted(led, None).put("ann", "KEY", VALUE)
    assert key_file.stat().st_mode & 0o777 == 0o600
    assert await value_of(restarted(led, None)) == await value_of(restarted(led, TOKEN)) == VALUE
    await restarted(led, TOKEN).maintain()
    key_file.unlink()
    assert await value_of(restarted(led, TOKEN)) == VALUE


async def test_values_go_only_to_the_worker_that_holds_the_attempt(led):
    dispatcher = led.a.dispatcher
    await led.a.context.secrets.put("ann", "KEY", VALUE)
    job = (await led.a.ask("POST", "/jobs", JOB, headers=await member(led, "ann"))).body["id"]
    claim = {"worker": "external", "resources": {"cpus": 1}, "features": ["secrets"]}
    assert (await led.a.ask("POST", "/worker/claim", claim, headers=ADMIN)).body["jobs"] == []
    offer = Offer(node="w", cpus=1)
    dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 1))
    claimed, _ = await dispatcher.placement.claim("w", wait_seconds=0)
    assert VALUE not in repr(claimed)
    assert (await dispatcher.attempts.secrets_of(job, 1, "w")).values == {"KEY": VALUE}
    for attempt, worker in ((1, "external"), (2, "w")):
        with pytest.raises(Refused):
            await dispatcher.attempts.secrets_of(job, attempt, worker)
    await dispatcher.operator.cancel([job], "", key="")
    with pytest.raises(Refused):
        await dispatcher.attempts.secrets_of(job, 1, "w")


async def test_member_cannot_submit_a_job_with_the_secret_of_another(led):
    await led.a.context.secrets.put("ann", "KEY", VALUE)
    ann, bob = await member(led, "ann"), await member(led, "bob")
    assert (await led.a.ask("POST", "/jobs", JOB, headers=ann)).status == 201
    assert (await led.a.ask("POST", "/jobs", JOB, headers=bob)).status == 422
    assert (await led.a.ask("POST", "/jobs", {**JOB, "user": "ann"}, headers=bob)).status == 403
    await led.a.context.secrets.delete("ann", "KEY")
    assert (await led.a.ask("POST", "/jobs", JOB, headers=ann)).status == 422


async def test_schedule_uses_the_secrets_of_its_author(led):
    schedule, ann = {"name": "nightly", "cron": "0 3 * * *", "job": JOB}, {**ADMIN, "P2P-User": "ann"}
    assert (await led.a.ask("POST", "/schedules", schedule, headers=ann)).body["field"] == "job.secrets.KEY"
    await led.a.context.secrets.put("ann", "KEY", VALUE)
    assert (await led.a.ask("POST", "/schedules", schedule, headers=ann)).body["schedule"]["job"]["user"] == "ann"


@pytest.mark.parametrize(
    "more",
    [{"secrets": ["P2P_URL=KEY"]}, {"secrets": ["my-key"]}, {"secrets": ["A=KEY", "A=B"]}, {"env": {"KEY": "x"}}],
    ids=["reserved", "no variable", "twice", "also in env"],
)
async def test_conflicting_variable_is_rejected(led, more):
    await led.a.context.secrets.put(None, "KEY", VALUE)
    answer = await led.a.ask("POST", "/jobs", JOB | more, headers=ADMIN)
    assert (answer.status, answer.body["field"]) == (422, "secrets")


@pytest.mark.parametrize("variable", ["HF_TOKEN", "HF"])
async def test_value_in_place_of_a_name_is_not_repeated(led, variable):
    job = {"command": ["true"], "secrets": [f"{variable}={VALUE}"]}
    answer = await led.a.ask("POST", "/jobs", job, headers=await member(led, "ann"))
    assert answer.status == 422 and VALUE not in repr(answer)
    assert "not its value" in answer.body["detail"] and f"`p2pctl jobs secrets set {variable}`" in answer.body["detail"]
