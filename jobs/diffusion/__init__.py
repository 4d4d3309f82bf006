"""The optional diffusion decoder: codes and a caption to a sharper picture (paper 2.3 and 3.3)."""
