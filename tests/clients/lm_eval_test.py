"""lm-eval: texts are scored and continued, as benchmarks do it."""

from client_harness import HELLO, ClientTest
from lm_eval.api.instance import Instance
from lm_eval.models.api_models import JsonChatStr
from lm_eval.models.openai_completions import LocalChatCompletion, LocalCompletionsAPI


class LmEvalTest(ClientTest):
    def test_scores(self):
        model = LocalCompletionsAPI(model="scripted", base_url=self.url + "/completions", tokenizer_backend="remote",
                                    tokenizer=None)
        requests = [Instance("loglikelihood", {}, pair, 0) for pair in (("Good", " morning"), ("Good", " evening"))]
        scores = model.loglikelihood(requests)
        self.assertEqual([score < 0 for score, _ in scores], [True, True])

    def test_chat(self):
        model = LocalChatCompletion(model="scripted", base_url=self.url + "/chat/completions")
        messages = JsonChatStr('[{"role": "user", "content": "Hello"}]')
        request = Instance("generate_until", {}, (messages, {"until": ["\n"]}), 0)
        self.assertEqual(model.generate_until([request]), [HELLO])
