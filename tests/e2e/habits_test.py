"""What people type from their habits with llama-server, vLLM and Ollama."""

import json
import os
import re
import resource
import subprocess
import tempfile
import unittest
import unittest.mock

from cli_harness import BINARY, HOME, ROOT, ProgramTest, Terminal, clean_environment, kvasir
from server_harness import Server
import scripted_model

MODEL = os.path.join(HOME.name, "model.gguf")
SMALL = ("-t", "1", "-c", "2048")
STATUS = r"\[\d+ prompt tokens.*?\]"


def setUpModule():
    scripted_model.write(MODEL, {"one two three": "Those were three words.", "": "Good morning to you."})


def written(name, text):
    path = os.path.join(HOME.name, name)
    with open(path, "w", encoding="utf-8") as file:
        file.write(text)
    return path


class OptionsTest(ProgramTest):
    def test_a_command_line_of_llama_server(self):
        # The harness puts its first argument where MODEL stands.
        with Server(f"-m={MODEL}", *"-c 1024 -t 1 -np 3 -a mine --jinja -ngl 99 -fa on -ctk q8_0 --no-webui".split()) as server:
            self.assertRegex(server.output(), r"context 1024 tokens, .* of k=int8,v=f16, .*; 1 thread")
            self.assertEqual(server.request("GET", "/v1/models")[2]["data"][0]["id"], "mine")
            self.assertEqual(server.request("GET", "/")[0], 404)
            self.assertEqual(re.findall(r"(\S+) has no effect: ", server.log_text()), ["--jinja", "-ngl", "-fa"])

    def test_both_switches_of_llama_server_for_past_reasoning(self):
        def answers_tag(*options):
            with Server(MODEL, *SMALL, *options) as server:
                reply = server.request("POST", "/v1/completions", {"prompt": "a", "max_tokens": 1}, {"X-Kvasir-Batch": "1"})
                return reply[1]["X-Kvasir-Model"]

        self.assertEqual(answers_tag("--reasoning-preserve"), answers_tag("--preserve-reasoning"))
        self.assertNotEqual(answers_tag("--reasoning-preserve"), answers_tag("--no-reasoning-preserve"))

    def test_a_command_line_of_vllm(self):
        with Server(MODEL, *"""--max_model_len=2k --max-num-seqs 5 --kv-cache-dtype fp8 --tensor-parallel-size 1 --seed 3
                    --served_model_name mine --no-enable-prefix-caching --dtype auto --threads 1""".split()) as server:
            self.assertRegex(server.output(), r"context 2000 tokens, .* of int8, .* dynamic;")
            self.assertEqual(server.request("GET", "/v1/models")[2]["data"][0]["id"], "mine")

    def test_both_names_of_the_batch_size(self):
        for option in ("-np", "--max-num-seqs"):
            self.fails("serve", MODEL, option, "33", "--max-batch-tokens", "16", says="is less than --max-batch 33")

    def test_several_names_of_the_model(self):
        for words in ((MODEL, "--served-model-name", "a", "b"), (f"-m={MODEL}", "--alias", "a,b"),
                      ("--served-model-name=a", MODEL, "--served-model-name", "b")):
            with self.subTest(words), Server(*words, *SMALL) as server:
                self.assertEqual([model["id"] for model in server.request("GET", "/v1/models")[2]["data"]], ["a", "b"])
        self.fails("serve", "--served-model-name", "a", "b", MODEL, says="MODEL --served-model-name a b")
        self.assertNotIn("second", self.fails("serve", MODEL, "--api-key", "first", "second", says="its own --api-key"))

    def test_the_drafting_methods_of_llama_server(self):
        result = self.works("run", MODEL, *SMALL, "--spec-type", "draft-mtp,ngram-mod", "--spec-ngram-mod-n-max", "8", "Hi")
        self.assertEqual(re.findall(rb"(\S+) has no effect: ", result.stderr), [b"--spec-type", b"--spec-ngram-mod-n-max"])
        for name in ("-ctkd", "--cache-type-v-draft", "--spec-draft-type-k", "--spec-draft-threads", "--spec-draft-device"):
            self.assertIn(f"{name} has no effect", self.works("run", MODEL, *SMALL, name, "1", "Hi").stderr.decode())
        self.fails("run", MODEL, "--spec-type", "none", "-md", MODEL, "Hi", says="--speculate off")

    def test_a_models_own_template_that_leaves_out_the_question_is_unusable(self):
        path = os.path.join(HOME.name, "deaf.gguf")
        with unittest.mock.patch.object(scripted_model, "TEMPLATE", "{% for m in messages %}{{ m.role }}{% endfor %}"):
            scripted_model.write(path, {"": "Yes."})
        self.assertRegex(kvasir("inspect", path).stdout.decode(), "usable: template +no: .* leaves out")
        self.fails("run", path, "Hi", says="leaves out")
        with Server(path, *SMALL) as server:
            self.assertRegex(server.log_text(), "warning: .* leaves out")
            self.assertEqual(server.request("POST", "/v1/chat/completions", {"messages": [{"role": "user", "content": "Hi"}]})[0], 400)

    def test_a_number_after_draft_does_not_replace_the_draft(self):
        result = self.works("run", MODEL, *SMALL, "--draft", "16", "Hi")
        self.assertIn(b"--draft 16 has no effect: ", result.stderr)
        error = kvasir("run", MODEL, "-md", "/nonexistent.gguf", "--draft=16", "Hi").stderr
        self.assertIn(b"--draft: /nonexistent.gguf", error)

    def test_only_a_switch_takes_the_next_word(self):
        def count(*words):
            return json.loads(self.works("run", MODEL, *SMALL, "--json", *words).stdout)["prompt_tokens"]

        self.assertEqual([count("--jinja", "on", "and"), count("-fa", "1", "on", "and")], [count("on", "and")] * 2)

    def test_they_outrank_variables_as_own_options_do(self):
        self.fails("run", MODEL, "-c", "4", "word " * 9, env=clean_environment(KVASIR_CTX="999"), says="room for only 4")

    def test_zero_and_minus_one_ask_for_the_default(self):
        self.works("run", "-m", MODEL, "-c", "0", "-t", "-1", "-s", "-1", "--n-predict", "-1", "--kv-memory", "8M", "Hi")
        self.works("run", MODEL, "-n", "-1", "-no-cnv", "--kv-memory", "8M", "Hi")

    def test_the_value_of_an_own_option_is_not_translated(self):
        result = self.works("run", MODEL, *SMALL, "--system", "--jinja", "-p", "--lora")
        self.assertNotIn(b"no effect", result.stderr)

    def test_the_parts_of_a_name_at_the_hub(self):
        offline = clean_environment(HF_HUB_OFFLINE="1", HF_HOME=HOME.name, XDG_CACHE_HOME=HOME.name)
        for words, name in (("serve -hf o/r:Q8_0", "o/r:Q8_0"), ("pull -hf o/r", "o/r"),
                            ("serve -hf o/r:Q8_0 --revision v2", "o/r@v2:Q8_0"),
                            ("serve --hf-repo o/r --hf-file f.gguf", "f.gguf"),
                            ("show https://huggingface.co/o/r/", "o/r"), ("show hf.co/o/r:Q4_0", "o/r:Q4_0"),
                            ("pull https://huggingface.co/o/r/tree/v2?x=1", "o/r@v2")):
            with self.subTest(words):
                self.fails(*words.split(), env=offline, says=(f"{name}: ", "HF_HUB_OFFLINE"))

    def test_what_kvasir_lacks_is_refused_with_advice(self):
        for options, advice in (("-tp 2", "kvasir route"), ("--lora-scaled a.gguf", "PATH:SCALE"), ("--mirostat 2", "samplers"),
                                ("--root-path k", "reverse proxy"), ("-np", "needs a value"),
                                ("-ctk q5_1", ("-ctk q5_1", "q8_0")), ("--yarn-beta-fast 1", "config.json"),
                                ("--spec-type draft-eagle3", "draft-mtp"), ("-ts 3,1", "--stage-layers"),
                                ("--speculative-config {}", "--speculate"), ("--system-prompt Hi", "[prompt NAME]"), ("-sysf a", "[prompt NAME]"),
                                ("--reasoning much", "on, off or auto"),
                                ("-c many", "--ctx"), ("--revision v2", "OWNER/REPO@REVISION"), (MODEL, "two models are called")):
            with self.subTest(options):
                self.fails("serve", MODEL, *options.split(), says=advice, timeout=20)
        self.fails("run", MODEL, "-np", "2", says="-np has no counterpart")
        self.assertNotIn("did you mean", self.fails("serve", MODEL, "-x"))

    def test_advice_names_only_options_that_exist(self):
        with open(os.path.join(ROOT, "app", "cli", "foreign_options.cc"), encoding="utf-8") as file:
            names = re.findall(r'^    (?:Needless\w*|Lacking)\(\s*"(\S+?)[ "]', file.read(), re.M)
        self.assertGreater(len(names), 40)
        for name in (name for name in names if name != "-n"):  # A server has this one.
            # Only other commands lack these.
            for_chats = name in ("--chat-template-kwargs", "--reasoning-budget", "-rea", "--no-mmproj", "-mm")
            command = ["perplexity", "--file", "no-such-file"] if for_chats else ["serve", "--max-batch", "999", "--max-batch-tokens", "16"]
            command = ["tokenize"] if name in ("--pooling", "--lora") else command
            result = subprocess.run([BINARY, *command, "--model", MODEL, f"{name}=7"],
                                    capture_output=True, text=True, env=clean_environment(), check=False, timeout=20)
            self.assertRegex(result.stderr, f"{re.escape(name)} (has no effect|is not supported): ")
            self.reads_well(("serve", name), result.stderr)


class CommandsTest(ProgramTest):
    def test_help_version_and_show(self):
        def output(words):  # The plan follows the memory that is free at that moment.
            return re.sub(rb"(?m)^(memory plan) .*", rb"\1", self.works(*words.split()).stdout)

        for habit, own in (("help", "--help"), ("help bench model", "bench model --help"), ("version", "--version"),
                           ("help show", "inspect --help"), (f"show {MODEL}", f"inspect {MODEL}")):
            self.assertEqual(output(habit), output(own), habit)
        self.fails("help", "sreve", says="did you mean serve?")

    def test_run_takes_its_prompt_from_words_or_from_a_pipe(self):
        def count(*words, stdin=b""):
            return json.loads(self.works("run", *SMALL, "--json", *words, stdin=stdin).stdout)["prompt_tokens"]

        self.assertEqual(self.works("run", MODEL, "one", "two", *SMALL, "three").stdout, b"Those were three words.\n")
        for text in ("[a, b]", "chat with me", "a\nb"):
            want = count(MODEL, "-p", text)
            self.assertEqual([count(MODEL, text), count("-m", MODEL, *text.split(" ")), count(MODEL, stdin=text)], [want] * 3)
        self.assertEqual(count(MODEL, "--", "-t", "--lora"), count(MODEL, "-p", "-t --lora"))
        self.fails("run", MODEL, "Hi", "-p", "Ho", says="only one")

    def test_a_name_that_is_no_model_gets_advice(self):
        for name in ("HuggingFaceTB/", "llama3:8b"):
            self.fails("show", name, says=(name, "OWNER/REPO"))
        self.fails("show", f"{MODEL}:Q4_0", says=("leave out :Q4_0", "kvasir quantize"))

    def test_mistakes_come_before_the_line_that_says_listening(self):
        """`fails` asserts that nothing was printed on standard output."""
        self.fails("serve", "/nonexistent.gguf", "--port", "0", says="/nonexistent.gguf")
        self.fails("serve", written("text.gguf", "no model"), "--port", "0", says="text.gguf")
        for options, says in (
                (["--ctx", "100000"], "more than the model's"), (["--kv-memory", "1K"], "too small"),
                (["--chat-template", written("empty.jinja", "\n")], "template is empty"),
                (["--chat-template", written("open.jinja", "{% if x %}")], "open.jinja"),
                (["--chat-template", written("card.txt", "<user>{prompt}</user>")], "leaves out the user's message"),
                (["--chat-template", written("t.json", json.dumps({"chat_template": "{{ messages }}"}))], "is JSON"),
                (["--chat-template", written("line.txt", '"chat_template": "{{ messages }}"')], "is JSON"),
                (["--chat-template", "chatml"], "Jinja file"), (["--kv-disk", "of"], "auto[,SIZE], off"),
                (["--kv-disk", f"{MODEL}/kv"], "another directory"), (["--store-key", "/nonexistent"], "--store-key"),
                (["--kv-remote", "ftp://127.0.0.1"], "--kv-remote"), (["--kv-remote", "dns+node://localhost"], "port"),
                (["--kv-remote", "node://127.0.0.1:1", "--copies", "2"], "--copies"),
                (["--kv-disk", f"{HOME.name}/kv,1K"], "less than one block"),
                (["--device", "simulated", "--kv-host-memory", "1K"], "less than one block"),
                (["--store-password-file", "/nonexistent"], "--store-password-file")):
            with self.subTest(options):
                self.fails("serve", MODEL, "--port", "0", *options, says=says, timeout=20)
        result = subprocess.run([BINARY, "serve", MODEL, "--port", "0", "--kv-memory", "3G"], capture_output=True,
                                env=clean_environment(), check=False, timeout=20,
                                preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_AS, (2 << 30, 2 << 30)))
        self.assertEqual(result.stdout, b"")
        self.assertRegex(result.stderr, rb"--kv-memory 3G is more than .* `ulimit -v`")

    def test_a_server_without_a_place_for_kv_says_so(self):
        with Server(MODEL, *SMALL, env=clean_environment(HOME="", XDG_CACHE_HOME="", KVASIR_KV_DISK="auto")) as server:
            self.assertRegex(server.log_text(), "KV is not saved on the disk: .*--kv-disk DIR")


class InspectTest(ProgramTest):
    def test_only_a_pipe_gets_the_text_of_the_template(self):
        arguments = ("inspect", MODEL, "--available-memory", "1G")
        fields, _, template = self.works(*arguments).stdout.decode().rpartition(" bytes\n")
        self.assertIn("{%- endif", template)
        # The last line is the shell's, and shows that nothing else follows.
        terminal = Terminal("-c", '"$@" && echo ended', "sh", BINARY, *arguments, program="/bin/sh")
        self.addCleanup(terminal.close)
        shown = terminal.read_until("(?m)^ended").replace("\r\n", "\n")
        self.assertEqual(shown, fields + " bytes; add `| less` to this command to read it\nended")


class TerminalTest(unittest.TestCase):
    def setUp(self):
        self.terminal = Terminal("run", MODEL, *SMALL, "--system", "Be brief.")
        self.addCleanup(self.terminal.close)
        self.terminal.read_until(r"\x1b\[\?2004h.*> ")

    def send(self, keys):
        self.terminal.type(keys)
        self.terminal.read_until(STATUS + ".*> ")

    def messages(self):
        with tempfile.TemporaryDirectory() as folder:
            self.terminal.type(f"/save {folder}/chat\r")
            self.terminal.read_until("saved to .*> ")
            with open(f"{folder}/chat", encoding="utf-8") as file:
                return [(message["role"], message["content"]) for message in json.load(file)]

    def test_run_without_a_prompt_chats(self):
        self.send("Hello\r")
        self.assertEqual(self.messages(), [("system", "Be brief."), ("user", "Hello"), ("assistant", "Good morning to you.")])
        self.terminal.type("/clear\r")
        self.terminal.read_until("forgotten.*> ")
        self.assertEqual(self.messages(), [("system", "Be brief.")])
        self.terminal.type("/bye\r")
        self.terminal.read_until(r"\x1b\[\?2004l")
        self.assertEqual(self.terminal.wait(), 0)

    def test_a_marked_paste_is_part_of_one_message(self):
        text = "// größer \\\n\n\tint x;\n/quit\n" + "a longer line of code\n" * 40 + "end"
        for line_end in ("\r", "\n", "\r\n"):
            self.send("\x1b[200~" + text.replace("\n", line_end) + "\x1b[201~ Why?\r")
            self.assertEqual(self.messages()[-2], ("user", text + " Why?"))
            self.terminal.type("/clear\r")
            self.terminal.read_until("forgotten.*> ")

    def test_lines_that_arrive_together_are_one_message(self):
        self.send("/* first */\r\r\tsecond\rthird\r")
        self.assertEqual(self.messages()[1:-1], [("user", "/* first */\n\n\tsecond\nthird")])


if __name__ == "__main__":
    unittest.main()
