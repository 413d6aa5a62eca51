"""The model reads what the page shows, with the system's converters and with current ones.

The expected texts are those that a word processor or a PDF viewer shows for the files.
"""

import os
import pathlib
import re
import shutil
import subprocess
import unittest

from cli_harness import wait_until
from plain_environment import USERS_ENVIRONMENT
from support.library_case import LibraryCase, documents
from support.office_files import epub_file, field, odt_file, paragraph, run, values, word_file
from support.page import pdf_of

ROOT = pathlib.Path(__file__).parents[2]
HIDDEN = "<w:vanish/>"


def line(height, *pieces):
    """A text in a tuple is small and raised."""
    shown = (f"/F 11 Tf ({piece}) Tj" if isinstance(piece, str) else f"/F 7 Tf 4 Ts ({piece[0]}) Tj 0 Ts" for piece in pieces)
    return f"BT 20 {height} Td {' '.join(shown)} ET "


def hebrew_pdf(english):
    """Draws the word for "peace" from its left end. The names of its letters take the place of the encoding."""
    encoding = b"<</Differences[1/uni05DD/uni05D5/uni05DC/uni05E9]>>/FirstChar 1/LastChar 4/Widths[500 500 500 500]"
    return pdf_of(line(150, r"\001\002\003\004"), line(150, english)).replace(b"/WinAnsiEncoding", encoding, 1)


def clause(level, text, number=1, more=""):
    return paragraph(text, properties=f"<w:numPr>{values(ilvl=level, numId=number)}</w:numPr>{more}")


def contract():
    levels = (("upperRoman", "Article %1", values(pStyle="Heading1")), ("decimal", "%1.%2", "<w:isLgl/>"), ("lowerLetter", "(%3)", ""))
    definition = "".join(f'<w:lvl w:ilvl="{i}">{values(start=1, numFmt=kind)}{more}{values(lvlText=label)}</w:lvl>' for i, (kind, label, more) in enumerate(levels))
    numbering = (f'<w:abstractNum w:abstractNumId="0">{definition}</w:abstractNum>'
                 f'<w:abstractNum w:abstractNumId="1"><w:lvl w:ilvl="0">{values(start=7, numFmt="decimal", lvlText="%1.")}</w:lvl></w:abstractNum>'
                 f'<w:num w:numId="1">{values(abstractNumId=0)}</w:num><w:num w:numId="3">{values(abstractNumId=1)}</w:num>'
                 f'<w:num w:numId="2">{values(abstractNumId=0)}<w:lvlOverride w:ilvl="2">{values(startOverride=26)}</w:lvlOverride></w:num>')
    styles = (f'<w:style w:type="paragraph" w:styleId="Heading1">{values(name="heading 1")}<w:pPr><w:numPr>{values(numId=1)}</w:numPr></w:pPr></w:style>'
              f'<w:style w:type="paragraph" w:styleId="Part">{values(name="Part", basedOn="Heading1")}</w:style>')
    body = (paragraph("Scope", properties=values(pStyle="Heading1")), clause(1, "Staff"), clause(2, "Clerks"), clause(0, "Aside", 3),
            paragraph("Notice", properties=values(pStyle="Part")), clause(1, run("Secret", HIDDEN), more=f"<w:rPr>{HIDDEN}</w:rPr>"),
            clause(1, "Term"), clause(2, "Days"), clause(2, "Late", 2), clause(2, "Later", 2),
            clause(1, "<w:del><w:r><w:delText>Gone</w:delText></w:r></w:del>", more="<w:rPr><w:del/></w:rPr>"), clause(1, "Form"))
    return word_file("".join(body), numbering=numbering, styles=styles)


def memo(prefix):
    def box(text):
        return f"<w:pict><v:shape><v:textbox><w:txbxContent>{paragraph(text)}</w:txbxContent></v:textbox></v:shape></w:pict>"

    styles = (f'<w:style w:type="character" w:styleId="Note">{values(name="Note")}<w:rPr>{HIDDEN}</w:rPr></w:style>'
              f'<w:style w:type="paragraph" w:styleId="Draft">{values(name="Draft")}<w:rPr>{HIDDEN}</w:rPr></w:style>'
              f'<w:style w:type="paragraph" w:styleId="Rough">{values(name="Rough", basedOn="Draft")}</w:style>')
    body = (paragraph("Fee ", f'<w:fldSimple w:instr="REF fee">{run("40")}</w:fldSimple>', run(" secret", HIDDEN), run(" secret", values(rStyle="Note")),
                      f"<w:customXml><w:sdt><w:sdtPr/><w:sdtContent>{run(' of 50')}</w:sdtContent></w:sdt></w:customXml>",
                      '<w:r><w:footnoteReference w:id="5"/></w:r>'),
            paragraph("secret", run("Shown", values(vanish=0)), properties=values(pStyle="Rough")),
            paragraph(f'<w:r><mc:AlternateContent><mc:Choice Requires="v">{box("Box 60")}</mc:Choice><mc:Fallback>{box("Box 60")}</mc:Fallback>'
                      f"</mc:AlternateContent></w:r><w:r><w:rPr>{HIDDEN}</w:rPr>{box('secret')}</w:r>"),
            paragraph(field("FORMCHECKBOX", form="<w:checkBox><w:checked/></w:checkBox>"), '<w:r><w:sym w:font="Wingdings" w:char="F0A8"/></w:r>',
                      field("FORMDROPDOWN", form=f"<w:ddList>{values(result=1)}{values(listEntry=70)}{values(listEntry=80)}</w:ddList>")),
            paragraph(f'<w:hyperlink r:id="hyperlink">{run("Form")}</w:hyperlink>', " ", field('HYPERLINK "https://example.org/help"', "Help")))
    notes = f'<w:footnote w:id="5">{paragraph("Net", run(" secret", HIDDEN))}</w:footnote>'
    return word_file("".join(body), prefix, styles=styles, footnotes=notes)


def signs():
    def symbol(font, code):
        return f'<w:r><w:sym w:font="{font}" w:char="{code}"/></w:r>'

    def box(text, style=""):
        return paragraph(f'<w:r><w:pict><v:shape style="{style}"><v:textbox><w:txbxContent>{clause(0, text)}'
                         "</w:txbxContent></v:textbox></v:shape></w:pict></w:r>")

    numbering = (f'<w:abstractNum w:abstractNumId="0"><w:lvl w:ilvl="0">{values(start=1, numFmt="decimal", lvlText="%1.")}</w:lvl></w:abstractNum>'
                 f'<w:num w:numId="1">{values(abstractNumId=0)}</w:num>')
    inner = field("MERGEFIELD grade", "7")
    body = (paragraph("Fee ", field("SET old 900", "900"), f'<w:fldSimple w:instr="SET old 800">{run("800")}</w:fldSimple>', "50"),
            paragraph(field("IF INNER", "30").replace("INNER</w:instrText></w:r>", f"</w:instrText></w:r>{inner}")),
            paragraph("10", symbol("Arial", "2013"), "15", symbol("Wingdings", "F0E0"), "20", field("SYMBOL 45"), "25"),
            paragraph("10", run("6", values(position=8, sz=14))),
            clause(0, "Notice is ", more="<w:rPr><w:del/></w:rPr>"), clause(0, "30 days"),
            box("First"), box("secret", "visibility:hidden"), box("Second"))
    return word_file("".join(body), numbering=numbering)


def rates():
    def row(*cells, properties=""):
        return f"<w:tr><w:trPr>{properties}</w:trPr>{''.join(f'<w:tc>{paragraph(cell)}</w:tc>' for cell in cells)}</w:tr>"
    return word_file(f"<w:tbl>{row('Rates')}{row('Town', 'Bed', 'Meal')}{row('90', '20', properties=values(gridBefore=1))}</w:tbl>")


def rows_of(text):
    """The cells of a table in Markdown or HTML."""
    if "<table" in text:
        return [re.findall(r"<t[dh]\b[^>]*>(.*?)</t[dh]>", row, re.S) for row in text.split("<tr")[1:]]
    return [[cell.strip() for cell in row.split("|")[1:-1]] for row in text.splitlines()]


def odt_clauses():
    def items(*contents, attributes='text:style-name="Terms"'):
        return f"<text:list {attributes}>{''.join(f'<text:list-item>{content}</text:list-item>' for content in contents)}</text:list>"

    levels = "".join(f'<text:list-level-style-number text:level="{i}" style:num-format="1" text:display-levels="{i}"/>' for i in (1, 2))
    styles = (f'<text:list-style style:name="Terms">{levels}</text:list-style>'
              '<style:style style:name="Note" style:family="text"><style:text-properties text:display="none"/></style:style>')
    return odt_file(items("<text:p>Scope</text:p>", "<text:p>Notice</text:p>" + items("<text:p>Term</text:p>", attributes=""))
                    + '<text:p>Break<text:span text:style-name="Note">secret</text:span>'
                      "<draw:frame><draw:text-box><text:p>Box 60</text:p></draw:text-box></draw:frame></text:p>"
                    + items("<text:p>Pay</text:p>", attributes='text:style-name="Terms" text:continue-numbering="true"'), styles)


def odt_table(*rows):
    return f'<table:table><table:table-column table:number-columns-repeated="2"/>{"".join(rows)}</table:table>'


def odt_row(*cells):
    return f"<table:table-row>{''.join(cells)}</table:table-row>"


CELL = "<table:table-cell><text:p>77</text:p></table:table-cell>"
# Old releases of pandoc lose or shift the number 77 in each of these.
HARD_ODT = {
    "merged cells": odt_table(odt_row('<table:table-cell table:number-rows-spanned="2"/><table:table-cell/>'), odt_row("<table:covered-table-cell/>", CELL)),
    "header rows": odt_table(f"<table:table-header-rows>{odt_row(CELL, CELL)}</table:table-header-rows>", odt_row("<table:table-cell/>" * 2)),
    "headings in cells": odt_table(odt_row("<table:table-cell><text:h>77</text:h></table:table-cell>")),
    "tables in cells": odt_table(odt_row(f"<table:table-cell>{odt_table(odt_row(CELL))}</table:table-cell>")),
    "repeated cells": odt_table(odt_row('<table:table-cell table:number-columns-repeated="2"/>', CELL)).replace('"2"', '"3"', 1),
    "sections": '<text:section text:name="a"><text:p>77</text:p></text:section>',
    "fields": "<text:p><text:expression>77</text:expression></text:p>",
    "lists in cells": odt_table(odt_row("<table:table-cell><text:list><text:list-item><text:p>77</text:p></text:list-item></text:list></table:table-cell>")),
}

# The text that each list of a page gives.
LISTS = {
    '<ol><li>a</li><li data-value="2" title="x>y" VALUE=7>b<ul><li>c</li></ul></li><!-- <li> --><li>d</li></ol>': "1. a 7. b - c 8. d",
    '<ol type="a" start="25"><li>a<ol type="I"><li value="4">b</li></ol></li><li>c</li><li>d</li></ol>': "y. a IV. b z. c - d",
    '<ol reversed="" start="3"><li>a</li><li>b</li></ol>': "3. a 2. b",
    '<ol reversed=""><li>a</li><li>b</li></ol>': "- a - b",
    '<ol style="list-style: lower-roman"><li>a</li><li type="A">b</li><li>c</li></ol>': "i. a B. b iii. c",
    '<ol style="list-style-type: none"><li>4.1 a</li></ol>': "- 4.1 a",
}
# LibreOffice puts all text of a book into spans, and has such styles for them.
SPAN_STYLES = """.plain {} .bold { font-weight: bold; } .struck { text-decoration:  line-through; }
.raised { font-size: 0.8em; position: relative; top: -0.33em; vertical-align: baseline; }
.lowered { font-size: 0.8em; position: relative; top: 0.08em; vertical-align: baseline; } p .nested { vertical-align: super; }"""


def spans(*pieces):
    """A piece is a class and a text, or only a text."""
    pairs = (("plain", piece) if isinstance(piece, str) else piece for piece in pieces)
    return '<p class="text">' + "".join(f'<span class="{name}">{text}</span>' for name, text in pairs) + "</p>"


class SystemConvertersTest(LibraryCase):
    def path(self):
        return os.environ["PATH"]

    def is_older(self, command, release):
        said = subprocess.run(command, env={"PATH": self.path()}, capture_output=True, text=True, check=True)
        return tuple(map(int, re.search(r"(\d+)\.(\d+)", said.stdout + said.stderr).groups())) < release

    def read(self, files):
        """The entries of these files. `words` is the text with single blanks."""
        for name, content in files.items():
            self.put(name, content)
        server = self.server(*self.library(), env={"PATH": self.path()})

        def entry(name):
            found = documents(server, model=f"kb/{name}").get("data", [{}])[0]
            return ("text" in found or "problem" in found) and {**found, "words": " ".join(found.get("text", "").split())}

        return {name: wait_until(lambda name=name: entry(name), name) for name in files}

    def test_a_word_file_has_the_text_that_word_shows(self):
        read = self.read({"contract.docx": contract(), "memo.docx": memo("w"), "prefix.docx": memo("ns0"), "rates.docx": rates(),
                          "deep.docx": word_file("<w:sdt>" * 9999 + "</w:sdt>" * 9999)})
        self.assertEqual(read["contract.docx"]["words"],
                         "# Article I Scope 1.1 Staff (a) Clerks 7. Aside # Article II Notice 2.2 Term (a) Days (z) Late (aa) Later 2.3 Form")
        for name in ("memo.docx", "prefix.docx"):
            self.assertEqual(read[name]["words"],
                             "Fee 40 of 50[^1] Shown Box 60 ☒☐80 [Form](https://example.org/form) Help (https://example.org/help) [^1]: Net")
        self.assertEqual(rows_of(read["rates.docx"]["text"])[-2:], [["Town", "Bed", "Meal"], ["", "90", "20"]])
        self.assertIn("levels", read["deep.docx"]["problem"])
        self.assertEqual([entry["warning"] for entry in read.values() if entry.get("warning")], [])

    def test_what_a_word_processor_does_not_store_as_text_joins_no_numbers(self):
        odt = ('<text:p>secret<text:hidden-paragraph text:is-hidden="true"/></text:p>'
               '<text:p><text:a>10<text:tab/>15</text:a> <text:bookmark-ref>20<text:tab/>25</text:bookmark-ref></text:p>'
               '<text:p>7 <text:span text:style-name="Greek">m</text:span>g <text:span text:style-name="Greek">\uf057</text:span></text:p>')
        greek = '<style:style style:name="Greek" style:family="text"><style:text-properties style:font-name="Symbol"/></style:style>'
        read = self.read({"signs.docx": signs(), "link.odt": odt_file(odt, greek),
                          "path.pdf": pdf_of(line(50, r"CORP\\ann \\\\files\\2026"))})
        self.assertEqual(read["signs.docx"]["words"], "Fee 50 30 10\u201315→20\ufffd25 10<sup>6</sup> 1. Notice is 30 days 1. First 2. Second")
        self.assertIn("symbols or fields", read["signs.docx"]["warning"])
        self.assertEqual(re.findall(r"\w+", read["link.odt"]["text"]), ["10", "15", "20", "25", "7", "\u03bcg", "\u03a9"])
        self.assertEqual(read["path.pdf"]["words"], r"CORP\ann \\files\2026")

    def test_an_odt_file_has_no_wrong_number(self):
        read = self.read({"terms.odt": odt_clauses(), **{f"{kind}.odt": odt_file(f"<text:p>Sum</text:p>{body}") for kind, body in HARD_ODT.items()}})
        self.assertEqual(read["terms.odt"]["words"], "1. Scope 2. Notice - Term Box 60 Break - Pay")
        is_old = self.is_older(["pandoc", "--version"], (3, 12))
        for kind in HARD_ODT:
            if is_old:
                self.assertRegex(read[f"{kind}.odt"]["problem"], f"misreads its {kind}.*install.*pandoc>=3.12")
            else:
                self.assertIn("77", read[f"{kind}.odt"]["text"])

    def assert_page_and_book_read(self, body, wanted, css=""):
        read = self.read({"page.html": f"<style>{css}</style>{body}", "book.epub": epub_file(body, css)})
        self.assertEqual({name: entry["words"] for name, entry in read.items()}, dict.fromkeys(read, wanted))

    def test_an_item_of_a_page_or_a_book_has_its_true_number_or_none(self):
        self.assert_page_and_book_read("<p>Next</p>".join(LISTS), " Next ".join(LISTS.values()))

    def test_spans_neither_split_a_number_nor_join_two(self):
        body = (spans("Fee 1", ("bold", "5"), "00 for 10", ("raised", "6"), " of H", ("lowered", "2"), "O in ", ("struck", "10"), "20 days")
                + spans(("unknown", "T"), "ake 10", ("nested", "-3"), " or 5.", ("unknown", "2"))
                + '<p>7<span style="vertical-align: super">1</span> 8<span id="page9">9</span> 1<span lang="en">2</span></p>')
        self.assert_page_and_book_read(body, "Fee 1500 for 10<sup>6</sup> of H<sub>2</sub>O in ~~10~~20 days Take 10 -3 or 5. 2 7<sup>1</sup> 8 9 12", SPAN_STYLES)

    def test_a_pdf_keeps_its_numbers_apart_and_names_its_losses(self):
        numbers = line(150, "From 3-") + line(136, "5 at $40", ("2",), " each") + line(50, ("12",), "30 days")
        read = self.read({"numbers.pdf": pdf_of(numbers, line(50, ("1",), " and 120")), "gap.pdf": pdf_of(line(50, "One"), "", line(50, "Three") + "oops"),
                          "hebrew.pdf": hebrew_pdf("a"), "english.pdf": hebrew_pdf("A greeting")})
        self.assertEqual((read["numbers.pdf"]["words"], read["numbers.pdf"].get("warning")),
                         ("From 3- 5 at $40<sup>2</sup> each <sup>12</sup>30 days 1 and 120", None))
        self.assertRegex(read["gap.pdf"]["warning"], "page 2 has no text.*MuPDF says.*oops")
        if self.is_older(["mutool", "-v"], (1, 27)):
            self.assertRegex(read["hebrew.pdf"]["problem"], "right-to-left.*install.*mupdf>=1.27")
            self.assertIn("right-to-left", read["english.pdf"]["warning"])
        else:
            self.assertEqual(read["hebrew.pdf"]["words"], "שלום a")


@unittest.skipUnless(shutil.which("micromamba"), "the current converters come from conda-forge, which needs micromamba")
class CurrentConvertersTest(SystemConvertersTest):
    def path(self):
        return subprocess.run([ROOT / "tools/with_converters.sh", "printenv", "PATH"], env=USERS_ENVIRONMENT, capture_output=True, text=True,
                              check=True).stdout.strip()

    def test_a_formula_is_read_once(self):
        drawn = '<span class="katex-html"><span class="mord">1</span><span class="mord">0</span></span>'
        self.assert_page_and_book_read(f'<p>Sum <math xmlns="http://www.w3.org/1998/Math/MathML"><mn>10</mn></math>{drawn}</p>', "Sum $`10`$")

    def test_they_are_current(self):
        self.assertFalse(self.is_older(["pandoc", "--version"], (3, 12)) or self.is_older(["mutool", "-v"], (1, 27)))


if __name__ == "__main__":
    unittest.main()
