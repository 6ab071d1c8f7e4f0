"""From the command to the collective: the files that a step passes."""

import re
import traceback
from pathlib import Path

import pytest
from jax import lax

from jaxdist.cli import train

ROOT = Path(__file__).parents[2]


class Arrived(BaseException):
    """Not to be caught on the way."""


@pytest.mark.usefixtures("programs_of_its_own")
def test_a_step_passes_the_files_that_the_design_lists(monkeypatch, tmp_path):
    """At most ten, as `docs/design.md` has them in their order."""
    psum, step = lax.psum, str(ROOT / "jaxdist" / "training" / "step.py")

    def arrive(*args, **options):
        if any(frame.filename == step for frame in traceback.extract_stack()):
            raise Arrived
        return psum(*args, **options)  # of counting the bytes

    monkeypatch.setattr(lax, "psum", arrive)
    with pytest.raises(Arrived) as caught:
        train.main(["--config", "digits_mgrawa", "--workdir", str(tmp_path), "--no-progress"])
    frames = [Path(frame.filename) for frame in traceback.extract_tb(caught.value.__traceback__)]
    rooms = [ROOT / "jaxdist", ROOT / "experiments"]
    ours = [path for path in frames if any(path.is_relative_to(room) for room in rooms)]
    passed = list(dict.fromkeys(str(path.relative_to(ROOT)) for path in ours))
    assert len(passed) <= 10
    text = (ROOT / "docs" / "design.md").read_text()
    section = text.partition("## From the command to the collective\n")[2].partition("\n## ")[0]
    assert re.findall(r"^\d+\. `(\S+)`", section, re.MULTILINE) == passed
