#include "text/chat/harmony.h"

#include <algorithm>
#include <string>

namespace kvasir {
namespace {

constexpr std::string_view kHarmonyChannel = "<|channel|>", kHarmonyMessage = "<|message|>";
constexpr std::string_view kHarmonyFinal = "<|channel|>final<|message|>";
constexpr std::string_view kHarmonyRecipient = "to=";
constexpr size_t kMaxHeaderParts = 16;

// Only an offered tool may lack the namespace. Other recipients, such as `browser.open`, are not the client's.
MarkerMatch MatchRecipient(MarkedText text, size_t at) {
  const MarkerMatch match = MatchMarker(text, at, MarkerOf("functions.$name"));
  if (match.fit != Fit::kNo) return match;
  text.any_name = false;
  const MarkerMatch bare = MatchMarker(text, at, MarkerOf("$name"));
  return bare.fit == Fit::kYes && MatchBytes(text, bare.end, ".") == Fit::kYes ? MarkerMatch()
                                                                               : bare;
}

// A tag, the beginning of a recipient, or a word. The match has it as its `word`.
MarkerMatch MatchHeaderPart(const MarkedText& text, size_t at, bool is_first) {
  constexpr std::string_view kParts[] = {kHarmonyChannel, kHarmonyMessage, kHarmonyRecipient,
                                         "<|constrain|>", "<|start|>"};
  for (const std::string_view part : kParts) {
    const Fit fit = MatchBytes(text, at, part);
    if (fit != Fit::kNo) return {.fit = fit, .end = at + part.size(), .word = part};
  }
  const std::string_view rest = text.bytes.substr(at, kMaxGapBytes);
  const size_t size = rest.find_first_of("< \t\r\n");
  if (is_first || size == 0) return {};
  if (size != std::string_view::npos)
    return {.fit = Fit::kYes, .end = at + size, .word = rest.substr(0, size)};
  return {text.ended || rest.size() == kMaxGapBytes ? Fit::kNo : Fit::kUndecided};
}

}  // namespace

void AddHarmony(std::string_view template_source, AnswerFormat* format) {
  if (format->text.open != kHarmonyFinal) {
    if (template_source.find(kHarmonyFinal) == std::string_view::npos) return;
    // In Ollama's template, texts and calls begin alike, so a probe takes that for the header of the turn.
    *format = {.text = {std::string(kHarmonyFinal), "<|return|>"}};
  }
  if (format->thoughts.open.empty())
    format->thoughts = {"<|channel|>analysis<|message|>", "<|end|><|start|>assistant"};
  format->channels = format->is_harmony = true;
  format->preamble = "<|channel|>commentary<|message|>";
  // A grammar allows the recipient before or behind the channel, with or without a content type.
  const auto add = [&](const char* open, const std::string& head) {
    const CallForm form = {
        .open = open, .head = MarkerOf(head).append(kHarmonyMessage), .close = "<|call|>"};
    const auto is_same = [&](const CallForm& other) {
      return other.open == form.open && other.head == form.head;
    };
    if (std::ranges::none_of(format->calls, is_same)) format->calls.push_back(form);
  };
  for (const std::string type : {" json", " <|constrain|>json", "<|constrain|>json", ""}) {
    add("to=functions.", "$name<|channel|>commentary" + type);
    add("<|channel|>commentary to=functions.", "$name" + type);
  }
}

HarmonyHeader MatchHarmonyHeader(const MarkedText& text, size_t at) {
  HarmonyHeader header;
  std::string_view previous;
  for (size_t count = 0; count < kMaxHeaderParts; ++count) {
    const bool is_recipient = previous == kHarmonyRecipient;
    const MarkerMatch part =
        is_recipient ? MatchRecipient(text, at) : MatchHeaderPart(text, at, count == 0);
    if (part.fit != Fit::kYes) return {{part.fit}};
    if (is_recipient) {
      if (header.is_call &&
          (part.name != header.match.name || part.other_name != header.match.other_name))
        break;
      header.match = part;
      header.is_call = true;
    } else if (part.word == kHarmonyMessage) {
      header.match.fit = Fit::kYes;
      header.match.end = part.end;
      return header;
    } else if (previous == kHarmonyChannel) {
      header.is_analysis = part.word == "analysis";
    }
    previous = part.word;
    at = text.SkipSpace(part.end);
  }
  return {};
}

}  // namespace kvasir
