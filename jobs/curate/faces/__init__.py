"""Face blurring: faces are made unrecognisable in the images of curated documents."""
