"""Class-incremental learning of a linear softmax model by several workers, in NumPy float64.

The bias is the last row of the weights. Workers take momentum steps at the given rates
and average every `period` steps. Each task starts from their mean, without momentum.
"""

import numpy as np


def softmax(logits, active):
    exp = np.exp(logits - logits.max(-1, keepdims=True)) * active
    return exp / exp.sum(-1, keepdims=True)


def importance(method, weights, x, active):
    """The weight of each parameter in the penalty of a task with the inputs x."""
    if method == "l2":
        return np.ones_like(weights)
    if method == "mas":
        return np.abs(x).T @ np.abs(2 * (x @ weights) * active) / len(x)
    p = softmax(x @ weights, active)
    return np.square(x).T @ (p * (1 - p)) / len(x)


def learn(method, weights, data, owners, batch, *, workers, steps, period, rates, strength):
    """The mean weights after each task; `batch(task, worker, step)` gives indices of `data`."""
    (x, y), parabolas, models, path_weight = data, [], [], 0.0
    for task in range(owners.max() + 1):
        active, start = owners <= task, weights
        own = np.stack([weights] * workers)
        momentum, path = np.zeros_like(own), np.zeros_like(own)
        for step in range(steps):
            for w in range(workers):
                rows = batch(task, w, step)
                logits = x[rows] @ own[w]
                error = softmax(logits, active) - np.eye(len(owners))[y[rows]]
                if method == "lwf" and task:
                    old = softmax(x[rows] @ start / 2, owners < task)
                    kept = (softmax(logits / 2, active) - old) / 2  # the temperature is 2
                    error = (error + strength * task * kept) / (task + 1)
                gradient = x[rows].T @ error / len(rows)
                pull = sum(weight * (own[w] - anchor) for weight, anchor in parabolas)
                momentum[w] = 0.9 * momentum[w] + gradient + strength * pull
                own[w] -= rates[step] * momentum[w]
                path[w] += gradient * rates[step] * momentum[w]
            if (step + 1) % period == 0:
                own[:] = own.mean(0)
        models.append(weights := own.mean(0))
        if method in ("l2", "mas", "ewc", "online_ewc"):
            parabolas.append((importance(method, weights, x[owners[y] == task], active), weights))
        if method == "online_ewc":
            parabolas = [(weight, weights) for weight, _ in parabolas]
        if method == "si":
            path_weight += np.maximum(path.mean(0) / (np.square(weights - start) + 0.1), 0)
            parabolas = [(path_weight, weights)]
    return models


def accuracies(models, data, owners):
    """R[i, j], the accuracy on task j after task i."""
    x, y = data
    right = [softmax(x @ m, owners <= i).argmax(-1) == y for i, m in enumerate(models)]
    return np.array([[r[owners[y] == j].mean() for j in range(len(models))] for r in right])
