"""Fine-tune a pretrained language model on your text with any rule: 4 workers, one epoch.

Data:      text, JSON Lines or Parquet, see docs/language_models.md
Command:   jaxdist train --config finetune_lm --start hf://HuggingFaceTB/SmolLM2-135M
           --data.path my.txt --rule diloco --workers 2 --workdir run
           For LoRA, add --lora.rank 8 --learning_rate 1e-3; see docs/lora.md
Hardware:  one accelerator for each worker, with `--precision bf16`; a CPU for a few steps
Time:      not measured; jaxdist preflight estimates it
Expected:  depends on the model and the text
Source:    all hyper-parameters are ours, see settings.fine_tuning
"""

from jaxdist.config import Config, component
from jaxdist.recipes.settings import fine_tuning

rules = fine_tuning()
config = Config(
    data=component("data", "tokenized", path="", length=512),
    model=component("model", "pretrained", scan=True, remat=True),
    task=component("task", "language_model"),
    rule=component("rule", "diloco", **rules["diloco"]),
    optimizer=component(
        "optimizer", "adamw", b2=0.95, weight_decay=0.1, decay="matrices", clip=1.0
    ),
    schedule=component("schedule", "warmup_stable_decay", decay=0.2),
    workers=4,
    batch_size=4,
    learning_rate=1e-4,
    epochs=1,
    eval_every=100,
    eval_models=("mean",),
    eval_examples=128,
)
