"""Replaces the credentials in a job's fields with sealed values, and back (`config.credentials`). Pure.

A sealed value takes the place of its credential inside the text. It is therefore copied, backed up and deleted with
its job, and the queue treats it as any other word. Unsealing restores the exact text, so a wrong guess changes no job.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from config import credentials
from config.credentials import SEALED
from config.secret_names import CREDENTIALS_VARIABLE
from coordination.jobs import provenance
from coordination.jobs.fields import DECLARED
from coordination.jobs.grids import placeholders_in
from coordination.jobs.provenance import TEMPLATE, TEXTS
from coordination.wording import param_text

Seal = Callable[[str], str]  # returns the sealed value of a credential

# They have the same names in a submission, in a stored spec and in a claim.
FIELDS = (*(name for name, field in DECLARED.items() if field.is_sealed), TEMPLATE)
_ANY_NAME = r"[A-Za-z_][\w.-]*"
_REFERENCE = re.compile(r"\$[A-Z_][A-Z0-9_]*|\$\{\w+\}")  # a shell will put the credential there
_SPECIAL = r"\\.|[^\w%+./=:@~-]"  # what matters when a text is quoted or split into words


class _Sealing:
    """Sealed values stay as they are, and so do the placeholders that match `names`, which are filled in later."""

    def __init__(self, seal: Seal, names: str) -> None:
        self._seal, self._kept = seal, rf"(?:{SEALED.pattern})|\{{(?:{names})\}}"

    def whole(self, credential: str) -> str:
        return self._around(self._kept, credential)

    def quotable(self, credential: str) -> str:
        """For a text that is yet to be parsed, or quoted for a shell. Its special characters stay too."""
        return self._around(f"{self._kept}|{_SPECIAL}", credential)

    def _around(self, kept: str, credential: str) -> str:
        if _REFERENCE.fullmatch(credential):
            return credential
        parts, start = [], 0
        for found in re.finditer(kept, credential, re.ASCII):
            parts += [credential[start : found.start()], found[0]]
            start = found.end()
        parts.append(credential[start:])
        return "".join(self._seal(part) if part and n % 2 == 0 else part for n, part in enumerate(parts))


class _JobSealing(_Sealing):
    def __init__(self, job: Mapping[str, Any], seal: Seal, *, is_checked: bool) -> None:
        grid = job.get("grid") or {}
        names = ["array_index", *(job.get("params") or ()), *(grid[0] if isinstance(grid, list) else grid)]
        of_template = variables_of(job.get(TEMPLATE, {}).get(TEXTS, {}))
        names += [name for _, text in of_template for name in placeholders_in(text)]  # defaults of the kind
        super().__init__(seal, "|".join(map(re.escape, names)))
        self._in_param = self.whole if is_checked else self.quotable
        self._variables = {variable for variable in variables_of(job) if credentials.is_in_variable(*variable)}
        # The submitter's shell may have expanded such a variable in the command too.
        values = {value for name, value in self._variables if not credentials.may_be_setting(name, value)}
        # A param that fills such a variable is a credential too.
        unfilled = [*variables_of(job), *of_template]
        texts = {name: param_text(value) for name, value in (job.get("params") or {}).items()}
        self._params = {name: text for name, text in texts.items() if credentials.is_in_param(name, text, unfilled)}
        values.update(self._params.values())
        self._copied = sorted(filter(credentials.may_be_masked, values), key=lambda value: (-len(value), value))

    def field(self, name: str, value: Any) -> Any:
        match name:
            case "env":
                return {key: self._variable(key, text) for key, text in value.items()}
            case "env_files":
                return with_texts(value, self.whole)
            case "inputs":
                return with_texts(value, partial(credentials.replaced_in_text, replace=self.whole, is_url=True))
            case "params" | "grid":
                sealed = with_texts(value, partial(credentials.replaced_in_text, replace=self._in_param))
                if name == "params":
                    sealed |= {param: self._in_param(text) for param, text in self._params.items()}
                return sealed
            case "slurm":
                return {key: self.field("env" if key == "environment" else key, part) for key, part in value.items()}
            case provenance.TEMPLATE if "env" in value.get(TEXTS, {}):
                named = {name for name, _ in self._variables}
                env = {key: self.whole(text) if key in named else text for key, text in value[TEXTS]["env"].items()}
                value = value | {TEXTS: value[TEXTS] | {"env": env}}
        return with_texts(value, self._text)

    def _variable(self, name: str, value: str) -> str:
        return self.whole(value) if (name, value) in self._variables else self._text(value)

    def _text(self, text: str) -> str:
        for value in self._copied:
            if value in text:
                text = text.replace(value, self.whole(value))
        return credentials.replaced_in_text(text, self.whole)


def sealed_fields(job: Mapping[str, Any], seal: Seal, *, is_checked: bool = True) -> dict[str, Any]:
    """Those of a job's fields that have credentials in clear, with sealed values in their place. `is_checked` is false
    for a schedule's job, whose submissions must still see whether a param is safe for a shell."""
    sealing = _JobSealing(job, seal, is_checked=is_checked)
    found = {field: sealing.field(field, job[field]) for field in FIELDS if job.get(field)}
    return {field: value for field, value in found.items() if value != job[field]}


def variables_of(job: Mapping[str, Any]) -> list[tuple[str, str]]:
    return [*(job.get("env") or {}).items(), *(job.get("slurm") or {}).get("environment", {}).items()]


def sealed_variable(name: str, value: str, seal: Seal) -> str:
    """The value of a variable whose job is not known yet."""
    return _Sealing(seal, _ANY_NAME).whole(value) if credentials.is_in_variable(name, value) else value


def sealed_param(name: str, value: str, variables: Iterable[tuple[str, str]], seal: Seal) -> str:
    """The value of a param whose job is not known yet, and may have these variables."""
    return _Sealing(seal, _ANY_NAME).quotable(value) if credentials.is_in_param(name, value, variables) else value


def sealed_source(source: str, seal: Seal) -> str:
    """Seals the tokens and the credentials of URLs in a text that is yet to be parsed."""
    return credentials.replaced_in_text(source, _Sealing(seal, _ANY_NAME).quotable)


def has_clear_credentials(job: Mapping[str, Any]) -> bool:
    return bool(sealed_fields(job, lambda credential: "\0"))


def sealed_values(job: Mapping[str, Any]) -> set[str]:
    """The sealed values in a job's fields."""
    return sealed_values_in(json.dumps([job.get(field) for field in FIELDS]))


def sealed_values_in(text: str) -> set[str]:
    return {found[0] for found in SEALED.finditer(text)}


def unsealed_fields(job: Mapping[str, Any], clear: Mapping[str, str]) -> dict[str, Any]:
    """A job's `FIELDS` as they were submitted. `clear` has the credentials by their sealed values."""
    return {field: with_texts(job[field], partial(unsealed, clear=clear)) for field in FIELDS if job.get(field)}


def unsealed(text: str, clear: Mapping[str, str]) -> str:
    return SEALED.sub(lambda found: clear.get(found[0], found[0]), text)


def named_secrets(secrets: Mapping[str, str]) -> dict[str, str]:
    """The `secrets` of a stored job that its submitter has named."""
    return {variable: name for variable, name in secrets.items() if variable != CREDENTIALS_VARIABLE}


def with_texts(value: Any, change: Callable[[str], str]) -> Any:
    """A copy of a JSON value, with `change` applied to every text in it except the keys."""
    if isinstance(value, str):
        return change(value)
    if isinstance(value, dict):
        return {name: with_texts(item, change) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [with_texts(item, change) for item in value]
    return value
