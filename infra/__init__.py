"""The lowest layer of nextscale: storage, manifests, launching jobs on Ray, and settings.

This package imports no other part of nextscale. Read `job.py` first, which defines what a job receives and
returns. Then read `outputs/manifest.py` for the files that a job writes, `files/storage.py` for local and
remote file access, and `launching/launch.py` for how a job is started.

The package uses these terms:

- The *home* is the folder or S3 prefix that holds all outputs of a project.
- The *recipe* is a project's YAML config file. A *section* is a group of its keys.
- To *publish* a file is to write it atomically.
- A *fingerprint* is an output's cache key: a hash of the settings, the code version and the inputs.
- A *unit* is a part of a job that is retried alone. A *receipt* is the file that marks a unit as finished.
- A *manifest* is the file index that a job writes last, to mark its whole output as finished.
- A *record* is a raw sample. A *catalogue* is a table that says whether each record was kept, and why not.
- A *family* is a type of training task, such as text-to-image or editing.
"""
