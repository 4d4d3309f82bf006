"""Our recipes beside other models, at equal CPU time."""
