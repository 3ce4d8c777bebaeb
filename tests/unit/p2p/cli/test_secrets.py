"""How `p2pctl secrets set` reads a value, and which variables get the hint to use a secret."""

import pytest

from config.secret_names import check_value, is_credential
from p2p.cli.commands.secrets import _text_of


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


def test_binary_value_is_rejected():
    with pytest.raises(ValueError, match="base64"):
        check_value(_text_of(b"\x80\x81"))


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
