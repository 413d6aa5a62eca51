"""Messages with new images, and the format of a measured range."""

import base64
import os
import statistics
import struct
import zlib
from typing import Any


def new_picture(width: int, height: int) -> dict[str, Any]:
    """A part of a message: a PNG of stripes that no server has seen."""
    lines = b"".join((b"\0" + b"".join(os.urandom(3) * 40 for _ in range(width // 40 + 1))[:3 * width]) * 20
                     for _ in range(height // 20 + 1))[:height * (3 * width + 1)]
    chunks = [b"IHDR" + struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0), b"IDAT" + zlib.compress(lines), b"IEND"]
    png = b"\x89PNG\r\n\x1a\n" + b"".join(struct.pack(">I", len(c) - 4) + c + struct.pack(">I", zlib.crc32(c)) for c in chunks)
    return {"type": "image_url", "image_url": {"url": "data:image/png;base64," + base64.b64encode(png).decode()}}


def user(text: str, *pictures: dict[str, Any]) -> dict[str, Any]:
    return {"role": "user", "content": [*pictures, {"type": "text", "text": text}]}


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} [{min(values):.2f}, {max(values):.2f}]"
