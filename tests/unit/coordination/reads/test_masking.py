"""Credentials in a job's record."""

from coordination.queue.commands import AttemptDone
from coordination.reads.masking import masked
from tests.unit.coordination.leader.placing.test_immediate_claims import Leader, leading

URL, SHOWN = "postgresql://app:hunter2@db:5432/runs", "postgresql://app:***@db:5432/runs"


def record(url):
    return {
        "command": ["sh", "-c", f"psql {url} -c 'select 1'"],
        "setup": "pip install -i https://mirror:8080 a@b",
        "env": {"DATABASE_URL": url, "MAIL": "ann@example.org"},
        "params": {"stores": [url], "seed": 1},
        "error": f"exit 2: + psql {url}\nrefused",
    }


def test_passwords_in_urls_are_masked_and_nothing_else():
    assert masked(record(URL)) == record(SHOWN)


def test_shared_values_are_not_modified():
    env = {"HF_TOKEN": "x", "DATABASE_URL": URL}
    assert masked({"env": env})["env"] == {"HF_TOKEN": "***", "DATABASE_URL": SHOWN}
    assert env == {"HF_TOKEN": "x", "DATABASE_URL": URL}


async def test_password_in_an_error_is_not_stored(tmp_path):
    async with leading(Leader(str(tmp_path / "state.db"))) as leader:
        (job,) = await leader.submit({"max_attempts": 1})
        await leader.claim("w")
        await leader.dispatcher.results.finish(
            (AttemptDone(job, 1, "w", False, None, f"+ psql {URL}", 2, True, 1, "exit"),)
        )
        stored = await leader.dispatcher.ask(lambda reader: reader.job(job))
    assert SHOWN in stored["error"] and "hunter2" not in repr(stored)
