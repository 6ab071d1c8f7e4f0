"""Methods of continual learning in Avalanche (PyTorch): a peer of `bench.continual`.

What its process runs, with one thread; it needs a Python that has Avalanche.
"""

import itertools
import json
import sys
import time
import warnings
from pathlib import Path

import numpy as np


def main(folder: Path) -> None:
    """Answers each method on standard input with a line of JSON, once it has learned all tasks."""
    warnings.showwarning = lambda *args, **options: None  # Avalanche's, at its own functions
    import avalanche
    import torch
    from avalanche.benchmarks import benchmark_from_datasets
    from avalanche.benchmarks.utils import classification_dataset
    from avalanche.training import plugins
    from avalanche.training.templates import SupervisedTemplate

    torch.set_num_threads(1)
    mend(plugins.SynapticIntelligencePlugin)
    tensors = classification_dataset._make_taskaware_tensor_classification_dataset  # the only one
    data, setting = np.load(folder / "data.npz"), json.loads((folder / "setting.json").read_text())
    x, y, test_x, test_y = (torch.from_numpy(data[name]) for name in data.files)
    tasks = [tensors(*each, task_labels=0) for each in zip(x, y, strict=True)]
    chosen = {
        "sgd": lambda: None,
        "ewc": lambda: plugins.EWCPlugin(setting["ewc"] / 2),  # its penalty has no factor 1/2
        "si": lambda: plugins.SynapticIntelligencePlugin(setting["si"], eps=0.1),
        "lwf": lambda: plugins.LwFPlugin(alpha=1, temperature=2),
        "er": lambda: plugins.ReplayPlugin(mem_size=500, batch_size_mem=32),
        "agem": lambda: plugins.AGEMPlugin(patterns_per_experience=100, sample_size=64),
    }
    for number, request in enumerate(sys.stdin):
        if request.strip() == "version":
            print(avalanche.__version__, flush=True)
            continue
        torch.manual_seed(number)
        sizes = [x.shape[-1], *setting["widths"], int(y.max()) + 1]
        layers = [torch.nn.Linear(a, b, bias=False) for a, b in itertools.pairwise(sizes)]
        for layer, deviation in zip(layers, setting["deviations"], strict=True):
            torch.nn.init.normal_(layer.weight, std=deviation)
        relus = [torch.nn.ReLU() for _ in layers]
        model = torch.nn.Sequential(*[m for pair in zip(layers, relus, strict=True) for m in pair])
        model = model[:-1]
        plugin = chosen[request.strip()]()
        strategy = SupervisedTemplate(
            model=model,
            optimizer=torch.optim.SGD(model.parameters(), setting["rate"], momentum=0.9),
            criterion=torch.nn.CrossEntropyLoss(),
            train_mb_size=setting["batch_size"],
            train_epochs=setting["epochs"],
            plugins=[] if plugin is None else [plugin],
            evaluator=None,
        )
        began, before = time.perf_counter(), time.process_time()
        for experience in benchmark_from_datasets(train=tasks).train_stream:
            strategy.train(experience)
        taken = {"seconds": time.perf_counter() - began, "cpu": time.process_time() - before}
        with torch.no_grad():
            accuracy = (model.eval()(test_x).argmax(-1) == test_y).double().mean().item()
        print(json.dumps(taken | {"accuracy": accuracy}), flush=True)


def mend(si: type) -> None:
    """Makes the SI of Avalanche 0.6 that of the paper.

    On a CPU what it keeps of the parameters before a step is a view of them, so that no step has a
    length and all importances are 0. And it cuts these at 0.001.
    """
    extract, update = si.extract_weights, si.update_ewc_data

    def copied(model, target, excluded):
        extract(model, target, excluded)
        for kept in target.values():
            kept.data = kept.data.clone()

    def uncut(model, ewc, synapses, most, *others, **options):
        update(model, ewc, synapses, np.inf, *others, **options)

    si.extract_weights, si.update_ewc_data = staticmethod(copied), staticmethod(uncut)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
