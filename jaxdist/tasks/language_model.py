"""Language models: the next token at each place."""

import math

import jax
import jax.numpy as jnp

from jaxdist.data import Dataset, normalize
from jaxdist.losses import chunked, cross_entropy
from jaxdist.losses.output_regularized import check_labels, is_labelled
from jaxdist.models import Model
from jaxdist.models.functional import factored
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

    A target of -1 has no loss. The loss and the metrics are means over the other tokens: those of
    a worker's whole batch in training, also with microbatches, and those of the whole test set in
    evaluation.

    If the model offers `hidden` and a batch has 2^22 logits or more, they are computed in chunks
    (`losses.chunked_cross_entropy`): in every evaluation, and in training with the default loss.

    Args:
        model: gives logits `[B, T, K]`.
        dataset: of token sequences.
        loss: `loss(logits, y)`, the mean over the tokens, for training; evaluations report the
            cross-entropy. It gets all logits, and must ignore targets of -1 if the data have any,
            as the losses in `jaxdist.losses.LOSSES` do.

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
        return {"accuracy": correct.reshape(len(y), -1).mean(1), "unmasked": _unmasked(y)}

    def report(means, count):
        means = dict(means)
        unmasked = float(means.pop("unmasked", 1)) or math.nan
        means = {name: mean / unmasked for name, mean in means.items()}
        nats = float(means["loss"])
        bits = nats / math.log(2)
        reported = {
            "perplexity": math.inf if nats >= 700 else math.exp(nats),
            "bits_per_token": bits,
        }
        if dataset.bytes_per_token:
            reported["bits_per_byte"] = bits / dataset.bytes_per_token
        return reported | means

    weight = lambda batch: is_labelled(batch[1]).sum()
    whole = supervised(
        model, dataset, training, cross_entropy, measure, PERPLEXITY, report=report, weight=weight
    )

    def factors(params, state, batch, train, key=None):
        """What `Model.hidden` gives, or None if this batch's logits are to be computed whole."""
        hidden, y = factored(model), batch[1]
        if hidden is None or len(batch) != 2 or y.size * dataset.num_classes < chunked.LARGE:
            return None
        x = normalize(batch[0], dataset.mean, dataset.std, dataset.scale)
        h, head, state = hidden(params, state, x, train, key)
        logits = jax.ShapeDtypeStruct((*h.shape[:-1], len(head)), h.dtype)
        check_labels(logits, y, dataset.num_classes)
        return h, head, state

    def of_batch(params, state, batch, key):
        if loss is not cross_entropy or not (found := factors(params, state, batch, True, key)):
            return whole.loss(params, state, batch, key)
        h, head, state = found
        return chunked.chunked_cross_entropy(h, head, batch[1]), (state, {})

    def measured(params, state, batch):
        y = batch[1]
        if found := factors(params, state, batch, False):
            each, correct = chunked.token_scores(found[0], found[1], y)
            return {"accuracy": correct.mean(1), "unmasked": _unmasked(y), "loss": each.mean(1)}
        means = whole.measure(params, state, batch)
        return means | {"loss": means["loss"] * means["unmasked"]}

    vars(of_batch).update(vars(whole.loss))  # what `Run.model` and its like are read from
    return whole._replace(loss=of_batch, measure=measured)


def _unmasked(y: jax.Array) -> jax.Array:
    """The fraction of each example's targets that count, `[B]`."""
    return is_labelled(y).reshape(len(y), -1).mean(1)
