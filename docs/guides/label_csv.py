"""Adds a column "label" to a CSV file, with `kvasir batch`. usage: label_csv.py INPUT.csv COLUMN OUTPUT.csv"""

import csv
import hashlib
import io
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys

LABELS = ["positive", "negative"]
INSTRUCTION = "You read the reviews of a shop's customers. Say in one word whether a review is positive or negative."
NUMBER = re.compile(r"[+-][$€£]?(?=[.,]?\d)(\d{1,3}([.,'\s]\d{3})+|\d*)([.,]\d*)?([eE][+-]?\d+)?\s?[%€]?")


def request_for(text: str) -> dict[str, object]:
    """The shared instruction comes first, so that it is computed once. Reasoning would use up max_tokens."""
    return {"messages": [{"role": "system", "content": INSTRUCTION},
                         {"role": "user", "content": f"Review: {text}\nSentiment:"}],
            "structured_outputs": {"choice": LABELS}, "reasoning_effort": "none", "temperature": 0, "max_tokens": 50}


def id_for(text: str) -> str:
    """A text keeps its id, and so its result, when rows are added, moved or deleted."""
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def read_rows(path: str, text: str, delimiter: str) -> list[list[str]]:
    reader = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter, strict=True)
    rows: list[list[str]] = []
    line = 1  # where the next row begins
    try:
        for row in reader:
            if any(map(str.strip, row)) or (rows and len(row or [""]) == len(rows[0])):
                rows.append(row := row or [""])
                if len(row) != len(rows[0]):
                    raise csv.Error(f"{len(row)} fields instead of {len(rows[0])}")
            line = reader.line_num + 1
    except csv.Error as error:
        sys.exit(f"{path}: line {line}: {error}; check the quotes of that row")
    return rows


def read_table(path: str, column: str) -> tuple[list[list[str]], str]:
    """Returns the rows, beginning with the header, and their delimiter."""
    data = pathlib.Path(path).read_bytes()
    text = data.decode("utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig")
    csv.field_size_limit(sys.maxsize)
    headers: list[list[str]] = []
    for delimiter in ",;\t":
        rows = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter)
        headers.append(next((row for row in rows if any(map(str.strip, row))), []))
        if column in headers[-1]:
            return read_rows(path, text, delimiter), delimiter
    found = ", ".join(repr(name) for name in max(headers, key=len)) or "none"
    sys.exit(f"{path}: the first row has no column {column!r}; it has {found}. Capitals and spaces count")


def read_results(path: str) -> tuple[dict[str, str], dict[str, str]]:
    """Returns the labels, and the reasons why the other texts have none. Both are by id."""
    labels, problems = {}, {}
    with open(path, encoding="utf-8") as lines:
        for result in map(json.loads, lines):
            name = result["custom_id"]
            if result["error"]:
                problems[name] = result["error"]["message"]
            elif "omitted" in result["kvasir"]:
                problems[name] = "the model did not get the whole text"
            elif (label := (result["response"]["body"]["choices"][0]["message"]["content"] or "").strip()) in LABELS:
                labels[name] = label
            else:
                problems[name] = "the answer is empty or cut; raise max_tokens in this script"
    return labels, problems


def as_text(cell: str) -> str:
    """A spreadsheet would run a cell that begins like a formula, unless an apostrophe comes first."""
    return f"'{cell}" if cell.lstrip().startswith(tuple("=+-@＝＋－＠")) and not NUMBER.fullmatch(cell.strip()) else cell


def ask(texts: list[str], target: str) -> tuple[dict[str, str], dict[str, str]]:
    """Returns what read_results does. Exits if the job has stopped before its end."""
    requests, results = f"{target}.requests.jsonl", pathlib.Path(f"{target}.results.jsonl")
    with open(requests, "w", encoding="utf-8") as file:
        for text in texts:
            print(json.dumps({"custom_id": id_for(text), "url": "/v1/chat/completions", "body": request_for(text)}), file=file)
    results.touch()
    with results.open() as before:
        code = subprocess.run(["kvasir", "batch", "-i", requests, "-o", results]).returncode
        # A job that has reached its end replaces the file, even if some rows have failed.
        has_ended = not os.path.samestat(os.fstat(before.fileno()), results.stat())
    if code == 2 and results.stat().st_size:
        print(f"For another table or model, choose another name than {target}.", file=sys.stderr)
    if code and not has_ended:
        sys.exit(code)
    return read_results(str(results))


def write_table(target: str, rows: list[list[str]], delimiter: str) -> None:
    """An earlier file, which may be the input, is replaced only when the new one is whole."""
    path = pathlib.Path(target).resolve()
    unfinished = path.with_name(f"{path.name}.part")
    try:
        with unfinished.open("w", encoding="utf-8-sig", newline="") as file:  # Excel needs the byte order mark.
            if path.exists():
                shutil.copymode(path, unfinished)
            csv.writer(file, delimiter=delimiter).writerows(map(as_text, row) for row in rows)
        unfinished.replace(path)
    finally:
        unfinished.unlink(missing_ok=True)


def main(source: str, column: str, target: str) -> int:
    (header, *rows), delimiter = read_table(source, column)
    texts = [row[header.index(column)] for row in rows]
    asked = [text for text in dict.fromkeys(texts) if text.strip()]
    labels, problems = ask(asked, target) if asked else ({}, {})
    table = [[*header, "label"]]
    for number, (row, text) in enumerate(zip(rows, texts), 2):
        label = labels.get(id_for(text), "") if text.strip() else ""
        table.append([*row, label])
        if not label:
            print(f"{target}: row {number} has no label: {problems.get(id_for(text), 'its text is empty')}", file=sys.stderr)
    write_table(target, table, delimiter)
    return 0 if all(id_for(text) in labels for text in asked) else 1


if __name__ == "__main__":
    try:
        sys.exit(main(*sys.argv[1:]) if len(sys.argv) == 4 else __doc__)
    except UnicodeDecodeError:
        sys.exit(f"{sys.argv[1]}: save it as CSV in UTF-8")
    except OSError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
