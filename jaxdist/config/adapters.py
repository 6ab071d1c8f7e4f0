"""The options of low-rank adaptation."""

import dataclasses


@dataclasses.dataclass(frozen=True)
class Lora:
    """Low-rank adaptation (LoRA): freeze the model and train low-rank updates of its matrices.

    Attributes:
        rank: Rank of each update, such as 8. LoRA is off without it.
        alpha: Scale the updates by alpha / rank. The default is the rank.
        targets: Matrices to adapt, as layer names (query value) or patterns for paths (blocks/0).
            The default is all attention and MLP matrices, or another model's dense layers.
        full: Parameters to train in full beside the adapters, such as a new head, as patterns of
            --freeze. BERT's task head is trained in full unless --freeze names it.
        freeze_a: Train only the factor B of each update A B, which makes averaging exact.
    """

    rank: int | None = None
    alpha: float | None = None
    targets: tuple[str, ...] = ()
    full: tuple[str, ...] = ()
    freeze_a: bool = False

    def __post_init__(self) -> None:
        for name in ("targets", "full"):
            object.__setattr__(self, name, as_patterns(getattr(self, name)))


def as_patterns(given: str | tuple[str, ...]) -> tuple[str, ...]:
    """One pattern or several as a tuple."""
    return (given,) if isinstance(given, str) else tuple(given)
