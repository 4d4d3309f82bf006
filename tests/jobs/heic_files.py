"""Write HEIC files as phones do: a grid of HEVC tiles, a rotation, EXIF. pi-heif has no encoder."""

import io
import struct

import av
from PIL import Image

TILE = 64


def _box(name, body, full=False):
    body = bytes(4) * full + body
    return struct.pack(">I4s", len(body) + 8, name) + body


def _hevc(tiles):
    """The decoder's configuration, and a key frame for each tile."""
    buffer = io.BytesIO()
    with av.open(buffer, "w", format="mp4") as file:
        options = {"preset": "ultrafast", "x265-params": "log-level=none:keyint=1:qp=10:pools=none"}
        stream = file.add_stream("libx265", 1, options, width=TILE, height=TILE, pix_fmt="yuv420p")
        for frame in (*map(av.VideoFrame.from_image, tiles), None):
            file.mux(stream.encode(frame))
    with av.open(io.BytesIO(buffer.getvalue())) as file:
        return file.streams.video[0].codec_context.extradata, [bytes(one) for one in file.demux() if one.size]


def heic(image, quarter_turns=0, primaries=1, is_burst=False, orientation=None):
    """The bytes of an image that viewers turn anticlockwise; the EXIF says the same, for other programs.

    In a burst, the tiles are not hidden, so each is a further image of the file.
    """
    across, down = -(-image.width // TILE), -(-image.height // TILE)
    corners = [(x * TILE, y * TILE) for y in range(down) for x in range(across)]
    configuration, tiles = _hevc([image.crop((x, y, x + TILE, y + TILE)) for x, y in corners])
    exif = Image.Exif()
    exif[0x0112] = orientation or (1, 8, 3, 6)[quarter_turns]
    items = [
        (b"grid", struct.pack(">BBBBHH", 0, 0, down - 1, across - 1, *image.size)),
        (b"Exif", struct.pack(">I", 6) + exif.tobytes()),
        *((b"hvc1", tile) for tile in tiles),
    ]
    tile_ids = range(3, len(items) + 1)
    properties = [
        _box(b"ispe", struct.pack(">II", *image.size), True),
        _box(b"colr", b"nclx" + struct.pack(">HHHB", primaries, 13, 6, 0)),
        _box(b"irot", bytes([quarter_turns])),
        _box(b"hvcC", configuration),
        _box(b"ispe", struct.pack(">II", TILE, TILE), True),
    ]
    uses = b"\0\1\3\x01\x02\x83" + b"".join(struct.pack(">H", n) + b"\3\x84\x05\x02" for n in tile_ids)
    infos = (
        _box(b"infe", struct.pack(">IHH4sx", 2 << 24 | (n == 2 if is_burst else n > 1), n, 0, kind))
        for n, (kind, _) in enumerate(items, 1)
    )
    references = _box(b"dimg", struct.pack(f">HH{len(tiles)}H", 1, len(tiles), *tile_ids))
    meta = [
        _box(b"hdlr", bytes(4) + b"pict" + bytes(13), True),
        _box(b"pitm", b"\0\1", True),
        _box(b"iinf", struct.pack(">H", len(items)) + b"".join(infos), True),
        _box(b"iref", references + _box(b"cdsc", b"\0\2\0\1\0\1"), True),
        _box(
            b"iprp",
            _box(b"ipco", b"".join(properties))
            + _box(b"ipma", struct.pack(">I", len(tiles) + 1) + uses, True),
        ),
    ]
    start = _box(b"ftyp", b"heic\0\0\0\0mif1heic")
    offset, places = len(start) + sum(map(len, meta)) + 12 + 16 + 14 * len(items) + 8, b""
    for number, (_, data) in enumerate(items, 1):
        places += struct.pack(">HHHII", number, 0, 1, offset, len(data))
        offset += len(data)
    meta.append(_box(b"iloc", struct.pack(">BxH", 0x44, len(items)) + places, True))
    return start + _box(b"meta", b"".join(meta), True) + _box(b"mdat", b"".join(data for _, data in items))
