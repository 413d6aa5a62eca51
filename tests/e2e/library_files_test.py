"""A library's files as people have them, and as they change."""

import os
import pathlib
import re
import shutil
import subprocess
import unicodedata
import unittest

from cli_harness import wait_until
from support.groups import ANN, ask
from support.library_case import DOCUMENTS, LibraryCase, documents, states, user
from support.prompt_case import status_of


def pdf_of(words):
    """One page, without the table of offsets, which readers rebuild."""
    stream = f"BT /F 12 Tf 20 100 Td ({words}) Tj ET"
    objects = ("<</Type/Catalog/Pages 2 0 R>>", "<</Type/Pages/Kids[3 0 R]/Count 1>>",
               "<</Type/Page/Parent 2 0 R/MediaBox[0 0 600 200]/Contents 4 0 R/Resources<</Font<</F<</Type/Font/Subtype/Type1/BaseFont/Helvetica>>>>>>>>",
               f"<</Length {len(stream)}>>stream\n{stream}\nendstream")
    return "%PDF-1.4\n" + "".join(f"{number} 0 obj{body}\nendobj\n" for number, body in enumerate(objects, 1)) + "trailer<</Root 1 0 R>>\n%%EOF"


def text_of(door, name, who=""):
    return documents(door, who, model=f"kb/{name}")["data"][0]["text"].strip()


def settled(door, count, who=""):
    return wait_until(lambda: len(found := states(door, who)) == count and "reading" not in found.values() and found, f"{count} files")


class LibraryFilesTest(LibraryCase):
    def install_pandoc(self, script):
        os.chmod(self.write("pandoc", "#!/bin/sh", '[ "$1" != --version ] || exec echo pandoc 3.12', script), 0o755)

    def test_each_kind_gives_its_text_and_other_files_are_listed_with_their_cause(self):
        wanted = {"a.PDF": "Quinces are hard", "-rf #1?.txt": "Grüße", "café.md": "A ![plum]() picture", "page.htm": "Zażółć"}
        self.put("a.PDF", pdf_of("Quinces are hard"))
        self.put("-rf #1?.txt", "Grüße\r\n".encode("utf-16"))
        self.put(unicodedata.normalize("NFD", "café.md"), "A ![plum](data:image/png;base64,AAAA) picture")
        secret = self.write("secret.txt", "hidden")
        self.put("page.htm", f'<meta charset="iso-8859-2"><p>Zażółć</p><iframe src="file://{secret}"></iframe>'.encode("iso-8859-2"))
        for kind in ("docx", "odt", "epub"):
            subprocess.run(["pandoc", "-o", self.root / f"b.{kind}", "--quiet"], input=f"Größe *{kind}*".encode(), check=True)
            wanted[f"b.{kind}"] = f"Größe *{kind}*"
        self.put("wrong.html", '<meta charset="utf-16"><p>Sloes</p> ')
        wanted["wrong.html"] = "Sloes"
        skipped = {"scan.pdf": "OCR", "cut.docx": "damaged", "old.txt": "UTF-8", "photo.jpg": "kind is unknown", "out.txt": "leads out",
                   "pipe.txt": "no regular file"}
        for name, content in (("scan.pdf", pdf_of("")), ("cut.docx", "PK"), ("old.txt", b"Gr\xfc\xdfe"), ("photo.jpg", "x"), (".hidden.txt", "x"), ("~$b.docx", "x"),
                              ("$Recycle.Bin/$R1.txt", "x")):
            self.put(name, content)
        (self.root / "out.txt").symlink_to(secret)
        os.mkfifo(self.root / "pipe.txt")
        server = self.server(*self.library(), "--api-key-file", self.write_keys("papers/keys.txt", ANN))
        found = settled(server, len(DOCUMENTS) + len(wanted) + len(skipped), ANN)
        # An EPUB begins with its metadata and an empty heading.
        self.assertEqual({name: re.sub(r"(?s)^---\n.*?\n---\s+#\s+", "", text_of(server, name, ANN)) for name in wanted}, wanted)
        for name, cause in skipped.items():
            self.assertIn(cause, found[name])
            self.assertEqual(status_of(server, ANN, model=f"kb/{name}"), 404)

    def test_a_word_file_keeps_its_title_and_a_wide_table(self):
        cells = "".join(f"<td><p>{month}</p><p>{1000 + month} euros</p></td>" for month in range(1, 13))
        page = f"<title>Budget of Berlin</title><table><tr>{cells}</tr></table>"
        subprocess.run(["pandoc", "--from=html", "-o", self.root / "b.docx"], input=page.encode(), check=True)
        server = self.server(*self.library())
        settled(server, 4)
        self.assertRegex(text_of(server, "b.docx"), "(?s)^Budget of Berlin.*1001 euros.*1012 euros")

    def test_another_groups_library_within_the_folder_stops_the_start(self):
        options = (*self.keys, *self.library("[prompt hr]", "folder = papers/hr/", "cache = rivals"))
        self.fails("serve", f"{self.models}/dense.gguf", "--port", "0", "--kv-disk", "off", *options, says="another group's library")

    def test_a_link_into_another_groups_hidden_folder_is_not_followed(self):
        (self.root / "hr").rename(self.root / ".hr")
        (self.root / "link.txt").symlink_to(".hr/leave.txt")
        server = self.server(*self.keys, *self.library("[prompt hr]", "folder = papers/.hr/", "cache = rivals"))
        found = settled(server, 2, ANN)
        self.assertEqual(list(found), ["it/wifi.TXT", "link.txt"])
        self.assertIn("leads out", found["link.txt"])

    def test_while_files_are_converted_a_deleted_one_stops_answering(self):
        begun = pathlib.Path(self.folder, "begun")
        self.install_pandoc(f"touch {begun}; sleep 0.5; cat")
        server = self.server(*self.library(), env={"PATH": self.folder})
        settled(server, 3)
        batch = pathlib.Path(self.folder, "batch")
        batch.mkdir()
        for name in (f"{number}.html" for number in range(1000)):
            (batch / name).write_text(name)
        batch.rename(self.root / "batch")
        wait_until(begun.exists, "the first conversion")
        (self.root / "hr/leave.txt").unlink()
        wait_until(lambda: status_of(server, "", model="kb/hr/leave.txt") == 404, "the end of the deleted document")

    def test_documents_appear_change_and_vanish(self):
        server = self.server(*self.library())
        settled(server, 3)

        def chosen(question):
            return ask(server, "", user(question), model="kb")["model"]

        self.put("new/moon.txt", "Craters")
        wait_until(lambda: chosen("Craters?") == "kb/new/moon.txt", "the new document")
        self.put("hr/pay.md", b"Salaries \xff")
        (self.root / "it/wifi.TXT").unlink()
        wait_until(lambda: chosen("Salaries or routers?") == "kb", "the end of the old texts")
        self.root.rename(self.root.with_name("away"))
        wait_until(lambda: status_of(server, "", model="kb") == 503, "the refusal")
        wait_until(lambda: "No such file" in str(server.request("GET", "/health")[2].get("prompts")), "the cause")
        self.root.with_name("away").rename(self.root)
        wait_until(lambda: status_of(server, "", model="kb/hr/leave.txt") == 200, "the folder")

    def test_a_converted_text_is_kept_sealed_until_its_document_or_a_clear_ends_it(self):
        def kept():
            return [path.read_bytes() for path in pathlib.Path(self.folder, "kv/prompts").rglob("*") if path.is_file()]

        for name in ("quinces", "medlars"):
            self.put(f"{name}.pdf", pdf_of(f"Of {name}"))
        for options in ((), ("--store-key", self.write("store.key", "ab" * 32))):
            with self.server(*self.library(), *options, disk="kv") as server:
                settled(server, 5)
            # Beside the two texts, there are the index and the places of the cuts.
            self.assertEqual(sorted(b"Of quinces" in one for one in kept()), [False, False, False, not options])
        (self.root / "medlars.pdf").unlink()
        self.put("later.pdf", pdf_of("Later"))
        server = self.server(*self.library(), *options, disk="kv", env={"PATH": self.folder})
        self.assertIn("install the package mupdf-tools", settled(server, 5)["later.pdf"])
        self.assertEqual((text_of(server, "quinces.pdf"), len(kept())), ("Of quinces", 3))
        self.assertEqual(server.post("/v1/kv/clear", {"model": "kb"})["not_reached"], [])
        self.assertEqual(kept(), [])

    def test_a_converter_that_hangs_delays_neither_the_model_nor_a_stop(self):
        self.put("slow.html", "x")
        self.install_pandoc(f"exec {shutil.which('sleep')} 1000")
        server = self.server(*self.library(), env={"PATH": self.folder})
        self.assertIn("has read 3 of 4 files", server.request("POST", "/v1/chat/completions", {"model": "kb", "messages": user("?")})[2]["error"]["message"])
        self.assertEqual(status_of(server, "", model="dense"), 200)
        self.stop(server)
        self.assertEqual(server.process.returncode, 0)


if __name__ == "__main__":
    unittest.main()
