"""The grammar of a forced tool call allows the tokens that the model wants, also those that span several of its rules."""

import json
import os
import tempfile
import unittest

from server_harness import Server
import scripted_model

ARGUMENTS = {"name": "Ada", "age": 36}
PARAMETERS = {"type": "object", "properties": {"name": {"type": "string"}, "age": {"type": "integer"}},
              "required": ["name", "age"]}


class ForcedCallTest(unittest.TestCase):
    def test_a_sampled_call_has_the_models_own_number(self):
        model = os.path.join(self.enterContext(tempfile.TemporaryDirectory()), "scripted.gguf")
        call = json.dumps({"name": "Person", "arguments": ARGUMENTS})
        scripted_model.write(model, {"": f"<tool_call>\n{call}\n</tool_call>"}, "<tool_call>")
        server = self.enterContext(Server(model, "--kv-memory", "64M"))
        reply = server.post("/v1/chat/completions", {
            "messages": [{"role": "user", "content": "Who is Ada?"}], "temperature": 0.8, "seed": 1, "max_tokens": 60,
            "tools": [{"type": "function", "function": {"name": "Person", "parameters": PARAMETERS}}],
            "tool_choice": "required"})
        [made] = reply["choices"][0]["message"]["tool_calls"]
        self.assertEqual(json.loads(made["function"]["arguments"]), ARGUMENTS)


if __name__ == "__main__":
    unittest.main()
