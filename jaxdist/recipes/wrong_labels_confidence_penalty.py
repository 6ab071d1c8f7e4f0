"""A confidence penalty with 40% label noise on the bundled digits: 1 worker, a small CNN.

Command:   jaxdist train --config wrong_labels_confidence_penalty --workdir
           runs/wrong_labels_confidence_penalty
Hardware:  2 CPU cores
Time:      not recorded
Expected:  see "Label noise" in experiments/RESULTS.md
Source:    ours; the form of the loss is a reconstruction (see jaxdist.losses)
"""

from jaxdist.recipes.one_worker import wrong_labels

config = wrong_labels("output_regularized", kind="confidence_penalty", coef=1.0)
