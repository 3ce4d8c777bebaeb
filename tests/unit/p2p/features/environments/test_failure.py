"""The cause of a failed build is found in the output of its installer. The samples are shortened real ones."""

from __future__ import annotations

import pytest

from p2p.features.environments.failure import BuildOutput, cause

UV_BUILD = """\
error: Failed to build `fast @ file:///x`
  cause: The build backend returned an error
  cause: Call to `setuptools.build_meta:__legacy__.build_wheel` failed (exit status: 1)

         [stderr]
         {}

hint: Build failures usually indicate a problem with the package or the build environment
"""
GCC = "\n         compilation terminated.\n         error: Command '['gcc', 'a.c']' returned non-zero exit status 1."
UNSOLVED = """\
error: No solution found when resolving dependencies
  cause: Because a depends on b>=2 and you require a, we can conclude that you require b>=2.
         And because you require b<1, we can conclude that your requirements are unsatisfiable.
"""
LOGIN = "An index URL (http://x/simple) could not be queried due to a lack of valid credentials (401 Unauthorized)"
SAMPLES = {
    "uv, conflict": (UNSOLVED, "No solution found when resolving dependencies: Because a depends*unsatisfiable."),
    "uv, login": (f"{UNSOLVED}\nhint: {LOGIN}\n", LOGIN),
    "uv, header": (
        UV_BUILD.format(f"a.c:1:10: fatal error: pq.h: No such file or directory{GCC}"),
        "a.c:1:10: fatal error: pq.h: No such file or directory, while building fast",
    ),
    "uv, no compiler": (
        UV_BUILD.format("error: [Errno 2] No such file or directory: 'gcc'"),
        "[Errno 2] No such file or directory: 'gcc', while building fast",
    ),
    "uv, traceback": (
        UV_BUILD.format("Traceback (most recent call last):\n         ModuleNotFoundError: No module named 'torch'"),
        "ModuleNotFoundError: No module named 'torch', while building fast",
    ),
    "uv, full disk": (
        "error: Failed to write\n  cause: failed to write to file `/x`: No space left on device (os error 28)\n",
        "No space left on device",
    ),
    "uv, offline": (
        "error: Failed to fetch: http://x/six/\n  cause: tcp connect error\n  cause: Connection refused\n",
        "Failed to fetch: http://x/six/: Connection refused",
    ),
    "pip, conflict": (
        "ERROR: Cannot install a and b because these package versions have conflicting dependencies.\n\n"
        "ERROR: ResolutionImpossible: for help visit https://pip.pypa.io\n",
        "Cannot install a and b *",
    ),
    "pip, offline": (
        "WARNING: Retrying (Retry(total=0)) after connection broken by 'NewConnectionError('refused')': /simple/six/\n"
        "ERROR: Could not find a version that satisfies the requirement six (from versions: none)\n"
        "ERROR: No matching distribution found for six\n",
        "NewConnectionError('refused')*",
    ),
    "pip, backend": (
        "  error: backend-unavailable\n  ╰─> ModuleNotFoundError: No module named 'setuptools'\n"
        "error: metadata-generation-failed\n\n\u00d7 Encountered error while generating package metadata.\n"
        "hint: See above for details.\n",
        "ModuleNotFoundError: No module named 'setuptools'",
    ),
    "micromamba, absent": (
        "error    libmamba Could not solve for environment specs\n    The following package could not be installed\n"
        "    └─ jq =99 * does not exist.\ncritical libmamba Could not solve for environment specs\n",
        "Could not solve for environment specs: The following package could not be installed jq =99 * does not exist.",
    ),
    "micromamba, login": (
        "critical libmamba Multiple errors occurred:\n    Transfer finalized, status: 401 [http://x/repodata.json]\n"
        "    If you still are having issues, please report the error\n",
        "Transfer finalized, status: 401 [http://x/repodata.json]",
    ),
    "unknown": ("step one\nstep two\n", ""),
}


@pytest.mark.parametrize(("output", "expected"), SAMPLES.values(), ids=SAMPLES)
def test_cause_is_found(output, expected):
    start, star, end = expected.partition("*")
    found = cause(output)
    assert (found.startswith(start) and found.endswith(end)) if star else found == expected


def test_message_starts_with_the_cause_and_keeps_output_that_was_not_understood():
    rest = "(it failed; the full output is in stderr)"
    assert BuildOutput("no pq.h", UV_BUILD.strip()).message("it failed", is_setup=False) == f"no pq.h {rest}"
    assert BuildOutput("no pq.h", "a\n\nhint: b").message("it failed", is_setup=False) == f"no pq.h {rest}\nhint: b"
    assert BuildOutput("no pq.h", "a\nb").message("it failed", is_setup=True) == f"no pq.h {rest}\na\nb"
    assert BuildOutput("", "a\nb").message("it failed", is_setup=False) == f"b {rest}\na\nb"


def test_trace_of_micromamba_is_left_out(tmp_path):
    (log := tmp_path / "stderr").write_text(
        "debug    libmamba Loading configuration\n"
        + "trace    libmamba Compute configurable 'file_specs'\n" * 30
        + "error    libmamba YAML error in spec file 'environment.yml'\n"
        "critical libmamba yaml-cpp: error at line 3, column 2: illegal block entry\n"
        "info     libmamba ****************** Backtrace End ********************\n"
    )
    for is_setup in (False, True):
        message = BuildOutput.read(log).message("it failed", is_setup=is_setup)
        assert message.startswith("YAML error in spec file 'environment.yml': yaml-cpp: error at line 3")
        assert "trace" not in message
