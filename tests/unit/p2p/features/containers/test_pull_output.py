"""The progress and the errors of pulls, in the words of Docker 20.10, Podman 4.3 and Apptainer 1.4."""

from __future__ import annotations

import pytest

from p2p.features.containers.pull_output import PullOutput, cause_of

DOCKER = "\x1b[1A\x1b[2K\r{}: {} [==>     ]  {}\r\x1b[1B"
A, B = "f40c0892e088", "36bff4205bb3"


@pytest.mark.parametrize(
    ("printed", "progress"),
    [
        (
            f"Copying blob {A} [>--] 1.0MiB / 2.0GiB\r\n\x1b[2A\x1b[JCopying blob {B} [---] 0.0b / 2.0MiB\r\n",
            "1.05 MB of 2.15 GB",
        ),
        (f"Copying blob {A} [>--] 1.0MiB / 2.0GiB\r\nCopying blob {A} done  \r\n", "unpacking 2.15 GB"),
        (f"Copying blob {A} skipped: already exists\r\nCopying config 19f87d440c [===] 248.0b / 248.0b\r\n", ""),
        (
            DOCKER.format(A, "Downloading", "553kB/86MB") + DOCKER.format(B, "Downloading", "2MB/2MB"),
            "2.55 MB of 88 MB",
        ),
        (DOCKER.format(A, "Downloading", "1MB/86MB") + DOCKER.format(A, "Extracting", "2MB/86MB"), "unpacking 86 MB"),
        ("1.0MiB / 82.0MiB [>------] 1 % 3.1 MiB/s 26s\r\n", "1.05 MB of 86 MB"),
    ],
)
def test_progress_is_summed_over_layers(printed: str, progress: str) -> None:
    output = PullOutput()
    for character in printed:
        output.add(character)
    assert (output.progress, list(output.lines)) == (progress, [])


@pytest.mark.parametrize(
    ("message", "cause"),
    [
        ("manifest for r/timeout:1 not found: manifest unknown: manifest unknown", "not found"),
        ("reading manifest a in r/m: unauthorized: authentication required", "denied"),
        ('error getting credentials - err: exec: "docker-credential-x": executable file not found in $PATH', "denied"),
        ("failed to register layer: write /usr/lib/x.so: no space left on device", "no space"),
        ("no matching manifest for linux/amd64 in the manifest list entries", "architecture"),
        ('no image found in manifest list for architecture amd64, variant "", OS linux', "architecture"),
        ("(Mirrors also failed: [m/a:1: manifest unknown]): dial tcp 127.0.0.1:1: connection refused", "unreachable"),
    ],
)
def test_cause_of_a_failed_pull_is_recognized(message: str, cause: str) -> None:
    assert cause in cause_of(message)


def test_debug_output_of_apptainer_gives_the_digest_and_the_file_but_stays_out_of_errors() -> None:
    output, start, file = PullOutput(), "   [U=1000,P=8465]   f()          ", "b" * 64
    output.add(f"DEBUG{start}docker.GetDigest source image digest for docker://r/m:1 is {'a' * 64}\r\n")
    output.add(f"DEBUG{start}GetManifest digest for docker://r/m:1 is {file}\r\n")
    output.add(f"2026/12/30 04:58:19 debug unpacking entry\r\nFATAL{start}why\r\n")
    assert (output.digest, output.converted, list(output.lines)) == (f"sha256:{'a' * 64}", file, ["why"])
