"""What both engines get: texts to tokenize, chats to render, and a long text to score."""

import pathlib
from typing import Any

Chat = dict[str, Any]  # The fields `messages` and `tools`, with arguments as objects.

TEXTS = {
    "English": "It's 3:45pm; they'll've paid $1,234,567.89 (12.5 %) by 2031-07-04... WON'T THEY?!",
    "Latin letters": "Größenwahn, déjà vu, İstanbul'da ışık, Đường phố Hà Nội, źdźbło, ¿año?",
    "Greek and Cyrillic": "Η γρήγορη αλεπού πήδηξε. Съешь ещё этих мягких булок, ґудзик.",
    "Arabic and Hebrew": "مَرْحَبًا بالعالم ١٢٣، שָׁלוֹם עולם",
    "Indic scripts and Thai": "नमस्ते दुनिया, क्षत्रिय १२३ বাংলা தமிழ் ภาษาไทยไม่มีช่องว่าง",
    "Chinese, Japanese and Korean": "今天天气很好，我们去公园吧。東京タワーへ行きました！ ｶﾀｶﾅ ＡＢＣ１２３ 안녕하세요 𠮷",
    "Python": 'def f(x: int) -> str:\n    if x >= 0x1F:\n\t\treturn f"{x!r:>8}\\n"  # TAB\n\n\n        pass\n',
    "C++ and markup": 'for (auto& [k, v] : m) { p->n += v<<2; }\r\n<a href="//example.org/?q=1&r=%20">x</a>',
    "emoji": "👍🏽 👩‍👩‍👧‍👦 🇳🇴 ❤️ 1️⃣ 🫠🙂🙂",
    "spaces": "  two,   three \n \n\n\t\ttabs\u00a0no-break\u2003em\u3000wide\u200bzero\u2028line\x0b\x0c end   ",
    "unnormalized letters": "cafe\u0301 \u212b \ufb01n \u1112\u1161\u11ab x\u00b2 \u00ad\ufeff",
    "long runs": "=" * 100 + " " * 70 + "1234567890" * 5 + "\n" * 20 + "a" * 90,
}

SYSTEM = {"role": "system", "content": "You answer briefly."}
TURNS = [{"role": "user", "content": "Was heißt 猫?"},
         {"role": "assistant", "content": "It means \"cat\"."},
         {"role": "user", "content": "Thanks!\n\nAnd <dog> & 'bird'?"}]

TOOL_NAME = "get_weather"
ARGUMENT = "Tromsø"  # Only the call has this word, so a prompt that lacks it has dropped the call.
TOOLS = [{"type": "function", "function": {
    "name": TOOL_NAME, "description": "Tells the weather in a city.",
    "parameters": {"type": "object", "required": ["city"], "properties": {
        "city": {"type": "string", "description": "The city's name"},
        "days": {"type": "integer", "description": "Days from today"}}}}}]
QUESTION = {"role": "user", "content": "Will it snow at home tomorrow?"}
CALL_ID = "a1b2c3d4e"  # Mistral's templates insist on nine letters or digits.
CALL = {"role": "assistant", "content": "", "tool_calls": [
    {"id": CALL_ID, "type": "function", "function": {"name": TOOL_NAME, "arguments": {"city": ARGUMENT, "days": 1}}}]}
RESULT = {"role": "tool", "tool_call_id": CALL_ID, "content": "Snow, -3 °C"}

# Kvasir deliberately rewrites a chat that a template rejects or shortens, and Transformers does not. So each check takes
# the first chat whose prompt has the given words.
PLAIN_CHATS: list[tuple[str, Chat, list[str]]] = [
    ("a system prompt and two turns", {"messages": [SYSTEM, *TURNS]}, [SYSTEM["content"], "bird"]),
    ("two turns; the template takes no system prompt", {"messages": TURNS}, ["bird"])]
TOOL_CHATS: list[tuple[str, Chat, list[str]]] = [
    ("a tool, its call and the result", {"messages": [QUESTION, CALL, RESULT], "tools": TOOLS}, ["Days from today", ARGUMENT]),
    ("a tool; the template renders no calls", {"messages": [QUESTION], "tools": TOOLS}, ["Days from today"])]

DATE = "2026-01-31"  # For templates that print the date, in case midnight falls between the two engines.


def long_text() -> str:
    """Pages of the manual, since no model knows them by heart. A memorized text would hide small errors."""
    manual = pathlib.Path(__file__).resolve().parents[2] / "docs"
    return "\n".join((manual / f"{page}.md").read_text() for page in ("KV", "CLUSTER", "OPERATIONS", "ROUTING"))
