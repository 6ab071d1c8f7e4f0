"""Pretrained language models in the format of Hugging Face transformers: reading and writing.

    source = pretrained.open("hf://HuggingFaceTB/SmolLM2-135M")
    model, params = source.load(length=512, scan=True)
    pretrained.save("out", *source.architecture(), params, like=source)

Only JSON and safetensors files are read, so no code from a model ever runs.
"""

from jaxdist.pretrained.export import configuration, save
from jaxdist.pretrained.source import Architecture, Source, is_language_model, open

__all__ = ["Architecture", "Source", "configuration", "is_language_model", "open", "save"]
