"""Find, label, compare and evaluate the models that were trained in a home.

Read `resolve.py` first, which finds the model that a name refers to. `stored_model.py` describes one model.
"""
