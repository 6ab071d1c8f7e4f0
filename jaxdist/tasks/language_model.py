"""Language models: the next token at each place."""

import math

import jax.numpy as jnp

from jaxdist.data import Dataset
from jaxdist.losses import cross_entropy
from jaxdist.losses.output_regularized import check_labels
from jaxdist.models import Model
from jaxdist.tasks.base import Headline, Task
from jaxdist.tasks.supervised import Loss, supervised

PERPLEXITY = Headline("perplexity", "perplexities", higher_is_better=False, loss_unit="nats")


def language_model(model: Model, dataset: Dataset, *, loss: Loss = cross_entropy) -> Task:
    """Next-token prediction; reports perplexity, bits per token and byte, accuracy, cross-entropy.

    Batches are (tokens int `[B, T]`, the tokens after them `[B, T]`).

        perplexity = exp(mean cross-entropy),  bits_per_token = mean cross-entropy / ln 2
        bits_per_byte = bits_per_token / bytes_per_token

    The last does not depend on the tokenizer; it is there where the data set knows the bytes of its
    test text.

    Args:
        model: gives logits `[B, T, K]`.
        dataset: of token sequences.
        loss: `loss(logits, y)`, the mean over the tokens, for training; evaluations report the
            cross-entropy.

    Raises:
        ValueError: by the task, if there are fewer logits than tokens, or not one token y for each
            K of them.

    Example:
        >>> from jaxdist import data, models
        >>> dataset = data.digit_sequences()
        >>> model = models.transformer(dataset.input_shape, dataset.num_classes)
        >>> metrics = language_model(model, dataset).report({"loss": math.log(8)}, 100)
        >>> {name: round(value, 4) for name, value in metrics.items()}
        {'perplexity': 8.0, 'bits_per_token': 3.0, 'loss': 2.0794}
    """

    def training(logits, y):
        check_labels(logits, y, dataset.num_classes)
        return loss(logits, y)

    def measure(logits, y):
        check_labels(logits, y, dataset.num_classes)
        correct = (logits.argmax(-1) == y) & ~jnp.isnan(logits).any(-1)  # argmax picks a NaN
        return {"accuracy": correct.reshape(len(y), -1).mean(1)}

    def report(means, count):
        nats = float(means["loss"])
        bits = nats / math.log(2)
        reported = {
            "perplexity": math.inf if nats >= 700 else math.exp(nats),
            "bits_per_token": bits,
        }
        if dataset.bytes_per_token:
            reported["bits_per_byte"] = bits / dataset.bytes_per_token
        return reported | means

    return supervised(model, dataset, training, cross_entropy, measure, PERPLEXITY, report=report)
