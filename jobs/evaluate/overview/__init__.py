"""Show a record of every family beside the trained model's result for it: `evaluation/<stage>/overview`.

`run.py` chooses the records and generates the results, and `sheet.py` lays them out as one image.
`verdicts.py` decides whether a result for a synthetic scene is right.
"""
