"""The place Generate: a page that generates images and texts with the home's models."""
