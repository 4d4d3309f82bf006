"""Define the whole transformer: text and image inputs, the decoder, and one output head over both.

Shapes: T positions of a pack, P supervised positions, I images, N tokens of an image, V codes, C width of a
code's row, E hidden width, F input features, L layers, X experts, O distillation offsets.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any, Self

import torch
from torch import Tensor, nn

from nextscale.model.meta_init import init_on_meta
from nextscale.model.transformer.config import ExtraInput, Passes, TransformerConfig
from nextscale.model.transformer.loading.checkpoint import MAX_FILE_BYTES, load_weights, save_model
from nextscale.model.transformer.loss import LossReport, OutputHead, weighted_loss
from nextscale.model.transformer.network.adapter import AdaptedLinear, adapted, adapter_parameters
from nextscale.model.transformer.network.attention import pack_attention
from nextscale.model.transformer.network.cpu_training import in_loss
from nextscale.model.transformer.network.decoder import Decoder, DecoderInputs
from nextscale.model.transformer.network.experts import BALANCE_WEIGHT, balance, upcycled
from nextscale.model.transformer.network.extra_inputs import WINDOW_CELLS, ExtraInputs
from nextscale.model.transformer.network.lora import add_factors, merge_lora
from nextscale.model.transformer.network.token_rows import copy_rows, merge_rows
from nextscale.model.transformer.network.visual import VisualEmbedding
from nextscale.model.transformer.sequence.joining import list_pack_spans
from nextscale.model.transformer.sequence.layout import PackedBatch
from nextscale.model.transformer.sequence.passes import PASS_WINDOW_CELLS, PassInputs
from nextscale.model.transformer.sequence.positions import rotations

_INITIAL_STD = 0.02
_EMBEDDING_STD = 0.5  # Smaller initial embeddings would be negligible next to unit-size image features.
_CODE_ROW_LENGTH = 1.0
_CODE_READERS = {
    "visual.widen.weight": (1,),
    "visual.extra.neighbours.0.weight": (WINDOW_CELLS,),
    "visual.extra.source.0.weight": (1, WINDOW_CELLS),
    "visual.passes.0.weight": PASS_WINDOW_CELLS,
}
"""The matrices that read code features, with the number of cells in each of the windows that they read."""


class NextScaleTransformer(nn.Module):
    """The transformer that generates text token by token and images scale by scale.

    It is a Qwen2.5-style decoder for text (`model.*`, `lm_head`), extended with weights for images
    (`visual*`). The output head is `lm_head` (text) followed by `visual_head` (codes, `<boi>`, `<eoi>`).
    """

    lora_scale = 0.0
    """The scale of the LoRA update (alpha / rank) after `add_lora`, or 0 if the model has no LoRA."""

    def __init__(self, config: TransformerConfig, text_device: str | None = None) -> None:
        """Build the model. `text_device="meta"` leaves the text weights unallocated, to be loaded later."""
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
        """Tie the text embedding to the text output head, if the configuration has `tie_embeddings`."""
        if self.config.tie_embeddings:
            self.model.embed_tokens.weight = self.lm_head.weight

    def to_empty(self, *, device: Any, recurse: bool = True) -> Self:
        """Allocate the model on a device without copying its values, keeping tied weights tied."""
        super().to_empty(device=device, recurse=recurse)
        self.tie_weights()
        return self

    def forward(self, batch: Any, loss: Callable[[Self, Any], Any] | None = None) -> Any:
        """Return the training loss of a pack or, if a `loss` function is given, `loss(self, batch)`.

        Sharded weights are gathered only during a call of the model, so any other loss must be computed
        through this argument.
        """
        return self.pack_loss(batch) if loss is None else loss(self, batch)

    def pack_loss(self, batch: PackedBatch) -> LossReport:
        """Compute the weighted cross-entropy of a pack, with logits only at supervised positions, in chunks.

        With experts, the gradient also balances their loads within each pack, so that it does not matter
        which packs are joined or which process has them. The value of the loss stays the cross-entropy.
        """
        routings: list[Tensor] = []
        with in_loss():
            hidden_PE = self._hidden_as_in_generation(batch, batch.supervised.places_P, routings.append)
        report = self._cross_entropy(hidden_PE, batch)
        if not routings:
            return report
        loss_sum, loads, routing_LTKA = report.loss_sum, [], torch.stack(routings)
        for start, stop in list_pack_spans(batch):
            uneven, loads_LX = balance(routing_LTKA[:, start:stop])
            weight = batch.weights_T[start:stop].sum()
            loss_sum = loss_sum + BALANCE_WEIGHT * weight * (uneven - uneven.detach())
            loads.append(loads_LX)
        return replace(report, loss_sum=loss_sum, loads_LX=torch.cat(loads))

    def _cross_entropy(self, hidden_PE: Tensor, batch: PackedBatch) -> LossReport:
        """Compute the weighted cross-entropy of the supervised positions from their hidden states.

        The softmax covers the unified vocabulary. With `separate_heads`, it covers only the codes at image
        positions, and only text and `<boi>` elsewhere.
        """
        supervised_P, text_rows, code_rows = batch.supervised
        targets_P, weights_P = batch.targets_T[supervised_P], batch.weights_T[supervised_P]
        offsets_PO = batch.offsets_PO
        if not self.config.separate_heads:
            both = self.lm_head, self.visual_head
            return weighted_loss(hidden_PE, targets_P, weights_P, both, offsets_PO=offsets_PO)

        def loss(chosen: Tensor, labels_P: Tensor, rows: slice, *heads: OutputHead) -> LossReport:
            own = offsets_PO[chosen] if offsets_PO is not None and heads[0] is self.lm_head else None
            return weighted_loss(
                hidden_PE.index_select(0, chosen), labels_P[chosen], weights_P[chosen], heads, rows, own
            )

        texts, size = self.config.text_vocabulary, self.config.codebook_size
        # In the text's softmax, `<boi>` directly follows the text ids.
        text = loss(
            text_rows, targets_P.clamp_max(texts), slice(size, size + 1), self.lm_head, self.visual_head
        )
        codes = loss(code_rows, targets_P - texts, slice(size), self.visual_head)
        losses_P = text.losses_P.new_empty(len(supervised_P))
        losses_P[text_rows], losses_P[code_rows] = text.losses_P, codes.losses_P
        return LossReport(text.loss_sum + codes.loss_sum, text.weight_sum + codes.weight_sum, losses_P)

    def _hidden_as_in_generation(
        self, batch: PackedBatch, places_P: Tensor, note: Callable[[Tensor], None]
    ) -> Tensor:
        """Return a pack's hidden states [P, E] at the positions `places_P`, computed as generation would.

        A model with a low-rank adapter for its first scales needs two forward passes over the pack. The
        positions of those scales take their states from a pass with the adapter on, and all other positions
        from a pass with it off.
        """
        inputs = self.prepare_inputs(batch)

        def states(note: Callable[[Tensor], None] | None) -> Tensor:
            # Routers are balanced over all positions, and compiled layers would recompile for 0 and for 1
            # selected position.
            needs_all = self.config.experts or self.model.pieces
            found: Tensor = self.model(*inputs, note, None if needs_all else places_P)
            return found.index_select(0, places_P) if needs_all else found

        if not self.config.prefix_rank:
            return states(note)
        with adapted(self, on=False):
            plain_PE = states(note)
        with adapted(self):
            adapted_PE = states(None)
        scale_P1 = batch.scale_T[places_P, None]
        return adapted_PE.where((scale_P1 > 0) & (scale_P1 <= self.config.prefix_scales), plain_PE)

    def hidden(self, batch: PackedBatch, note: Callable[[Tensor], None] | None = None) -> Tensor:
        """Return a pack's final hidden states [T, E], and call `note` with each router's probabilities."""
        hidden_TE: Tensor = self.model(*self.prepare_inputs(batch), note)
        return hidden_TE

    def prepare_inputs(self, batch: PackedBatch) -> DecoderInputs:
        """Return the decoder's inputs for a pack. Passes with and without the adapter can share them."""
        return self.embed(batch), rotations(batch.positions_T3, self.config), pack_attention(batch)

    def embed(self, batch: PackedBatch) -> Tensor:
        """Return the input embeddings [T, E] of a pack, for both its text and its image positions."""
        ids_T = batch.tokens_T.clamp(0, self.config.text_vocabulary - 1)  # Images overwrite the others.
        x_TE: Tensor = self.model.embed_tokens(ids_T)
        images_PE = self.visual(batch.images)
        places = [group.places_IM.flatten() for group in batch.images]
        places_P = torch.cat([batch.tokens_T[:0], *places])
        inputs_TE, extra = x_TE.index_copy(0, places_P, images_PE.to(x_TE.dtype)), self.visual.extra
        if extra and "prompt" in extra:
            return inputs_TE + extra.prompts(batch, x_TE, ids_T == batch.tokens_T)
        return inputs_TE

    def logits(self, hidden: Tensor) -> Tensor:
        """Return the logits over the unified vocabulary: [..., E] -> [..., text + V + 2]."""
        return torch.cat([self.lm_head(hidden), self.visual_head(hidden)], dim=-1)

    def code_logits(self, hidden: Tensor) -> Tensor:
        """Return the logits over the image codes alone, which are all that a block can emit: [..., V]."""
        logits: Tensor = nn.functional.linear(hidden, self.visual_head.weight[: self.config.codebook_size])
        return logits

    def text_logits(self, hidden: Tensor) -> Tensor:
        """Return the logits [..., text + 1] of the tokens that can follow text: text ids, then `<boi>`."""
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
        """Return, by name, the parameters that were added for images, which the alignment stage trains."""
        return {name: p for name, p in self.named_parameters() if name.startswith("visual")}

    def drop_width_scaling(self) -> None:
        """Turn `width_scaled` off in place, to take over weights that were trained without it."""
        self.config, self.visual.count_divisor = replace(self.config, width_scaled=False), 1

    def add_lora(self, rank: int, alpha: float, targets: Collection[str], seed: int) -> None:
        """Add LoRA factors to the `attention` or `feed_forward` layers, in place. Saving merges them.

        The factors have no effect at first. Other weights keep learning unless the caller freezes them.

        Raises:
            ValueError: the model already has a LoRA, or the targets are only experts.
        """
        if self.lora_scale:
            raise ValueError("the model has a LoRA already")
        add_factors(self, rank, alpha / rank, targets, seed)
        self.lora_scale = alpha / rank

    def train_rows(self, ids: Collection[int]) -> None:
        """Let the rows of these text tokens learn in the text embedding and head, wherever those are frozen.

        The other rows get no gradient. Saving merges the trained rows into their matrices.
        """
        embedding, head = self.model.embed_tokens, self.lm_head
        if not embedding.weight.requires_grad:
            embedding.set_rows(rows_E := copy_rows(embedding.weight, ids))
            if self.config.tie_embeddings:
                head.set_rows(rows_E)
        if not (head.weight.requires_grad or self.config.tie_embeddings):
            head.set_rows(copy_rows(head.weight, ids))

    def with_adapter(self, scales: int, rank: int, seed: int) -> Self:
        """Return a model with a new low-rank adapter for the first `scales` scales, and all else frozen.

        The other weights are shared with this model.

        Raises:
            ValueError: the model already has an adapter.
        """
        if self.config.prefix_rank:
            raise ValueError("the model has an adapter already")
        with init_on_meta():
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
        """Upcycle this dense model to a mixture of experts that computes the same function, and return that.

        The weights outside the feed-forward layers are shared with this model.

        Raises:
            ValueError: the model has experts or an adapter, or the numbers do not fit its widths.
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
        return self._rebuild(config, weights)

    def with_extra_inputs(self, names: Collection[ExtraInput], seed: int) -> Self:
        """Return a model that also feeds its image tokens the named extra inputs, such as `position`.

        The new input networks output zero at first. All existing weights are shared with this model.
        """
        config = replace(self.config, extra_inputs=(*self.config.extra_inputs, *names))
        if config == self.config:
            return self
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(seed)
            extra = ExtraInputs(config)
            extra.reset_parameters(is_trained=True)
        return self._rebuild(config, extra.state_dict(prefix="visual.extra.") | self.state_dict())

    def with_passes(self, passes: Passes, seed: int) -> Self:
        """Return a model that predicts each scale in up to `passes` successive groups of cells.

        Weights are shared with this model. If a network that embeds the codes of earlier passes has to be
        added, it outputs zero at first. The attention mask changes at once, so the model needs some training
        before its images are as good as before.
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
        return self._rebuild(config, weights)

    def with_kv_heads(self, kv_heads: int) -> Self:
        """Return an equivalent model with `kv_heads` key and value heads, duplicated from its own.

        Raises:
            ValueError: `kv_heads` is not a multiple of the current number, or does not divide the number of
                query heads.
        """
        own = self.config.kv_heads
        if kv_heads % own or self.config.prefix_rank:
            raise ValueError(f"only a model without an adapter can go from {own} KV heads to a multiple")
        weights = self.state_dict()
        for name in [name for name in weights if ".k_proj." in name or ".v_proj." in name]:
            by_head = torch.unflatten(weights[name], 0, (own, -1))
            weights[name] = by_head.repeat_interleave(kv_heads // own, dim=0).flatten(0, 1)
        return self._rebuild(replace(self.config, kv_heads=kv_heads), weights)

    def with_pixel_codes(self, codebook_VC: Tensor) -> Self:
        """Return a model that reads only the pixel half of each code, given the pixel branch's codebook.

        The model needs some training to do without the semantic half. It also loses its extra inputs and
        passes.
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
        return self._rebuild(config, kept | changed)

    def with_semantic_codes(self, codebook_VC: Tensor) -> Self:
        """Return a model that also reads a semantic half of each code, given the codebook of both branches.

        The weights that read the new half start at zero, so the output stays the same if the pixel half does.
        """
        width, own = codebook_VC.shape[1], self.config.codebook_width
        weights = self.state_dict() | {"visual.codebook.weight": codebook_VC.clone()}
        for name, windows in _CODE_READERS.items():
            if name in weights:
                weights[name] = _widen_code_columns(weights[name], windows, own, width)
        return self._rebuild(replace(self.config, codebook_width=width), weights)

    def with_config(self, config: TransformerConfig) -> Self:
        """Return a model with the same, shared weights, rebuilt with another configuration.

        Rebuilding also updates the modules that read their options only when they are constructed.

        Raises:
            ValueError: the new configuration needs different weights.
        """
        try:
            return self if config == self.config else self._rebuild(config, self.state_dict())
        except RuntimeError as error:
            changed = (name for name, value in vars(config).items() if value != getattr(self.config, name))
            raise ValueError(f"changing {', '.join(changed)} needs other weights") from error

    def _rebuild(self, config: TransformerConfig, weights: dict[str, Tensor]) -> Self:
        with init_on_meta():
            model = type(self)(config)
        model.load_state_dict(weights, assign=True)
        model.tie_weights()
        return model

    def save_pretrained(self, folder: Path | str, max_file_bytes: int = MAX_FILE_BYTES) -> None:
        """Save the model into a folder, with any LoRA and trained rows merged, and `config.json` last.

        Weights larger than `max_file_bytes` are split into several files.
        """
        weights = merge_rows(merge_lora(dict(self.named_parameters()), self.lora_scale))
        save_model(weights, self.config, Path(folder), max_file_bytes)

    @classmethod
    def from_pretrained(
        cls, folder: Path | str, device: str | torch.device = "cpu", dtype: torch.dtype = torch.float32
    ) -> Self:
        """Load a model written by `save_pretrained`, straight to a device and a dtype.

        Raises:
            ValueError: the configuration or the weights do not fit this code.
        """
        with init_on_meta():
            model = cls(TransformerConfig.load(Path(folder)))
        load_weights(model, Path(folder), device, dtype)
        return model


def _widen_code_columns(weight_EF: Tensor, windows: Sequence[int], width: int, new_width: int) -> Tensor:
    """Add zero columns for new leading channels of the codes that a matrix reads.

    The matrix reads one window after the other, each channel by channel. Any further columns are kept.
    """
    sizes = [width * cells for cells in windows]
    *parts, rest_EF = torch.split(weight_EF, [*sizes, weight_EF.shape[1] - sum(sizes)], dim=1)
    added = [(new_width - width) * cells for cells in windows]
    widened = [nn.functional.pad(part_EF, (count, 0)) for part_EF, count in zip(parts, added, strict=True)]
    return torch.cat([*widened, rest_EF], dim=1)


def _initialise(module: nn.Module) -> None:
    if isinstance(module, nn.Linear):
        nn.init.normal_(module.weight, std=_INITIAL_STD)
    if isinstance(module, nn.Embedding):
        nn.init.normal_(module.weight, std=_EMBEDDING_STD)
    if isinstance(module, nn.Linear) and module.bias is not None:
        nn.init.zeros_(module.bias)
