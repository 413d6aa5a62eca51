"""Adds a column "label" to a CSV file, with `kvasir batch`. usage: label_csv.py INPUT.csv COLUMN OUTPUT.csv"""

import csv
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


def read_table(path: str, column: str) -> tuple[list[list[str]], str]:
    """Returns the rows, beginning with the header, and their delimiter."""
    data = pathlib.Path(path).read_bytes()
    text = data.decode("utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig")
    csv.field_size_limit(sys.maxsize)
    for delimiter in ",;\t":
        rows = [row for row in csv.reader(io.StringIO(text, newline=""), delimiter=delimiter) if any(map(str.strip, row))]
        if rows and column in rows[0]:
            for number, row in enumerate(rows, 1):
                if len(row) != len(rows[0]):
                    sys.exit(f"{path}: row {number} has {len(row)} fields instead of {len(rows[0])}; check its quotes")
            return rows, delimiter
    sys.exit(f"{path}: the first row has no column {column!r}")


def main(source: str, column: str, target: str) -> int:
    (header, *rows), delimiter = read_table(source, column)
    requests, results = f"{target}.requests.jsonl", f"{target}.results.jsonl"
    with open(requests, "w", encoding="utf-8") as file:
        for number, row in enumerate(rows, 1):
            print(json.dumps({"custom_id": f"row-{number}", "method": "POST", "url": "/v1/chat/completions",
                              "body": request_for(row[header.index(column)])}), file=file)

    if code := subprocess.run(["kvasir", "batch", "-i", requests, "-o", results]).returncode:
        return code

    # The results have the order of the requests. Excel needs the byte order mark.
    with open(results, encoding="utf-8") as lines, open(target, "w", encoding="utf-8-sig", newline="") as file:
        writer = csv.writer(file, delimiter=delimiter)
        writer.writerow([*header, "label"])
        for row, result in zip(rows, map(json.loads, lines)):
            writer.writerow([*row, result["response"]["body"]["choices"][0]["message"]["content"]])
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
