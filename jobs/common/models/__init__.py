"""Load and export the models of a home, and define the recipe's `model` and `card` sections.

An *output* is the folder that a finished job wrote in a home, with a manifest that lists its files. This
package extends `model/exports/`, which knows only plain folders, to such outputs.
"""
