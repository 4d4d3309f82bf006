"""Open a home for the command line, the Python API and the web UI, and find its recipe and its models.

Read `home.py` first: its `Workspace` pairs a home with a recipe, and most functions here take one.
`recipes/` resolves the recipe that a command uses, `data/` works with the curated data, and `models/` with
the trained models. `cleanup/` removes outputs.

The package uses these terms:

- A *home* is the output directory or bucket prefix of a project. It holds all outputs, the run history and a
  copy of the latest recipe.
- A *recipe* is the YAML config file of a project. A *shipped* recipe or model comes with the package.
- A *layer* is one source of a recipe's values: its file, the base model, the fit, or the user's settings.
- A *fit* is the layer that adapts a recipe to the user's images and machines, as its section `fit` asks.
- An *experiment* is a run whose settings the home does not store, unless the user *adopts* them.
- A *variant* is an ablation: a named set of overrides in a recipe. The *baseline* is the recipe without them,
  and a *run* is the baseline or a variant with one seed (`recipes/variants.py`).
- A *stored model* is a transformer that was trained in the home, under the current recipe or an earlier one
  (`models/stored_model.py`).
- A *label* is the name, note and pin that a user has given to a stored model (`models/labels.py`).
- A *place* is the location of one output: its asset, partition, folder and input folders.
"""
