"""Find and load exported and shipped models.

Read `resolve.py` first, which turns a model's name into its files, and then `loading.py`, which loads them.
The weights of the models that ship with the package are in `model/weights/`.

Terms:

- An *export* is a self-contained model folder for sharing; `exported.py` describes its layout.
- A *part* is one network of an export, in its own subfolder, such as `transformer` or `joint`.
- A *shipped* model is an export that comes with the package, such as `builtin`.
- A *base* is the model that a LoRA was trained on.
"""
