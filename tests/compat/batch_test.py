"""A job resumes the output that `kvasir batch` of releases since 0.8.0 has left, and writes the same fields."""

import json
import pathlib
import tempfile
import unittest

import adapter_kv_test
import tiny_models
from harness import Server, cli, entries
from surface_names import paths_in

ROWS = {"chat": ("/v1/chat/completions", {"messages": [{"role": "user", "content": "Grüße\n"}], "max_tokens": 2, "top_p": 0.9}),
        "response": ("/v1/responses", {"input": "a", "max_output_tokens": 2}),
        "failed": ("/v1/completions", {"prompt": "a", "max_tokens": "many"}),
        "changed": ("/v1/completions", {"prompt": [97, 98], "max_tokens": 2}),
        "torn": ("/v1/completions", {"prompt": "c", "max_tokens": 2})}
LARGE_SEEDS = (2**63, 2**63 + 1, 2**64 - 1)  # Since 0.11.0. A double cannot tell the first two apart.


def run_job(rows, output, *options, model=None):
    """Returns the finished process, and the text of each file in the output's folder."""
    with (tempfile.TemporaryDirectory() as name,
          Server(model or tiny_models.chat_path(), "--threads", 1, "--ctx", 256, "--kv-memory", "16M", *options) as server):
        folder = pathlib.Path(name)
        (folder / "in").write_text("".join(json.dumps({"custom_id": row, "method": "POST", "url": url, "body": body}) + "\n"
                                           for row, (url, body) in rows.items()))
        (folder / "out").write_text(output)
        done = cli.kvasir("batch", "--url", server.url, "-i", f"{folder}/in", "-o", f"{folder}/out")
        return done, {path.name: path.read_text() for path in folder.iterdir()}


def run_adapters(output, *options, swapped=False):
    base, *adapters = adapter_kv_test.files("gguf")
    plain, activated = reversed(adapters) if swapped else adapters
    rows = {name: ("/v1/completions", {"prompt": adapter_kv_test.PROMPT, "max_tokens": 2, **fields})
            for name, fields in adapter_kv_test.CHOICES.items()}
    return run_job(rows, output, *options, "--lora-modules", f"plain={plain}", f"activated={activated}", model=base)


def run_seeds(output, seeds=LARGE_SEEDS):
    rows = {f"row {index}": ("/v1/completions", {"prompt": "a", "max_tokens": 12, "temperature": 2, "seed": seed})
            for index, seed in enumerate(seeds)}
    return run_job(rows, output)


def texts_in(output):
    return {row: result["response"]["body"]["choices"][0]["text"] for row, result in results_in(output).items()}


def results_in(output):
    return {result["custom_id"]: result for result in map(json.loads, output.splitlines())}


def observe():
    output = run_job(ROWS, "")[1]["out"]
    assert [row for row, result in results_in(output).items() if result["error"]] == ["failed"]
    return {"output": output, "tagged": run_adapters("")[1]["out"], "large seeds": run_seeds("")[1]["out"]}


class BatchTest(unittest.TestCase):
    def test_only_failed_changed_and_torn_rows_run_again(self):
        for output in entries("batch", "output"):
            done, files = run_job(ROWS | {"changed": ROWS["torn"]}, output[:-20])
            self.assertEqual(done.returncode, 1, done.stderr)
            old, new = results_in(output), results_in(files["out"])
            self.assertEqual([row for row in new if new[row] != old[row]], ["failed", "changed", "torn"])
            self.assertEqual([row for row in new if new[row]["id"] != old[row]["id"]], ["changed"])
            self.assertEqual(results_in(files["out.replaced-1"]), {"changed": old["changed"]})
            for row in ROWS:
                self.assertLessEqual(paths_in(old[row]), paths_in(new[row]), row)

    def test_another_kv_type_is_refused(self):
        for output in entries("batch", "output"):
            done, files = run_job(ROWS, output, "--kv-type", "int8")
            self.assertEqual((done.returncode, files["out"]), (2, output), done.stderr)

    def test_tags_still_fit_the_same_settings_and_no_others(self):
        for output in entries("batch", "tagged"):
            done, files = run_adapters(output[:-20])
            self.assertEqual(done.returncode, 0, done.stderr)
            self.assertEqual(files["out"].splitlines()[:-1], output.splitlines()[:-1])
            for done, _ in (run_adapters(output[:-20], "--temp", 0.3), run_adapters(output[:-20], swapped=True)):
                self.assertEqual(done.returncode, 2, done.stderr)

    def test_results_of_large_seeds_stay_unless_the_seed_changes(self):
        for output in entries("batch", "large seeds"):
            first, second, third = LARGE_SEEDS
            done, files = run_seeds(output, (second, first, third))
            self.assertEqual(done.returncode, 0, done.stderr)
            self.assertEqual(results_in(files["out"])["row 2"], results_in(output)["row 2"])
            old = texts_in(output)
            self.assertEqual(len(set(old.values())), len(LARGE_SEEDS))
            self.assertEqual(texts_in(files["out"]), old | {"row 0": old["row 1"], "row 1": old["row 0"]})


if __name__ == "__main__":
    unittest.main()
