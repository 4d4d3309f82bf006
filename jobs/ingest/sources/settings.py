"""Define the recipe's `sources` section, which says where each family's raw data comes from.

docs/reference/source-kinds.md lists every kind of source.
"""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, Literal, Self

from pydantic import (
    AfterValidator,
    BeforeValidator,
    ConfigDict,
    Field,
    PositiveFloat,
    model_validator,
)

from nextscale.infra.config.section import Section, Weights, add_fields
from nextscale.infra.families import (
    BASE_FAMILY,
    FAMILY_SPECS,
    SOURCE_SPECS,
)
from nextscale.infra.outputs.document import Family
from nextscale.infra.plugins.settings import Plugin

EditTask = Literal[
    "add",
    "remove",
    "replace",
    "recolour",
    "move",
    "resize",
    "background",
    "lighting",
    "zoom",
    "viewpoint",
    "text",
    "style",
]


Names = str | Annotated[tuple[str, ...], Field(min_length=1)]
"""One name or several, such as those of columns."""

SplitNames = str | tuple[str, ...]


def as_names(names: Names | None) -> tuple[str, ...]:
    """Return the names in a setting that takes one or several as a tuple, which is empty for None."""
    return (names,) if isinstance(names, str) else names or ()


def _as_text(value: Any) -> Any:
    """Convert the numbers and booleans in a condition from Python to text, as a YAML file gives them."""
    if isinstance(value, list | tuple):
        return tuple(map(_as_text, value))
    return str(value) if isinstance(value, str | int | float) else value


_Values = Annotated[Names, BeforeValidator(_as_text)]


class Condition(Section):
    """A condition on a column of a table. A row must meet every part that is set."""

    min: float | None = None
    """The smallest number that the column may hold."""
    max: float | None = None
    """The largest number that the column may hold."""
    one_of: _Values | None = None
    """The values that the column may hold."""
    none_of: _Values | None = None
    """The values that the column must not hold."""

    @model_validator(mode="after")
    def _has_a_part(self) -> Self:
        if all(value is None for _, value in self):
            raise ValueError("a condition needs min, max, one_of or none_of")
        return self


Where = dict[str, Condition | _Values]


class Splits(Section):
    """The uses of a dataset's own splits: docs/reference/sources.md#splits. Other splits are left out."""

    train: Names | None = None
    """The splits to train on. Null: those whose names say so."""
    held_out: SplitNames | None = None
    """The splits that form the held-out set. Null: the validation split. With `[]`, or if there is none, the
    stages hold out a fraction of the training data instead.
    """
    column: str | None = None
    """The column that holds each row's split. Null: the splits are detected."""


class Listed(Section):
    """A source that is read from files. It is split into shards (units of work) and drops (partitions)."""

    uri: str
    """The source's local folder or URI, such as `s3://bucket/prefix`: docs/reference/sources.md#storage."""
    drop_shards: int = Field(default=64, ge=1)
    """The number of shards per drop (data partition)."""
    include: Names | None = None
    """The patterns of the files to read, such as `cats/**` or `*.png`:
    docs/reference/sources.md#choosing-files-and-rows.
    Null: all files.
    """
    exclude: Names | None = None
    """The patterns of the files to leave out, even if they match `include`."""
    where: Where = Field(default={})
    """The conditions that a row must meet, by column: a value, a list of values, or a section such as
    `{min: 5}`. Other rows are rejected as `fails_condition`.
    """
    config: str | None = Field(default=None, coerce_numbers_to_str=True)
    """The configuration (subset) to read, if the dataset's `README.md` has several. Null: its default
    configuration, or else all.
    """
    splits: Literal["all"] | Splits | None = None
    """The uses of the dataset's own splits, or `all` to train on all of them. Null: as with `{}`."""
    limit: int | None = Field(default=None, ge=1)
    """Read only this many records from the start of each split, as `run --limit` does. Null: all."""

    def __hash__(self) -> int:
        """Hash the source by its `uri`. Readers cache results by source, and `where` is not hashable."""
        return hash(self.uri)


# Any schema ----------------------------------------------------------------------------------


class FolderSource(Listed):
    """A folder of images, with captions in `.txt` files or in lists: docs/reference/sources.md#folders."""

    kind: Literal["folder"] = "folder"
    shard_records: int = Field(default=256, ge=1)
    """The number of images per shard."""
    image_key: str | None = Field(default=None, coerce_numbers_to_str=True)
    """The column of image paths in a list such as `metadata.csv`: its name, or its number from 1 if there is
    no header. If null, the column is detected.
    """
    caption_key: str | None = Field(default=None, coerce_numbers_to_str=True)
    """The caption column of a list such as `metadata.csv`, or the caption's key in the `.json` beside each
    image. If null, it is detected. If empty, no captions are taken from either.
    """
    one_subject_per_folder: bool = False
    """Whether each folder shows one individual, as in DreamBooth. Subject pairs then ask for the same
    subject, under the folder's name. Other families ignore this.
    """


class WebDatasetSource(Listed):
    """A folder of WebDataset `.tar` shards, with `key.jpg` and `key.txt` (or `key.json` with `caption`).

    `uri` may also name one tar, or several with braces: `shards/{00000..00012}.tar`.
    """

    kind: Literal["webdataset"] = "webdataset"
    tars: str = ""
    """The tars to read below `uri`, as a brace pattern. Empty means all. A `uri` that names tars sets this.
    """
    caption_key: str = "caption"
    """The field of `key.json` that holds the caption."""

    @model_validator(mode="before")
    @classmethod
    def _folder_and_tars(cls, values: Any) -> Any:
        uri = values.get("uri") if isinstance(values, dict) else None
        if not isinstance(uri, str) or not ("{" in uri or uri.endswith(".tar")):
            return values
        folder = uri.partition("{")[0].rpartition("/")[0]
        tars = uri.removeprefix(folder).lstrip("/")
        return values | {"uri": folder or ("/" if uri.startswith("/") else "."), "tars": tars}


class ParquetSource(Listed):
    """A folder of `.parquet` files with image bytes and a caption column."""

    kind: Literal["parquet"] = "parquet"
    image_column: str = "image"
    """The column with the encoded image."""
    caption_column: str = "caption"
    """The column with the caption."""


class JsonlSource(Listed):
    """A folder of `.jsonl` files, also `.zst` and `.gz`, with an image path and a caption per line."""

    kind: Literal["jsonl"] = "jsonl"
    image_key: str = "image"
    """The field with the image's path."""
    caption_key: str = "caption"
    """The field with the caption."""


class TripletWebDatasetSource(WebDatasetSource):
    """WebDataset shards of images, each with an instruction and its reasoning (chain of thought)."""

    caption_key: str = "instruction"
    """The field of `key.json` that holds the instruction."""
    reasoning_key: str = "reasoning"
    """The field of `key.json` that holds the reasoning."""


class TripletParquetSource(ParquetSource):
    """Parquet files with an image, an instruction and its reasoning (chain of thought) per row."""

    caption_column: str = "instruction"
    """The column with the instruction."""
    reasoning_column: str = "reasoning"
    """The column with the reasoning."""


class TripletJsonlSource(JsonlSource):
    """JSONL files with an image path, an instruction and its reasoning (chain of thought) per line."""

    caption_key: str = "instruction"
    """The field with the instruction."""
    reasoning_key: str = "reasoning"
    """The field with the reasoning."""


class VideoFolderSource(FolderSource):
    """A folder of videos, in the same layouts as a folder of images."""

    shard_records: int = Field(default=16, ge=1)
    """The number of videos per shard. A shard gets fewer if they are large."""


class VideoWebDatasetSource(WebDatasetSource):
    """A folder of WebDataset `.tar` shards with videos, such as `key.mp4`."""


class TextJsonlSource(Listed):
    """A folder of `.jsonl` files, also `.zst` and `.gz`, with one text per line."""

    kind: Literal["jsonl"] = "jsonl"
    text_key: str = "text"
    """The field with the text."""


class MessagesSource(Listed):
    """Text dialogues in JSON or Parquet: lists of chat messages, with `role` and `content` or ShareGPT's
    `from` and `value`. The loss is on the assistant's turns only."""

    kind: Literal["messages"] = "messages"
    messages_key: str | None = None
    """The key or column with the list of messages. Null tries `messages`, `conversations`, `conversation`."""


class PluginSource(Plugin):
    """Your own generator of records, for any family: docs/reference/extending.md. Its records are stored."""

    kind: Literal["plugin"] = "plugin"
    shards: int = Field(default=1, ge=1, le=1_000_000)
    """The number of parallel calls. Each call gets `shard` (from 0) and `shards`, and yields its part."""
    limit: int | None = Field(default=None, ge=1)
    """Read only this many records, from the first call, as `run --limit` does. Null: all."""
    shard_records: int = Field(default=256, ge=1)
    """The number of records per shard in later stages."""
    drop_shards: int = Field(default=64, ge=1)
    """The number of shards per drop (data partition)."""


# Synthetic scenes ----------------------------------------------------------------------------


ONE_SHAPE_EDITS: tuple[EditTask, ...] = ("recolour", "replace")
"""The kinds of edit of a synthetic source with `one_shape`."""


class _Generated(Section):
    generator: int = Field(default=2, ge=1, le=2)
    """The version of the generator. The two versions give different records under the same names."""

    @model_validator(mode="after")
    def _generator_has_options(self) -> Self:
        options = ("hold_out", "groups", "tasks", "alone", "one_shape")
        later = [name for name in options if getattr(self, name, None)]
        if self.generator == 1 and (later or isinstance(self, SceneVideosSource)):
            raise ValueError(f"{later[0] if later else 'scene_videos'} needs `generator: 2`")
        return self


class Drawn(_Generated):
    """A synthetic source, whose images are generated from a seed instead of being read from files."""

    count: int = Field(ge=1)
    """The number of records to generate."""
    size: int = Field(default=64, ge=32, le=1024)
    """The side of the square images, in pixels."""
    seed: int = 0
    """The random seed of the generator."""
    shard_records: int = Field(default=500, ge=1)
    """The number of records per shard."""
    drop_shards: int = Field(default=64, ge=1)
    """The number of shards per drop (data partition)."""
    one_shape: bool = False
    """Show one large shape near the centre of every scene, which a new model learns in minutes on a CPU.

    A few records are bad on purpose: blank images, other shapes in albums, and videos without motion. The
    edits are `recolour` and `replace`.
    """

    @model_validator(mode="after")
    def _check_one_shape(self) -> Self:
        if not self.one_shape:
            return self
        for name in ("hold_out", "groups", "crowded", "alone", "only"):
            if getattr(self, name, None):
                raise ValueError(f"{name} does not apply to scenes of one shape. Set one_shape to false")
        if others := [task for task in getattr(self, "tasks", None) or () if task not in ONE_SHAPE_EDITS]:
            raise ValueError(f"scenes of one shape have no edit {others[0]}. Set one_shape to false")
        return self


class DrawnForTests(Drawn):
    """A synthetic source that can hold out some combinations, so that models can be tested on them."""

    hold_out: bool = False
    """Hold out a tenth of the combinations of shape, colour and position, to test generalisation."""


class ScenesSource(DrawnForTests):
    """Synthetic images of 1 to 4 coloured shapes with captions, generated from a seed."""

    kind: Literal["scenes"] = "scenes"
    groups: float | None = Field(default=None, gt=0, le=1)
    """The fraction of scenes with two groups, such as two red circles left of a blue star; null for none."""


class SceneEditsSource(DrawnForTests):
    """Pairs of scenes before and after an edit, with the instruction; some are wrong on purpose."""

    kind: Literal["scene_edits"] = "scene_edits"
    wrong: float = Field(default=0.02, ge=0, le=1)
    """The fraction of pairs that deliberately do not match their instruction."""
    tasks: dict[EditTask, PositiveFloat] | None = Field(default=None, min_length=1)
    """The editing tasks to generate, with their weights. Null means all tasks, in proportions like those of
    public datasets.
    """
    crowded: bool = False
    """Generate mostly scenes with several different shapes, so that a model must find the shape to edit."""


class SceneAlbumsSource(Drawn):
    """Synthetic albums in which a shape recurs, moved and among other shapes. `count` counts images."""

    kind: Literal["scene_albums"] = "scene_albums"
    album_pictures: int = Field(default=5, ge=2, le=13)
    """The number of images per album."""
    alone: bool = False
    """Show one shape per image, and give only its position and background in the caption.

    A pair's instruction then does not name the shape, so a model must read it from the reference image. These
    albums never show the combinations that `hold_out` keeps for tests.
    """


class SceneVideosSource(DrawnForTests):
    """Videos of scenes with a moving camera, moving shapes or a cut, generated from a seed."""

    kind: Literal["scene_videos"] = "scene_videos"
    shard_records: int = Field(default=50, ge=1)
    """The number of videos per shard."""
    only: Literal["object", "step"] | None = None
    """The only kind of motion to generate. With `object`, one shape moves on a plain background, and the
    camera is still. With `step`, that shape moves by one cell of the 3x3 grid in two seconds, so the text
    determines the next frame. Null generates every kind but `step`.
    """


class SceneTextsSource(_Generated):
    """Short texts about shapes, generated from a seed; some are repeated or worthless on purpose."""

    kind: Literal["scene_texts"] = "scene_texts"
    count: int = Field(ge=1)
    """The number of texts to generate."""
    seed: int = 0
    """The random seed of the generator."""
    shard_records: int = Field(default=1000, ge=1)
    """The number of texts per shard."""
    drop_shards: int = Field(default=64, ge=1)
    """The number of shards per drop (data partition)."""


# Published datasets, in their own schemas ----------------------------------------------------


def _is_local(path: str) -> str:
    if not path or "://" in path:
        raise ValueError(
            "a block list must be a local file or folder, so that changes are noticed. Download it"
        )
    return path


_BlockList = AfterValidator(_is_local)


class Fetch(Section):
    """Limits for downloading images by URL."""

    max_bytes: int = Field(default=50_000_000, ge=1)
    """The maximum size of an image in bytes. A larger download is aborted."""
    connections: int = Field(default=32, ge=1)
    """The maximum number of simultaneous connections per worker."""
    per_host: int = Field(default=4, ge=1)
    """The maximum number of simultaneous connections from one worker to one host."""
    timeout: float = Field(default=20.0, gt=0)
    """The timeout in seconds for one image, from the first byte sent to the last received, including
    redirects.
    """
    attempts: int = Field(default=3, ge=1)
    """The number of attempts per URL, with jittered backoff unless the server sends `Retry-After`."""
    redirects: int = Field(default=5, ge=0)
    """The maximum number of redirects per URL."""
    private_addresses: bool = False
    """Also download from loopback and private networks. Enable this only for URL lists that you trust."""
    respect_noai: bool = True
    """Reject images whose X-Robots-Tag says `noai`, `noimageai`, `noml`, `noindex`, `noimageindex` or `none`,
    or whose server sends `TDM-Reservation: 1`.
    """
    respect_robots: bool = True
    """Skip URLs that their site's robots.txt (RFC 9309) disallows for `nextscale`."""
    robots_agents: tuple[str, ...] = ()
    """Other crawlers, such as `CCBot`, whose robots.txt rules and X-Robots-Tags are obeyed too. This needs
    `respect_robots`.
    """
    blocked_domains: Annotated[Annotated[str, _BlockList] | None, Weights("path")] = None
    """A file, or a folder of files, that lists domains. They and their subdomains are never contacted."""
    contact: str = Field(default="", max_length=200, pattern=r"^[ -~]*$")
    """Your contact address or web page, sent to every server along with this software's name."""
    max_errored: float = Field(default=0.5, ge=0, le=1)
    """The maximum fraction of a drop's URLs that may fail. Above it, downstream assets are blocked."""
    round: int = Field(default=0, ge=0)
    """A retry counter. Increment it to retry failed downloads; nothing else is downloaded again."""

    @model_validator(mode="after")
    def _agents_need_robots(self) -> Self:
        if self.robots_agents and not self.respect_robots:
            raise ValueError("robots_agents needs `respect_robots: true`")
        return self


SELECTION = frozenset({"include", "exclude", "where", "config", "splits"})
"""The fields of a source that only decide which of its records are used."""

PACE = frozenset({"connections", "per_host", "timeout", "attempts", "contact", "max_errored", "round"})
"""The fields of `Fetch` that do not affect images that were already downloaded or refused."""


class UrlSource(Listed):
    """A source that lists images by URL. The images are downloaded before curation."""

    fetch: Fetch = Fetch()
    shard_records: int = Field(default=10_000, ge=1)
    """The number of rows per shard."""


class UrlListSource(UrlSource):
    """Any list of URLs: Parquet, CSV, TSV, JSON lines, or one URL per line."""

    kind: Literal["urls"] = "urls"
    url_column: str | None = Field(default=None, coerce_numbers_to_str=True)
    """The URL column: its name, or its number from 1 in a file without a header. If null, it is detected."""
    caption_column: str | None = Field(default=None, coerce_numbers_to_str=True)
    """The caption column, by name or number. If null, it is detected. If empty, there are no captions."""


class MegalithSource(UrlSource):
    """The Megalith-10M dataset: Parquet with `url_highres` (or `url`), and no captions."""

    kind: Literal["megalith"] = "megalith"


class ReLaionSource(UrlSource):
    """The Re-LAION dataset: Parquet with `url` and `caption`."""

    kind: Literal["relaion"] = "relaion"


class CoyoSource(UrlSource):
    """The COYO-700M dataset: Parquet with `url`, `text` and scores, which are kept as metadata."""

    kind: Literal["coyo"] = "coyo"


class CommonCatalogSource(Listed):
    """CommonCatalog: Parquet with image bytes in `jpg`, captions in `blip2_caption`, and licences."""

    kind: Literal["common_catalog"] = "common_catalog"


class UniWorldSource(Listed):
    """UniWorld-V1: a JSON file per subset, and an optional `data.txt` of `image_root,json,need_weight`."""

    kind: Literal["uniworld"] = "uniworld"
    shard_records: int = Field(default=1000, ge=1)
    """The number of edits per shard."""


class RealEditSource(Listed):
    """RealEdit: CSV with `input_image_name`, `instruction`, `output_image_name`, next to the images."""

    kind: Literal["realedit"] = "realedit"
    image_folder: str = ""
    """The folder below `uri` that image names are relative to. Empty means the folder of the CSV file."""
    shard_records: int = Field(default=1000, ge=1)
    """The number of edits per shard."""


_Folder = Annotated[str, Field(min_length=1)]


class PairsSource(Listed):
    """Image edits in two folders or with two kinds of name, paired by name without the extension."""

    kind: Literal["pairs"] = "pairs"
    inputs: _Folder | Annotated[tuple[_Folder, ...], Field(min_length=1)] = "control"
    """The folder below `uri` with the images before the edit, or a list with a folder for each input. A
    pattern such as `*_before` or `*/before` names files instead, with `*` for the name of the edit.
    """
    outputs: str = Field(default="target", min_length=1)
    """The folder below `uri` with the images after the edit, or a pattern such as `*_after`."""
    instruction: str | None = None
    """The instruction for pairs that have no `.txt` file of the same name in either folder."""
    shard_records: int = Field(default=256, ge=1)
    """The number of edits per shard."""
    image_key: str | None = Field(default=None, coerce_numbers_to_str=True)
    """The column of image paths in a list such as `metadata.csv`. If null, the column is detected."""
    caption_key: str | None = Field(default=None, coerce_numbers_to_str=True)
    """The instruction's column in a list such as `metadata.csv`, or its key in the `.json` beside an image.
    If null, it is detected, unless `instruction` is set. If empty, no instructions are taken from either.
    """


class ShareGpt4oSource(Listed):
    """ShareGPT-4o-Image: JSON with `input_prompt`, `input_image`, `output_image`, next to folders or tars."""

    kind: Literal["sharegpt4o"] = "sharegpt4o"
    shard_records: int = Field(default=1000, ge=1)
    """The number of edits per shard."""


class OmniCorpusSource(UrlSource):
    """OmniCorpus-CC: Parquet with parallel lists `images` (URLs) and `texts`, a page per row."""

    kind: Literal["omnicorpus"] = "omnicorpus"
    shard_records: int = Field(default=2_000, ge=1)
    """The number of web pages per shard."""


class LlavaOneVisionSource(Listed):
    """LLaVA-OneVision: Parquet with `id`, `image`, `conversations`, `data_source`."""

    kind: Literal["llava_onevision"] = "llava_onevision"


class VideoListSource(Listed):
    """A list of videos by YouTube id. Each video is looked up by its id among the files below `uri`."""

    address: str = Field(default="", pattern=r"^(https?://.*\{id\}.*)?$")
    """The URL template for downloading missing videos, such as `https://www.youtube.com/watch?v={id}`."""
    respect_robots: bool = True
    """Skip the videos whose URL their site's robots.txt (RFC 9309) disallows for `nextscale`."""
    shard_records: int = Field(default=64, ge=1)
    """The number of rows per shard."""


class KoalaSource(VideoListSource):
    """Koala-36M: CSV with `videoID`, `url`, `timestamp`, `caption` and scores, which are kept as metadata."""

    kind: Literal["koala"] = "koala"


class OmniCorpusYtSource(VideoListSource):
    """OmniCorpus-YT: Parquet with `id`, a video per row."""

    kind: Literal["omnicorpus_yt"] = "omnicorpus_yt"


class NemotronCcSource(Listed):
    """Nemotron-CC: `.jsonl.zst` with `text` and `warc_record_id`."""

    kind: Literal["nemotron_cc"] = "nemotron_cc"


class MegaMathSource(Listed):
    """MegaMath: Parquet with `text` and `url`."""

    kind: Literal["megamath"] = "megamath"


# Web pages -----------------------------------------------------------------------------------


class PageFolderSource(Listed):
    """A folder of Markdown or HTML pages with their images: docs/reference/families.md#web-pages."""

    kind: Literal["pages"] = "pages"
    shard_records: int = Field(default=64, ge=1)
    """The number of pages per shard."""
    drop_shards: int = Field(default=512, ge=1)
    """The number of shards per drop (data partition). Logos and duplicates are found within a drop."""
    fetch: Fetch | None = None
    """The limits for downloading images that a page gives only by URL, or `{}` for the defaults. If null,
    nothing is downloaded, and such images are left out.
    """


class PageTableSource(Listed):
    """A published dataset with a web page per row, whose images are downloaded before curation."""

    fetch: Fetch = Fetch()
    shard_records: int = Field(default=500, ge=1)
    """The number of pages per shard."""


class OmniCorpusCcSource(PageTableSource):
    """OmniCorpus-CC as whole pages: Parquet with the parallel lists `images` (URLs) and `texts`."""

    kind: Literal["omnicorpus_cc"] = "omnicorpus_cc"


class ObelicsSource(PageTableSource):
    """OBELICS: Parquet with the parallel lists `images` (URLs) and `texts`."""

    kind: Literal["obelics"] = "obelics"


class Mmc4Source(PageTableSource):
    """MMC4: JSON Lines with `text_list` and `image_info`, also as `.jsonl.zip`."""

    kind: Literal["mmc4"] = "mmc4"


PageSource = PageFolderSource | PageTableSource
LooseSource = FolderSource | PairsSource | PageFolderSource
"""The kinds of source in which each record has files of its own, instead of being in a table or a tar."""


# Tables whose columns the recipe maps to roles -----------------------------------------------


class Columns(Section):
    """A mapping from the roles in a family's records to the columns of a table.

    A dot selects a field of a nested column, as in `description.item`.
    """

    model_config = ConfigDict(coerce_numbers_to_str=True)
    media_roles: ClassVar[tuple[str, ...]] = ()
    """The roles whose columns hold images or videos."""

    def names(self, *, only_required: bool = False) -> list[str]:
        """Return the names of all mapped columns, or only of the columns that every table must have."""
        fields = type(self).model_fields
        roles = [role for role, field in fields.items() if field.is_required() or not only_required]
        return [name for role in roles for name in as_names(getattr(self, role))]

    def media_names(self) -> list[str]:
        """Return the names of the columns that hold images or videos."""
        return [name for role in self.media_roles for name in as_names(getattr(self, role))]

    def role_of(self, name: str) -> str:
        """Return the first role to which a column is mapped."""
        return next(role for role, names in self if name in as_names(names))


class ImageColumns(Columns):
    """The columns of a table of images. If a row has several images, they form a group."""

    media_roles = ("image",)
    image: Names
    """The column of images, or of lists of images, or several such columns."""
    caption: Names | None = None
    """The column of captions. For several images, a column of lists or several columns give each its own."""
    caption_index: str | None = None
    """The column that says which of a row's captions belongs to each image, counting from 0."""
    group: str | None = None
    """The column whose value is the same for images that belong together, such as those of one subject."""
    subject: str | None = None
    """The column that names the subject which all images of a group show, such as `a red armchair`."""


class EditColumns(Columns):
    """The columns of a table of image edits."""

    media_roles = ("before", "after")
    before: Names
    """The column with the input image or a list of input images, or several such columns."""
    after: str
    """The column with the edited image."""
    instruction: str
    """The column with the instruction. If it holds a list, the first is used."""
    task: str | None = None
    """The column with the type of edit. It is used if it names a task of `curation.edit.target`."""
    subset: str | None = None
    """The column with the name of the subset. Curation judges each subset as a whole."""
    group: str | None = None
    """The column whose value is the same for edits that are held out together, such as turns on one image."""


class DialogueColumns(Columns):
    """The columns of a table of dialogues about images."""

    media_roles = ("images",)
    turns: Names
    """The column with the list of turns, or several columns: earlier turns, the question and the answer."""
    images: Names | None = None
    """The column with the image or a list of images, or several such columns. Null if the turns hold them."""
    system: str | None = None
    """The column with a system prompt."""
    subset: str | None = None
    """The column with the name of the subset."""
    choices: Names | None = None
    """The column with a question's list of choices, or a column for each choice. They are appended to the
    question, and an answer that is a letter or a number from 0 is replaced by its choice.
    """


class VideoColumns(Columns):
    """The columns of a table with a row for each video, or for each span of a video."""

    media_roles = ("video",)
    video: str
    """The column with the video's bytes or path."""
    caption: str | None = None
    """The column with the caption."""
    start: str | None = None
    """The column with the start of the span, in seconds or as `h:mm:ss.f`. Without `end`, it may hold a
    list of `[start, end]` pairs.
    """
    end: str | None = None
    """The column with the end of the span."""


class TextColumns(Columns):
    """The columns of a table of texts."""

    text: str
    """The column with the text."""
    subset: str | None = None
    """The column with the name of the subset."""


class TripletColumns(Columns):
    """The columns of a table of images, each with an instruction and its reasoning (chain of thought)."""

    media_roles = ("image",)
    image: str
    """The column with the image."""
    instruction: str
    """The column with the instruction."""
    reasoning: str
    """The column with the reasoning."""


class TableSource(Listed):
    """A folder of Parquet, JSON, JSON Lines or CSV files, whose columns are mapped to roles."""

    shard_records: int = Field(default=1000, ge=1)
    """The number of rows per shard."""


class _TableWithImages(TableSource):
    fetch: Fetch | None = None
    """The limits for downloading images that the table gives by URL, or `{}` for the defaults. If null,
    nothing is downloaded, and such rows are rejected.
    """


class ImageTableSource(_TableWithImages):
    """Tables of images, with any column names: docs/reference/sources.md#tables."""

    kind: Literal["table"] = "table"
    columns: ImageColumns
    side_by_side: int = Field(default=1, ge=1, le=16)
    """The number of views of equal width that each image holds. Each view becomes a record."""
    margin: int = Field(default=0, ge=0)
    """The number of pixels to remove from each side of a view, if `side_by_side` is above 1."""


class EditTableSource(_TableWithImages):
    """Tables of image edits, with any column names: docs/reference/sources.md#tables."""

    kind: Literal["table"] = "table"
    columns: EditColumns


class DialogueTableSource(_TableWithImages):
    """Tables of dialogues about images, with any column names: docs/reference/sources.md#tables."""

    kind: Literal["table"] = "table"
    columns: DialogueColumns


class TripletTableSource(_TableWithImages):
    """Tables of instructions, reasoning and images: docs/reference/sources.md#tables."""

    kind: Literal["table"] = "table"
    columns: TripletColumns


class VideoTableSource(TableSource):
    """Tables of videos or their spans, with any column names: docs/reference/sources.md#tables."""

    kind: Literal["table"] = "table"
    columns: VideoColumns
    shard_records: int = Field(default=16, ge=1)
    """The number of rows per shard."""


class TextTableSource(TableSource):
    """Tables of texts, with any column names: docs/reference/sources.md#tables."""

    kind: Literal["table"] = "table"
    columns: TextColumns
    shard_records: int = Field(default=10_000, ge=1)
    """The number of rows per shard."""


AnyTableSource = (
    ImageTableSource
    | EditTableSource
    | DialogueTableSource
    | TripletTableSource
    | VideoTableSource
    | TextTableSource
)


# Families ------------------------------------------------------------------------------------


class Mix[S](Section):
    """A combination of several sources for one family. A record's subset starts with the name of its part."""

    kind: Literal["mix"] = "mix"
    parts: dict[str, S] = Field(min_length=1)
    """The sources to combine, by name. A part cannot be another mix."""
    drop_shards: int = Field(default=64, ge=1)
    """The number of shards per drop (data partition)."""


OneT2I = (
    FolderSource
    | WebDatasetSource
    | ParquetSource
    | JsonlSource
    | ScenesSource
    | UrlListSource
    | MegalithSource
    | ReLaionSource
    | CoyoSource
    | CommonCatalogSource
    | ImageTableSource
)
OneEdit = (
    SceneEditsSource | UniWorldSource | RealEditSource | ShareGpt4oSource | PairsSource | EditTableSource
)
OneSubject = SceneAlbumsSource | FolderSource | OmniCorpusSource | ImageTableSource
OneUnderstanding = LlavaOneVisionSource | DialogueTableSource
OneVideo = (
    SceneVideosSource
    | VideoFolderSource
    | VideoWebDatasetSource
    | KoalaSource
    | OmniCorpusYtSource
    | VideoTableSource
)
OneThinking = TripletWebDatasetSource | TripletParquetSource | TripletJsonlSource | TripletTableSource
OneText = (
    SceneTextsSource | TextJsonlSource | MessagesSource | NemotronCcSource | MegaMathSource | TextTableSource
)
OneWeb = PageFolderSource | OmniCorpusCcSource | ObelicsSource | Mmc4Source
_KIND = Field(discriminator="kind")
T2ISource = Annotated[OneT2I | PluginSource | Mix[Annotated[OneT2I | PluginSource, _KIND]], _KIND]
EditSource = Annotated[OneEdit | PluginSource | Mix[Annotated[OneEdit | PluginSource, _KIND]], _KIND]
SubjectSource = Annotated[OneSubject | PluginSource | Mix[Annotated[OneSubject | PluginSource, _KIND]], _KIND]
UnderstandingSource = Annotated[OneUnderstanding | PluginSource | Mix[OneUnderstanding | PluginSource], _KIND]
VideoSource = Annotated[OneVideo | PluginSource | Mix[Annotated[OneVideo | PluginSource, _KIND]], _KIND]
TextSource = Annotated[OneText | PluginSource | Mix[Annotated[OneText | PluginSource, _KIND]], _KIND]
ThinkingSource = Annotated[
    OneThinking | PluginSource | Mix[Annotated[OneThinking | PluginSource, _KIND]], _KIND
]
WebSource = Annotated[OneWeb | PluginSource | Mix[Annotated[OneWeb | PluginSource, _KIND]], _KIND]

OneSource = (
    OneT2I
    | OneEdit
    | OneSubject
    | OneUnderstanding
    | OneVideo
    | OneText
    | OneThinking
    | OneWeb
    | PluginSource
)
Source = (
    T2ISource
    | EditSource
    | SubjectSource
    | UnderstandingSource
    | VideoSource
    | TextSource
    | ThinkingSource
    | WebSource
)


def fetch_of(source: Section) -> Fetch | None:
    """Return the download settings of a single source, or None if the source downloads no images."""
    return source.fetch if isinstance(source, UrlSource | _TableWithImages | PageSource) else None


def is_fetched(source: Source) -> bool:
    """Return whether a source, or any part of it, lists its images by URL."""
    parts = source.parts.values() if isinstance(source, Mix) else (source,)
    return any(map(fetch_of, parts))


def _plugins_of(source: Source) -> list[PluginSource]:
    """Return the plug-ins among a mix's parts, or the source itself if it is a plug-in."""
    parts = source.parts.values() if isinstance(source, Mix) else (source,)
    return [part for part in parts if isinstance(part, PluginSource)]


def _with_plugin_kind(source: Any) -> Any:
    """Add `kind: plugin` to the raw settings of a source, or of its parts, wherever they have a `target`."""
    if not isinstance(source, dict):
        return source
    if isinstance(parts := source.get("parts"), dict):
        return source | {"parts": {name: _with_plugin_kind(part) for name, part in parts.items()}}
    return {"kind": "plugin"} | source if "target" in source else source


def part_of(source: Source, part: str) -> OneSource:
    """Return the named part of a mix, or the source itself if it is not a mix."""
    return source.parts[part] if isinstance(source, Mix) else source


def fetch_limits(source: Source, part: str) -> Fetch:
    """Return the download settings of a URL source, or of the named URL part of a mix."""
    limits = fetch_of(part_of(source, part))
    assert limits is not None, f"part {part!r} lists no URLs"
    return limits


class FetchSettings(Section):
    """The settings of the jobs `<family>/imported` and `<family>/fetched`, which run before curation."""

    source: Source


def without_fetch[K: Section](source: K) -> K:
    """Return a source with its download settings reset to fixed values.

    Stages after the download use this, because they do not depend on how the images were downloaded.
    """
    if isinstance(source, Mix):
        return source.model_copy(update={"parts": {n: without_fetch(one) for n, one in source.parts.items()}})
    # These are the baseline values, with which the fingerprints of existing outputs were computed.
    return source.model_copy(update={"fetch": Fetch(respect_robots=False)}) if fetch_of(source) else source


_PluginsOnly: Any = Annotated[PluginSource | Mix[PluginSource], _KIND]


def _build_plugin_field(family: str) -> tuple[Any, Any]:
    """Build the field of a family that has no readers of its own, and so accepts only plug-ins."""
    return _PluginsOnly | None, Field(None, description=f"{SOURCE_SPECS[family].description}.")


@add_fields(SOURCE_SPECS, _build_plugin_field)
class Sources(Section):
    """The raw datasets, by family (task type). A recipe needs at least one. A source's `kind` may be omitted
    if it has a `target` (a plug-in), or is a folder directly under `t2i`, `subject`, `video`, `edit` or
    `web`."""

    t2i: T2ISource | None = None
    """Text-to-image data: images with captions."""
    understanding: UnderstandingSource | None = None
    """Image understanding data: dialogues about images (VQA)."""
    edit: EditSource | None = None
    """Image editing data: input image, instruction and output image."""
    subject: SubjectSource | Literal["t2i"] | None = None
    """Groups of images for subject-driven generation. The value `t2i` reuses that source's images, grouped as
    they are stored, for example by folder.
    """
    video: VideoSource | None = None
    """Videos, which become interleaved documents of frames and text."""
    text: TextSource | None = None
    """Text-only data."""
    thinking: ThinkingSource | None = None
    """Chain-of-thought data: instruction, reasoning and image."""
    web: WebSource | None = None
    """Web pages, which become interleaved documents of their texts and images."""

    @model_validator(mode="before")
    @classmethod
    def _folders_by_default(cls, values: Any) -> Any:
        """Fill in the `kind` of sources that omit it: `plugin` with a `target`, or the family's default."""
        if not isinstance(values, dict):
            return values
        values = {family: _with_plugin_kind(source) for family, source in values.items()}
        kinds = {family: spec.default_kind for family, spec in SOURCE_SPECS.items() if spec.default_kind}
        plain = {
            family: {"kind": kinds[family], **source}
            for family, source in values.items()
            if family in kinds and isinstance(source, dict) and "kind" not in source
        }
        return values | plain

    @model_validator(mode="after")
    def _require_a_source(self) -> Self:
        if self.subject == BASE_FAMILY and self.t2i is None:
            raise ValueError("subject reuses the source t2i, which is not set")
        if not self.given():
            raise ValueError(
                "no source is set. Name at least one, as in --set sources.t2i.uri=./photos, "
                "or let `nextscale inspect FOLDER` write the command"
            )
        return self

    def given(self) -> dict[Family, Source]:
        """Return the configured sources by family, with `subject: t2i` resolved to the `t2i` source."""
        found = {spec.name: getattr(self, spec.name) for spec in FAMILY_SPECS if spec.name in SOURCE_SPECS}
        if self.subject == BASE_FAMILY:
            found["subject"] = self.t2i
        return {family: source for family, source in found.items() if source is not None}
