"""The transformer: text and image inputs, the decoder, and one output head over text and codes.

Shapes: T positions of a pack, P supervised positions, I images, N tokens of an image, V codes,
C width of a code's row, E hidden width, L layers, X experts.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any, Self

import torch
from torch import Tensor, nn

from nextscale.model.meta_init import unallocated
from nextscale.model.transformer.adapter import AdaptedLinear, adapted, adapter_parameters
from nextscale.model.transformer.attention import pack_attention
from nextscale.model.transformer.checkpoint import MAX_FILE_BYTES, load_weights, save_model
from nextscale.model.transformer.config import ExtraInput, Passes, TransformerConfig
from nextscale.model.transformer.cpu_training import in_loss
from nextscale.model.transformer.decoder import Decoder
from nextscale.model.transformer.experts import BALANCE_WEIGHT, balance, upcycled
from nextscale.model.transformer.extra_inputs import ExtraInputs
from nextscale.model.transformer.layout import IGNORED, PADDING, PackedBatch
from nextscale.model.transformer.lora import add_factors, merged
from nextscale.model.transformer.loss import LossReport, OutputHead, weighted_loss
from nextscale.model.transformer.passes import PassInputs
from nextscale.model.transformer.positions import rotations
from nextscale.model.transformer.visual import VisualEmbedding

_INITIAL_STD = 0.02
_EMBEDDING_STD = 0.5  # of untrained embeddings: smaller ones are negligible next to unit-size image features
_CODE_ROW_LENGTH = 1.0


class NextScaleTransformer(nn.Module):
    """A Qwen2.5 decoder for text (`model.*`, `lm_head`), extended with weights for images (`visual*`).

    The output head is `lm_head` (text) followed by `visual_head` (codes, `<boi>`, `<eoi>`).
    """

    lora_scale = 0.0
    """Alpha / rank, after `add_lora`."""

    def __init__(self, config: TransformerConfig, text_device: str | None = None) -> None:
        """`text_device="meta"` leaves text weights unallocated, for when they are loaded from a file."""
        super().__init__()
        self.config = config
        with torch.device(text_device) if text_device else nullcontext():
            self.model = Decoder(config)
            self.lm_head = OutputHead(config.hidden, config.text_vocabulary)
        self.visual = VisualEmbedding(config)
        self.visual_head = OutputHead(config.hidden, config.codebook_size + 2)
        self.apply(_initialise)
        self.visual.reset_parameters()
        self.tie_weights()

    def tie_weights(self) -> None:
        """Share one parameter between the text rows of input and output, if the configuration says so."""
        if self.config.tie_embeddings:
            self.model.embed_tokens.weight = self.lm_head.weight

    def to_empty(self, *, device: Any, recurse: bool = True) -> Self:
        """Move to a device without copying values; a shared parameter stays shared."""
        super().to_empty(device=device, recurse=recurse)
        self.tie_weights()
        return self

    def forward(self, batch: Any, loss: Callable[[Self, Any], Any] | None = None) -> Any:
        """The loss of a pack, or `loss` of the model and the batch.

        Sharded weights are whole only in a call of the model, so any other loss has to be computed in one.
        """
        return self.pack_loss(batch) if loss is None else loss(self, batch)

    def pack_loss(self, batch: PackedBatch) -> LossReport:
        """The loss of a pack. Logits are computed at supervised positions only, a piece at a time.

        With experts, its gradient also balances their loads within the pack, so that it does not matter which
        process has which packs. Its value stays the cross-entropy, as that of a dense model.
        """
        routings: list[Tensor] = []
        supervised_P = (batch.targets_T != IGNORED).nonzero().squeeze(1)
        with in_loss():
            hidden_PE = self._as_generated(batch, supervised_P, routings.append)
        report = self._cross_entropy(hidden_PE, supervised_P, batch)
        if not routings:
            return report
        uneven, loads_LX = balance(torch.stack(routings), batch.document_T != PADDING)
        pull = BALANCE_WEIGHT * report.weight_sum * (uneven - uneven.detach())
        return replace(report, loss_sum=report.loss_sum + pull, loads_LX=loads_LX)

    def _cross_entropy(self, hidden_PE: Tensor, supervised_P: Tensor, batch: PackedBatch) -> LossReport:
        """Over the unified vocabulary; with `separate_heads`, over the codes, or over text and `<boi>`."""
        targets_P, weights_P = batch.targets_T[supervised_P], batch.weights_T[supervised_P]
        if not self.config.separate_heads:
            return weighted_loss(hidden_PE, targets_P, weights_P, (self.lm_head, self.visual_head))

        def loss(is_chosen_P: Tensor, labels_P: Tensor, rows: slice, *heads: OutputHead) -> LossReport:
            chosen = is_chosen_P.nonzero().squeeze(1)
            return weighted_loss(
                hidden_PE.index_select(0, chosen), labels_P[chosen], weights_P[chosen], heads, rows
            )

        texts, size = self.config.text_vocabulary, self.config.codebook_size
        is_code_P = batch.scale_T[supervised_P] > 0
        # In the text's softmax, `<boi>` directly follows the text ids.
        text = loss(
            ~is_code_P, targets_P.clamp_max(texts), slice(size, size + 1), self.lm_head, self.visual_head
        )
        codes = loss(is_code_P, targets_P - texts, slice(size), self.visual_head)
        losses_P = text.losses_P.new_empty(len(supervised_P))
        losses_P[~is_code_P], losses_P[is_code_P] = text.losses_P, codes.losses_P
        return LossReport(text.loss_sum + codes.loss_sum, text.weight_sum + codes.weight_sum, losses_P)

    def _as_generated(self, batch: PackedBatch, places_P: Tensor, note: Callable[[Tensor], None]) -> Tensor:
        """The hidden states [P, E] from which generation predicts the targets of some positions.

        The adapter of the first scales also reads all that comes before them, and nothing else sees what it
        computes. So a model that has one needs two passes.
        """
        inputs = self.embed(batch), rotations(batch.positions_T3, self.config), pack_attention(batch)

        def states(note: Callable[[Tensor], None] | None) -> Tensor:
            # Routers are balanced over all positions, and compiled layers would need versions for 0 and 1.
            needs_all = self.config.experts or self.model.pieces
            found: Tensor = self.model(*inputs, note, None if needs_all else places_P)
            return found[places_P] if needs_all else found

        if not self.config.prefix_rank:
            return states(note)
        with adapted(self, on=False):
            plain_PE = states(note)
        with adapted(self):
            adapted_PE = states(None)
        scale_P1 = batch.scale_T[places_P, None]
        return adapted_PE.where((scale_P1 > 0) & (scale_P1 <= self.config.prefix_scales), plain_PE)

    def hidden(self, batch: PackedBatch, note: Callable[[Tensor], None] | None = None) -> Tensor:
        """Last hidden states of a pack: [T, E]. `note` gets the probabilities of each router."""
        rotation = rotations(batch.positions_T3, self.config)
        hidden_TE: Tensor = self.model(self.embed(batch), rotation, pack_attention(batch), note)
        return hidden_TE

    def embed(self, batch: PackedBatch) -> Tensor:
        """Input embeddings of a pack, [T, E]: text embeddings, with image inputs in the images' positions."""
        is_text = (batch.tokens_T >= 0) & (batch.tokens_T < self.config.text_vocabulary)
        x_TE: Tensor = self.model.embed_tokens(batch.tokens_T.where(is_text, self.config.end_id))
        images_PE = self.visual(batch.images)
        places = [group.places_IM.flatten() for group in batch.images]
        places_P = torch.cat([batch.tokens_T[:0], *places])
        inputs_TE, extra = x_TE.index_copy(0, places_P, images_PE.to(x_TE.dtype)), self.visual.extra
        if extra and "prompt" in extra:
            return inputs_TE + extra.prompts(batch, x_TE, is_text, self.config.boi)
        return inputs_TE

    def logits(self, hidden: Tensor) -> Tensor:
        """Logits over the unified vocabulary: [..., E] -> [..., text + V + 2]."""
        return torch.cat([self.lm_head(hidden), self.visual_head(hidden)], dim=-1)

    def code_logits(self, hidden: Tensor) -> Tensor:
        """Logits over the codes alone, which are all that a block can emit: [..., E] -> [..., V]."""
        logits: Tensor = nn.functional.linear(hidden, self.visual_head.weight[: self.config.codebook_size])
        return logits

    def text_logits(self, hidden: Tensor) -> Tensor:
        """Logits over what can follow text: text ids, then `<boi>`: [..., E] -> [..., text + 1]."""
        boi = self.visual_head.weight[self.config.codebook_size : self.config.codebook_size + 1]
        return torch.cat([self.lm_head(hidden), nn.functional.linear(hidden, boi)], dim=-1)

    @torch.no_grad()
    def set_codebook(self, codebook_VC: Tensor, row_length: float = _CODE_ROW_LENGTH) -> None:
        """Initialise the visual embeddings and the head's new rows from the tokenizer's codebook.

        A code's row in the head is the mean text row plus a fixed random projection of its codebook row:
        similar codes start with similar logits, so what is learned about one helps the others. `row_length`
        is the length of the projection.
        """
        self.visual.codebook.weight.copy_(codebook_VC)
        generator = torch.Generator().manual_seed(0)
        projection_CE = torch.randn(codebook_VC.shape[1], self.config.hidden, generator=generator)
        rows_VE = nn.functional.normalize(codebook_VC.cpu() @ projection_CE, dim=1) * row_length
        markers_2E = torch.randn(2, self.config.hidden, generator=generator) * (_INITIAL_STD * row_length)
        rows = torch.cat([rows_VE, markers_2E]).to(self.visual_head.weight)
        self.visual_head.weight.copy_(self.lm_head.weight.mean(0) + rows)

    def new_parameters(self) -> dict[str, nn.Parameter]:
        """The parameters added for images, which the alignment stage trains."""
        return {name: p for name, p in self.named_parameters() if name.startswith("visual")}

    def add_lora(self, rank: int, alpha: float, targets: Collection[str], seed: int) -> None:
        """Add LoRA's factors to the layers of `attention` or `feed_forward`. Saving merges them.

        They change nothing at first. Other weights go on learning unless the caller freezes them.

        Raises:
            ValueError: it has them already, or the targets are only experts.
        """
        if self.lora_scale:
            raise ValueError("the model has a LoRA already")
        add_factors(self, rank, alpha / rank, targets, seed)
        self.lora_scale = alpha / rank

    def with_adapter(self, scales: int, rank: int, seed: int) -> Self:
        """This model with a new adapter for the first scales, which alone learns. Other weights are shared.

        Raises:
            ValueError: it has one already.
        """
        if self.config.prefix_rank:
            raise ValueError("the model has an adapter already")
        with torch.device("meta"):
            model = type(self)(replace(self.config, prefix_scales=scales, prefix_rank=rank))
        new = {name: torch.empty(p.shape) for name, p in adapter_parameters(model).items()}
        model.load_state_dict(self.state_dict() | new, assign=True)
        model.tie_weights()
        model.requires_grad_(False)
        generator = torch.Generator().manual_seed(seed)
        for layer in model.modules():
            if isinstance(layer, AdaptedLinear):
                layer.reset_adapter(generator)
        for parameter in adapter_parameters(model).values():
            parameter.requires_grad_(True)
        return model

    def with_experts(self, experts: int, active_experts: int, seed: int) -> Self:
        """This dense model as one with experts that computes the same. Other weights are shared.

        Raises:
            ValueError: it has experts or an adapter, or the numbers do not fit its widths.
        """
        if self.config.experts or self.config.prefix_rank:
            raise ValueError("only a dense model without an adapter can be upcycled to a mixture of experts")
        config = replace(self.config, experts=experts, active_experts=active_experts)
        weights = {name: weight for name, weight in self.state_dict().items() if ".mlp." not in name}
        generator = torch.Generator().manual_seed(seed)
        for name, dense in self.named_modules():
            if name.endswith(".mlp"):
                new = upcycled(dense, config, generator)
                weights |= {f"{name}.{part}": weight for part, weight in new.items()}
        return self._rebuilt(config, weights)

    def with_extra_inputs(self, names: Collection[ExtraInput], seed: int) -> Self:
        """This model with these extra inputs besides its own. It computes the same. Weights are shared."""
        config = replace(self.config, extra_inputs=(*self.config.extra_inputs, *names))
        if config == self.config:
            return self
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(seed)
            extra = ExtraInputs(config)
            extra.reset_parameters(is_trained=True)
        return self._rebuilt(config, extra.state_dict(prefix="visual.extra.") | self.state_dict())

    def with_passes(self, passes: Passes, seed: int) -> Self:
        """Return this model with another number of passes. Weights are shared.

        A new input network for passes adds nothing at first. The attention mask changes at once, so the
        model needs some training before its images are as good as before.
        """
        if passes == self.config.passes:
            return self
        config, weights = replace(self.config, passes=passes), self.state_dict()
        if passes == 1:
            weights = {name: w for name, w in weights.items() if not name.startswith("visual.passes.")}
        elif self.visual.passes is None:
            with torch.random.fork_rng(devices=[]):
                torch.manual_seed(seed)
                network = PassInputs(config)
                network.reset_parameters(is_trained=True)
            weights |= network.state_dict(prefix="visual.passes.")
        return self._rebuilt(config, weights)

    def with_kv_heads(self, kv_heads: int) -> Self:
        """This model with more key and value heads, copies of its own. It computes the same.

        Raises:
            ValueError: they are no multiple of its own, or do not divide its heads.
        """
        own = self.config.kv_heads
        if kv_heads % own or self.config.prefix_rank:
            raise ValueError(f"only a model without an adapter can go from {own} KV heads to a multiple")
        weights = self.state_dict()
        for name in [name for name in weights if ".k_proj." in name or ".v_proj." in name]:
            by_head = torch.unflatten(weights[name], 0, (own, -1))
            weights[name] = by_head.repeat_interleave(kv_heads // own, dim=0).flatten(0, 1)
        return self._rebuilt(replace(self.config, kv_heads=kv_heads), weights)

    def with_pixel_codes(self, codebook_VC: Tensor) -> Self:
        """This model for the pixel branch alone of its tokenizer, given that branch's codebook.

        It no longer reads the semantic half of the codes, and needs some training to do without.
        """
        width = codebook_VC.shape[1]
        changed = {
            "visual.codebook.weight": codebook_VC.clone(),
            "visual.widen.weight": self.visual.widen.weight.detach()[:, -width:].clone(),
        }
        kept = {
            name: w
            for name, w in self.state_dict().items()
            if not name.startswith(("visual.extra.", "visual.passes."))
        }
        config = replace(self.config, codebook_width=width, extra_inputs=(), passes=1)
        return self._rebuilt(config, kept | changed)

    def with_config(self, config: TransformerConfig) -> Self:
        """This model with other options, also in modules that read them when they are built; shares weights.

        Raises:
            ValueError: they need other weights.
        """
        try:
            return self if config == self.config else self._rebuilt(config, self.state_dict())
        except RuntimeError as error:
            changed = (name for name, value in vars(config).items() if value != getattr(self.config, name))
            raise ValueError(f"changing {', '.join(changed)} needs other weights") from error

    def _rebuilt(self, config: TransformerConfig, weights: dict[str, Tensor]) -> Self:
        with torch.device("meta"):
            model = type(self)(config)
        model.load_state_dict(weights, assign=True)
        model.tie_weights()
        return model

    def save_pretrained(self, folder: Path | str, max_file_bytes: int = MAX_FILE_BYTES) -> None:
        """Write `model.safetensors`, split if larger than `max_file_bytes`, and then `config.json`."""
        weights = merged(dict(self.named_parameters()), self.lora_scale)
        save_model(weights, self.config, Path(folder), max_file_bytes)

    @classmethod
    def from_pretrained(
        cls, folder: Path | str, device: str | torch.device = "cpu", dtype: torch.dtype = torch.float32
    ) -> Self:
        """Load a model written by `save_pretrained`, straight to a device and a dtype.

        Raises:
            ValueError: the configuration or the weights do not fit this code.
        """
        with unallocated():
            model = cls(TransformerConfig.load(Path(folder)))
        load_weights(model, Path(folder), device, dtype)
        return model


def _initialise(module: nn.Module) -> None:
    if isinstance(module, nn.Linear):
        nn.init.normal_(module.weight, std=_INITIAL_STD)
    if isinstance(module, nn.Embedding):
        nn.init.normal_(module.weight, std=_EMBEDDING_STD)
    if isinstance(module, nn.Linear) and module.bias is not None:
        nn.init.zeros_(module.bias)
