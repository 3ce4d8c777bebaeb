"""A param's value stays text in a shell script. Real shells are the reference."""

from __future__ import annotations

import random
import shlex
import subprocess

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.grids import fill
from coordination.jobs.shell.params import kept_as_text
from tests.support.patience import HUNG

HOSTILE = 'it\'s"$(echo${IFS}RAN)"`id`;\\'
WORD = "Zz9"  # a value that means nothing to a shell
PIECES = [*"'\"\\`$(){}[]<>|&;#~!?*= \t\n%-,é", "$HOME", "$(echo RAN)", "`id`", "a[$(id)]", "$'", "$&", "EOF", "x", "1"]
# Each prints what it gets. A leading @ keeps an empty value a word.
COMMANDS = [
    "p @{x}",
    "p @{x}/{x} 2>&1",
    'p "{x}" "a \\" {x} \'"',
    "p '{x}' 'a \" {x}\\'",
    "p \"it's\" @{x} '\"' \\' @{x}",
    'v=@{x}; p "$v"',
    'p a#{x} $# "${#HOME}" ${u:-"}"} \'{x}\'',
    "p a # it's {x}\n:",
    "p a \\\n  @{x}",
    "cat <<EOF\n'{x}' \"{x}\" $(p '{x}')\nEOF\n:",
    "cat <<EOF; p @{x}\n{x}\nEOF\n:",
    "cat <<-EOF\n\t{x}\n\tEOF\n:",
    "cat <<'EOF'\n{x}\nit's\nEOF\n:",
    'cat <<A <<"B"\nit\'s\nA\n"\nB\np @{x}',
    'p "`p {x}`"',
    'p "${u:-{x}}"',
    'p $((1 << 2)) "{x}"',
    'case a in a) p "{x}";; esac',
    'for v in "{x}"; do p "$v"; done',
    'eval p "@{x}"',
    "command eval 'p \"{x}\"'",
    'sh -c \'p() { printf "<%s>" "$@"; }; p "{x}"\'',
    'env A=1 sh -ec \'printf "<%s>" "$1"\' sh "{x}"',
    'echo \'printf "<%s>" "{x}"\' | sh',
    'sh <<EOF\nprintf "<%s>" "{x}"\nEOF\n:',
    "(trap 'p \"{x}\"' EXIT)",
]
AROUND = ["%s", "%s", 'p "$( %s\np)"', "( %s\n)", "{ %s\n} | cat", "if true; then %s\nfi", ": 'a'\"b\" && %s"]


def run(command: list[str], value: str) -> str:
    filled = [fill(word, {"x": value}) for word in command]
    done = subprocess.run(filled, capture_output=True, timeout=HUNG, stdin=subprocess.DEVNULL, check=False)
    assert (done.returncode, done.stderr) == (0, b""), filled
    return done.stdout.decode()


def generated_script(draw: random.Random) -> str:
    script = "\n".join(draw.choices(COMMANDS, k=draw.randint(1, 2)))
    for around in draw.choices(AROUND, k=2):
        script = around % script
    return f'p() {{ printf "<%s>" "$@"; }}; {script}'


@pytest.mark.parametrize("count", [150, pytest.param(5_000, marks=pytest.mark.campaign("properties"))])
@pytest.mark.parametrize("shell", ["dash", "bash"])
def test_program_gets_the_value_unchanged_or_the_param_is_rejected(shell, count, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    accepted = 0
    for seed in range(count):
        draw = random.Random(f"{shell} {seed}")
        command = [shell, "-c", generated_script(draw)]
        value = "".join(draw.choices(PIECES, k=draw.randint(0, 4)))
        try:
            prepared = kept_as_text(command, {"x": [value]})
        except InvalidInput as error:
            assert error.field == "params.x"
            continue
        accepted += 1
        assert run(prepared, value) == run(command, WORD).replace(WORD, value), (seed, command, value)
    assert accepted > count / 4 and not any(tmp_path.iterdir())


@pytest.mark.parametrize(
    "script",
    [
        "echo {x}",
        'python main.py eval --mode watch --lang bash "{x}" | tee log',
        'eval "$(conda shell.bash hook)" && conda activate a && python a.py "{x}"',
        'curl -s https://example.org/install | sh; source "{x}/activate"; bash train.sh "{x}"',
        'env A="{x}" python a.py -S; sudo python a.py -i "{x}"; ssh box true',
        'if [[ -f "{x}" && $a == b ]]; then echo -ne "{x}" > "${OUT:-.}/a"; fi',
        "f() { local a={x}; }; diff <(echo {x}) a; IFS=$'\\n' read a <<< {x}",
    ],
)
def test_ordinary_script_takes_any_value(script):
    assert kept_as_text(["bash", "-c", script], {"x": [HOSTILE]})[:3] == ["env", "P2P_PARAM_x={x}", "bash"]


@pytest.mark.parametrize(
    "launcher", ["sh -c", "/bin/bash -lc", "env A=1 bash -euo pipefail -c", "uv run zsh -c --", "{shell} --login -c"]
)
def test_shell_is_found_behind_launchers_and_options(launcher):
    prepared = kept_as_text([*launcher.split(), "echo '{x}'", "sh", "{x}"], {"x": [HOSTILE], "shell": ["bash"]})
    assert prepared[-3:] == ["echo ''\"${P2P_PARAM_x}\"''", "sh", "{x}"] and "P2P_PARAM_x={x}" in prepared


@pytest.mark.parametrize(
    ("script", "values"),
    [
        ("echo $(({x} * {x})) $(( $(wc -l < {x}) ))", ["1", "-2", "0x1f"]),
        ("{x} `{x}` ${a:-{x}}; eval {x}; ssh a {x} '", ["", "1e-3", "+a.b=c,d", "s3://é/%@", "run{array_index}"]),
        ("echo \"{x}\" '{x}'; awk '{print ${x}}'; cat <<'END'\n{x}\nEND", ["a cat"]),
    ],
)
def test_plain_values_leave_the_script_as_it_is(script, values):
    assert kept_as_text(["sh", "-c", script], {"x": values}) == ["sh", "-c", script]


@pytest.mark.parametrize("value", ["--lr 1 --amp", "a\nb", "data/*.csv", "{a,b}", "{1..3}"])
def test_value_that_the_shell_would_split_is_rejected(value):
    with pytest.raises(InvalidInput, match=r'params\.x: the shell would split .* write "\{x\}"'):
        kept_as_text(["sh", "-c", "train {x} > log"], {"x": ["plain", value]})


def test_empty_value_outside_quotes_is_no_word_beside_other_values():
    prepared = kept_as_text(["sh", "-c", "set -- {x}; echo $#"], {"x": ["", "a;b"]})
    assert (run(prepared, ""), run(prepared, "a;b")) == ("0\n", "1\n")


def test_similar_names_get_different_variables():
    prepared = kept_as_text(["sh", "-c", "echo {a.b} {a-b}"], {"a.b": ["$"], "a-b": ["$"]})
    assert prepared[1:3] == ["P2P_PARAM_a_b={a.b}", "P2P_PARAM_a_b_={a-b}"]


@pytest.mark.parametrize(
    "script",
    [
        "echo $(({x}))",
        'echo $(( $(echo "{x}") ))',
        "(( {x} > 1 ))",
        "echo $[{x}]",
        'let "a = {x}"',
        '[[ a && "{x}" -eq 1 && b ]]',
        'declare -i a="{x}"',
        "a[{x}]=1",
        'echo "${a:{x}}"',
        'echo >& "{x}"',
        "echo \\{x}",
        "echo $'{x}'",
        "echo $'\\'' {x} '",
        'timeout 5 ssh box echo "{x}"',
        'ssh box <<END\necho "{x}"\nEND',
        '(echo "{x}") |\n bash -s a',
        'source <(echo "{x}")',
        '"$SHELL" -c "echo {x}"',
        "cat <<{x}\na",
        "$(" * 5000 + "{x}",
    ],
    ids=lambda script: script[:40],
)
def test_value_is_rejected_where_a_variable_would_not_stay_text(script):
    with pytest.raises(InvalidInput, match=r"params\.x: .* could become shell code"):
        kept_as_text(["bash", "-c", script], {"x": ["a[$(id)]"]})


@pytest.mark.parametrize(
    ("command", "value"),
    [
        ("ssh box echo {x}", "a;b"),
        ("ssh box sh -c 'echo \"{x}\"'", "a b"),
        ("env -i su ann -c {x}", "a;b"),
        ("flock a.lock -c {x}", "a;b"),
        ("env -S {x}", "a b"),
        ("~/bin/bash -c 'echo {x}'", "a;b"),
        ("sh -c 'echo ${x}'", "HOME"),
        ("sh -c 'echo $(({x} * 2))'", "1+2"),
    ],
)
def test_command_that_would_interpret_the_value_is_rejected(command, value):
    with pytest.raises(InvalidInput, match=r"params\.x: .* could become shell code"):
        kept_as_text(shlex.split(command), {"x": [value]})
