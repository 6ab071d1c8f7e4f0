"""What a rule adds to the memory of the trainer's step: `python -m experiments.bench.memory`.

Compiles the step of a Transformer of 32 million parameters with AdamW for machines that are not
there, as a run does it: one program, in which the sync is a branch. Its temporaries over those of
the step without a rule are told in sizes of the model. The batch is small, 8 sequences of 63
tokens, so that activations hide little. `bench.machines` has a step with next to none.

What a TPU holds in its VMEM, 128 MiB on a v5e, is not among the temporaries: of a small model that
may be most of them. With `--no_vmem` the compiler leaves all arrays in HBM, where they count.
"""

import argparse
import dataclasses
import functools

import jax
import optax

from experiments.bench import common
from experiments.bench.machines import MACHINES, RULES, Machine
from jaxdist import cli, rules
from jaxdist.cli.arguments import POSITIVE
from jaxdist.config import Mesh, build
from jaxdist.preflight.programs import compile_step
from jaxdist.training import Run

MODEL = "model=transformer(width=512, depth={}, heads=8, scan=True)"


def main() -> None:
    """Prints a line for each machine and rule."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--on", nargs="+", default=MACHINES, help="machines, as v5e:4x4*2/4")
    parser.add_argument("--rules", nargs="+", choices=RULES, default=[*RULES], metavar="RULE")
    parser.add_argument("--depth", type=POSITIVE, default=10, help="layers, 3.2 million each")
    parser.add_argument("--no_vmem", action="store_true", help="TPUs keep all arrays in HBM")
    args = parser.parse_args()
    if args.no_vmem and any(name.startswith("h100") for name in args.on):
        parser.error(f"--on {' '.join(args.on)}: allowed with --no_vmem are TPUs")
    of = functools.partial(temporaries, **({"xla_msa_enable": False} if args.no_vmem else {}))
    jax.config.update("jax_platforms", "cpu")  # the machines are not there
    with cli.clean_errors(traceback=False):
        config, found = cli.load("transformer", [MODEL.format(args.depth)], "local_sgd"), {}
        optimizer = config.optimizer(config.learning_rate)
        for machine in [Machine(name) for name in args.on]:
            workers, chips = machine.workers.num, machine.devices
            mesh = Mesh(fsdp=len(chips) // workers)
            placed = dataclasses.replace(config, workers=workers, mesh=mesh, batch_size=8)
            run = build(placed, chips)
            alone = of(run, optax.with_extra_args_support(optimizer))
            print(f"{machine.name}, without a rule: {alone:.2f} models", flush=True)
            for name in args.rules:
                row = rules.row(name)
                options = row.grouped(row.options(**RULES[name]), run.workers.groups)
                tx = rules.compose(optimizer, name, run.workers.axis, **options)
                more = found[f"{machine.name} {name}"] = round(of(run, tx) - alone, 2)
                print(f"{machine.name}, {name}: {more:+.2f}", flush=True)
        common.finish("memory", temporaries_over_no_rule=found)


def temporaries(run: Run, tx: optax.GradientTransformationExtraArgs, **options: bool) -> float:
    """Of a run's step with this transformation, in sizes of the model."""
    memory = compile_step(dataclasses.replace(run, tx=tx), "step", None, **options).memory
    return memory.temporaries / memory.parameters


if __name__ == "__main__":
    main()
