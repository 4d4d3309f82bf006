"""What a home holds, and where each output of a recipe is or will be."""
