"""Images from a client's bytes to the prompt: formats, protocols, refusals, limits and the terminal.

The name of a prompt's last block covers all of its tokens and pixels, so equal names mean that the model reads the same.
Pillow judges the pixels.
"""

import base64
import concurrent.futures
import io
import json
import pathlib
import random
import tempfile
import unittest

from PIL import Image, ImageOps

from cli_harness import ProgramTest
from server_harness import Router, Server
from support.images import CHAT, OPTIONS, QUESTION, SIZE, noise, png, saved, url, user
from support.memory_limits import capped
from support.models import image_folder


def blank(width, height):
    return png((width, height), 1, 0, [bytes((width + 7) // 8)] * height)


def as_seen(file):
    picture = ImageOps.exif_transpose(Image.open(io.BytesIO(file))).convert("RGBA")
    return saved(Image.alpha_composite(Image.new("RGBA", picture.size, "white"), picture).convert("RGB"))


class ImageRequestsTest(ProgramTest):
    @classmethod
    def setUpClass(cls):
        cls.folder = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.model = image_folder.write_folder(image_folder.load("qwen3_vl"), cls.folder / "model")
        cls.server = cls.enterClassContext(Server(cls.model, *OPTIONS))
        cls.file = saved(noise())

    def name(self, body, path=CHAT):
        limit = "max_output_tokens" if path == "/v1/responses" else "max_tokens"
        return self.server.post(path, {limit: 1, "kvasir": True, **body})["kvasir"]["last_block"]

    def name_of_file(self, file):
        return self.name({"messages": [user(file, QUESTION)]})

    def refused(self, server, messages, says, param, status=400):
        got, _, reply = server.request("POST", CHAT, {"messages": messages, "max_tokens": 1})
        self.assertEqual((got, reply["error"]["param"]), (status, param), reply)
        self.assertIn(says, reply["error"]["message"])

    def test_files_as_people_save_them_give_the_pixels_of_pillow(self):
        rgb, other = noise(), noise(seed=1)
        files = {f"{mode} PNG": saved(noise(mode)) for mode in ("1", "L", "LA", "RGBA")}
        files |= {f"{mode} JPEG": saved(noise(mode), "JPEG") for mode in ("L", "RGB", "CMYK")}
        files |= {"palette": saved(rgb.quantize(8), transparency=2),
                  "colour key": saved(rgb, transparency=rgb.getpixel((0, 0))),
                  "16 bits": png(SIZE, 16, 2, [random.Random(y).randbytes(6 * SIZE[0]) for y in range(SIZE[1])]),
                  "progressive": saved(rgb, "JPEG", progressive=True, subsampling=0),
                  "stray bytes": saved(rgb, "JPEG").replace(b"\xff\xda", b"\0\0\0\xff\xda", 1),
                  "lossy": saved(noise("RGBA"), "WEBP"), "lossless": saved(noise("RGBA"), "WEBP", lossless=True),
                  "animated WebP": saved(rgb, "WEBP", save_all=True, append_images=[other]),
                  "animated GIF": saved(rgb, "GIF", save_all=True, append_images=[other]),
                  "transparent GIF": saved(rgb.quantize(8), "GIF", transparency=3, interlace=False)}
        passes = ((0, 0, 8, 8), (4, 0, 8, 8), (0, 4, 4, 8), (2, 0, 4, 4), (0, 2, 2, 4), (1, 0, 2, 2), (0, 1, 1, 2))
        grey = noise("L").tobytes()
        lines = [grey[y * SIZE[0]:][:SIZE[0]][left::dx] for left, top, dx, dy in passes for y in range(top, SIZE[1], dy)]
        files["interlaced"] = png(SIZE, 8, 0, lines, interlaced=1)
        for orientation in range(1, 9):
            exif = Image.Exif()
            exif[0x0112], exif.endian = orientation, "<>"[orientation % 2]
            files[f"orientation {orientation}"] = saved(rgb, ("JPEG", "PNG", "WEBP")[orientation % 3], exif=exif)
        for title, file in files.items():
            with self.subTest(title):
                self.assertEqual(self.name_of_file(file), self.name_of_file(as_seen(file)))
        rgb.putpixel((5, 5), (1, 2, 3))
        self.assertNotEqual(self.name_of_file(saved(rgb)), self.name_of_file(self.file))

    def test_all_protocols_make_the_same_prompt_also_of_the_result_of_a_tool(self):
        parts = user(self.file, QUESTION)["content"]
        call = {"id": "c", "type": "function", "function": {"name": "look", "arguments": "{}"}}
        chat = [user(self.file), {"role": "assistant", "tool_calls": [call]}, {"role": "tool", "tool_call_id": "c", "content": parts}]
        picture = {"type": "input_image", "image_url": url(self.file)}
        responses = [{"role": "user", "content": [picture]}, {"type": "function_call", "call_id": "c", **call["function"]},
                     {"type": "function_call_output", "call_id": "c", "output": [picture, {"type": "input_text", "text": QUESTION}]}]
        block = {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": url(self.file).split(",")[1]}}
        messages = [{"role": "user", "content": [block]},
                    {"role": "assistant", "content": [{"type": "tool_use", "id": "c", "name": "look", "input": {}}]},
                    {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "c", "content": [block, parts[1]]}]}]
        name = self.name({"messages": chat})
        self.assertEqual(self.name({"input": responses}, "/v1/responses"), name)
        self.assertEqual(self.name({"messages": messages}, "/v1/messages"), name)
        tokens = self.server.chat(chat, max_tokens=1)["usage"]["prompt_tokens"]
        self.assertGreater(tokens, 2 * 72)
        self.assertEqual(self.server.post("/v1/messages/count_tokens", {"messages": messages})["input_tokens"], tokens)
        self.assertEqual(self.server.post("/v1/responses/input_tokens", {"input": responses})["input_tokens"], tokens)
        self.assertEqual(self.server.post("/tokenize", {"messages": chat})["count"], tokens)
        screenshot = [{"type": "computer_call_output", "call_id": "c", "output": {**picture, "type": "computer_screenshot"}}]
        self.assertEqual(self.server.post("/v1/responses/input_tokens", {"input": screenshot})["input_tokens"] // 72, 1)

    def test_an_image_that_must_not_be_scaled_down_is_refused_if_it_does_not_fit(self):
        def count(size, *choices):
            source = {"type": "base64", "media_type": "image/png", "data": base64.b64encode(blank(*size)).decode()}
            blocks = [{"type": "image", "source": source, "transformations": {"oversized_image": each}} for each in choices]
            status, _, reply = self.server.request("POST", "/v1/messages/count_tokens", {"messages": [{"role": "user", "content": blocks}]})
            return status, reply

        self.assertEqual(count((SIZE[0] + 1, SIZE[1]), "error")[0], 200)
        self.assertEqual(count((4000, 4000), "downsize")[0], 200)
        status, reply = count((4000, 4000), "downsize", "error")
        self.assertEqual(status, 400)
        self.assertIn("messages[0].content[1]: the image has 4000 x 4000 pixels", reply["error"]["message"])

    def test_the_cache_is_searched_and_pinned_by_pixels(self):
        messages, other = ([user(saved(noise(seed=seed)), QUESTION)] for seed in (2, 3))
        self.server.chat(messages, max_tokens=1)
        self.assertGreater(self.server.post("/v1/kv/find", {"messages": messages})["cached_tokens"]["memory"], 72)
        self.assertLessEqual(self.server.post("/v1/kv/find", {"messages": other})["cached_tokens"]["memory"], 2)
        self.assertGreater(self.server.post("/v1/kv/pin", {"messages": messages})["tokens"], 72)

    def test_truncation_drops_an_image_as_a_whole(self):
        other = saved(noise(seed=4))
        names = {self.name({"messages": [user(*[first] * 15, self.file, QUESTION)], "truncate_prompt_tokens": 130})
                 for first in (self.file, other)}
        self.assertEqual(len(names), 1)
        self.assertNotIn(self.name({"messages": [user(other, other, QUESTION)], "truncate_prompt_tokens": 130}), names)

    def test_a_damaged_image_is_refused_with_its_place(self):
        cases = [(file[:len(file) // 2], f"damaged {kind} file") for kind in ("PNG", "JPEG", "WebP", "GIF")
                 for file in [saved(noise(), kind)]]
        cases += [(b"", "is empty"), (saved(noise(), "BMP"), "is not a PNG"), ("data:image/png;base64,?!", "base64"),
                  (png((20000, 20000), 1, 0, []), "20000 x 20000 pixels"), (blank(1, 70000), "65535 on a side")]
        for file, says in cases:
            self.refused(self.server, [user("a"), user(self.file, file)], says, "messages[1].content[1]")
        self.refused(self.server, [user(*[self.file] * 1001)], "limit of 1000", "messages[0].content[0]")
        # The length is judged before the damage is found.
        self.refused(self.server, [user(*[self.file[:200]] * 15)], "context", "messages")

    def test_urls_and_models_that_cannot_see_give_a_note_and_typed_markers_stay_text(self):
        def prompt(server, *parts):
            return server.post("/apply-template", {"messages": [user(*parts)]})["prompt"]

        note = "<s>a\n[An image was here. You cannot see it, because you read only text.]\nb</s>"
        self.assertEqual(prompt(self.server, "a", self.server.url + "/a.png", "b"), note)
        self.assertNotIn("/a.png", self.server.log_text())
        template = self.folder / "text.jinja"
        template.write_text("<s>{% for m in messages %}{{ m.content }}</s>{% endfor %}")
        for options in (["--no-mmproj"], ["--chat-template", template]):
            with Server(self.model, *OPTIONS, *options) as blind:
                self.assertEqual(prompt(blind, "a", b"damaged", "b"), note)
                self.assertEqual("no marker for images" in blind.log_text(), len(options) == 2)
        tokens = self.server.post("/tokenize", {"messages": [user("<|image_pad|>", self.file)], "with_pieces": True})["tokens"]
        self.assertEqual([token["piece"] for token in tokens].count("<|image_pad|>"), 72)

    def test_fifty_screenshots_and_the_largest_pictures_pass_under_a_cap_of_2_gib(self):
        with capped():
            server = self.enterContext(Server(self.model, *OPTIONS, "--image-max-tokens", 12))
            router = self.enterContext(Router(server.url))
        files = [saved(noise(size=(640, 450), seed=seed), compress_level=0) for seed in range(50)]
        body = json.dumps({"messages": [user(file) for file in files], "max_tokens": 1})
        self.assertGreater(len(body), 54 << 20)
        self.assertGreater(router.post(CHAT, body)["usage"]["prompt_tokens"], 50 * 8)
        largest = blank(8000, 6000)
        server.chat([user(largest)], max_tokens=1)
        # All of these at once would take more than the cap before their damage is found.
        bodies = [{"messages": [user(largest[:200])]}] * 12
        with concurrent.futures.ThreadPoolExecutor(len(bodies)) as pool:
            statuses = set(pool.map(lambda body: server.request("POST", CHAT, body)[0], bodies))
        self.assertLessEqual(statuses, {400, 429})
        self.refused(server, [user(*[png((7000, 7000 + i), 1, 0, []) for i in range(21)])], "1000 million", "messages[0].content[20]")
        with Server(self.model, *OPTIONS, "--image-max-tokens", 12, "--request-memory", "128M") as small:
            self.refused(small, [user(largest)], "half of --request-memory", "messages[0].content[0]")

    def test_the_terminal_answers_as_the_server_does(self):
        path = self.folder / "picture"
        path.write_bytes(self.file)
        run = ("run", str(self.model), "--image", str(path), QUESTION)
        answer = json.loads(self.works(*run, "--json", "-n", "4").stdout)
        reply = self.server.chat([user(self.file, QUESTION)], max_tokens=4, return_token_ids=True)
        self.assertEqual((answer["prompt_tokens"], answer["tokens"]), (reply["usage"]["prompt_tokens"], reply["choices"][0]["token_ids"]))
        self.fails(*run, "--no-mmproj", says="needs a vision encoder")
        self.fails(*run, "--raw", says="--raw")
        path.write_bytes(self.file[:200])
        self.fails(*run, says=[str(path), "damaged PNG"])


if __name__ == "__main__":
    unittest.main()
