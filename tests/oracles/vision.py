"""Explanations and attacks in numpy float64, from the equations; a network with its derivatives."""

import numpy as np


class Net:
    """z = V tanh(U x) of flat images x."""

    def __init__(self, pixels, classes, hidden=6, seed=0):
        rng = np.random.default_rng(seed)
        self.U, self.V = rng.normal(size=(hidden, pixels)), rng.normal(size=(classes, hidden))

    def scores(self, x):
        return np.tanh(x.reshape(len(x), -1) @ self.U.T) @ self.V.T

    def back(self, x, dz):
        """The derivative of sum(dz z) in x."""
        h = np.tanh(x.reshape(len(x), -1) @ self.U.T)
        return ((dz @ self.V) * (1 - h**2) @ self.U).reshape(x.shape)


def softmax(z):
    e = np.exp(z - z.max(-1, keepdims=True))
    return e / e.sum(-1, keepdims=True)


def hot(labels, classes):
    return np.eye(classes)[labels]


# explanations


def gradient(net, x, labels):
    return net.back(x, hot(labels, len(net.V)))


def integrated_gradients(net, x, labels, steps, baseline):
    """Pixel by pixel, with the sign."""
    total = np.zeros(x.shape)
    for i in range(1, steps + 1):
        total += gradient(net, baseline + (i - 0.5) / steps * (x - baseline), labels)
    return ((x - baseline) * total / steps).sum(-1)


# attacks


def loss(z, labels, kind):
    """Of each example, and its derivative in z."""
    each = np.arange(len(z))
    own, others = z[each, labels], z.copy()
    others[each, labels] = -np.inf
    rival = others.argmax(1)
    margin = others.max(1) - own
    of_margin = hot(rival, z.shape[1]) - hot(labels, z.shape[1])
    if kind == "cross_entropy":
        p = softmax(z)
        return -np.log(p[each, labels]), p - hot(labels, z.shape[1])
    if kind == "margin":
        return margin, of_margin
    order = np.argsort(-z, 1)
    first, third = order[:, 0], order[:, 2]
    width = z[each, first] - z[each, third] + 1e-12
    of_width = hot(first, z.shape[1]) - hot(third, z.shape[1])
    return margin / width, of_margin / width[:, None] - (margin / width**2)[:, None] * of_width


def project(x, center, norm, radius):
    if norm == "linf":
        return np.clip(np.clip(x, center - radius, center + radius), 0, 1)
    length = np.sqrt(((x - center) ** 2).sum(1, keepdims=True))
    return np.clip(center + (x - center) * np.minimum(1, radius / length), 0, 1)


def moved(x, slope, norm, size):
    if norm == "linf":
        return x + size * np.sign(slope)
    return x + size * slope / np.maximum(np.sqrt((slope**2).sum(1, keepdims=True)), 1e-300)


def pgd(net, center, start, labels, kind, norm, radius, steps, size):
    """All points of the path; images are flat."""
    path = [start]
    for _ in range(steps):
        _, dz = loss(net.scores(path[-1]), labels, kind)
        ahead = moved(path[-1], net.back(path[-1], dz), norm, size)
        path.append(project(ahead, center, norm, radius))
    return np.array(path)


def apgd(net, center, start, label, kind, norm, radius, steps, rho):
    """For one example, `[1, pixels]`: the images that the attack gives."""

    def at(x):
        value, dz = loss(net.scores(x), label, kind)
        return value[0], net.back(x, dz), net.scores(x).argmax() != label[0]

    checkpoints, window = [], max(int(0.22 * steps), 1)
    windows = []
    end = window
    while end <= steps:
        checkpoints.append(end)
        windows.append(window)
        window = max(window - max(int(0.03 * steps), 1), max(int(0.06 * steps), 1))
        end += window
    x, old, size = start, start, 2 * radius
    value, slope, fails = at(x)
    wrong = x if fails else None
    best = value, x, slope
    latest, rises, best_then, halved = value, 0, value, True
    for k in range(steps):
        a = 1 if k == 0 else 0.75
        v = project(moved(x, slope, norm, size), center, norm, radius)
        new = project(x + a * (v - x) + (1 - a) * (x - old), center, norm, radius)
        before = latest
        old, x = x, new
        value, slope, fails = at(x)
        latest = value  # whether or not the search goes back after this step
        wrong = x if fails else wrong
        rises += latest > before
        if value > best[0]:
            best = value, x, slope
        if k + 1 in checkpoints:
            window = windows[checkpoints.index(k + 1)]
            halve = rises <= rho * window or (not halved and best_then >= best[0])
            if halve:
                size /= 2
                value, x, slope = best
            best_then, halved, rises = best[0], halve, 0
    return best[1] if wrong is None else wrong
