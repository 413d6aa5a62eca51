#include "text/chat/bare_call.h"

#include <algorithm>

namespace kvasir {
namespace {

constexpr std::string_view kCodeFence = "```";

}  // namespace

Fit BareCallReader::Read(const MarkedText& text, size_t at) {
  Fit fit = is_open_ ? Fit::kYes : ReadOpening(text, at);
  if (fit == Fit::kYes && calls_.empty()) fit = ReadJson(text);
  if (fit != Fit::kYes) return fit;
  size_t end = text.SkipSpace(read_);
  if (is_fenced_ && end < text.bytes.size()) {
    fit = MatchBytes(text, end, kCodeFence);
    if (fit != Fit::kYes) return fit;
    end = text.SkipSpace(end + kCodeFence.size());
  }
  if (end < text.bytes.size() || text.cut) return Fit::kNo;
  return text.ended ? Fit::kYes : Fit::kUndecided;
}

Fit BareCallReader::ReadOpening(const MarkedText& text, size_t at) {
  const Fit fence = MatchBytes(text, at, kCodeFence);
  if (fence == Fit::kUndecided) return fence;
  is_fenced_ = fence == Fit::kYes;
  if (is_fenced_) {
    const MarkerMatch language = MatchMarker(text, at + kCodeFence.size(), {&kWordSlot, 1});
    if (language.fit == Fit::kUndecided) return language.fit;
    at = text.SkipSpace(language.end);
  }
  read_ = at;
  if (MatchBytes(text, at, "[") == Fit::kYes) at = text.SkipSpace(at + 1);
  const Fit fit = MatchBytes(text, at, "{");
  is_open_ = fit == Fit::kYes;
  return fit;
}

Fit BareCallReader::ReadJson(const MarkedText& text) {
  const auto is_offered = [&](const std::string& name) {
    return std::ranges::count(text.names, name) > 0;
  };
  const bool is_complete = json_.Read(text, &read_);
  // Other JSON is streamed as soon as its name shows that it is no call.
  scanner_.Read(json_.text());
  const std::string& name = scanner_.calls().front().name;
  if (scanner_.failed() || (!name.empty() && !is_offered(name))) return Fit::kNo;
  if (!is_complete) return text.ended ? Fit::kNo : Fit::kUndecided;
  calls_ = ReadToolCalls(json_.text(), "arguments").value_or(std::vector<ToolCall>());
  const auto is_call = [&](const ToolCall& call) {
    return call.is_explicit && is_offered(call.name);
  };
  return !calls_.empty() && std::ranges::all_of(calls_, is_call) ? Fit::kYes : Fit::kNo;
}

}  // namespace kvasir
