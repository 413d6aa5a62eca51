"""lm-evaluation-harness scores a task through Kvasir as it does through Transformers, with a released model."""

import json
import pathlib
import sys
import tempfile
import unittest

import huggingface_hub
import lm_eval
from lm_eval.models.huggingface import HFLM
from lm_eval.models.openai_completions import LocalCompletionsAPI
from lm_eval.tasks import TaskManager

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "e2e"))
from server_harness import Server

MODEL = "ibm-granite/granite-4.0-350m"
MAX_ERROR_NATS = 0.05
QUESTIONS = {"What is the capital of France?": ["Paris", "Rome"], "What colour is grass?": ["green", "violet"],
             "What is 2 + 3?": ["5", "17"], "Which animal barks?": ["dog", "goldfish"],
             "What is frozen water called?": ["ice", "steam"], "Which planet do we live on?": ["Earth", "Neptune"]}


class ScoresTest(unittest.TestCase):
    def test_the_harness_agrees_with_transformers(self):
        work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        (work / "rows.jsonl").write_text("".join(json.dumps({"question": question, "choices": choices}) + "\n"
                                                 for question, choices in QUESTIONS.items()))
        (work / "facts.yaml").write_text(json.dumps({
            "task": "facts", "dataset_path": "json", "test_split": "test", "fewshot_split": "test",
            "dataset_kwargs": {"data_files": {"test": str(work / "rows.jsonl")}, "cache_dir": str(work)},
            "output_type": "multiple_choice", "doc_to_text": "Question: {{question}}\nAnswer:", "doc_to_choice": "choices",
            "doc_to_target": 0, "metric_list": [{"metric": "acc"}]}))
        tasks = TaskManager(include_path=str(work), include_defaults=False)
        folder = huggingface_hub.snapshot_download(MODEL, allow_patterns=["*.json", "*.jinja", "*.safetensors"])
        server = self.enterContext(Server(folder, "--kv-disk", "off"))
        served = LocalCompletionsAPI(model=folder, base_url=f"http://127.0.0.1:{server.port}/v1/completions", tokenizer_backend="huggingface")
        judge = HFLM(folder, dtype="float32", device="cpu")

        def scores(model, **settings):
            result = lm_eval.simple_evaluate(model, tasks=["facts"], task_manager=tasks, bootstrap_iters=0, **settings)
            return result["results"]["facts"]["acc,none"], [score for row in result["samples"]["facts"] for score, _ in row["filtered_resps"]]

        for as_chat, example_count in (False, 0), (False, 1), (True, 0), (True, 1):
            settings = {"apply_chat_template": as_chat, "fewshot_as_multiturn": as_chat, "num_fewshot": example_count}
            with self.subTest(**settings):
                (accuracy, got), (right_accuracy, wanted) = scores(served, **settings), scores(judge, **settings)
                self.assertEqual(len(got), 2 * len(QUESTIONS))
                self.assertLess(max(abs(a - b) for a, b in zip(got, wanted, strict=True)), MAX_ERROR_NATS)
                self.assertEqual(accuracy, right_accuracy)


if __name__ == "__main__":
    unittest.main()
