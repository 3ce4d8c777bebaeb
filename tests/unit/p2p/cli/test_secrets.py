"""How `p2pctl jobs secrets set` reads a value, and which variables are passed as secrets or get the hint to use one."""

import pytest

from config.credentials import is_credential
from config.secret_names import check_value
from p2p.cli.access.secret_input import value_in
from p2p.cli.access.secrets import MOST_READ, _text_of
from p2p.cli.output.terminal import say
from p2p.cli.submit.job_body import job_of
from p2p.jobfile.job_flags import of_flags


@pytest.mark.parametrize(
    ("data", "value"),
    [
        pytest.param(b"hf_x", "hf_x", id="printf"),
        pytest.param(b"hf_x\n\n", "hf_x", id="editor"),
        pytest.param(b"\xef\xbb\xbfhf_x\r\n", "hf_x", id="notepad"),
        pytest.param("hf_x\r\n".encode("utf-16"), "hf_x", id="powershell"),
        pytest.param(b"-----BEGIN\r\nabc\r\n", "-----BEGIN\nabc\n", id="private key"),
    ],
)
def test_value_is_read_as_people_write_it(data, value):
    assert _text_of(data) == value


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"\x80\x81", "base64"),
        (b"k\0ey", "base64"),
        ("pässword".encode("cp1252"), "^is not UTF-8 text; save it as UTF-8"),
        (("€" * MOST_READ).encode()[:MOST_READ], "larger than 64 KiB"),
        (("x" * MOST_READ).encode("utf-32")[:MOST_READ], "larger than 64 KiB"),
    ],
    ids=["binary", "binary that passes for UTF-16", "Windows-1252", "cut within a character", "cut after one"],
)
def test_invalid_value_is_rejected(data, message):
    with pytest.raises(ValueError, match=message):
        check_value(_text_of(data))


@pytest.mark.parametrize(
    ("data", "value", "note"),
    [
        (b"HF=hf_x1\n", "hf_x1", "only the value of HF in line 1"),
        (b"\xef\xbb\xbf# keys\r\n\r\nHF=old\r\nHF_2=b\r\nexport HF = hf_x1 # mine\r\n", "hf_x1", "line 5"),
        (b"A=1\rHF=hf#x1==\r", "hf#x1==", "line 2"),
        (b"HF='a\\n ${b}'", "a\\n ${b}", "without its quotes"),
        (b'A="1\nHF=2"\nHF="a\\nb\n\\"c" # key\n', 'a\nb\n"c', "escapes resolved"),
        (b'OTHER=1\nHF = "${OTHER}"', "${OTHER}", "not expanded"),
        (b"HF='hf_\\\\x1'", "hf_\\x1", "escapes resolved"),
        (b'HF="hf_\\$x1"', "hf_\\$x1", "backslash before $ or ` was kept"),
        (b"\nhf_x1\n  \n", "hf_x1", "blank lines"),
        (b'"hf_x1"\r\n', '"hf_x1"', "quotes, which were kept"),
        (b"hf_x1 \r\n", "hf_x1 ", "white space"),
        (b"A=hf_x1\nB=2\n", "A=hf_x1\nB=2\n", "does not set HF, so all of it was stored"),
        (b"[client]\nKEY=hf_x1\n", "[client]\nKEY=hf_x1\n", ""),
        (b"JBSWY3DP====\n", "JBSWY3DP====", ""),
        (b"host=db user=ann\n", "host=db user=ann", ""),
        (b"\n-----BEGIN\nYWJj==\n\n", "\n-----BEGIN\nYWJj==\n\n", ""),
    ],
)
def test_value_is_taken_from_a_dotenv_file_and_other_text_is_kept(data, value, note):
    found = value_in(_text_of(data), "HF")
    notes = " ".join(found.notes)
    assert found.text == value
    assert note in notes and value not in notes if note else not notes


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("A=hf_x1\nHF= # later", "line 2 is empty"),
        ('HF="hf_x1', "line 1 is not NAME=VALUE"),
        ("HF=hf_x1\n\n\nhf_x1 more\n", "line 4 is not NAME=VALUE"),
        ("[client]\nHF=hf_x1\n", "line 1 is not NAME=VALUE"),
        ("set HF=hf_x1", "line 1 is not NAME=VALUE"),
        ('$env:HF = "hf_x1"', "line 1 is not NAME=VALUE"),
    ],
)
def test_unusable_assignment_is_rejected_without_showing_a_value(text, message):
    with pytest.raises(ValueError, match=message) as error:
        value_in(text, "HF")
    assert "hf_x1" not in str(error.value)


def test_job_passes_its_secrets_on_by_name(monkeypatch):
    for variable, value in {"P2P_SECRETS": "KEY=prod,PIN=PIN", "KEY": "hf_value", "PIN": "1"}.items():
        monkeypatch.setenv(variable, value)
    body = job_of(
        of_flags({"env": ["KEY", "COPY=hf_value", "PIN", "SEED=1"], "secret": ["OTHER"]}, say).fields, ["true"]
    )
    assert body["env"] == {"SEED": "1"}
    assert body["secrets"] == {"KEY": "prod", "COPY": "prod", "PIN": "PIN", "OTHER": "OTHER"}
    assert job_of({"env": {"KEY": "another"}}, ["true"]) == {"env": {"KEY": "another"}, "command": ["true"]}


def test_only_credentials_get_the_hint():
    yes = ("HF_TOKEN=hf_x", "AWS_SECRET_ACCESS_KEY=x", "PGPASSWORD=x", "WANDB_API_KEY=x", "DB=postgres://a:b@c/d")
    no = (
        "MAX_TOKENS=5",
        "TOKENIZERS_PARALLELISM=no",
        "EOS_TOKEN=</s>",
        "GOOGLE_APPLICATION_CREDENTIALS=/a",
        "U=a://b:1",
    )
    assert [word for word in (*yes, *no) if is_credential(*word.split("="))] == list(yes)
