"""Learning to rank: the documents of a query, the best first."""

from collections.abc import Callable
from typing import Any, Literal

import jax.numpy as jnp

from jaxdist.checks import check_integer
from jaxdist.data import Dataset
from jaxdist.losses import ranking as lists
from jaxdist.models import Model
from jaxdist.names import lookup
from jaxdist.tasks.base import Headline, Task
from jaxdist.tasks.supervised import supervised

NDCG = Headline("ndcg", "ndcgs")


def ranking(
    model: Model,
    dataset: Dataset,
    *,
    objective: Literal["pairs", "softmax"] = "pairs",
    top: int = 10,
) -> Task:
    """Learning to rank documents by relevance grade; reports NDCG and DCG.

    Batches are (x `[B, D, F]`, y `[B, D]`): the features and the grades of the D documents of each
    query; the grade -1 is that of a place without a document. The model sees one document at a
    time. What it predicts for such a place is -inf. Features are standardised by the data set's
    `mean` and `std`, if it has them, so batches and predictions take raw features.

    Args:
        model: gives one number for each input `[F]`.
        dataset: as `data.ranking_lists` or `data.letor`.
        objective: "pairs" minimises `losses.pairwise_logistic`, "softmax" `losses.softmax_list`.
        top: rank cut-off k of NDCG@k and DCG@k.

    Raises:
        ValueError: for an unknown objective, or `top` below 1; by the loss, if the grades are no
            integers, or not one for each score, or a query has one document alone.

    Example:
        >>> import jax, numpy as np
        >>> from jaxdist import data, models
        >>> dataset = data.ranking_lists(queries=8, documents=5)
        >>> task = ranking(models.mlp(dataset.input_shape, 1, widths=()), dataset)
        >>> params, state = task.init(jax.random.key(0))
        >>> task.predict(params, state, dataset.train[np.arange(2)]).shape
        (2, 5)
    """
    of = lookup(
        {"pairs": lists.pairwise_logistic, "softmax": lists.softmax_list}, objective, "objective:"
    )
    check_integer("top", top, 1)

    def apply(params, state, x, train, key=None):
        scores, state = model.apply(params, state, x.reshape(-1, *x.shape[2:]), train, key)
        return scores.reshape(x.shape[:2]), state

    def loss(scores, y):
        if y.shape[-1] < 2 or not jnp.issubdtype(y.dtype, jnp.integer):
            raise ValueError(
                f"y is {y.dtype} {list(y.shape)}: allowed are integers [B, D], the grades of "
                f"D >= 2 documents"
            )
        return of(scores, y, y >= 0).mean()

    def measure(scores, y):
        there = y >= 0
        return {
            "ndcg": lists.ndcg(scores, y, there, k=top),
            "dcg": lists.dcg(scores, y, there, k=top),
        }

    # what layers give, and their statistics, would be of documents and not of lists
    each = model._replace(apply=apply, chain=None, statistics=None)
    task = supervised(each, dataset, loss, loss, measure, NDCG)
    if dataset.mean:
        names = ("loss", "measure", "predict", "forward")
        fields: dict[str, Any] = {n: _padded_with_mean(getattr(task, n), dataset) for n in names}
        task = task._replace(**fields)

    def predict(params, state, batch):
        assert task.predict is not None
        return jnp.where(batch[1] >= 0, task.predict(params, state, batch), -jnp.inf)

    return task._replace(predict=predict)


def _padded_with_mean(function: Callable, dataset: Dataset) -> Callable:
    """A task's function of a batch, for which padding is still 0 after standardisation."""

    def padded(params: Any, state: Any, batch: Any, *args: Any, **kwargs: Any) -> Any:
        x, y, *rest = batch
        mean = dataset.scale * jnp.asarray(dataset.mean, jnp.float32)
        x = jnp.where(y[..., None] >= 0, x, mean.reshape(1, 1, -1))
        return function(params, state, (x, y, *rest), *args, **kwargs)

    return padded
