"""GPT-2 with any rule: 8 workers, next-token prediction on raw bytes or a token file.

Command:   jaxdist train --config gpt2 --rule diloco --workdir runs/gpt2
Hardware:  one accelerator for each worker; `--model.size tiny --data.length 128` for a CPU
Time:      not measured; what a machine needs for it, jaxdist preflight says
Expected:  not measured
Source:    the sizes are GPT-2's; weight decay 0.1, clipping at 1 and b2 0.95 are those of GPT-3's
           paper, from memory; the rest is ours
"""

from jaxdist.recipes.base import gpt2
from jaxdist.recipes.settings import eight_workers

rules = eight_workers() | {"diloco": {"period": 64}}
config = gpt2("mgrawa", period=8)
