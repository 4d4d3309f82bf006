"""Save and load the transformer's weights, and initialise them from a published language model."""
