"""Steps of ResNets and the Transformer in PyTorch: the peer of `accelerator` and `models`.

The usual ways to be fast: channels_last, autocast for bfloat16, the fused optimizer, the fused
attention, cuDNN's own choice of algorithms, and once all that again through `torch.compile`. As
JAX does by default, products of float32 use TF32. The file is also the process that does it; only
it imports torch.
"""

import json
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from experiments.bench.torch_process import TorchProcess
from jaxdist.launch.allocator import keep_freed_memory


class TorchSteps(TorchProcess):
    """SGD of one worker with Nesterov momentum.

    Args:
        model: one of `torch_models.MODELS`.
        arrays: parameters and running statistics by name, in JAX's layouts.
        x: images, float32 `[batches, B, H, W, C]`, or tokens `[batches, B, T]`.
        y: labels `[batches, B]`, or the tokens after x.
        **setting: "device", "precision" ("float32" or "bf16"), "heads" of the Transformer,
            "learning_rate", "momentum" and, on a CPU, "threads" (default 1).

    Raises:
        ValueError: if torch is not installed, or does not find the device.
    """

    def __init__(
        self,
        model: str,
        arrays: Mapping[str, np.ndarray],
        x: np.ndarray,
        y: np.ndarray,
        **setting: Any,
    ):
        super().__init__("experiments.bench.torch_steps", arrays, x, y)
        self._setting = {"model": model, **setting}

    def __enter__(self) -> "TorchSteps":
        super().__enter__()
        answer = self("start", **self._setting)
        if "missing" in answer:
            self.__exit__()
            raise ValueError(answer["missing"])
        self.version = answer["version"]
        return self

    def steps(self, steps: int, *, compiled: bool = False) -> float:
        """Takes `steps` steps; the seconds that took, as that process measures them."""
        return self("run", steps=steps, compiled=compiled)["seconds"]

    def compute(self, times: int, *, gradient: bool, parts: int = 1) -> float:
        """Computes the first batch's gradient or logits, without a step; the seconds that took."""
        return self("compute", times=times, gradient=gradient, parts=parts)["seconds"]

    def result(self) -> dict[str, np.ndarray]:
        """What was last computed: "logits", or the gradients by name in JAX's layouts."""
        self("result")
        return dict(np.load(self.folder / "result.npz"))

    def cannot_compile(self) -> str:
        """Compiles the step; what stands in the way, or ""."""
        return self("compile")["error"]

    def loss(self) -> float:
        """The loss of the last step."""
        return self("loss")["loss"]


class Steps:
    """PyTorch's part begins here: the model, its data and its optimizer."""

    def __init__(
        self,
        folder: Path,
        *,
        model: str,
        device: str,
        precision: str,
        learning_rate: float,
        momentum: float,
        threads: int = 1,
        **options: Any,
    ):
        import torch

        from experiments.bench.torch_models import MODELS, leaves

        if device == "cpu":
            torch.set_num_threads(threads)
        else:
            torch.set_float32_matmul_precision("high")
        torch.backends.cudnn.benchmark = True
        self._device, self._half = device, precision == "bf16"
        data = np.load(folder / "data.npz")
        to_device = lambda a: torch.from_numpy(a).to(device)
        x = data["images"]
        x = to_device(x if x.ndim == 5 else x.astype(np.int64))
        if x.ndim == 5:
            x = x.permute(0, 1, 4, 2, 3)  # each batch is channels_last
        labels = to_device(data["labels"].astype(np.int64))
        self._batches = list(zip(x, labels, strict=True))
        arrays = leaves(np.load(folder / "arrays.npz"), device)
        self._params = {name: a for name, a in arrays.items() if a.requires_grad}
        self._optimizer = torch.optim.SGD(
            self._params.values(), lr=learning_rate, momentum=momentum, nesterov=True, fused=True
        )
        self._logits = logits = MODELS[model](arrays, **options)

        def objective(x, y):
            return torch.nn.functional.cross_entropy(logits(x).flatten(0, -2), y.flatten())

        self._objectives = {False: objective}
        self._taken, self._loss = 0, None

    def run(self, steps: int, compiled: bool) -> float:
        """Takes steps; the seconds until the device has done them."""
        import torch

        if compiled not in self._objectives:  # loading the compiler takes seconds by itself
            self._objectives[True] = torch.compile(self._objectives[False])
        objective = self._objectives[compiled]
        began = time.perf_counter()
        for _ in range(steps):
            x, y = self._batches[self._taken % len(self._batches)]
            with torch.autocast(self._device, torch.bfloat16, enabled=self._half):
                self._loss = objective(x, y)
            self._loss.backward()
            self._optimizer.step()
            self._optimizer.zero_grad()
            self._taken += 1
        if self._device == "cuda":
            torch.cuda.synchronize()
        return time.perf_counter() - began

    def compute(self, times: int, gradient: bool, parts: int) -> float:
        """The gradient over equal parts of the first batch, or its logits in evaluation mode."""
        import torch

        x, y = self._batches[0]
        began = time.perf_counter()
        for _ in range(times):
            if gradient:
                self._optimizer.zero_grad()
                for part in zip(x.chunk(parts), y.chunk(parts), strict=True):
                    (self._objectives[False](*part) / parts).backward()
                self._result = {name: a.grad for name, a in self._params.items()}
            else:
                with torch.inference_mode():
                    self._result = {"logits": self._logits(x, training=False)}
        if self._device == "cuda":
            torch.cuda.synchronize()
        return time.perf_counter() - began

    def result(self) -> dict[str, np.ndarray]:
        """What `compute` last gave, in JAX's layouts."""
        from experiments.bench.torch_models import from_torch

        return from_torch(self._result)

    def loss(self) -> float:
        """The loss of the last step."""
        return self._loss.item()


def main(folder: Path) -> None:
    """Answers the requests on standard input until it is closed."""
    keep_freed_memory()  # only on a CPU, as on our side
    import torch

    steps, answer = None, {}
    for line in sys.stdin:
        request, options = json.loads(line)
        if request == "start":
            if options["device"] == "cuda" and not torch.cuda.is_available():
                answer = {"missing": f"torch {torch.__version__} finds no CUDA device"}
            else:
                steps = Steps(folder, **options)
                answer = {"version": torch.__version__}
        elif request == "run":
            answer = {"seconds": steps.run(**options)}
        elif request == "compute":
            answer = {"seconds": steps.compute(**options)}
        elif request == "result":
            np.savez(folder / "result.npz", **steps.result())
            answer = {}
        elif request == "compile":
            answer = {"error": ""}
            try:
                steps.run(1, compiled=True)
            except Exception as error:  # no C compiler, no Triton, a GPU that is too old
                answer = {"error": f"{type(error).__name__}: {error}".splitlines()[0]}
        else:
            answer = {"loss": steps.loss()}
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
