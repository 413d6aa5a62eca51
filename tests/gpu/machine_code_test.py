"""NVIDIA's assembler accepts the GPU kernels for every architecture, and the code is as good as it was.

No GPU is needed. A kernel that keeps values in memory instead of registers, or that lost its tensor-core
instructions, would still give the right answers, but slowly.
"""

import collections
import concurrent.futures
import glob
import os
import re
import subprocess
import sys
import tempfile
import unittest

PTX = "build/release/src/gpu/kernels.ptx"
ARCHITECTURES = (80, 86, 89, 90, 100, 120)  # Ampere, Ada, Hopper, Blackwell.
# A multiprocessor has 65,536 registers: 256 threads of 168 still fit, and 128 threads of 255.
MOST_REGISTERS = {"many_rows": 255, "": 168}
# Instructions in the inner loop for each tensor-core instruction. `many_rows` shares its loads among 16 or 32 of them.
MOST_PER_TENSOR_INSTRUCTION = {"many_rows_Q8_0": 24, "many_rows_Q4_0": 26, "many_rows_Q4_K": 34, "many_rows_Q6_K": 28,
                               "some_rows_Q8_0": 66, "some_rows_Q4_0": 75, "some_rows_Q4_K": 107, "some_rows_Q6_K": 68}


def tool(name):
    """The program `name` of an installed nvidia package."""
    found = glob.glob(os.path.join(sys.prefix, "lib/python*/site-packages/nvidia/**/bin", name), recursive=True)
    os.chmod(found[0], 0o755)
    return found[0]


def assemble(architecture, output):
    """Returns {kernel: (registers, bytes of stack and spills)}."""
    run = subprocess.run([tool("ptxas"), f"-arch=sm_{architecture}", "-v", PTX, "-o", output],
                         capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr[-2000:]
    used, name, memory = {}, None, 0
    for line in run.stderr.splitlines():
        if match := re.search(r"Compiling entry function '(\w+)'", line):
            name = match.group(1)
        elif match := re.search(r"(\d+) bytes stack frame, (\d+) bytes spill stores, (\d+) bytes spill", line):
            memory = sum(map(int, match.groups()))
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
            cls.code = functions(outputs[ARCHITECTURES.index(90)])

    def test_every_architecture_has_the_values_in_registers(self):
        for architecture, used in self.used.items():
            self.assertGreater(len(used), 50)
            for name, (registers, memory) in used.items():
                most = next(most for prefix, most in MOST_REGISTERS.items() if name.startswith(prefix))
                with self.subTest(architecture=architecture, kernel=name):
                    self.assertEqual(memory, 0, "bytes of stack and spills")
                    self.assertLessEqual(registers, most)

    def test_products_of_many_rows_use_the_tensor_cores(self):
        for name, most in MOST_PER_TENSOR_INSTRUCTION.items():
            loop = inner_loop(self.code[name], "IMMA")
            tensor = sum("IMMA" in each for each in loop)
            with self.subTest(kernel=name):
                self.assertGreaterEqual(tensor, 16 if name.startswith("many_rows") else 1)
                self.assertLessEqual(len(loop) / tensor, most)

    def test_every_format_has_tensor_core_instructions(self):
        names = [name for name in self.used[90] if name.startswith(("some_rows", "many_rows"))]
        self.assertGreaterEqual(len(names), 26)
        self.assertEqual([name for name in names if not any("IMMA" in each for each in self.code[name])], [])


if __name__ == "__main__":
    unittest.main()
