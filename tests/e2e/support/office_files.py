"""Writes small Word, ODT and EPUB files from their XML."""

import io
import zipfile

SCHEMAS = "http://schemas.openxmlformats.org"
RELATIONS = f"{SCHEMAS}/officeDocument/2006/relationships"
WORD_NAMESPACES = {"w": f"{SCHEMAS}/wordprocessingml/2006/main", "r": RELATIONS, "mc": f"{SCHEMAS}/markup-compatibility/2006",
                   "v": "urn:schemas-microsoft-com:vml"}
ODT_NAMESPACES = {name: f"urn:oasis:names:tc:opendocument:xmlns:{kind}:1.0" for name, kind in (
    ("office", "office"), ("style", "style"), ("text", "text"), ("table", "table"), ("draw", "drawing"), ("manifest", "manifest"))}


def zip_of(files):
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return buffer.getvalue()


def part(root, namespaces, content):
    declarations = "".join(f' xmlns:{prefix}="{name}"' for prefix, name in namespaces.items())
    return f'<?xml version="1.0" encoding="UTF-8"?><{root}{declarations}>{content}</{root}>'


def relations(targets):
    entries = "".join(f'<Relationship Id="{kind}" Type="{RELATIONS}/{kind}" Target="{target}"/>' for kind, target in targets.items())
    return f'<Relationships xmlns="{SCHEMAS}/package/2006/relationships">{entries}</Relationships>'


def word_file(body, prefix="w", **parts):
    """`parts` are such as styles, numbering and footnotes. The relation `hyperlink` leads to a web page."""
    files = {"word/document.xml": part("w:document", WORD_NAMESPACES, f"<w:body>{body}</w:body>"),
             **{f"word/{name}.xml": part(f"w:{name}", WORD_NAMESPACES, content) for name, content in parts.items()}}
    files = {name: xml.replace("xmlns:w=", f"xmlns:{prefix}=").replace("w:", f"{prefix}:") for name, xml in files.items()}
    kind = "application/vnd.openxmlformats-"
    return zip_of({"[Content_Types].xml": f'<Types xmlns="{SCHEMAS}/package/2006/content-types">'
                                          f'<Default Extension="rels" ContentType="{kind}package.relationships+xml"/>'
                                          f'<Default Extension="xml" ContentType="{kind}officedocument.wordprocessingml.document.main+xml"/></Types>',
                   "_rels/.rels": relations({"officeDocument": "word/document.xml"}),
                   "word/_rels/document.xml.rels": relations({"hyperlink": "https://example.org/form", **{name: f"{name}.xml" for name in parts}}),
                   **files})


def values(**children):
    """Such as <w:start w:val="1"/>."""
    return "".join(f'<w:{name} w:val="{value}"/>' for name, value in children.items())


def run(text, properties=""):
    return f'<w:r><w:rPr>{properties}</w:rPr><w:t xml:space="preserve">{text}</w:t></w:r>'


def paragraph(*pieces, properties=""):
    """A piece is XML, or the text of a run."""
    return f"<w:p><w:pPr>{properties}</w:pPr>{''.join(piece if piece.startswith('<') else run(piece) for piece in pieces)}</w:p>"


def field(instruction, result="", form=""):
    def mark(kind, content=""):
        return f'<w:r><w:fldChar w:fldCharType="{kind}">{content}</w:fldChar></w:r>'
    shown = mark("separate") + run(result) if result else ""
    return f"{mark('begin', form and f'<w:ffData>{form}</w:ffData>')}<w:r><w:instrText>{instruction}</w:instrText></w:r>{shown}{mark('end')}"


def odt_file(body, styles=""):
    kind = "application/vnd.oasis.opendocument.text"
    entries = "".join(f'<manifest:file-entry manifest:full-path="{path}" manifest:media-type="{media}"/>'
                      for path, media in (("/", kind), ("content.xml", "text/xml"), ("styles.xml", "text/xml")))
    return zip_of({"mimetype": kind, "META-INF/manifest.xml": part("manifest:manifest", ODT_NAMESPACES, entries),
                   "styles.xml": part("office:document-styles", ODT_NAMESPACES, f"<office:styles>{styles}</office:styles>"),
                   "content.xml": part("office:document-content", ODT_NAMESPACES, f"<office:body><office:text>{body}</office:text></office:body>")})


def epub_file(body, css=""):
    container = ('<container xmlns="urn:oasis:names:tc:opendocument:xmlns:container"><rootfiles>'
                 '<rootfile full-path="book.opf" media-type="application/oebps-package+xml"/></rootfiles></container>')
    package = ('<package xmlns="http://www.idpf.org/2007/opf"><metadata/><manifest><item id="a" href="a.xhtml" media-type="application/xhtml+xml"/>'
               '<item id="b" href="b.png" media-type="image/png"/></manifest><spine><itemref idref="a"/></spine></package>')
    return zip_of({"mimetype": "application/epub+zip", "META-INF/container.xml": container,
                   "book.opf": package, "styles/": "", "styles/a.css": css, "b.png": b"\x89PNG",
                   "a.xhtml": part("html", {}, f'<head><link href="styles/a.css" rel="stylesheet"/></head><body>{body}</body>')})
