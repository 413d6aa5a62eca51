"""Writes narrow.txt: for each narrow format, a hash of what the gguf Python package makes of random blocks.

Usage: python3 make_narrow.py > narrow.txt   (needs numpy and a gguf newer than 0.19)
Each line: format name, GGUF type, hash. narrow_formats_test.cc makes the same blocks.
"""

import numpy as np
from gguf import GGML_QUANT_SIZES, GGMLQuantizationType, quants

BLOCKS = 1024  # Enough to use every entry of each code book.

for name in ("IQ1_S", "IQ1_M", "IQ2_XXS", "IQ2_XS", "IQ2_S", "NVFP4", "Q1_0"):
    kind = GGMLQuantizationType[name]
    state, data = 1, bytearray()
    for _ in range(BLOCKS * GGML_QUANT_SIZES[kind][1]):
        state = (state * 1664525 + 1013904223) % 2**32
        data.append(state >> 24)
    with np.errstate(invalid="ignore"):
        values = quants.dequantize(np.frombuffer(data, np.uint8), kind)
    digest = 0
    for bits in values[np.isfinite(values)].view(np.uint32).tolist():
        digest = (digest * 1000003 + bits) % 2**64
    print(name, int(kind), digest)
