"""Requests with images."""

import base64
import io
import random
import struct
import zlib

from PIL import Image

OPTIONS = ("--threads", 1, "--kv-memory", "16M", "--kv-disk", "off")
SIZE = (72, 64)  # The model reads this size as it is, in 72 tokens.
QUESTION = "WhatIsInThisPicture"  # It is longer than a block.
CHAT = "/v1/chat/completions"


def noise(mode="RGB", size=SIZE, seed=0):
    return Image.frombytes(mode, size, random.Random(seed).randbytes(size[0] * size[1] * 4))


def saved(picture, kind="PNG", **options):
    file = io.BytesIO()
    picture.save(file, kind, **options)
    return file.getvalue()


def png(size, depth, colours, lines, interlaced=0):
    """For the kinds that Pillow does not write."""
    chunks = [b"IHDR" + struct.pack(">IIBBBBB", *size, depth, colours, 0, 0, interlaced),
              b"IDAT" + zlib.compress(b"".join(b"\0" + line for line in lines), 1), b"IEND"]
    return b"\x89PNG\r\n\x1a\n" + b"".join(struct.pack(">I", len(c) - 4) + c + struct.pack(">I", zlib.crc32(c)) for c in chunks)


def url(file):
    return "data:image/png;base64," + base64.b64encode(file).decode()


def user(*parts):
    """A part is a file, a URL or a text."""
    parts = [url(part) if isinstance(part, bytes) else part for part in parts]
    return {"role": "user", "content": [{"type": "image_url", "image_url": {"url": part}} if ":" in part else
                                        {"type": "text", "text": part} for part in parts]}
