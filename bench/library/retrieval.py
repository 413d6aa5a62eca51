"""Ordinary RAG, with which a library is compared: an embedder finds 20 passages, and a reranker chooses three."""

import json
import operator
import re
import urllib.parse
from typing import Any

from served import Served

from http_client import Process, request

EMBEDDER, RERANKER = "sentence-transformers/all-MiniLM-L6-v2", "cross-encoder/ms-marco-MiniLM-L6-v2"
PASSAGE_CHARACTERS = 1250  # Three then have about 800 tokens.
INSTRUCTION = "Answer the question from the passages before it. If they lack the answer, say so."


def passages_of(library: Served) -> list[str]:
    """Runs of whole sentences, from the texts as the server has converted them."""
    passages = []
    for document in library.documents():
        text = library.call("/v1/documents?model=" + urllib.parse.quote(document["id"]))["data"][0]["text"]
        passages.append("")
        for sentence in re.split(r"(?<=\.\s)", text):
            if passages[-1] and len(passages[-1]) + len(sentence) > PASSAGE_CHARACTERS:
                passages.append("")
            passages[-1] += sentence
    return passages


def chats_for(program: str, passages: list[str], questions: list[str]) -> list[list[dict[str, str]]]:
    with Process(program, "serve", EMBEDDER, RERANKER, "--truncation", "auto", "--kv-disk", "off") as server:
        def post(path: str, **body: Any) -> Any:
            return json.loads(request(server.port, "POST", path, body)[1])

        def embedding_of(text: str) -> list[float]:
            return list(post("/v1/embeddings", model=EMBEDDER, input=text)["data"][0]["embedding"])

        embeddings = {passage: embedding_of(passage) for passage in passages}
        chats = []
        for question in questions:
            asked = embedding_of(question)
            near = sorted(embeddings, key=lambda passage: -sum(map(operator.mul, asked, embeddings[passage])))[:20]
            ranking = post("/v1/rerank", model=RERANKER, query=question, documents=near, top_n=3)["results"]
            content = "\n\n".join([*(near[result["index"]] for result in ranking), question])
            chats.append([{"role": "system", "content": INSTRUCTION}, {"role": "user", "content": content}])
        return chats
