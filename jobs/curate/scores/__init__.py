"""The user's own scores and captioner: a plug-in gives each record of a drop one value."""
