site_name: jaxdist
site_description: Distributed training rules for JAX as optax gradient transformations
docs_dir: docs
use_directory_urls: false
hooks: [.ci/reference.py]

theme:
  name: material
  font: false
  features: [navigation.indexes, navigation.top, content.code.copy, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

nav:
  - Getting started:
      - index.md
      - Installation: installation.md
      - Choosing a rule: which_rule.md
  - Guides:
      - Your own data: own_data.md
      - Text data: text.md
      - Train on a table: tables.md
      - Flax, Equinox and shard_map: loops.md
      - Your own training loop: own_chain.md
      - optax wrappers: wrappers.md
      - Your own task: own_task.md
      - Evaluation and validation: evaluation.md
      - Pretrained models and export: start_and_end.md
      - Fine-tune a language model: language_models.md
      - Fine-tune with LoRA: lora.md
      - Decentralised training: graphs.md
      - Compression: compression.md
      - Overlap and stragglers: time.md
      - Training on a pod: pods.md
      - Buckets: buckets.md
      - Clusters and faults: clusters.md
      - Accelerators: accelerators.md
      - Large models: long_models.md
      - Pretrained models: pretrained.md
      - Optimizers and MFU: optimizers.md
      - Flat minima: flatness.md
      - Federated learning: federated.md
      - Non-IID client data: clients.md
      - Staged runs and hooks: stages.md
      - Continual learning: continual.md
      - Active learning: active.md
      - Label your own data: labelling.md
      - Distillation: distillation.md
      - Adversarial training: adversarial.md
      - Saliency and calibration: explain.md
      - Video clips: clips.md
  - Reference:
      - Rules: rules.md
      - Command line: command_line.md
      - Stored formats: stored_formats.md
      - Security: security.md
      - Python API:
          - reference/index.md
          - workers: reference/workers.md
          - rules: reference/rules.md
          - topology: reference/topology.md
          - exchange: reference/exchange.md
          - compression: reference/compression.md
          - robust: reference/robust.md
          - attacks: reference/attacks.md
          - stacked: reference/stacked.md
          - collectives: reference/collectives.md
          - traffic: reference/traffic.md
          - overlapping: reference/overlapping.md
          - clock: reference/clock.md
          - optimizers: reference/optimizers.md
          - pruning: reference/pruning.md
          - flatness: reference/flatness.md
          - explain: reference/explain.md
          - uncertainty: reference/uncertainty.md
          - sharpness: reference/sharpness.md
          - losses: reference/losses.md
          - models: reference/models.md
          - pretrained: reference/pretrained.md
          - generation: reference/generation.md
          - data: reference/data.md
          - tasks: reference/tasks.md
          - adversarial: reference/adversarial.md
          - distillation: reference/distillation.md
          - training: reference/training.md
          - federated: reference/federated.md
          - active: reference/active.md
          - continual: reference/continual.md
          - stages: reference/stages.md
          - recipes: reference/recipes.md
          - config: reference/config.md
          - preflight: reference/preflight.md
          - launch: reference/launch.md
          - analysis: reference/analysis.md
          - support: reference/support.md
  - Results:
      - Measurements: experiments/RESULTS.md
      - The papers' claims: experiments/CLAIMS.md
      - Running benchmarks: benchmarks.md
  - Troubleshooting: troubleshooting.md
  - Development:
      - Upgrading: upgrading.md
      - Changelog: changelog.md
      - Design: design.md
      - Contributing: CONTRIBUTING.md

validation:
  nav: {omitted_files: warn, not_found: warn, absolute_links: warn}
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}

markdown_extensions:
  - admonition
  - tables
  - toc: {permalink: true, toc_depth: 3}
  - pymdownx.arithmatex: {generic: true}
  - pymdownx.highlight: {pygments_lang_class: true}
  - pymdownx.snippets: {check_paths: true}
  - pymdownx.superfences

extra_javascript:
  - https://cdn.jsdelivr.net/npm/mathjax@3/es5/tex-mml-chtml.js

plugins:
  - search
  - mkdocstrings:
      default_handler: python
      handlers:
        python:
          paths: [.]
          options:
            extensions: [.ci/equations.py]
            docstring_style: google
            docstring_section_style: list
            heading_level: 2
            members_order: source
            separate_signature: true
            show_root_heading: true
            show_root_full_path: false
            show_source: false
            show_signature_annotations: true
            show_if_no_docstring: true
            merge_init_into_class: true
            filters: ["!^_"]
