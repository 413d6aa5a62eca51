"""Plants a bug against each rule of the contract for KV, and checks that the seeds of kv_contract_test.py catch it.

    kv_contract_planted.py [RULE...]    needs build/release/kvasir

The copy of the changed file is compiled in a temporary folder, and linked ahead of the libraries.
"""

import os
import pathlib
import re
import subprocess
import sys
import tempfile

HERE = pathlib.Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "simulation"))
from planted_bugs import ROOT, compile_text, link  # noqa: E402

# By rule: the file, and the text that the bug replaces by another.
BUGS = {
    "1": ("src/bucket/pack_writer.cc", "store_.NoteLostWrite(write);", ""),
    "2": ("src/server/kv_eraser.cc", "Status FinishClears(const ParentLink& link) {",
          "Status FinishClears(const ParentLink& link) { return OkStatus();"),
    "3": ("src/bucket/bucket_sweeper.cc", "versioning_.store(Versioning::kUnknown);", "versioning_.store(Versioning::kOff);"),
    "4": ("src/bucket/s3_client.cc", "wants_probe_ = false;", "wants_probe_ = false; refusals_.clear();"),
    "5": ("src/bucket/s3_attempt.cc", "loop_.Add(handle());",
          "set(CURLOPT_LOW_SPEED_LIMIT, 1L); set(CURLOPT_TIMEOUT_MS, 0L); loop_.Add(handle());"),
    "6": ("src/bucket/pack_writer.cc", "if (!is_saved) return;", ""),
}


def broken_rule(program):
    """The first seed that fails, and what it says. Only the bucket runs, because the bugs are in it or in all stores."""
    for seed in range(1, 21):
        variables = {"KVASIR_BINARY": str(program), "KVASIR_CONTRACT_STORES": "bucket", "KVASIR_CONTRACT_SEEDS": str(seed)}
        done = subprocess.run([sys.executable, HERE / "kv_contract_test.py", "-k", "seeds"], env={**os.environ, **variables},
                              capture_output=True, text=True, check=False)
        if found := re.search(r"^AssertionError: .*?(rule \d: [^:\n]*)", done.stderr, re.M):
            return f"seed {seed} breaks {found[1]}"
    return None


def main(rules):
    missed = 0
    for rule in rules:
        path, sound, planted = BUGS[rule]
        text = (ROOT / path).read_text()
        assert text.count(sound) == 1, f"the bug against rule {rule} no longer applies"
        with tempfile.TemporaryDirectory() as name:
            folder = pathlib.Path(name)
            compiled = compile_text(ROOT / path, text.replace(sound, planted), folder / "planted.cc")
            found = broken_rule(link([compiled], folder / "kvasir", target="kvasir"))
        print(f"the bug against rule {rule}: {found or 'MISSED'}", flush=True)
        missed += found is None
    print(f"{len(rules) - missed} passed, {missed} failed")
    sys.exit(missed > 0)


if __name__ == "__main__":
    main(sys.argv[1:] or list(BUGS))
