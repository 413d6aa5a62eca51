"""Files as people save them give the result of the clean file or a message with the cause, and never open a server."""

import codecs
import gzip
import json
import pathlib
import tempfile
import unittest

from cli_harness import ProgramTest, clean_environment, kvasir
from server_harness import Router, Server
import scripted_model

ENCODINGS = {
    "mark": lambda text: codecs.BOM_UTF8 + text.encode(),
    "UTF-16": lambda text: text.encode("utf-16"),
    "UTF-16BE": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "UTF-32": lambda text: text.encode("utf-32"),
    "gzip": lambda text: gzip.compress(text.encode()),
}
FORMS = {
    **ENCODINGS,
    "CR LF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "PowerShell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
}
SMALL = ("--threads", "1", "--ctx", "256")


class FilesTest(ProgramTest):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.folder = pathlib.Path(folder.name)
        cls.model = str(cls.folder / "model.gguf")
        scripted_model.write(cls.model, {"café": "Coffee is served here.", "": "That is unknown to me."})

    def file(self, content, name="file"):
        path = self.folder / name
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        return str(path)


class SameResultTest(FilesTest):
    def check(self, text, *args, forms=FORMS, stdin=None):
        """FILE in `args` stands for the file; without it, the file is standard input. Returns the output."""
        def output(content):
            path = self.file(content)
            return self.works(*(path if arg == "FILE" else arg for arg in args), stdin=stdin or content).stdout

        clean = output(text.encode())
        for name, saved in forms.items():
            with self.subTest(form=name):
                self.assertEqual(output(saved(text)), clean)
        return clean.decode()

    def test_settings(self):
        text = "# café\n[logits]\ntop = 3\ntokens = 1,2\n"
        forms = {**FORMS, "capitals": lambda text: text.upper().encode(), "Latin-1": lambda text: text.encode("latin-1"),
                 "decimals": lambda text: text.replace("3", "3.0").encode(),
                 "no-break spaces": lambda text: text.replace(" ", "\u00a0").encode()}
        output = self.check(text, "logits", self.model, *SMALL, "--config", "FILE", forms=forms)
        self.assertEqual(len(json.loads(output)["positions"][0]["ids"]), 3)

    def test_signs_that_look_like_syntax_stay_in_a_setting_and_get_a_warning(self):
        for value, warns in (("“is”", True), ("[is，here]", True), ("is，here", True), ('"“is”"', False), ("好，再见", False),
                             ("is ＃ 注释", True), ("is＃1", False)):
            done = self.works("run", self.model, "café", *SMALL, "--temp", "0", "--config", self.file(f"\nstop = {value}\n"))
            self.assertIn(b"Coffee is served here.", done.stdout)
            self.assertEqual(done.stderr.count(b"file:2: "), warns, value)

    def test_a_full_width_sign_and_another_encoding_are_named(self):
        for line, sign in (('stop = ["a"，"b"]', "，"), ("api-key＝hidden", "＝")):
            self.assertNotIn("hidden", self.fails("run", self.model, "a", "--config", self.file(line), says=f"has {sign}"))
        self.fails("serve", self.model, "--config", self.file("[serve]\nserved-model-name = 中文".encode("gbk")), says=("file:2: ", "UTF-8"))

    def test_no_encoding_is_guessed(self):
        commands = (["tokenize", self.model], ["run", self.model, *SMALL, "-f", "FILE"], ["grammar", "--gbnf", "FILE"],
                    ["template", self.model, "--messages", "FILE"], ["chat", self.model, *SMALL], ["route", "--engines", "FILE"])
        for content in ("Łukasz Wałęsa".encode("cp1250"), "café".encode("cp1252"), "中文".encode("gbk"), "tea".encode("utf-16-le")):
            for command in commands:
                with self.subTest(content=content, command=command[0]):
                    path = self.file(content)
                    self.fails(*(path if word == "FILE" else word for word in command), stdin=content, says="UTF-8")

    def test_templates_and_messages(self):
        messages = '[{"role": "user",\n "content": "café"}]\n'
        template = "<{{ messages[0].content }}>\nend"
        self.assertEqual(self.check(template, "template", self.model, "--messages", "-", "--template", "FILE", stdin=messages),
                         "<café>\nend")
        self.assertEqual(self.check(messages, "template", self.model, "--messages", "-", "--template",
                                    self.file(template, "template")), "<café>\nend")

    def test_schemas_and_grammars(self):
        self.check('{\n"const": "café"\n}\n', "grammar", "--schema", "FILE", stdin='"café"\r\n')
        self.check('# drinks\nroot ::= drink\ndrink ::= "café"\n', "grammar", "--gbnf", "FILE", stdin="café")

    def test_a_prompt_keeps_its_line_ends(self):
        prompt = "café\r\nau\rlait\n"
        output = self.check(prompt, "tokenize", self.model, forms=ENCODINGS)
        self.assertEqual(bytes(json.loads(output)), prompt.encode())  # The tokens of this model are bytes.
        for saved in ENCODINGS.values():
            done = self.works("run", self.model, *SMALL, "--raw", "-n", "1", "--json", "-f", self.file(saved(prompt)))
            self.assertEqual(json.loads(done.stdout)["prompt_tokens"], len(prompt.encode()))
            self.assertIn(b"has line ends with CR", done.stderr)

    def test_a_chat_from_a_pipe(self):
        output = self.check("/reset\ncafé\ntea\n", "chat", self.model, *SMALL, "--temp", "0")
        self.assertEqual(output.split(), "Coffee is served here. That is unknown to me.".split())

    def test_a_store_key(self):
        """The folder of the saved KV is named by an HMAC under the key."""
        key = "0123456789abcdef" * 4
        folders = set()
        for content in (key, FORMS["PowerShell"](f"# KV\n {key.upper()}\n")):
            with tempfile.TemporaryDirectory() as disk, Server(
                    self.model, *SMALL, "--kv-disk", disk, "--store-key", self.file(content)) as server:
                server.complete("x" * 20, max_tokens=1)
                server.wait_for_metric('kvasir_store_stored_blocks_total{store="disk"}', lambda count: count > 0)
                folders.add(tuple(path.name for path in pathlib.Path(disk).glob("[0-9a-f]" * 64)))
        self.assertEqual([len(names) for names in folders], [1])

    def test_a_list_of_engines(self):
        with Server(self.model, *SMALL, "--api-key", "sk-inner") as server:
            for saved in (FORMS["mark"], FORMS["CR"], FORMS["PowerShell"]):
                with Router("--engines", self.file(saved(f"# ours\n{server.url} sk-inner  # one\n"))) as router:
                    self.assertEqual(router.chat("café")["choices"][0]["message"]["content"], "Coffee is served here.")

    def test_a_spreadsheet_is_named(self):
        self.fails("sim", "--trace", self.file(b"PK\x03\x04\x14\x00"), says=("office document", "CSV"))

    def test_a_tilde_is_the_home_folder_wherever_a_path_comes_from(self):
        self.file("model = ~/model.gguf\ncache-weights = ~/weights\n", "settings")
        self.file("café", "prompt")
        home = clean_environment(HOME=str(self.folder), KVASIR_CONFIG="~/settings")
        self.assertIn(b"Coffee", self.works("run", *SMALL, "--file=~/prompt", env=home).stdout)
        self.assertTrue(any((self.folder / "weights").iterdir()))
        self.works("chat", *SMALL, stdin="/save ~/talk.json\n", env=home)
        self.assertEqual(json.loads((self.folder / "talk.json").read_text()), [])
        self.fails("inspect", "~/model.gguf", env=clean_environment(HOME=""), says="HOME is not set")


class KeysTest(FilesTest):
    def refused(self, *args, says, **variables):
        for command in (("serve", self.model), ("route", "http://127.0.0.1:9")):
            with self.subTest(command=command[0], args=args, variables=variables):
                error = self.fails(*command, "--port", "0", *args, says=says, env=clean_environment(**variables), timeout=20)
                self.assertNotIn("sk-", error.replace(str(self.folder), ""))

    def test_only_the_keys_of_a_file_are_accepted(self):
        text = '# staff\nsk-alice-of-2027 # Alice\n\n\t "sk-b#b2"\u00a0\n\ufeff# joined\n"two words"\n'
        for name, saved in FORMS.items():
            with self.subTest(form=name), Server(self.model, *SMALL, "--api-key-file", self.file(saved(text))) as server:
                for key in ("sk-alice-of-2027", "sk-b#b2", "two words", "", "# staff", "\ufeff# staff", "\ufeff# joined", "sk-b"):
                    status = server.request("GET", "/v1/models", headers={"Authorization": f"Bearer {key}".encode()})[0]
                    self.assertEqual(status, 200 if key in ("sk-alice-of-2027", "sk-b#b2", "two words") else 401, key)

    def test_an_empty_option_variable_or_setting_is_refused(self):
        for option in ("api-key", "api-key-file"):
            for value in ("", "{}", "%%"):
                self.refused(f"--{option}", value, says=(option, "empty"))
            self.refused(f"--{option}=", says=(option, "empty"))
            for value in ('""', "[]", '[""]'):
                self.refused("--config", self.file(f"{option} = {value}\n"), says=(option, "empty"))
        self.refused("--config", "", says="empty")
        self.refused(says="KVASIR_API_KEY is empty", KVASIR_API_KEY="")
        self.refused(says="KVASIR_API_KEY_FILE is empty", KVASIR_API_KEY_FILE="")
        self.refused(says="KVASIR_API_KEYS is not a known variable", KVASIR_API_KEYS="sk-alice")
        self.refused(says="KVASIR_KEY is not a known variable", KVASIR_KEY="sk-alice")
        self.refused(says="KVASIR_CONFIG is empty", KVASIR_CONFIG="")
        self.refused("--api-key", "--drain-timeout=1", says="an option in place of a key")
        self.refused("--api-key", "sk-alice\r", says="line end")

    def test_an_empty_variable_is_harmless_beside_other_keys(self):
        with Router("http://127.0.0.1:9", "--api-key", "sk-alice", environment={"KVASIR_API_KEY_FILE": ""}) as router:
            self.assertEqual(router.request("GET", "/v1/models")[0], 401)

    def test_an_empty_name_never_switches_encryption_off(self):
        self.fails("serve", self.model, "--port", "0", "--store-key", "", says="empty", timeout=20)
        done = kvasir("serve", self.model, *SMALL, "--port", "0", env=clean_environment(KVASIR_STORE_KEY=""), timeout=20)
        self.assertIn(b"KVASIR_STORE_KEY is empty", done.stderr)

    def test_a_default_configuration_that_cannot_be_read_is_named(self):
        folder = self.folder / "config" / "kvasir"
        folder.mkdir(parents=True)
        (folder / "config.ini.txt").write_text("api-key = sk-alice\n")
        done = kvasir("inspect", self.model, env=clean_environment(XDG_CONFIG_HOME=str(folder.parent)))
        self.assertIn(b"config.ini.txt is not read", done.stderr)
        (folder / "config.ini").symlink_to("gone")
        self.refused(says="config.ini", XDG_CONFIG_HOME=str(folder.parent))

    def test_a_secret_that_would_not_count_is_refused(self):
        for value, says in (("${KEY}", "name of a variable"), ("$(KEY)", "name of a variable"), ('"sk-1"', "quotes")):
            self.refused(says=("--api-key", says), KVASIR_API_KEY=value)
            self.fails("store", env=clean_environment(KVASIR_STORE_PASSWORD=value), says=("--store-password", says))
        self.fails("ps", "--api-key", "$KEY", says="name of a variable")
        self.fails("store", "--store-password-file", self.file("${PASSWORD}\n"), says="name of a variable")
        self.refused("--config", self.file("api-key = ${KEY}\n"), says="name of a variable")
        self.refused("--config", self.file("api-key = sk-1\n"), "--config", self.file(""), says="--config is given twice")
        self.refused("--api-key-file", self.file("sk-1"), "--api-key-file", self.file("sk-2"), says="into one file")
        for name in ("VLLM_API_KEY", "LLAMA_API_KEY", "LLAMA_ARG_API_KEY_FILE", "KVASIR_API_KYE"):
            self.refused("--open", says=(name, "use KVASIR_API_KEY"), **{name: "sk-1"})
        for name in ("KVASIR_TLS_CERT_FILE", "LLAMA_ARG_SSL_KEY_FILE"):
            self.refused(says=(name, "use KVASIR_TLS_CERT"), **{name: "file"})
        for command in (["serve", self.model], ["run", self.model, "Hi"], ["gateway", "node://127.0.0.1:1"]):
            self.fails(*command, env=clean_environment(KVASIR_STORE_KEY_FILE="file"), says="unencrypted; use KVASIR_STORE_KEY")
        self.fails("store", env=clean_environment(KVASIR_STORE_PASS="word"), says="use KVASIR_STORE_PASSWORD")

    def test_variables_that_give_no_secret_are_harmless(self):
        variables = {"VLLM_API_KEY": "", "KVASIR_TLS_SERVICE_HOST": "10.0.0.1", "KVASIR_STORE_KEY_FILE": "for the servers"}
        with Router("http://127.0.0.1:9", environment=variables) as router:
            self.assertEqual(router.request("GET", "/version")[0], 200)

    def test_a_file_without_keys_is_refused(self):
        for content in (b"", codecs.BOM_UTF8, codecs.BOM_UTF16_LE, b"\r\n \r\n", FORMS["mark"]("# none yet\n")):
            self.refused("--api-key-file", self.file(content), says="contains no key")

    def test_a_line_that_anyone_could_guess_is_no_key(self):
        for line in ("API keys of the team", "key", "name,key", "; staff", ";staff", "//staff", "[keys]", ",,",
                     "-----", '""', "API_KEY=", "KVASIR_API_KEY=sk-bob", "sk-bob Bob", "sk-bob\tBob", "\u201csk-bob\u201d",
                     "Name", "Column1", "Schlüssel", "staff:", "null", "N/A", "sep=,", "$API_KEY", "${key}", "%KEY%"):
            path = self.file(f"# first\n{line}\nsk-alice\n")
            self.refused("--api-key-file", path, says=f"{path}:2: the key")


if __name__ == "__main__":
    unittest.main()
