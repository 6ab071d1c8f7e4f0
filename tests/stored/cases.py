"""The tiny runs and files that the fixtures hold.

`regenerate.py` runs this module inside a released version, and the tests run it inside the current
one, so it uses only what both have.
"""

import dataclasses
from pathlib import Path
from typing import Any

RELEASES = {"0.1.0": "577e949", "0.2.0": "d142342"}
STEPS, CUT = 16, 8
"""Every run keeps two checkpoints: at the end, and at the cut, from which the tests resume."""

_SHORT = f"--steps {STEPS} --checkpoint_every {CUT} --log_every 4 --eval_every 0 --no-progress"
_MLP = "--workers 4 --model.widths 4"
# The two releases split this model differently, and one fragment is in flight at the cut.
_STREAMING = "--workers 2 --model.widths 4 4 --rule.period 6 --rule.fragments 3 --rule.delay 1"
_TRANSFORMER = "--workers 2 --batch_size 2 --rule.period 3 --model.width 8 --model.depth 1"

_COMMANDS = {
    "0.1.0": {
        "transformer": f"train --config transformer_diloco {_TRANSFORMER} --learning_rate 0.1 "
        "--with optimizer=sgd",  # Adam magnifies rounding in the key bias, whose gradient is 0
        "streaming": f"train --config digits_streaming_diloco {_STREAMING} "
        "--rule.compress top_k(fraction=0.5)",
        "noloco": f"train --config digits_noloco {_MLP} --rule.period 2",
        "ad_psgd": f"train --config digits_ad_psgd {_MLP}",
        "random_pairs": f"train --config digits_dpsgd {_MLP} --rule.topology random_pairs(seed=1)",
        "sweep": f"sweep --configs digits_slowmo --seeds 0 {_MLP} --rule.period 3",
    },
    "0.2.0": {
        "streaming": f"train --config digits --rule streaming_diloco {_STREAMING}",
        "noloco": f"train --config digits --rule noloco {_MLP} --rule.period 2",
        "clients": "train --config federated_digits --algorithm scaffold --model.widths 4 "
        "--federated.cohort 2 --federated.local_epochs 1 --federated.store clients.bin",
        "sweep": f"sweep --configs digits --rule slowmo --seeds 0 {_MLP} --rule.period 3",
    },
}

COMMANDS = {
    release: {name: f"{text} {_SHORT} --workdir {name}".split() for name, text in texts.items()}
    for release, texts in _COMMANDS.items()
}
"""For each release and folder, the command that a user of that release typed."""

SHARPNESS = ["--of", "mean", "--measures", "gradient_norm", "--examples", "32"]
SHARPNESS += ["--batch_size", "32"]
ROBUSTNESS = ["--workdir", "sweep", "--steps", "2", "--examples", "8", "--explainers"]


def run_folder(root: Path, name: str) -> Path:
    """The folder of a case's run; a sweep has exactly one."""
    (config,) = (root / name).rglob("config.json")
    return config.parent


def with_neighbour_copies(run: Any) -> Any:
    """A run with `choco(copies="neighbour")`, which only Python can select."""
    import optax

    from jaxdist import rules, topology

    ring = topology.make("ring", run.workers.num)
    options = {"topology": ring, "copies": "neighbour", "consensus_step": 0.5}
    tx = rules.compose(optax.sgd(0.1), "choco", run.workers.axis, **options)
    return dataclasses.replace(run, tx=tx, rule="choco", description={})


def learn(file: Path | None, **changes: Any) -> Any:
    """Continual learning of three tasks, in two parts each."""
    import optax

    from jaxdist import continual, data, models

    stream = continual.split(data.digits(), classes=(0, 1, 2, 3, 4, 5), tasks=3)
    arguments = {
        "model": models.mlp(stream.x.shape[2:], stream.outputs, widths=(4,)),
        "stream": stream,
        "method": "l2(strength=0.5)",
        "optimizer": optax.sgd(0.1),
        "steps": 8,
        "batch_size": 4,
        "evaluations": 2,
    }
    return continual.learn(**arguments | changes, file=file)


def label(workdir: Path, rounds: int) -> list[dict[str, Any]]:
    """Active learning of a linear model."""
    import optax

    from jaxdist import active, data, models, tasks

    digits = data.digits()
    task = tasks.classification(models.mlp(digits.input_shape, 10, widths=()), digits)
    learner = active.Learner(task, optax.sgd(0.1), steps=4, batch_size=4)
    strategy = active.STRATEGIES["entropy"]()
    return active.run(
        active.pool_of(digits), learner, strategy, workdir, start=20, batch=2, rounds=rounds
    )


def soft_labels(x: Any, top: int) -> dict[str, Any]:
    """A teacher whose logits are ten of an image's pixels."""
    import jax.numpy as jnp

    return {"log_probs": x.reshape(len(x), -1)[:, 20:30].astype(jnp.bfloat16)}
