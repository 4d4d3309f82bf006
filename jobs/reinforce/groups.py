"""Generate, score and store GRPO groups. A group is the samples for one prompt, with their rewards.

The images depend only on the weights and the `Order`, so generating a group again gives the same images.
On a GPU, the groups that share its batch affect the rounding. Rewards may come from servers that answer
differently each time, or not at all. Each group is therefore scored only once, and then stored.

Shapes: G samples of a group, C completions of a sample, N codes of an image, P codes of the trained scales, R
rewards, B samples of several groups.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.parquet as pq
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_format
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.formats.schemas import read_format
from nextscale.jobs.common.training.reporting.publish import REWARD
from nextscale.jobs.reinforce.prompts import Prompt, open_picture
from nextscale.jobs.reinforce.rewards import Score, list_training_rewards, missing
from nextscale.jobs.reinforce.settings import Reinforcement
from nextscale.model.grpo import region_mask
from nextscale.model.inference.generator import Ask, Generator, sample_seeds
from nextscale.model.inference.outputs import images
from nextscale.model.inference.overflow import is_fp16
from nextscale.model.scales import ScaleSchedule, nearest
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.sequence.layout import ImagePart, Part

MAX_TIMEOUTS = 2
"""The number of timeouts after which a reward model is skipped for the rest of a round.

If every group waited for its timeout, a round could take hours.
"""

PRECISION_KEY = "reinforcement.gpu_precision"
"""The recipe key that moves GRPO from fp16 to fp32."""


@dataclass(frozen=True)
class Order:
    """A request to generate one GRPO group, which is the set of samples for one prompt.

    It holds the group's position in the training, its seed and its encoded prompt.
    """

    round: int
    place: int
    seed: int
    prompt: Prompt
    context: tuple[Part, ...]
    schedule: ScaleSchedule

    @property
    def name(self) -> str:
        """The group's name, `<round>-<place>`, which is unique within a training and sorts in order."""
        return f"{self.round:08d}-{self.place:05d}"


@dataclass(frozen=True)
class Drawn:
    """The sampled codes of a group, and the sampling log-probabilities of the codes of the trained scales."""

    codes_GCN: npt.NDArray[np.int64]
    old_GP: npt.NDArray[np.float32]


@dataclass(frozen=True)
class Group:
    """The samples generated for one prompt, with their rewards."""

    order: Order
    drawn: Drawn
    rewards_GC: dict[str, npt.NDArray[np.float64]]
    """The rewards [G, C] from each reward model that can score the prompt. A missing score is NaN."""
    mask_GP: npt.NDArray[np.bool_]
    """A mask [G, P] of the codes that the loss is computed on."""
    problems: list[str] = field(default_factory=list)
    seconds: dict[str, float] = field(default_factory=dict)
    """The seconds spent on each phase, such as rollout and reward. It is empty for a group read from disk."""
    declined_by: frozenset[str] = frozenset()
    """The rewards that answered NaN or null for every image, as for a prompt of another task."""


def order_of(generator: Generator, prompt: Prompt, seed: int, number: int = 0, place: int = 0) -> Order:
    """Encode a prompt as the request to generate GRPO group number `place` of rollout round `number`.

    The generated images get the aspect ratio of the prompt's last input image, or are square without one.
    """
    conditions = tuple(map(open_picture, prompt.images))
    schedule = nearest(generator.schedules, *(conditions[-1].size if conditions else (1, 1)))
    return Order(number, place, seed, prompt, generator.context(Ask(prompt.text, conditions)), schedule)


def draw(generator: Generator, section: Reinforcement, order: Order) -> tuple[Drawn, list[Image.Image]]:
    """Generate the rollouts of one GRPO group, and return their codes and their decoded images.

    Each sample fixes the trained coarse scales, and is completed with fine scales `section.completions`
    times. The images are ordered by sample, and then by completion.
    """
    return _draw_batch(generator, section, [order])[0]


def draw_groups(
    generator: Generator, section: Reinforcement, orders: Sequence[Order]
) -> Iterator[tuple[Drawn, list[Image.Image]]]:
    """Yield the result of `draw` for each order."""
    return chain.from_iterable(draw_batches(generator, section, orders))


def draw_batches(
    generator: Generator, section: Reinforcement, orders: Sequence[Order]
) -> Iterator[list[tuple[Drawn, list[Image.Image]]]]:
    """Yield the results of `draw` in order, in lists of as many groups as the device generates at once."""
    size = count_groups_at_once(generator, section, orders)
    for start in range(0, len(orders), size):
        batch, found = orders[start : start + size], dict[int, tuple[Drawn, list[Image.Image]]]()
        for schedule in dict.fromkeys(order.schedule for order in batch):
            alike = {number: order for number, order in enumerate(batch) if order.schedule == schedule}
            found |= zip(alike, _draw_batch(generator, section, list(alike.values())), strict=True)
        yield [found[number] for number in range(len(batch))]


def count_groups_at_once(generator: Generator, section: Reinforcement, orders: Sequence[Order]) -> int:
    """Return how many of these groups fit into a GPU's free memory together. It is 1 on a CPU."""
    requests = [
        Request(seed=0, context=order.context, schedule=order.schedule, scored_scales=section.scales)
        for order in orders
    ]
    images = generator.choose_batch(section.sampling, requests) or 0
    return max(1, images // (section.pictures_per_prompt * section.completions))


def _draw_batch(
    generator: Generator, section: Reinforcement, orders: Sequence[Order]
) -> list[tuple[Drawn, list[Image.Image]]]:
    """Generate and decode the groups of orders that have the same schedule."""
    count, completions = section.pictures_per_prompt, section.completions
    requests = [
        [
            Request(seed=seed, context=order.context, schedule=order.schedule)
            for seed in sample_seeds(f"{order.seed}/{order.name}", order.prompt.text, count * completions)
        ]
        for order in orders
    ]

    def sample(requests: Sequence[Request]) -> list[ImagePart]:
        size = generator.choose_batch(section.sampling, requests) or section.pictures_per_batch
        try:
            documents = generator.sample_tokens(requests, section.sampling, at_once=size)
        except FloatingPointError as error:
            if is_fp16(generator.transformer):
                fix = f"Resume in float32: --set {PRECISION_KEY}=fp32"
                raise UserError("the model's activations overflow float16", "training/rl", fix) from error
            raise UserError(str(error), "training/rl", "Lower reinforcement.learning_rate") from error
        return [part for (part,) in documents if isinstance(part, ImagePart)]

    first = sample([replace(one, scored_scales=section.scales) for own in requests for one in own[:count]])
    old_BP = np.array([part.log_probabilities for part in first])
    prefixes = [part.targets[: old_BP.shape[1]].tolist() for part in first]
    further = sample(
        [
            replace(one, prefix=prefixes[group * count + number % count])
            for group, own in enumerate(requests)
            for number, one in enumerate(own[count:])
        ]
    )
    rest, groups = count * (completions - 1), []
    for group in range(len(orders)):
        parts = first[group * count :][:count] + further[group * rest :][:rest]
        groups.append([part for number in range(count) for part in parts[number::count]])
    written = replace(generator, schedule=orders[0].schedule).decode(groups)
    codes = (np.stack([part.targets for part in parts]).reshape(count, completions, -1) for parts in groups)
    drawn = map(Drawn, codes, np.split(old_BP, len(orders)), strict=False)
    return list(zip(drawn, map(images, written), strict=True))


class Panel:
    """A scorer that applies all reward models to a group.

    A reward model that keeps timing out is skipped for the rest of the round.
    """

    def __init__(self, section: Reinforcement) -> None:
        self._section = section
        self._timeouts: Counter[tuple[int, str]] = Counter()

    def judge(self, order: Order, drawn: Drawn, ask: Callable[[str], list[Score] | None]) -> Group:
        """Collect the scores of every reward model, and return the scored group with its loss mask.

        `ask` returns the scores for a reward's name, or None if that reward cannot score the prompt.
        """
        section, (count, completions, _) = self._section, drawn.codes_GCN.shape
        rewards_GC, problems, declining = {}, [], set()
        mask_P = np.full(drawn.old_GP.shape[1], not section.regions)
        for name, reward in section.rewards.items():
            start, key = time.monotonic(), (order.round, name)
            stalls = self._timeouts[key] >= MAX_TIMEOUTS
            scores = missing("skipped after earlier timeouts", count * completions) if stalls else ask(name)
            if scores is None:
                continue
            rewards_GC[name] = np.reshape(list_training_rewards(reward, scores), (count, completions))
            if all(one.is_declined for one in scores):
                declining.add(name)
            if reasons := [one.problem for one in scores if one.problem]:
                self._timeouts[key] += (
                    len(reasons) == len(scores) and time.monotonic() - start >= reward.timeout
                )
                pictures = f"{len(reasons)} images of {order.prompt.text[:60]!r}"
                problems.append(f"reward {name}: no score for {pictures} ({reasons[0]})")
            if section.regions and reward.weight:
                # Use the boxes of the whole group: an image that lacks an object must learn where the others
                # have it.
                boxes = [box for one in scores for box in one.boxes]
                region_P = region_mask(boxes, order.schedule.grids[: section.scales]).numpy()
                mask_P |= region_P if region_P.any() else True
        mask_GP = np.tile(mask_P, (count, 1))
        return Group(order, drawn, rewards_GC, mask_GP, problems, declined_by=frozenset(declining))


def record(output: str, group: Group, step: int) -> None:
    """Store a group as a Parquet file with one row per sample.

    `step` is the training step of the weights that generated the group.
    """
    drawn, count = group.drawn, len(group.mask_GP)
    columns = {
        "prompt": [group.order.prompt.text] * count,
        "weights_of_step": [step] * count,
        "codes": drawn.codes_GCN.tolist(),
        "log_probabilities": list(drawn.old_GP),
        "mask": list(group.mask_GP),
    }
    rewards = {
        # NaN is stored as null.
        REWARD + name: pa.array(values_GC.tolist(), pa.list_(pa.float64()), from_pandas=True)
        for name, values_GC in group.rewards_GC.items()
    }
    Output(output).publish_table(_path(group.order), pa.table(columns | rewards))


def recorded(output: str, order: Order) -> Group | None:
    """Load the samples and rewards that an earlier run stored for the GRPO group that `order` requests.

    Return None if the file is missing or damaged.
    """
    uri = storage.join(output, _path(order))
    if not storage.exists(uri):
        return None
    data = storage.read_bytes(uri)  # outside the try, so that a storage failure is raised
    try:
        table = pq.read_table(pa.BufferReader(data), use_threads=False)
    except pa.ArrowException, OSError:
        return None
    require_format(read_format(table.schema), 1, "the rollout", uri)
    columns = table.to_pydict()
    drawn = Drawn(np.array(columns["codes"]), np.array(columns["log_probabilities"], np.float32))
    names = [name for name in columns if name.startswith(REWARD)]
    rewards_GC = {name.removeprefix(REWARD): np.array(columns[name], np.float64) for name in names}
    return Group(order, drawn, rewards_GC, np.array(columns["mask"]))


def _path(order: Order) -> str:
    return f"rollouts/{order.name}.parquet"
