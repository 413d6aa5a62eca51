"""A library that releases since 0.14.0 have served keeps its converted texts, its KV and its conversations, and can be cleared."""

import contextlib
import hashlib
import pathlib
import tempfile
import unittest

import tiny_models
from harness import Server, cli, entries, packed, postdating_environment, restricted, unpacked, wait_until
from stores import FORMS, blocks_in, disk_store, form_options, left_by, stop, write_files

# Stand-ins convert the last two, by copying them.
FILES = {"leave.txt": b"Everyone has thirty days of leave.\n", "unknown.xyz": b"?",
         "parking.pdf": b"A parking permit lasts one year.\n", "travel.html": b"Trains are paid in the second class.\n"}
CONVERTERS = ("pdftotext", "pandoc")


@contextlib.contextmanager
def documents():
    with tempfile.TemporaryDirectory() as folder:
        write_files(folder, FILES)
        yield folder


def serve(folder, form, *options, env=None):
    """Unless `env` says otherwise, it finds no converter."""
    library = ["--library", folder] if folder else []
    return Server(tiny_models.chat_path(), *library, *options, *form_options(form), "--threads", 1, "--ctx", 1024, "--kv-memory", "16M",
                  "--kv-type", "int8", env=env or cli.clean_environment() | {"PATH": cli.HOME.name})


def await_documents(server):
    """Returns the names of those that are ready, once no other is under way."""
    def settled():
        status, _, reply = server.request("GET", "/v1/documents?model=documents")
        return status == 200 and all(each["state"] in ("ready", "skipped") for each in reply["data"]) and reply["data"]

    return [each["id"].removeprefix("documents/") for each in wait_until(settled, "the prefill") if each["state"] == "ready"]


def text_of(server, name):
    return server.request("GET", f"/v1/documents?model=documents/{name}")[2]["data"][0]["text"]


def name_of_texts(folder):
    return hashlib.sha256(folder.encode()).hexdigest()[:32]


def observe_form(form):
    with documents() as folder, tempfile.TemporaryDirectory() as programs, disk_store({}) as (disk, read):
        for name in CONVERTERS:
            pathlib.Path(programs, name).write_text("#!/bin/sh\nexec /bin/cat\n")
            pathlib.Path(programs, name).chmod(0o700)
        with serve(folder, form, *disk, env=postdating_environment() | {"PATH": programs}) as server:
            texts = {name: text_of(server, name) for name in await_documents(server)}
            assert len(texts) == 3, texts
            response = server.post("/v1/responses", {"model": "documents", "input": "Leave?", "max_output_tokens": 2})
            contents = {name.replace(name_of_texts(folder), "FOLDER"): data for name, data in left_by(server, read).items()}
    return {"texts": texts, "response": response, "contents": packed(contents)}


def observe():
    return {form: observe_form(form) for form in FORMS}


class LibrariesTest(unittest.TestCase):
    @contextlib.contextmanager
    def restored(self, form, record):
        """Yields the library's folder, the options of a server, and a function that reads its disk."""
        with self.subTest(form), documents() as folder, disk_store({}) as (disk, read):
            for name, data in unpacked(record["contents"]).items():
                name = name.replace("FOLDER", name_of_texts(folder))  # noqa: PLW2901
                pathlib.Path(disk[1], name).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                write_files(disk[1], {name: data})
            yield folder, disk, read

    def test_its_texts_and_its_kv_serve_without_a_converter(self):
        for form in FORMS:
            for record in entries("libraries", form):
                with self.restored(form, record) as (folder, disk, read), serve(folder, form, *disk) as server:
                    self.assertEqual({name: text_of(server, name) for name in await_documents(server)}, record["texts"])
                    stop(server)
                    self.assertEqual(blocks_in(read()).keys(), blocks_in(unpacked(record["contents"])).keys())

    def test_its_conversation_goes_on_with_the_library(self):
        for form in FORMS:
            for record in entries("libraries", form):
                with self.restored(form, record) as (folder, disk, _), serve(folder, form, *disk) as server:
                    await_documents(server)
                    first = record["response"]
                    self.assertEqual(restricted(server.request("GET", f"/v1/responses/{first['id']}")[2], first), first)
                    sequel = server.post("/v1/responses", {"previous_response_id": first["id"], "input": "Why?", "max_output_tokens": 2})
                    self.assertEqual(sequel["model"], "documents/leave.txt")

    def test_a_clear_erases_its_texts_and_its_kv_after_its_option_is_gone(self):
        for form in FORMS:
            for record in entries("libraries", form):
                with self.restored(form, record) as (_, disk, read), serve("", form, *disk) as server:
                    for body in ({"model": "documents"}, {"all_salts": True}):
                        server.post("/v1/kv/clear", body)
                    wait_until(lambda: not blocks_in(read()), "the erasure of the blocks")
                    self.assertEqual([name for name, data in read().items() if name.startswith("prompts/") and data], [])


if __name__ == "__main__":
    unittest.main()
