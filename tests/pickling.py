"""Send the functions and classes of a test module to workers, which cannot import that module by name."""

import sys

import cloudpickle
from ray import cloudpickle as ray_cloudpickle


def pickle_by_value(*modules):
    """Make both child processes and Ray's workers get the code of the named modules along with their work."""
    for name in modules:
        cloudpickle.register_pickle_by_value(sys.modules[name])
        ray_cloudpickle.register_pickle_by_value(sys.modules[name])
