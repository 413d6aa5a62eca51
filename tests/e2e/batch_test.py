"""`kvasir batch`. The judges are single requests to the same server, and a scripted server's record of what it got."""

import fcntl
import gzip
import itertools
import json
import os
import pathlib
import random
import resource
import shutil
import signal
import subprocess
import sys
import unittest

from cli_harness import BINARY, ROOT, clean_environment, wait_until
from server_harness import WAIT_LIMIT_S, Server, Stream, words
from support.batch import BatchCase, Scripted, lines_of, row
from support.models.adapter_folder import write_gguf_adapter
from support.ports import free_port
from support.route_harness import ANSWERS, key

ENDLESS = {"prompt": ["a"] * 64, "max_tokens": 8000, "ignore_eos": True, "stream": False}


class FilesTest(BatchCase):
    def test_every_bad_line_is_named_before_anything_is_sent(self):
        bad = {"of line 1": row("a"), "custom_id": row(7), "stream": row("b", stream=True), "url": row("c", self.url + "/v1/completions"),
               "method": row("d") | {"method": "GET"}, "body": row("e") | {"body": "text"}, "JSON object": [row("f")]}
        texts = {says: json.dumps(each).encode() for says, each in bad.items()}
        texts |= {"byte 7": b'{"a": b}', "UTF-8": b'{"custom_id": "\xe9"}', "deeply": b"[" * 100_000}
        self.input.write_bytes(b"\r\n".join([json.dumps(row("a")).encode(), b"", *texts.values()]))
        said = self.batch(code=2)
        for number, says in enumerate(texts, 3):
            self.assertRegex(said, f"in.jsonl: line {number}: .*{says}")
        self.assertEqual((self.scripted.bodies, os.listdir(self.folder)), ([], ["in.jsonl"]))

    def test_plain_prompts_get_one_message_with_an_example_that_works(self):
        self.input.write_text("Why?\n" * 30)
        first, last = self.batch(code=2).splitlines()
        self.assertIn("line 1", first)
        self.input.write_text(last[last.index("{"):])
        self.batch()

    def test_a_chat_is_the_same_row_with_azures_path_or_none(self):
        chat = row("a", "/v1/chat/completions", messages=[])
        for each in (chat | {"url": "/chat/completions"}, {"custom_id": "a", "body": chat["body"]}, chat):
            self.write([each])
            self.batch()
        self.assertEqual(len(self.scripted.bodies), 1)

    def test_a_file_is_the_same_job_however_it_is_saved(self):
        rows = [row("é\n\"1\"", prompt="a😀" * 40_000), row("2", prompt="\u2028")]
        text = lines_of(rows)
        self.write(rows)
        self.batch()
        self.assertEqual(self.answers(), [each["body"]["prompt"] for each in rows])
        wanted, windows = self.output.read_bytes(), text.replace("\n", "\r\n")
        for data in (windows.encode("utf-8-sig") + b"\x1a", windows.encode("utf-16"), text.encode("utf-32"), text.replace("\n", "\r").encode(),
                     gzip.compress(text.encode("utf-16")), "\n \n".join(map(json.dumps, rows)).encode()):
            self.input.write_bytes(data)
            self.output.write_bytes(b"\xef\xbb\xbf" + wanted.replace(b"\n", b"\r\n").rstrip())
            self.assertIn("skipping 2 finished rows", self.batch())
            self.assertEqual(self.output.read_bytes(), wanted)
        self.input = "-"
        self.assertIn("skipping 2", self.batch(stdin=text))
        for says, data in {"cut off": gzip.compress(text.encode())[:-4], "does not fit": text.encode("utf-16")[:-1], "no requests": b"\n"}.items():
            self.assertIn(says, self.batch(stdin=data, code=2))

    def test_an_output_with_other_content_stays_as_it_is(self):
        self.write([row("other")])
        self.batch()
        self.write([row("a")])
        for text in (self.output.read_text(), "notes", lines_of([row("a")]), '{"id":"batch_req_1","custom_id":"a","error":null}'):
            self.output.write_text(text)
            self.assertIn("choose another -o", self.batch(code=2))
            self.assertEqual(self.output.read_text(), text)
        self.output.unlink()
        self.output.symlink_to(self.input)
        self.assertIn("is the input", self.batch(code=2))

    def test_only_torn_failed_and_changed_rows_run_again(self):
        self.write(map(row, "abcde"))
        self.scripted.faults["b"] = [500]
        self.assertIn("line 2 (b) has failed: no", self.batch(code=1))
        failed = self.results()[1]
        self.assertEqual((failed["response"]["status_code"], failed["error"]), (500, {"code": "why", "message": "no"}))
        self.scripted.take_prompts()
        self.output.write_bytes(self.output.read_bytes()[:-9])
        self.output.chmod(0o600)
        self.write([row("e"), row("b"), row("c", prompt="new"), row("d")])
        self.assertIn("keeping 1 result", self.batch())
        self.assertCountEqual(self.scripted.take_prompts(), ["b", "new", "e"])
        self.assertEqual((self.answers(), self.output.stat().st_mode & 0o777), (["e", "b", "new", "d", "a"], 0o600))

    def test_replaced_results_are_kept_and_can_be_restored(self):
        self.write(map(row, "ab"))
        self.batch()
        self.output.chmod(0o600)
        first = self.output.read_bytes()
        self.write([row("a", prompt="new"), row("b", prompt="typo")])
        self.scripted.faults["typo"] = [400]
        self.assertRegex(self.batch(code=1), "2 earlier results .*out.jsonl.replaced-1")
        second = self.output.read_bytes()
        self.output.write_bytes(second + first)
        self.write(map(row, "ab"))
        self.assertIn("skipping 2", self.batch())
        self.assertNotIn("replaced", self.batch())
        self.assertEqual([(path.read_bytes(), path.stat().st_mode & 0o777) for path in sorted(self.output.parent.glob("out.*"))],
                         [(data, 0o600) for data in (first, first, second.splitlines(keepends=True)[0])])

    def test_both_results_of_a_row_that_was_changed_and_then_removed_are_kept(self):
        self.write(map(row, "ab"))
        self.batch()
        self.write([row("a", prompt="new"), row("b"), row("c")])
        self.scripted.faults["c"] = [401]
        self.batch("--parallel", 1, code=2)
        before = self.results()
        self.write([row("b")])
        self.batch()
        self.assertEqual([json.loads(pathlib.Path(f"{self.output}.replaced-1").read_text()), *self.results()], before)

    def test_only_the_order_of_nested_keys_is_a_change(self):
        self.write([row("a", prompt="a", n=1), row("b", prompt="b", json_schema={"properties": {"y": {}, "x": {}}})])
        self.batch()
        self.scripted.take_prompts()
        self.write([json.loads(json.dumps(json.loads(line), sort_keys=True)) for line in self.input.read_text().splitlines()])
        self.batch()
        self.assertEqual(self.scripted.take_prompts(), ["b"])

    def test_a_job_stops_and_ends_while_nobody_reads_its_messages(self):
        reader, writer = os.pipe()
        self.addCleanup(os.close, reader)
        self.addCleanup(os.close, writer)
        os.write(writer, bytes(fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)))
        self.write(map(row, "abc"))
        self.scripted.faults = {"a": [400], "c": ["hold"]}
        process = self.begin("--parallel", 1, stderr=writer)
        wait_until(lambda: not self.scripted.faults["c"], "the held row")
        process.terminate()
        self.assertEqual(process.wait(WAIT_LIMIT_S), 130)
        self.assertEqual((self.begin(stderr=writer).wait(WAIT_LIMIT_S), self.answers()), (0, list("abc")))

    def test_a_stopped_job_keeps_its_results_and_a_running_one_its_lock(self):
        self.write(map(row, "abcde"))
        for held, number, code in (("b", signal.SIGKILL, -9), ("d", signal.SIGINT, 130)):
            self.scripted.faults[held] = ["hold"]
            process = self.begin("--parallel", 1)
            wait_until(lambda: not self.scripted.faults[held], "the held row")
            self.assertIn("another `kvasir batch`", self.batch(code=2))
            process.send_signal(number)
            self.assertEqual(process.wait(WAIT_LIMIT_S), code)
        self.batch()
        self.assertEqual((sorted(self.scripted.take_prompts()), self.answers()), (list("abbcdde"), list("abcde")))

    def test_an_edit_of_the_output_stops_the_job_and_harms_no_other_result(self):
        self.write(map(row, "abcd"))
        self.scripted.faults = {"c": [lambda: self.output.write_text(lines_of(self.results()[1:]))], "d": [self.output.unlink]}
        self.assertIn("another program", self.batch("--parallel", 1, code=1))
        self.assertEqual(self.answers(), ["b"])
        self.assertIn("another program", self.batch("--parallel", 1, code=1))

    def test_a_full_disk_ends_the_job_with_whole_lines(self):
        self.write(map(row, "abcde"))
        process = self.begin("--parallel", 1, preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (500, 500)))
        self.assertIn("out.jsonl: cannot be written", process.stderr.read())
        self.assertEqual((process.wait(), self.answers()), (1, ["a", "b"]))


class SendingTest(BatchCase):
    def test_rows_with_one_model_salt_and_document_follow_each_other(self):
        cases = list(itertools.product("mn", "st", range(4), range(3)))
        random.Random(1).shuffle(cases)
        self.write(row(str(i), seed=i, model=model, cache_salt=salt, prompt=f"{words('rule', 900)} {words(f'd{document}', 15)} {question}?")
                   for i, (model, salt, document, question) in enumerate(cases))
        self.batch("--parallel", 1)
        sent = [cases[body["seed"]] for body in self.scripted.bodies]
        self.assertEqual([len(list(itertools.groupby(case[:depth] for case in sent))) for depth in (1, 2, 3, 4)], [2, 4, 16, 48])
        self.assertEqual([result["response"]["body"]["seed"] for result in self.results()], list(range(48)))

    def test_other_documents_start_while_the_first_row_of_one_runs(self):
        prompts = [f"{words(f'd{document}', 60)} {question}?" for document in range(4) for question in range(3)]
        self.write(row(str(number), prompt=prompt) for number, prompt in enumerate(prompts))
        self.scripted.faults = {prompt: ["hold"] for prompt in prompts}
        self.begin("--parallel", 5)
        wait_until(lambda: len(self.scripted.bodies) == 5, "five rows")
        self.assertEqual(len({prompt[:-2] for prompt in self.scripted.take_prompts()}), 4)

    def test_a_router_gets_sixteen_rows_for_each_server(self):
        fleet = [self.scripted, self.enterContext(Scripted())]
        self.url = self.router(*(each.url for each in fleet)).url
        self.write(row(str(number)) for number in range(40))
        for each in fleet:
            each.faults = {str(number): ["hold"] for number in range(40)}
        self.begin()
        wait_until(lambda: sum(len(each.bodies) for each in fleet) >= 32, "32 rows")

    def test_rows_are_flex_and_unstored_unless_they_say_otherwise(self):
        own = {"input": "a", "store": True, "service_tier": "default"}
        self.write([row("a", "/v1/responses", input="a"), row("b", "/v1/responses", **own), row("c", "/v1/embeddings", input="a")])
        self.batch()
        self.assertEqual([result["response"]["body"] for result in self.results()],
                         [{"input": "a", "service_tier": "flex", "store": False}, own, {"input": "a"}])

    def test_setbacks_are_retried_but_a_row_that_always_breaks_fails_alone(self):
        self.write(map(row, "abcd"))
        self.scripted.faults = {"a": [429, 503, 429], "b": ["cut", "spaces", 502], "c": ["cut"] * 99}
        self.batch(code=1)
        self.assertEqual([result["error"] and result["error"]["code"] for result in self.results()], [None, None, "no_response", None])

    def test_each_outage_is_announced_once(self):
        log = pathlib.Path(self.folder, "progress.txt")

        def announced():
            return log.read_text().count("waiting for the server")
        self.write(map(row, "ab"))
        self.scripted.faults = {"a": [503, 503, lambda: wait_until(announced, "the first line")],
                                "b": [503, lambda: wait_until(lambda: announced() > 1, "the second line")]}
        with log.open("w") as file:
            self.assertEqual((self.begin("--parallel", 1, stderr=file).wait(), announced()), (0, 2))

    def test_a_model_that_is_swapped_while_a_row_waits_gets_no_row(self):
        self.write([row("a")])
        self.scripted.faults["a"] = ["swap"]
        self.assertTrue(any("the server has other" in line for line in self.begin().stderr))
        self.assertEqual(self.scripted.take_prompts(), ["a"])

    def test_a_refused_key_ends_the_job_at_once(self):
        self.write(map(row, "abcd"))
        self.scripted.faults = {"a": ["hold"], "c": [401]}
        self.assertIn("--api-key", self.batch("--parallel", 2, code=2))
        self.assertEqual(self.answers(), ["b"])

    def test_without_a_server_it_says_how_to_start_one(self):
        self.write([row("a")])
        self.url = f"http://127.0.0.1:{free_port()}"
        self.assertIn("kvasir serve MODEL", self.batch(code=1))
        self.assertFalse(self.output.exists())


class RealServerTest(BatchCase):
    def test_each_kind_of_row_gets_the_reply_of_a_single_request(self):
        server = self.server("--api-key", "ann", "--temp", 0)
        self.url, talk = self.router(server.url).url, [{"role": "user", "content": "Hi"}]
        rows = [row("choices", "/v1/chat/completions", messages=talk), row("data", "/v1/embeddings", input="Hi"),
                row("response", "/v1/responses", input=talk), row("long", prompt="a" * 9000)]
        self.write(rows)
        self.assertIn("refuses this key", self.batch("--api-key", "bob", code=2))
        self.assertRegex(self.batch("--api-key", "ann", code=1), r"4 of 4 rows done, 1 failed.* \d+ % of prompt tokens cached")
        *plain, response, long = self.results()
        for each, result in zip(rows, plain):
            member = each["custom_id"]
            self.assertEqual(result["response"]["body"][member], server.post(each["url"], each["body"], key("ann"))[member])
            self.assertEqual(server.log_of(result["response"]["request_id"])["path"], each["url"])
        self.assertEqual(response["response"]["body"]["output"][0]["content"][0]["text"], ANSWERS["red"])
        self.assertEqual(long["error"]["code"], "context_length_exceeded")

    def test_a_full_queue_and_the_batch_api_point_to_the_command(self):
        server = self.server("--max-batch", 1, "--max-queue", 64)
        with Stream(server, "/v1/completions", ENDLESS):
            server.wait_for_metric("kvasir_engine_waiting_sequences", bool)
            for path, status in (("/v1/completions", 429), ("/v1/batches", 404), ("/v1/files", 404)):
                got, _, reply = server.request("POST", path, ENDLESS)
                self.assertEqual((got, "kvasir batch" in reply["error"]["message"]), (status, True))

    def test_a_job_outlasts_a_limit_and_a_restart_but_takes_no_other_model(self):
        port = free_port()

        def serve(colour, *options):
            return Server(self.models[colour], "--served-model-name", "m", "--threads", 1, "--ctx", 8192, "--kv-memory", "32M", *options, port=port)

        self.write(row(name, "/v1/chat/completions", messages=[{"role": "user", "content": name}], temperature=0) for name in "abcd")
        keys = pathlib.Path(self.folder, "keys")
        keys.write_text('"ann" max-requests=1')
        with serve("red", "--api-key-file", keys) as server, Stream(server, "/v1/completions", ENDLESS, ["Authorization: Bearer ann"]):
            self.url = server.url
            wait_until(lambda: server.request("GET", "/v1/requests", None, key("ann"))[2]["data"], "the key's other request")
            process = self.begin("--api-key", "ann")
            wait_until(lambda: "status=429" in server.log_text(), "a refused row")
            server.process.kill()
        with serve("blue"):
            self.assertTrue(any("other weights" in line for line in process.stderr))
        with serve("red"):
            self.assertEqual(process.wait(WAIT_LIMIT_S), 0)
        self.assertEqual([result["response"]["body"]["choices"][0]["message"]["content"] for result in self.results()], [ANSWERS["red"]] * 4)
        with serve("blue"):
            self.assertIn("other weights", self.batch(code=2))
            before = self.output.read_bytes()
            self.write(row(name, prompt="changed", max_tokens=1) for name in "abcd")
            self.assertIn("other weights", self.batch(code=2))
            self.assertEqual(self.output.read_bytes(), before)

    def test_other_weights_are_refused_although_no_list_shows_them(self):
        def serve(colour, *options):
            return self.enterContext(Server(self.models[colour], "--served-model-name", "m", "--threads", 1, "--ctx", 512, "--kv-memory", "32M", *options))

        def behind_router(colour):
            return self.router(serve(colour).url)

        def not_loaded(colour):
            model = pathlib.Path(self.folder, colour, "m.gguf")
            model.parent.mkdir()
            shutil.copy(self.models[colour], model)
            return self.enterContext(Server(self.models["red"], model, "--threads", 1, "--ctx", 512, "--kv-memory", "32M"))

        for start, url, body in ((behind_router, "/v1/completions", {"prompt": "a", "max_tokens": 1}), (not_loaded, "/v1/embeddings", {"input": "a"})):
            with self.subTest(url):
                self.output.unlink(missing_ok=True)
                for colour, names, code in (("red", "a", 0), ("blue", "ab", 2)):
                    self.url = start(colour).url
                    self.write(row(name, url, model="m", **body) for name in names)
                    self.assertEqual("other weights" in self.batch(code=code), code == 2)
                    self.assertEqual(len(self.results()), 1)

    def test_other_settings_or_adapters_are_refused_even_for_a_finished_job_but_another_name_is_not(self):
        base, template = self.models["red"], pathlib.Path(self.folder, "template.jinja")
        template.write_text("{{ messages[0].content }}")
        for rank in (2, 4):
            write_gguf_adapter(pathlib.Path(self.folder, f"rank{rank}.gguf"), pathlib.Path(base), ["attn_q"], rank=rank)

        def serve(*options, rank=2):
            return self.server("--lora-modules", f"tuned={self.folder}/rank{rank}.gguf", *options).url

        rows = [row(name, "/v1/responses", model=model, input="a", max_output_tokens=16) for name, model in zip("abcd", ["red", "tuned"] * 2)]
        self.url = self.router(serve()).url
        self.write(rows[:2])
        self.batch()
        before = self.output.read_bytes()
        for says, url in (("sampling", serve("--temp", 0.1, "--sleep-idle-seconds", 1)), ("another adapter", self.router(serve(rank=4)).url),
                          ("template", self.router(serve("--chat-template", template)).url)):
            self.url = url
            for count in (2, 4):
                self.write(rows[:count])
                self.assertRegex(self.batch(code=2), f"{says}.*choose another -o")
                self.assertEqual(self.output.read_bytes(), before)
        self.output.unlink()
        for count, name in ((1, "old"), (2, "new")):
            self.url = self.router(self.server("--served-model-name", name).url).url
            self.write(row(each, prompt="a", max_tokens=1) for each in "ab"[:count])
            self.batch()

    def test_servers_that_differ_stop_the_job_before_their_results_mix(self):
        self.url = self.router(self.server().url, self.server("--temp", 0.1).url, "--policy", "round-robin").url
        self.write(row(name, "/v1/responses", input="a") for name in "abcd")
        self.assertIn("on every server", self.batch("--parallel", 1, code=2))
        self.assertEqual(len(self.results()), 1)

    def test_the_summary_counts_cut_empty_and_incomplete_rows_also_of_an_earlier_run(self):
        def chat(name, content="Hi", **fields):
            return row(name, "/v1/chat/completions", messages=[{"role": "user", "content": content}], **fields)

        self.url = self.router(self.server("--temp", 0).url).url
        sound = [chat("whole"), row("prewarms", prompt="ab", max_tokens=0), row("scores", prompt="ab", echo=True, logprobs=1, max_tokens=1),
                 row("response", "/v1/responses", input="Hi"), row("vector", "/v1/embeddings", input="Hi")]
        self.write(sound)
        self.assertNotIn("warning", self.batch())
        blind = [{"role": "user", "content": content} for content in ([{"type": "image_url", "image_url": {"url": "data:image/png;base64,AA=="}}], "Hi")]
        self.write([*sound, chat("cut", max_tokens=1), row("cut too", "/v1/responses", input="Hi", max_output_tokens=1),
                    chat("empty", stop=ANSWERS["red"][0]), row("blind", "/v1/chat/completions", messages=blind)])
        for _ in range(2):
            self.assertRegex(self.batch(), "(?s)2 rows reached the token limit, first in line 6.*1 row got an empty answer.*1 row had an image")


class GuideTest(BatchCase):
    def setUp(self):
        super().setUp()
        self.labelled = pathlib.Path(self.folder, "out.csv")
        pathlib.Path(self.folder, "kvasir").symlink_to(os.path.abspath(BINARY))

    def label(self, text, code=0, prefix=()):
        table = pathlib.Path(self.folder, "in.csv")
        table.write_bytes(text.encode("utf-8-sig"))
        done = subprocess.run([*prefix, sys.executable, f"{ROOT}/docs/guides/label_csv.py", table, "text", self.labelled],
                              capture_output=True, text=True, env=clean_environment(PATH=self.folder, KVASIR_URL=self.url))
        self.assertEqual(done.returncode, code, done.stderr)
        return done.stderr

    def test_a_text_is_labelled_once_wherever_its_row_moves(self):
        self.url = self.server().url
        self.label('"id";"text"\r\n1;"a; b\nc"\r\n2;é\r\n')
        self.assertRegex(self.labelled.read_text("utf-8-sig"), r'\Aid;text;label\n1;"a; b\nc";{0}\n2;é;{0}\n\Z'.format("(positive|negative)"))
        self.assertRegex(self.label("id;text\n2;é\n3;é\n"), "(?s)skipping 1 finished row.*1 of 1 row done")
        self.assertRegex(self.labelled.read_text("utf-8-sig"), r"\Aid;text;label\n2;é;(\w+)\n3;é;\1\n\Z")
        self.assertIn("choose another name", self.label("text\nanother table\n", code=2))

    def test_empty_and_overlong_cells_block_no_table_and_formulas_stay_text(self):
        self.url = self.server().url
        said = self.label(f"@n,text\n-5.5,=1+1\n-1+2, \n+3e2,{'a' * 9000}\n", code=1)
        self.assertRegex(said, "(?s)row 3 has no label: its text is empty.*row 4 has no label: .*context")
        self.assertRegex(self.labelled.read_text("utf-8-sig"), r"\A'@n,text,label\n-5.5,'=1\+1,\w+\n'-1\+2, ,\n\+3e2,a+,\n\Z")

    def test_a_missing_column_lists_those_that_there_are(self):
        self.assertIn("no column 'text'; it has 'id', ' text'.", self.label("id, text\n1, a\n", code=1))
        self.assertIn("it has 'id', 'Text'.", self.label("id;Text\n1;a\n", code=1))

    def test_an_earlier_table_stays_whole_on_a_full_disk_and_keeps_its_link_and_mode(self):
        earlier = pathlib.Path(self.folder, "earlier.csv")
        earlier.write_text("earlier")
        earlier.chmod(0o600)
        self.labelled.symlink_to(earlier)
        table = f"id,text\n{'1' * 2000},\n"  # It has nothing to ask.
        self.assertIn("File too large", self.label(table, code=1, prefix=[shutil.which("prlimit"), "--fsize=1024"]))
        self.assertEqual(earlier.read_text(), "earlier")
        self.label(table)
        self.assertEqual((earlier.read_text("utf-8-sig")[:14], earlier.stat().st_mode & 0o777), ("id,text,label\n", 0o600))

    def test_a_row_with_wrong_quotes_is_named_before_anything_is_sent(self):
        for rest in ('2,"open\n3,c\n', '2,"open\n3,"c"\n', "2,b,c\n"):
            self.assertIn("in.csv: line 4: ", self.label('id,text\n1,"a\nb"\n' + rest, code=1))
        self.assertEqual(self.scripted.bodies, [])


if __name__ == "__main__":
    unittest.main()
