"""Makes the archive that runs the GPU's benchmark on another machine."""
import io
import pathlib
import re
import subprocess
import tarfile
from collections.abc import Sequence

FOLDER = "kvasir-gpu"
# The other machine's own C library must load its NVIDIA driver, and llama.cpp uses its CUDA toolkit.
LEFT_OUT = re.compile(r"lib(c|m|dl|rt|pthread|resolv|cuda|cudart|cublas|cublasLt)\.so")
START = """#!/bin/sh
cd "$(dirname "$0")" || exit
[ -d llama ] && set -- --llama llama "$@"
exec python3 bench/gpu/run.py "$@"
"""


def libraries(programs: Sequence[pathlib.Path]) -> set[pathlib.Path]:
    listing = subprocess.run(["ldd", *programs], capture_output=True, text=True, check=True).stdout
    return {pathlib.Path(path) for name, path in re.findall(r"(\S+) => (/.*) \(0x", listing) if not LEFT_OUT.match(name)}


def write(archive: pathlib.Path, root: pathlib.Path, programs: Sequence[pathlib.Path], llama: pathlib.Path | None) -> None:
    """The archive has the files of the checkout at their places, and shared libraries in lib/."""
    sources = [*sorted((root / "bench/gpu").glob("*.py")), root / "tools/gguf_file.py", root / "tests/golden/architectures.json"]
    files = {path.relative_to(root).as_posix(): path for path in [*programs, *sources]}
    files |= {f"lib/{path.name}": path for path in libraries(programs)}
    if llama is not None:
        peers = [llama / "llama-bench", llama / "llama-batched-bench", *llama.glob("llama-server")]
        files |= {f"llama/{path.name}": path for path in [*peers, *libraries(peers)]}
    with tarfile.open(archive, "w:xz", dereference=True, preset=2) as tar:
        for name, path in files.items():
            tar.add(path, f"{FOLDER}/{name}")
        start = tarfile.TarInfo(f"{FOLDER}/run")
        start.size, start.mode = len(START), 0o755
        tar.addfile(start, io.BytesIO(START.encode()))
