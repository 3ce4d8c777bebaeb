"""Explains the lines of a requirements file that work only on the machine where ``pip freeze`` wrote them. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection

from p2p.system.packages.requirement_files import VARIABLE, RequirementLine

_REMOVE = "remove the line"
_BY_NAME = {
    r"pywin32|pypiwin32|pywinpty|windows-curses|winrt-.*|twisted-iocpsupport|triton-windows|.*-directml": (
        "this package is only for Windows; append ; sys_platform == 'win32'"
    ),
    r"pyobjc(-.*)?|tensorflow-(macos|metal)|appscript|mlx-metal": (
        "this package is only for macOS; append ; sys_platform == 'darwin'"
    ),
    r"pkg-resources": f"no such package exists, and Debian's pip lists it by mistake; {_REMOVE}",
    r"python-apt|apturl|command-not-found|cloud-init|ufw|unattended-upgrades|ubuntu-(advantage|drivers|pro)-.*|"
    r"language-selector|cupshelpers|brlapi|distro-info|screen-resolution-extra|xkit|usb-creator": (
        f"this package comes from apt, and not from an index; {_REMOVE}"
    ),
    r"conda(-build|-libmamba-solver|-content-trust)?|menuinst|libmambapy|anaconda-navigator|navigator-updater": (
        f"this package comes from conda, and not from an index; {_REMOVE}"
    ),
}
_CONDA_BUILD = re.compile(
    r"/(croot|conda-bld|feedstock_root|miniforge3)/|/tmp/build/|/(ci|abs)[_/].*/work$|_\d{13}/work"
)
_LOCAL_VERSION = re.compile(r"==\s*[\w.!]+\+([\w.]+)")


def is_absolute(path: str) -> bool:
    return re.match(r"[/\\~]|[A-Za-z]:", path) is not None


def about_missing(path: str) -> str:
    """Why a node does not have this path of a line, and what to do."""
    if _CONDA_BUILD.search(path):
        return (
            "this is the folder in which conda built the package; keep only the name before the @, or for the same "
            "version write the file with `pip list --format=freeze`"
        )
    if is_absolute(path):
        return "this path is outside the job's folder; upload the package, and give a relative path such as `-e .`"
    return "no such file or Python project is uploaded; check the path, --working-dir and the ignore files"


def about(line: RequirementLine, variables: Collection[str], *, has_index: bool) -> str | None:
    """Why the line is likely to fail on a node. `has_index`: the job names an index of its own."""
    if unset := [name for name in VARIABLE.findall(line.text) if name not in (*variables, "PROJECT_ROOT")]:
        return f"the job has no variable {unset[0]}; pass it with --env or --secret"
    if not line.name or line.is_constraint or ";" in line.value or "@" in line.value:
        return None
    if known := next((text for names, text in _BY_NAME.items() if re.fullmatch(names, line.name)), None):
        return known
    if (local := _LOCAL_VERSION.search(line.value)) and not has_index:
        is_torch = line.name.startswith("torch") and re.fullmatch(r"cpu|xpu|cu\d+|rocm[\d.]+", local[1])
        url = f"https://download.pytorch.org/whl/{local[1]}" if is_torch else "URL"
        return f"PyPI has no versions with +{local[1]}; add the line --extra-index-url {url}, or remove that suffix"
    return None
