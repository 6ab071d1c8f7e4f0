"""ImageNet at 224 x 224 with any rule: 8 workers, ResNet-50.

Data:      download ILSVRC2012 to DIR/downloads/manual, then
           jaxdist prepare imagenet2012 --data_dir DIR
Command:   jaxdist train --config imagenet --rule mgrawa --workdir runs/imagenet
           --data.data_dir DIR (--with "model=resnet18(stem='imagenet')" for the smaller one;
           --with "data=image_folder(path='DIR', size=224)" for a folder of JPEGs;
           --with loss=output_regularized for label smoothing;
           --read_processes 16 where threads do not keep up)
Hardware:  8 accelerators; on several hosts, the same command on each
Time:      not measured
Expected:  not run to the end by us
Source:    see base.imagenet; GRAWA's values are the rules' defaults, the others ours
"""

from jaxdist.recipes import base
from jaxdist.recipes.settings import eight_workers

rules = {name: to for name, to in eight_workers().items() if name not in ("mgrawa", "lgrawa")}
config = base.imagenet("resnet50", "mgrawa")
