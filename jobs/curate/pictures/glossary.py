"""Describe the columns that every measured image has."""

IMAGE_COLUMNS = {
    "bytes": "Size of the file, in bytes.",
    "sha256": "Checksum of the file.",
    "format": "File format of the image.",
    "width": "Width in pixels.",
    "height": "Height in pixels.",
    "unpadded_box": "Left, top, right and bottom of the area between the bars of a padded image, in pixels.",
    "entropy": "Entropy of the luminance histogram, in bits; low for a plain image.",
    "sharpness": "Variance of the luminance's Laplacian; low for a blurred image.",
    "contrast": "Standard deviation of the luminance, on a scale from 0 to 255.",
    "colourfulness": "Colourfulness: 0 is grey, and 80 or more is highly colourful.",
    "border": "Share of the area in a uniform border around the content.",
    "frame": "Share of the area in bands along the sides.",
    "perceptual_hash": "64-bit perceptual hash; similar images differ in only a few bits.",
    "aesthetic": "Aesthetic score; higher is better.",
}
