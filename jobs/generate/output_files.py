"""Define the types of generated output, and encode that output as files.

Images become a PNG, or a contact sheet if there are several. Documents become Markdown with PNGs next to it.
"""

from __future__ import annotations

from nextscale.model.inference.outputs import (
    Generation,
    images,
    png_bytes,
)


def sheet_png(generation: Generation) -> bytes:
    """Encode the generated images as one PNG: a single image, or a contact sheet with a row per prompt."""
    rows = [[image for written in samples for image in images(written)] for samples in generation.written]
    if len(rows) == len(rows[0]) == 1:
        return png_bytes(rows[0][0], generation.made_by)
    # Imported here because it loads matplotlib.
    from nextscale.jobs.common.charts.sheets import SampleRow, sample_sheet

    labelled = [
        SampleRow(prompt, row, [None] * len(row))
        for prompt, row in zip(generation.prompts, rows, strict=True)
    ]
    return png_bytes(sample_sheet(labelled), generation.made_by)


def markdown_files(generation: Generation, name: str) -> dict[str, bytes]:
    """Render generated documents as Markdown, and return the contents of the files by name.

    `<name>.md` has every document under its prompt, and links to the images `<name>-1.png` and so on.
    """
    files: dict[str, bytes] = {}
    lines: list[str] = []
    for prompt, samples in zip(generation.prompts, generation.written, strict=True):
        for written in samples:
            lines += [f"## {' '.join(prompt.split())}"]
            for part in written:
                if isinstance(part, str):
                    lines.append(part.strip())
                    continue
                picture = f"{name}-{len(files) + 1}.png"
                files[picture] = png_bytes(part, generation.made_by)
                lines.append(f"![image]({picture})")
    return files | {f"{name}.md": ("\n\n".join(lines) + "\n").encode()}
