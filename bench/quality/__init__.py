"""What trained models can do."""
