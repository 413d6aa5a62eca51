"""Using the web UI."""

IDLE = "document.getElementById('send').textContent === 'Send'"
LINES = "[...document.querySelectorAll('article.assistant .reuse')]"
# Keeps the body and the status of the last request to each path.
WATCH_REQUESTS = """window.sent = {};
  const send = fetch;
  window.fetch = async (path, options) => {
    const reply = await send(path, options);
    if (options?.body) sent[path] = {...JSON.parse(options.body), status: reply.status};
    return reply;
  };"""
# As release 0.5.0 stored it.
OLD_CHAT = {"id": "1-2", "title": "First", "settings": {}, "blocks": [], "changed": 1, "owner": "", "messages": [
    {"role": "user", "content": "First", "pictures": [], "files": [{"name": "a.txt", "text": "Quill"}]},
    {"role": "assistant", "content": "One", "thinking": ""},
    {"role": "user", "content": "Second", "pictures": [], "files": []},
    {"role": "assistant", "content": "Two", "thinking": ""}]}


def pdf_of(*pages):
    """A PDF with these content streams, and a script that runs when a viewer opens it."""
    objects = ["<</Type/Catalog/Pages 2 0 R/OpenAction<</S/JavaScript/JS(window.bad=1)>>>>",
               f"<</Type/Pages/Count {len(pages)}/Kids[{' '.join(f'{3 + 2 * i} 0 R' for i in range(len(pages)))}]>>"]
    for page in pages:
        objects += [f"<</Type/Page/Parent 2 0 R/MediaBox[0 0 300 200]/Contents {len(objects) + 2} 0 R"
                    "/Resources<</Font<</F<</Type/Font/Subtype/Type1/BaseFont/Helvetica/Encoding/WinAnsiEncoding>>>>>>>>",
                    f"<</Length {len(page)}>>stream\n{page}\nendstream"]
    text, table = "%PDF-1.4\n", f"xref\n0 {len(objects) + 1}\n0000000000 65535 f \n"
    for number, body in enumerate(objects, 1):
        table += f"{len(text):010} 00000 n \n"
        text += f"{number} 0 obj\n{body}\nendobj\n"
    return f"{text}{table}trailer<</Size {len(objects) + 1}/Root 1 0 R>>\nstartxref\n{len(text)}\n%%EOF".encode("latin-1")


def ask(browser, text):
    browser.run("document.getElementById('text').focus()")
    browser.type(text)
    browser.press("Enter")
