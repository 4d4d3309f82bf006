COLUMNS = {"*": {"panels": "The number of panels in the strip."}}
HINTS = {"exact_duplicate": "Draw a new comic"}
