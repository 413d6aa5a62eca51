"""Vision models give the logits and block names of earlier releases, and use the image embeddings that those stored."""

import pathlib
import unittest

import tiny_models
from harness import Server, cli, digest, entries, image_folder, packed, records, unpacked
from stores import STORES, blocks_in, disk_store, form_options, left_by, stop

IMAGE = [22, 37]
R8 = ["--mmproj-type", "R8"]
STORED = [("disk", "plain"), ("disk", "encrypted"), ("node", "plain"), ("redis", "plain"), ("disk", "R8")]


def serve(*arguments):
    return Server(*arguments, "--threads", 1, "--ctx", 256, "--kv-memory", "16M")


def ask(server, before="a"):
    """The answer's digest and the name of a block behind the image, and the counts of image tokens."""
    reply = server.chat(image_folder.messages([before, IMAGE, "WhatIsInThisImage"]), max_tokens=2, ignore_eos=True,
                        logprobs=True, top_logprobs=12, kvasir=True)
    steps = [[top["logprob"] for top in step["top_logprobs"]] for step in reply["choices"][0]["logprobs"]["content"]]
    return [digest(repr(steps).encode()), reply["kvasir"]["last_block"][:16]], reply["kvasir"]["image_tokens"]


def family_arguments(name, source):
    if source != "gguf":
        return [tiny_models.vision_path(name), *R8 * (source == "R8")]
    model, mmproj = (pathlib.Path(cli.HOME.name, f"{name}.{part}") for part in ("gguf", "mmproj"))
    cli.kvasir("quantize", tiny_models.vision_path(name), str(model), "F16", "--threads", "1").check_returncode()
    mmproj.write_bytes(image_folder.mmproj(image_folder.load(name)))
    return [model, "--mmproj", mmproj, *["--image-max-tokens", 70] * name.startswith("gemma4")]


def small_arguments(form):
    return [tiny_models.vision_path("qwen3_vl"), "--kv-type", "int4", "--image-max-tokens", 8,
            *(R8 if form == "R8" else form_options(form))]


def observe_embeddings(kind, arguments):
    """The answer, and the blocks of the embeddings: those that two prompts with different beginnings both store."""
    stored = []
    for before in "ba":
        with STORES[kind]({}) as (options, read), serve(*arguments, *options) as server:
            answer = ask(server, before)[0]
            stored.append(blocks_in(left_by(server, read)))
    blocks = {name: data for name, data in stored[0].items() if name in stored[1]}
    assert blocks
    return answer, blocks


def digests(blocks):
    return {digest(name.encode() + data) for name, data in blocks.items()}


def observe():
    record = {}
    for path in sorted(image_folder.GOLDEN.glob("*.json")):
        for source in ("folder", "gguf", "R8"):
            answer, blocks = observe_embeddings("disk", family_arguments(path.stem, source))
            record[f"family {path.stem} {source}"] = {"answer": answer, "embeddings": sorted(digests(blocks))}
    for kind, form in STORED:
        answer, blocks = observe_embeddings(kind, small_arguments(form))
        record[f"{kind} {form}"] = {"answer": answer, "store": packed(blocks)}
    return record


class ImagesTest(unittest.TestCase):
    def test_every_family_computes_and_saves_the_same(self):
        cases = {case for record in records("images").values() for case in record if case.startswith("family ")}
        self.assertTrue(cases)
        for case in sorted(cases):
            with (self.subTest(case), disk_store({}) as (options, read),
                  serve(*family_arguments(*case.split()[1:]), *options) as server):
                answer = ask(server)[0]
                stop(server)
                for record in entries("images", case):
                    self.assertEqual(answer, record["answer"])
                    self.assertLessEqual(set(record["embeddings"]), digests(read()))

    def test_stored_embeddings_are_loaded(self):
        for kind, form in STORED:
            for record in entries("images", f"{kind} {form}"):
                with (self.subTest(kind=kind, form=form), STORES[kind](unpacked(record["store"])) as (options, _),
                      serve(*small_arguments(form), *options) as server):
                    answer, tokens = ask(server)
                    self.assertEqual((answer, tokens["encoded"], tokens["loaded"]), (record["answer"], 0, tokens["total"]))


if __name__ == "__main__":
    unittest.main()
