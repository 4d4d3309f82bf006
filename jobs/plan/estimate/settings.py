"""Define the recipe's section `expected`, which gives `nextscale plan` the sizes of sources."""

from __future__ import annotations

from pydantic import Field

from nextscale.infra.config.section import Section


class Records(Section):
    """The expected size of a source, for cost estimates."""

    count: float = Field(ge=0)
    """The number of records."""
    kilobytes: float = Field(default=100, ge=0)
    """The mean size of a record in kB."""
    megapixels: float = Field(default=0.5, ge=0)
    """The mean megapixels of a record, summed over all its images or frames."""
    text_tokens: float = Field(default=150, ge=0)
    """The mean number of text tokens in a record."""
    captioned: float = Field(default=0, ge=0, le=1)
    """The fraction of the images that have a caption, so that no model has to write one."""
    imported_kilobytes: float = Field(default=0, ge=0)
    """The mean kB of a record that the import copies: docs/reference/sources.md#the-import."""
    per_shard: float = Field(default=2000, ge=0)
    """The number of records per shard.

    If this and `per_drop` have their defaults, a folder's `shard_records` and `drop_shards` are used instead.
    """
    per_drop: float = Field(default=128_000, ge=0)
    """The number of records per drop (data partition)."""

    @property
    def shards(self) -> float:
        """The expected number of shards (work units), which is at least 1 and may be fractional."""
        return max(1, self.count / self.per_shard) if self.per_shard else 1

    @property
    def drops(self) -> float:
        """The expected number of drops (data partitions), which is at least 1 and may be fractional."""
        return max(1, self.count / self.per_drop) if self.per_drop else 1

    def times(self, share: float) -> Records:
        """Return a copy with the record count scaled by `share`, and the same number of shards and drops."""
        return self.model_copy(
            update={n: getattr(self, n) * share for n in ("count", "per_shard", "per_drop")}
        )
