"""Adds a column "label" to a CSV file, with `kvasir batch`. usage: label_csv.py INPUT.csv COLUMN OUTPUT.csv"""

import csv
import hashlib
import io
import json
import pathlib
import subprocess
import sys

LABELS = ["positive", "negative"]
INSTRUCTION = "You read the reviews of a shop's customers. Say in one word whether a review is positive or negative."


def request_for(text: str) -> dict[str, object]:
    """The shared instruction comes first, so that it is computed once."""
    return {"messages": [{"role": "system", "content": INSTRUCTION},
                         {"role": "user", "content": f"Review: {text}\nSentiment:"}],
            "structured_outputs": {"choice": LABELS}, "temperature": 0, "max_tokens": 10}


def id_for(text: str) -> str:
    """A text keeps its id, and so its result, when rows are added, moved or deleted."""
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def read_rows(path: str, text: str, delimiter: str) -> list[list[str]]:
    reader = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter, strict=True)
    rows: list[list[str]] = []
    line = 1  # where the next row begins
    try:
        for row in reader:
            if any(map(str.strip, row)):
                rows.append(row)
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
    for delimiter in ",;\t":
        rows = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter)
        if column in next((row for row in rows if any(map(str.strip, row))), []):
            return read_rows(path, text, delimiter), delimiter
    sys.exit(f"{path}: the first row has no column {column!r}")


def main(source: str, column: str, target: str) -> int:
    (header, *rows), delimiter = read_table(source, column)
    texts = [row[header.index(column)] for row in rows]
    requests, results = f"{target}.requests.jsonl", f"{target}.results.jsonl"
    with open(requests, "w", encoding="utf-8") as file:
        for text in dict.fromkeys(texts):
            print(json.dumps({"custom_id": id_for(text), "method": "POST", "url": "/v1/chat/completions",
                              "body": request_for(text)}), file=file)

    if code := subprocess.run(["kvasir", "batch", "-i", requests, "-o", results]).returncode:
        if code == 2 and pathlib.Path(results).exists():
            print(f"For another table or model, choose another name than {target}.", file=sys.stderr)
        return code

    with open(results, encoding="utf-8") as lines:
        labels = {result["custom_id"]: result["response"]["body"]["choices"][0]["message"]["content"]
                  for result in map(json.loads, lines)}
    # Excel needs the byte order mark.
    with open(target, "w", encoding="utf-8-sig", newline="") as file:
        writer = csv.writer(file, delimiter=delimiter)
        writer.writerow([*header, "label"])
        writer.writerows([*row, labels[id_for(text)]] for row, text in zip(rows, texts))
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(*sys.argv[1:]) if len(sys.argv) == 4 else __doc__)
    except UnicodeDecodeError:
        sys.exit(f"{sys.argv[1]}: save it as CSV in UTF-8")
    except OSError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
