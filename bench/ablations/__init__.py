"""Ablation studies, which measure the effect of changing one thing in a training run.

Read `record.py` first: it records the comparison of a recipe's variants, such as those of the YAML files in
this folder. Each of the other scripts runs one study that a recipe cannot express. A *trial* or *arm* is one
configuration in a study. *Scenes* are the synthetic images of coloured shapes, whose content can be verified
from their pixels.
"""
