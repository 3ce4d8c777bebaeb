"""Which parts of a job, a schedule and a jobs.yaml are sealed, and which values are masked."""

import base64
import json
import random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import yaml

from config import credentials, secret_names
from coordination.errors import Refused
from coordination.jobs import sealing
from coordination.jobs.features import NODE
from coordination.jobs.kinds import Kinds
from coordination.jobs.lane import secrets_of
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.definitions import credentials as in_definition
from coordination.leader.submitting import job_credentials
from coordination.leader.voters import Voters
from p2p.access.cluster_token import ClusterToken
from p2p.access.sealed_values import KeySealer, SealedValues
from p2p.access.secret_keys import DataKeys
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.credentials import unsealing
from tests.unit.coordination.jobs.test_schedules import FIRST, HOURLY, leader  # noqa: F401 - a fixture

KEY = "made-up-Key-123"
TOKEN = "hf_" + "mAdEuP" * 5


class Recording:
    """A `Seal` that remembers the credentials by their sealed values."""

    def __init__(self):
        self.clear, self._seal = {}, KeySealer("k", b"k" * 32, b"k" * 32).for_user("ann")

    def __call__(self, credential):
        self.clear[self._seal(credential)] = credential
        return self._seal(credential)


def sealed(job, **options):
    """The stored job, and its credentials by their sealed values. Checks that unsealing restores the job."""
    seal = Recording()
    stored = job | sealing.sealed_fields(job, seal, **options)
    assert stored | sealing.unsealed_fields(stored, seal.clear) == job
    return stored, seal.clear


@pytest.mark.parametrize(
    ("job", "found"),
    [
        ({"env": {"WANDB_API_KEY": "short", "DB_PASSWORD": "pa$SWORD{x}"}}, {"short", "pa$SWORD{x}"}),
        ({"env": {"OPENAI": "sk-proj-a1B2c3D4e5F6g7H8i9"}}, {"sk-proj-a1B2c3D4e5F6g7H8i9"}),
        ({"env": {"HF_TOKEN": KEY}, "command": ["login", f"--token={KEY}"]}, {KEY}),
        ({"env": {"DATABASE_URL": "postgres://u:p@ss%zz@db/x?sslmode=on"}}, {"p@ss%zz"}),
        ({"inputs": {"a": "https://u:1%s@h/a?X-Amz-Credential=A%2Fb&X-Goog-Signature=f0&n=1"}}, {"1%s", "A%2Fb", "f0"}),
        ({"setup": f"git clone https://{TOKEN}@h && curl 'https://h/a?sv=1&sig=Zx%3D'"}, {TOKEN, "Zx%3D"}),
        ({"grid": {"n": ["a"]}, "command": ["https://u:pw-{n}-{array_index}@h"]}, {"pw-", "-"}),
        ({"slurm": {"script": "psql pg://u:pw@h", "environment": {"HF_TOKEN": "t"}}}, {"pw", "t"}),
        ({"env": {"MAX_TOKEN": "4096", "EOS_TOKEN": "</s>", "RUN": "sk-learn-baseline-with-scaling"}}, set()),
        ({"env": {"GOOGLE_APPLICATION_CREDENTIALS": "/keys/a.json", "USE_AUTH_TOKEN": "true"}}, set()),
        ({"command": ["sh", "-c", "git clone https://x:$GH_TOKEN@h/r; curl https://h/?token=${T}"]}, set()),
        ({"command": ["ssh://git@h/r", "https://h:8080/a@b?key=train/part-1&max_tokens=5", "a?token=b"]}, set()),
    ],
)
def test_credentials_are_sealed_and_nothing_else(job, found):
    stored, clear = sealed(job)
    assert set(clear.values()) == found
    assert not sealing.has_clear_credentials(stored)
    assert "sealed" not in credentials.masked_text(json.dumps(stored))


def test_unsealing_restores_any_text():
    draw = random.Random(117)
    words = [*"@:/?&= \n'\"\\$é", "https://", "pg://u:", "?sig=", "&token=", "{n}", "{array_index}", KEY, ".sealed"]
    for _ in range(500):
        a, b, c = ("".join(draw.choices(words, k=draw.randrange(1, 12))) for _ in range(3))
        job = {"command": [a], "env": {"API_KEY": b, "A": a}, "inputs": {"a": c}, "params": {"n": c}}
        sealed(job, is_checked=draw.random() < 0.5)


def test_schedule_keeps_the_characters_that_matter_to_a_shell():
    stored, _ = sealed({"params": {"url": "https://u:a;b'c@h"}}, is_checked=False)
    assert credentials.without_sealed(stored["params"]["url"]) == "https://u:***;***'***@h"


def test_only_values_that_are_unlike_results_are_masked():
    env = {
        "A_API_KEY": "eleven-char", "B_API_KEY": "twelve-chars", "C_PASSWORD": "0.123456789012",
        "D_SECRET": "keys/account.json", "E_SECRET": "wJalr/K7MDENG/bPxRfiCY",
        "F_SECRET": "{\n  1234567890\n  one-long-line-of-it\n}",
    }  # fmt: skip
    dotenv = f"MODEL=a-long-model-name\nexport HF_TOKEN='{KEY}'\nDB=pg://u:long%21password@db\nnot a variable"
    stored, clear = sealed({"env": env, "env_files": {".env": base64.b64encode(dotenv.encode()).decode()}})
    assert set(unsealing.to_mask(ClaimedSpec(stored), clear)) == {
        "twelve-chars", "wJalr/K7MDENG/bPxRfiCY", "one-long-line-of-it", KEY, "long%21password", "long!password",
    }  # fmt: skip


def masked_values(job):
    stored, clear = sealed(job)
    return set(unsealing.to_mask(ClaimedSpec(stored), clear))


def test_words_and_markers_under_an_ambiguous_name_are_not_masked():
    env = {
        "FORWARD_PASS": "reparameterized", "BACKWARD_PASS": "flash_attention_2", "STOP_TOKEN": "<|endoftext|>",
        "IMAGE_TOKEN": "<|image_pad|>", "MY_TOKEN": "9f8a7b6c5d4e3f2a", "DB_PASS": "correct-horse-battery",
    }  # fmt: skip
    dotenv = base64.b64encode("\n".join(map("=".join, env.items())).encode()).decode()
    for job in ({"env": env, "command": ["reparameterized"]}, {"env_files": {".env": dotenv}}):
        assert masked_values(job) == {env["MY_TOKEN"], env["DB_PASS"]}
    assert set(sealed({"env": {"NUM_PASS": "3", "MY_PASS": "123456"}})[1].values()) == {"123456"}


def test_key_that_starts_with_a_slash_is_no_path():
    key, path = "/JalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", "/home/Ann/projects/experiment2/keys/cloud"[:40]
    assert masked_values({"env": {"AWS_SECRET_ACCESS_KEY": key}}) == {key}
    assert not sealed({"env": {"AWS_SECRET_ACCESS_KEY": path}})[1]


def test_user_name_in_a_url_is_no_credential():
    names = ("myorg", "jonathan-smith", "$gh_token", "jonathan.smith%40example.com")
    urls = [f"https://{name}@host/repository" for name in names]
    assert not sealed({"command": urls, "inputs": dict(zip("abcd", urls, strict=True))})[1]


@pytest.mark.parametrize(
    "fields",
    [
        {"command": ["login", "--token", TOKEN]},
        {"command": ["login", "{k}"], "params": {"k": TOKEN}},
        {"command": ["true"], "env": {"HF_TOKEN": "{k}"}, "grid": {"k": [TOKEN, "b"]}},
    ],
)
async def test_token_of_a_known_format_is_sealed_in_any_text(leader, store, fields):  # noqa: F811
    ids = (await leader.dispatcher.submitter.submit([fields], batch=False, key="k", digest=""))["ids"]
    stored = str(leader.reader.stored.find(ids[0]))
    assert TOKEN not in stored
    assert list((await store.unseal(None, sealing.sealed_values_in(stored))).values()) == [TOKEN]


def test_names_that_start_like_a_token_are_not_sealed():
    names = [
        "hf_model_checkpoint_final",
        "sk-learn-baseline-model",
        "hf_internationalization",
        "hf_run_3f9a1c2e77b0aa12",
    ]
    assert not sealed({"command": names})[1]


def test_prefetch_gets_no_sealed_values():
    inputs = {"a": {"url": "https://u:pw@h/a"}, "b": {"url": "hf://org/model"}}
    stored, _ = sealed({"inputs": inputs, "env": {"HF_TOKEN": KEY, "A": "1"}})
    assert unsealing.without_sealed(stored) == {"inputs": {"b": inputs["b"]}, "env": {"A": "1"}}


def test_definition_is_sealed_in_its_text():
    text = f"""# é https://u:{KEY}@old
kinds:
  a:
    command: [curl, 'https://u:{KEY}''s@h/a?sig={KEY}']
    env: &shared {{HF_TOKEN: &token {KEY}, A_PASSWORD: 123456, B_PASSWORD: "{KEY}\\u0021", N: 1}}
  b:
    command: [echo]
    secrets: {{OTHER_TOKEN: a-secrets-name}}
    env:
      <<: *shared
      C_TOKEN: *token
      D_SECRET: |
        {KEY}
        second line
      E: x
"""
    seal = Recording()
    stored = in_definition.sealed(Kinds.parse(text), seal).text
    assert KEY not in stored and "123456" not in stored and "a-secrets-name" in stored
    assert stored.count("\n") == text.count("\n")
    before, after = (yaml.load(source, yaml.BaseLoader) for source in (text, stored))
    assert sealing.with_texts(after, lambda value: sealing.unsealed(value, seal.clear)) == before


@pytest.fixture
def store(leader):  # noqa: F811
    """The leader's store. Its data keys are in `records`."""
    records = {}

    async def change(*changes):
        records.update({change.name: change.body for change in changes})

    access = SimpleNamespace(stored=AsyncMock(return_value=records), change=change)
    made = SealedValues(access, leader.dispatcher, DataKeys(ClusterToken("a token")))
    made._records, made.records = access.stored, records
    leader.dispatcher.credentials = lambda: made
    return made


async def test_run_of_a_schedule_needs_its_credential_like_a_secret(leader, store):  # noqa: F811
    scheduler = Scheduler(leader.dispatcher)
    row = await scheduler.put("s", {**HOURLY, "job": {"command": ["true"], "env": {"HF_TOKEN": KEY}}})
    assert KEY not in str(row)
    await scheduler.switch("s", True)
    leader.clock.now = FIRST
    await scheduler.run_due()
    id = (await scheduler.row("s"))["last_job"]
    lane = leader.reader.stored.find(id).job.requires
    assert secrets_of(lane) == (secret_names.CREDENTIALS,) and NODE in json.loads(lane)["features"]
    assert leader.reader.job(id)["secrets"] == {secret_names.CREDENTIALS_VARIABLE: secret_names.CREDENTIALS}
    assert list((await job_credentials.unsealed(leader.dispatcher, id)).values()) == [KEY]
    store.records.clear()
    with pytest.raises(Refused, match="another cluster token"):
        await job_credentials.unsealed(leader.dispatcher, id)


async def test_sealed_value_is_of_no_use_to_another_user(store):
    value = (await store.sealer()).for_user("ann")(KEY)
    assert (await store.unseal("ann", [value]), await store.unseal("bob", [value])) == ({value: KEY}, {})


async def test_nothing_is_sealed_until_all_voters_can_unseal(leader, store):  # noqa: F811
    leader.dispatcher.voters = lambda: Voters(are_upgraded=False, outdated=("old",))
    body = {"command": ["true"], "env": {"HF_TOKEN": KEY}}
    (id,) = (await leader.dispatcher.submitter.submit([body], batch=False, key="k", digest=""))["ids"]
    assert (leader.reader.job(id)["env"], store.records) == (body["env"], {})
