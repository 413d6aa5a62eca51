"""A section [prompt NAME], which releases since 0.13.0 read, gives the same text, with which its saved KV is found."""

import contextlib
import tempfile
import unittest

import tiny_models
from harness import Server, bearer, entries, packed, unpacked, wait_until
from stores import blocks_in, disk_store, left_by, stop, write_files

MEMBER, OUTSIDER = "sk-secret-of-alice-1", "sk-secret-of-eve-2"
# FOLDER stands for the folder of these files. The texts end in each way that joining treats differently.
FILES = {"keys": f"{MEMBER} cache=staff\n{OUTSIDER}\n".encode(),
         "config.ini": b'[prompt handbook]\nfile = ["FOLDER/open.txt", "FOLDER/windows.txt", "FOLDER/blank.md", "FOLDER/wide.txt"]\n'
                       b"cache = staff\nmodel = chat_64\n\n[prompt short]\nfile = FOLDER/open.txt\n",
         "open.txt": b"This text has no line end",
         "windows.txt": "\ufeffGrüße\r\naus Łódź\r\n".encode(),
         "blank.md": b"  # Leave\n\n",
         "wide.txt": "Thirty days\n".encode("utf-16")}
ASKERS = {"handbook": MEMBER, "short": OUTSIDER}


@contextlib.contextmanager
def serving(files, *options):
    with tempfile.TemporaryDirectory() as folder:
        write_files(folder, {name: data.replace(b"FOLDER", folder.encode()) for name, data in files.items()})
        with Server(tiny_models.chat_path(), *options, "--threads", 1, "--ctx", 256, "--kv-memory", "16M", "--kv-type", "int8",
                    "--config", f"{folder}/config.ini", "--api-key-file", f"{folder}/keys") as server:
            yield server


def ask(server, model, key, *before):
    body = {"model": model, "messages": [*before, {"role": "user", "content": "How many days of leave do I have?"}], "max_tokens": 2,
            "temperature": 0, "logprobs": True}
    return server.request("POST", "/v1/chat/completions", body, bearer(key))


def answer_in(reply):
    return [reply["usage"]["prompt_tokens"], [token["logprob"] for token in reply["choices"][0]["logprobs"]["content"]]]


def await_prompts(server):
    wait_until(lambda: all(f"the prompt {prompt} is ready" in server.log_text() for prompt in ASKERS), "the prefill")


def observe():
    with disk_store({}) as (disk, read), serving(FILES, *disk) as server:
        await_prompts(server)
        answers = {prompt: answer_in(ask(server, prompt, key)[2]) for prompt, key in ASKERS.items()}
        return {"own roots": {"files": packed(FILES), "answers": answers, "contents": packed(left_by(server, read))}}


class PromptsTest(unittest.TestCase):
    def test_each_prompt_keeps_its_text_its_saved_kv_and_its_group(self):
        for record in entries("prompts", "disk"):
            with disk_store(unpacked(record["contents"])) as (disk, _), serving(unpacked(record["files"]), *disk) as server:
                for prompt, key in ASKERS.items():
                    # 0.13.0 saved a prompt's KV for the asker's group or key, as it did for a system message with that text.
                    text = server.request("POST", "/api/show", {"model": prompt}, bearer(key))[2]["system"]
                    saved = ask(server, "chat_64", key, {"role": "system", "content": text})[2]
                    self.assertEqual(saved["usage"]["prompt_tokens_details"]["cached_tokens"], saved["usage"]["prompt_tokens"] - 1)
                    self.assertEqual(answer_in(saved), record["answers"][prompt])
                    self.assertEqual(answer_in(ask(server, prompt, key)[2]), record["answers"][prompt])
                self.assertEqual(ask(server, "handbook", OUTSIDER)[0], 404)

    def test_the_kv_under_a_prompts_own_root_keeps_its_names(self):
        for record in entries("prompts", "own roots"):
            with disk_store(unpacked(record["contents"])) as (disk, read):
                with serving(unpacked(record["files"]), *disk) as server:
                    await_prompts(server)
                    for prompt, key in ASKERS.items():
                        self.assertEqual(answer_in(ask(server, prompt, key)[2]), record["answers"][prompt])
                    stop(server)
                self.assertEqual(blocks_in(read()).keys(), blocks_in(unpacked(record["contents"])).keys())


if __name__ == "__main__":
    unittest.main()
