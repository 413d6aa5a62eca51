"""NVIDIA's assembler accepts the GPU kernels for every architecture, and the code is as good as it was.

No GPU is needed. A kernel that keeps values in memory instead of registers, or that lost its tensor-core
instructions, would still give the right answers, but slowly.
"""

import collections
import concurrent.futures
import fnmatch
import glob
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import unittest

SOURCES = ("products", "attention", "rows", "experts", "programs")
# Ampere, Ada, Hopper and Blackwell.
ARCHITECTURES = ("80", "90", "120") + (() if "KVASIR_SKIP_REPEATS" in os.environ else ("86", "89", "100"))
# The most registers of a thread, and bytes that it spills. The first pattern that matches counts. A multiprocessor has
# 65,536 registers, so these numbers decide how many blocks it runs at once.
BOUNDS = {"multiply_Q6_K_128x128": (255, 80), "multiply_*_128x128": (255, 0), "multiply_*x[48]": (168, 0),
          "multiply_IQ_WIDE_*": (128, 16), "multiply_*": (128, 0),
          "attend_r8_r8_16*": (255, 256), "attend_f16_f16_8*": (255, 0), "attend_*": (128, 32), "collect_512": (128, 128),
          "collect_*": (80, 128), "scan_*": (255, 0), "prepare_heads_512": (80, 0), "normalize": (64, 16), "*": (64, 0)}
# Instructions in the inner loop for each tensor-core instruction. Most of them apply scales in the CPU's order.
MOST_PER_TENSOR_INSTRUCTION = {"multiply_R8_128x128": 4, "multiply_Q8_0_128x128": 20, "multiply_Q4_0_128x128": 20,
                               "multiply_MXFP4_128x128": 22, "multiply_Q4_K_128x128": 26, "multiply_Q6_K_128x128": 20}
# PTX says for these exactly which float results. It leaves others open, such as ex2.approx, or add without a rounding,
# which may be fused with a product.
EXACT = re.compile(r"((add|sub|mul|fma|div|rcp|sqrt)\.rn|abs|neg|(min|max)(\.NaN)?|mov|selp|setp\.[a-z]+)\.f32"
                   r"|cvt\.f32\.f16|cvt\.rn\.(f16\.f32|f32\.[su](16|32))|(ld|st)\..*")


def kernels():
    """{kernel: its PTX}"""
    text = "".join(pathlib.Path(f"build/release/src/gpu/{source}.ptx").read_text("ascii") for source in SOURCES)
    return {match.group(1): match.group(0) for match in re.finditer(r"^\.visible \.entry (\w+)\(.*?^}$", text, re.M | re.S)}


def tool(name):
    """The program `name` of an installed nvidia package."""
    found = glob.glob(os.path.join(sys.prefix, "lib/python*/site-packages/nvidia/**/bin", name), recursive=True)
    os.chmod(found[0], 0o755)
    return found[0]


def assemble(architecture, output):
    """Returns {kernel: (registers, bytes of stack)}. The kernels get no more declarations than at a start."""
    with open(output + ".ptx", "w", encoding="ascii") as file:
        print(".version 7.4", ".target sm_80", ".address_size 64", ".extern .shared .align 1024 .b8 shared_memory[];",
              *kernels().values(), sep="\n", file=file)
    run = subprocess.run([tool("ptxas"), f"-arch=sm_{architecture}", "-v", file.name, "-o", output],
                         capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr[-2000:]
    used, name, memory = {}, None, 0
    for line in run.stderr.splitlines():
        if match := re.search(r"Compiling entry function '(\w+)'", line):
            name = match.group(1)
        elif match := re.search(r"(\d+) bytes stack frame", line):
            memory = int(match.group(1))
        elif match := re.search(r"Used (\d+) registers", line):
            used[name] = (int(match.group(1)), memory)
    return used


def functions(machine_code):
    """{kernel: its instructions}; a label is an entry that ends with a colon."""
    text = subprocess.run([tool("nvdisasm"), "-c", machine_code], capture_output=True, text=True, check=True).stdout
    found, name = collections.defaultdict(list), None
    for line in text.splitlines():
        if match := re.match(r"\s*\.section\s+\.text\.(\w+)", line):
            name = match.group(1)
        elif match := re.match(r"\s*(\.L\w+:)|\s*/\*[0-9a-f]+\*/\s+(.*?)\s*;", line):
            found[name].append(match.group(1) or match.group(2))
    return found


def inner_loop(code, instruction):
    """The shortest loop that has `instruction`."""
    loops = []
    for end, line in enumerate(code):
        target = re.search(r"BRA.*`\((\.L\w+)\)", line)
        if target and f"{target.group(1)}:" in code[:end]:
            loop = [each for each in code[code.index(f"{target.group(1)}:"):end + 1] if not each.endswith(":")]
            if any(instruction in each for each in loop):
                loops.append(loop)
    return min(loops, key=len)


class MachineCode(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        with tempfile.TemporaryDirectory() as folder, concurrent.futures.ThreadPoolExecutor(os.cpu_count()) as pool:
            outputs = [os.path.join(folder, str(architecture)) for architecture in ARCHITECTURES]
            cls.used = dict(zip(ARCHITECTURES, pool.map(assemble, ARCHITECTURES, outputs)))
            cls.code = functions(outputs[ARCHITECTURES.index("90")])

    def test_every_architecture_keeps_to_the_bounds(self):
        for architecture, used in self.used.items():
            self.assertGreater(len(used), 130)
            for name, (registers, stack) in used.items():
                most = next(most for pattern, most in BOUNDS.items() if fnmatch.fnmatch(name, pattern))
                with self.subTest(architecture=architecture, kernel=name):
                    self.assertLessEqual(registers, most[0], "registers")
                    self.assertLessEqual(stack, most[1], "bytes of stack and spills")

    def test_no_instruction_has_an_unspecified_rounding(self):
        for name, ptx in kernels().items():
            floating = set(re.findall(r"\b[a-z]\w*(?:\.\w+)*\.(?:b?f16|tf32|f32|f64)[\w.]*", ptx))
            self.assertEqual([each for each in floating if not EXACT.fullmatch(each)], [], name)

    def test_large_tiles_share_their_loads(self):
        for name, most in MOST_PER_TENSOR_INSTRUCTION.items():
            loop = inner_loop(self.code[name], "IMMA")
            tensor = sum("IMMA" in each for each in loop)
            with self.subTest(kernel=name):
                self.assertGreaterEqual(tensor, 16)
                self.assertLessEqual(len(loop) / tensor, most)

    def test_every_block_format_and_r8_attention_use_the_tensor_cores(self):
        names = [name for name in self.code if re.match(r"multiply_(?!B?F\d)|attend_r8_r8_16", name)]
        self.assertGreaterEqual(len(names), 58)
        self.assertEqual([name for name in names if not any("IMMA" in each for each in self.code[name])], [])


if __name__ == "__main__":
    unittest.main()
