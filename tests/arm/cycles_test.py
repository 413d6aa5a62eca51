"""The cycles that llvm-mca counts for the inner loops of Q4_K products on Arm."""

import functools
import json
import pathlib
import re
import shlex
import subprocess
import unittest

BUILD = pathlib.Path(__file__).resolve().parents[2] / "build" / "arm"
CORES = ("n1", "n2", "v1", "v2")
ITERATIONS = 50
# A row and a 32-block of a panel need 512 products. An instruction computes 16 or 32 of them.
SHARE_OF_BLOCK = {"sdot": 1 / 32, "smmla": 1 / 16}
BRANCH = re.compile(r"\t(?:b\.?\w\w|b|[ct]bn?z)\t.*(\.L\d+)$")


@functools.cache
def assembly(source):
    """A file of products, compiled as in the program."""
    entry, = (entry for entry in json.loads((BUILD / "compile_commands.json").read_text())
              if entry["file"].endswith(f"/matmul/{source}"))
    words = shlex.split(entry["command"])
    return subprocess.check_output([*words[:words.index("-o")], "-S", "-o", "-", entry["file"]], text=True, cwd=BUILD)


def blocks_in(loop):
    return sum(SHARE_OF_BLOCK.get(line.split()[0], 0) for line in loop)


def inner_loop(source, symbol):
    """The shortest loop that has all dot products of the function. Instructions that it may skip count too."""
    lines = re.search(rf"^_Z\w*{symbol}\w*(?:\.\w+)*:\n(.*?)\t\.size", assembly(source), re.S | re.M)[1].splitlines()
    loops = []
    for end, line in enumerate(lines):
        if (branch := BRANCH.match(line)) and f"{branch[1]}:" in lines[:end]:
            body = lines[lines.index(f"{branch[1]}:"):end]
            loops.append([each for each in body if re.match(r"\t\w", each) and not BRANCH.match(each)])
    return max(loops, key=lambda loop: (blocks_in(loop), -len(loop)))


def cycles(loop, core):
    report = subprocess.check_output(["llvm-mca-19", "-mtriple=aarch64", f"-mcpu=neoverse-{core}",
                                      f"-iterations={ITERATIONS}"], input="\n".join(loop), text=True)
    return int(re.search(r"Total Cycles: +(\d+)", report)[1]) / ITERATIONS / blocks_in(loop)


class CyclesTest(unittest.TestCase):
    def check(self, source, symbol, limits, cores=CORES):
        """The limits for N and V cores are the figures of a plain kernel of 25 lines."""
        found = {core: round(cycles(inner_loop(source, symbol), core), 1) for core in cores}
        print(found)
        for core, count in found.items():
            self.assertLessEqual(count, limits[core[0]], core)

    def test_one_row(self):
        self.check("neon.cc", "TileDirectILNS_12WeightFormatE6ELi1E", {"n": 63, "v": 32})

    def test_four_rows_with_unpacking(self):
        self.check("neon.cc", "TileDirectILNS_12WeightFormatE6ELi4E", {"n": 39, "v": 19})

    def test_many_rows_with_sdot(self):
        self.check("neon.cc", "SubTileILi1ELi1ELi0ELi4E", {"n": 39, "v": 19})

    def test_many_rows_with_smmla(self):
        self.check("i8mm.cc", "TwoRowsILi1ELi1E", {"n": 39, "v": 19}, CORES[1:])


if __name__ == "__main__":
    unittest.main()
