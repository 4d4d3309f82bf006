"""What single changes to a training do."""
