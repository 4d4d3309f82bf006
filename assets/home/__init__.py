"""This package locates a recipe's outputs in the home, and reads and writes the home's own records.

The *home* is the folder or bucket prefix that holds all outputs of a project. Read `project.py` first, which
pairs a recipe with its home. Then read `locate.py`, which computes the folder of each output. `history/`
handles the outputs of earlier recipes.

The package uses these terms:

- A *place* is the location of an output, finished or not, together with the folders of its inputs.
- A *discovery* lists a source's files and splits them into *drops*, the data partitions. It stores a
  *listing* of the files in each drop.
- A *forgotten* document is one that `nextscale forget` has excluded from all future training data.
- A *unit* is a task of a job that is retried alone, and its *receipt* records that it has finished.
"""
