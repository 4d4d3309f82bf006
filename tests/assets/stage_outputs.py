"""Outputs of a recipe's stages with given rows, as their checks see them."""

import pyarrow as pa

from nextscale.assets.checks import Context, Published
from nextscale.assets.graph import job_assets
from nextscale.infra.outputs.catalogue import BASE_FIELDS, CATALOGUE, count_rows
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.reading import read_recipe


def folder_recipe(*overrides):
    return read_recipe(str(SHIPPED / "folder.yaml"), ["sources.subject=t2i", *overrides])


def output_of(folder, recipe, key, rows, others=(), inputs=None):
    """Rows are kept unless they have a reason. `others` are those of other drops; None is unfinished."""
    (asset,) = (asset for asset in job_assets(recipe) if asset.key == key)
    whole = [
        {"sample_id": number, "source": f"{number}.png", "reason": None, "detail": None}
        | {"status": "rejected" if row.get("reason") else "kept"}
        | row
        for number, row in enumerate(rows)
    ]
    table = pa.Table.from_pylist(whole, None if rows else pa.schema([*BASE_FIELDS, ("shard", pa.string())]))
    table = table.set_column(2, "reason", table["reason"].cast(pa.string())) if rows else table
    output = Output(str(folder))
    files = (output.publish_table(CATALOGUE, table),)
    manifest = Manifest(asset=key, partition=None, fingerprint="", files=files, counts=count_rows(table))
    context = Context(recipe, asset, lambda: iter([own, *others]))
    settings = asset.settings(recipe, None)
    own = Published(
        str(folder), output.commit(manifest), inputs or {}, settings, asset.records_from, context=context
    )
    return own


def verdict_of(name, output):
    (check,) = (check for check in output.context.asset.checks if check.name == name)
    return check.run(output)
