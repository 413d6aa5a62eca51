"""Answers a question from a folder of Markdown files. usage: rag.py FOLDER QUESTION [URL]"""
import pathlib
import sys

import httpx
from langchain_core.documents import Document
from langchain_core.vectorstores import InMemoryVectorStore
from langchain_openai import ChatOpenAI, OpenAIEmbeddings

folder, question = sys.argv[1:3]
url = sys.argv[3] if len(sys.argv) > 3 else "http://127.0.0.1:8080/v1"

# An empty name selects the server's first model of that kind.
embedder = OpenAIEmbeddings(model="", base_url=url, api_key="none", check_embedding_ctx_length=False)
chat = ChatOpenAI(model="", base_url=url, api_key="none", temperature=0, max_tokens=200)

paragraphs = [Document(text, metadata={"file": path.name})
              for path in sorted(pathlib.Path(folder).glob("*.md"))
              for text in path.read_text(encoding="utf-8").split("\n\n") if len(text) > 60]
if not paragraphs:
    sys.exit(f"{folder} has no Markdown files with text")
index = InMemoryVectorStore.from_documents(paragraphs, embedder)
found = index.similarity_search(question, k=20)

ranking = httpx.post(f"{url}/rerank", timeout=600,
                     json={"query": question, "documents": [one.page_content for one in found], "top_n": 3})
best = [found[result["index"]] for result in ranking.raise_for_status().json()["results"]]

context = "\n\n".join(one.page_content for one in best)
print(chat.invoke(f"{context}\n\nAnswer briefly from the text above: {question}").text)
print("Sources:", ", ".join(dict.fromkeys(one.metadata["file"] for one in best)))
