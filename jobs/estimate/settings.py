"""The recipe's section `expected`, which only `nextscale plan` reads."""

from __future__ import annotations

from pydantic import Field

from nextscale.infra.section import Section


class Records(Section):
    """The expected size of a source, for cost estimates."""

    count: float = Field(ge=0)
    """Number of records."""
    kilobytes: float = Field(default=100, ge=0)
    """Mean size of a record in kB."""
    megapixels: float = Field(default=0.5, ge=0)
    """Mean megapixels of a record, over all its images or frames."""
    text_tokens: float = Field(default=150, ge=0)
    """Mean text tokens of a record."""
    per_shard: float = Field(default=2000, ge=0)
    """Records per shard."""
    per_drop: float = Field(default=128_000, ge=0)
    """Records per drop (data partition)."""

    @property
    def shards(self) -> float:
        """Units of work."""
        return max(1, self.count / self.per_shard) if self.per_shard else 1

    @property
    def drops(self) -> float:
        """Partitions."""
        return max(1, self.count / self.per_drop) if self.per_drop else 1

    def times(self, share: float) -> Records:
        """A share of these records, in as many shards and drops."""
        return self.model_copy(
            update={n: getattr(self, n) * share for n in ("count", "per_shard", "per_drop")}
        )
