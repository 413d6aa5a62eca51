"""A section [prompt NAME], which releases since 0.13.0 read, gives the same text, and so finds its saved KV."""

import contextlib
import tempfile
import unittest

import tiny_models
from harness import Server, bearer, entries, packed, unpacked
from stores import disk_store, left_by, write_files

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


def ask(server, prompt, key):
    body = {"model": prompt, "messages": [{"role": "user", "content": "How many days of leave do I have?"}], "max_tokens": 2,
            "temperature": 0, "logprobs": True}
    return server.request("POST", "/v1/chat/completions", body, bearer(key))


def answer_in(reply):
    return [reply["usage"]["prompt_tokens"], [token["logprob"] for token in reply["choices"][0]["logprobs"]["content"]]]


def observe():
    with disk_store({}) as (disk, read), serving(FILES, *disk) as server:
        answers = {prompt: answer_in(ask(server, prompt, key)[2]) for prompt, key in ASKERS.items()}
        return {"disk": {"files": packed(FILES), "answers": answers, "contents": packed(left_by(server, read))}}


class PromptsTest(unittest.TestCase):
    def test_each_prompt_answers_from_its_saved_kv_and_keeps_its_group(self):
        for record in entries("prompts", "disk"):
            with disk_store(unpacked(record["contents"])) as (disk, _), serving(unpacked(record["files"]), *disk) as server:
                for prompt, key in ASKERS.items():
                    reply = ask(server, prompt, key)[2]
                    self.assertEqual(answer_in(reply), record["answers"][prompt])
                    # A server prefills only the text, so the KV of the question is the recorded one.
                    self.assertEqual(reply["usage"]["prompt_tokens_details"]["cached_tokens"], reply["usage"]["prompt_tokens"] - 1)
                self.assertEqual(ask(server, "handbook", OUTSIDER)[0], 404)


if __name__ == "__main__":
    unittest.main()
