"""Muon and AdamW for one array, in NumPy float64."""

import numpy as np


def orthogonalised(matrix, iterations=5):
    """The Newton-Schulz polynomial, applied to the singular values."""
    u, s, vt = np.linalg.svd(matrix, full_matrices=False)
    s = s / np.linalg.norm(s)
    for _ in range(iterations):
        s = 3.4445 * s - 4.7750 * s**3 + 2.0315 * s**5
    return (u * s) @ vt


def muon(w, gradients, rates, decay, beta=0.95):
    """A matrix after some steps. The Nesterov momentum has Dozat's bias correction."""
    m = 0
    for t, (g, rate) in enumerate(zip(gradients, rates, strict=True), 1):
        m = beta * m + (1 - beta) * g
        ahead = beta * m / (1 - beta ** (t + 1)) + (1 - beta) * g / (1 - beta**t)
        w = w - rate * (0.2 * np.sqrt(max(w.shape)) * orthogonalised(ahead) + decay * w)
    return w


def adamw(w, gradients, rates, decay, b1=0.9, b2=0.95):
    m = v = 0
    for t, (g, rate) in enumerate(zip(gradients, rates, strict=True), 1):
        m, v = b1 * m + (1 - b1) * g, b2 * v + (1 - b2) * g**2
        w = w - rate * (m / (1 - b1**t) / (np.sqrt(v / (1 - b2**t)) + 1e-8) + decay * w)
    return w
