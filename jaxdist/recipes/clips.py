"""MGRAWA on synthetic video, classifying a digit's direction of motion: 4 workers, a small TSM.

Command:   jaxdist train --config clips --workdir runs/clips
Frames:    jaxdist train --config clips --model.shift none --workdir runs/frames, to
           which their order does not count
Own:       jaxdist train --config clips --with "data=clip_folder(path='FOLDER')"
           --workdir runs/own_clips
Hardware:  2 CPU cores
Time:      about a minute of training on a busy machine
Expected:  test accuracy at the mean of the workers 0.987 with seed 0
Source:    the hyper-parameters are ours
"""

from jaxdist.config import Config, component

config = Config(
    data=component("data", "clips"),
    model=component("model", "tsm"),
    rule=component("rule", "mgrawa", period=8),
    optimizer=component("optimizer", "adamw", weight_decay=0.0),
    workers=4,
    batch_size=4,
    learning_rate=3e-3,
    steps=300,
    eval_every=100,
)
