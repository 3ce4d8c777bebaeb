"""Every row of `bench.survey` still runs. The sizes are tiny, and the figures are not judged."""

import subprocess
import sys

import pytest

from bench.survey.table import SUBJECTS
from tests.support.platforms.programs import needs
from tests.support.repository import ROOT


@pytest.mark.campaign("interfaces")
@pytest.mark.parametrize("subject", [subject.name for subject in SUBJECTS])
def test_rows_run(subject, tmp_path):
    needs("chromium")
    command = [sys.executable, "-m", "bench.survey", f"^{subject}/", "--scale", "0.03", "--folder", str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
