"""A released version's checkpoint is complete without a commit marker, and is never removed."""

import pytest

import jaxdist
from jaxdist.training import checkpoint
from tests.stored import cases
from tests.stored.helpers import snapshot


@pytest.mark.slow
@pytest.mark.parametrize("release", cases.COMMANDS)
def test_an_old_checkpoint_needs_no_marker(release, unpack):
    folder = cases.run_folder(unpack(release), "noloco") / "checkpoints"
    for marker in [*folder.rglob(checkpoint.COMMITTED)]:
        marker.unlink()
    before = snapshot(folder)
    assert checkpoint.steps_in(folder) == [cases.CUT, cases.STEPS]
    checkpoint.Checkpoints(folder, None, clean=True).close()
    assert snapshot(folder) == before
    assert int(jaxdist.load(folder.parent).train_state.step) == cases.STEPS
