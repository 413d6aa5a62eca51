#include "wire/continuation.h"

#include <algorithm>
#include <utility>

namespace kvasir {
namespace {

constexpr size_t kMaxFrameLineBytes = 256;

// Takes up to `*wanted` bytes from the start of `rest`, and subtracts them.
std::string_view TakeUpTo(uint64_t* wanted, std::string_view* rest) {
  const std::string_view taken = rest->substr(0, *wanted);
  rest->remove_prefix(taken.size());
  *wanted -= taken.size();
  return taken;
}

}  // namespace

void Continuation::OnHead(const HttpResponse& head, uint64_t context_tokens) {
  const std::string* answers = head.headers.Find(kAnswersField);
  const std::string* type = head.headers.Find("Content-Type");
  if (head.status != 200 || answers == nullptr || type == nullptr) return;
  if (answers_tag_.empty()) {
    answers_tag_ = *answers;
    context_tokens_ = context_tokens;
  }
  max_continuations_ =
      static_cast<uint32_t>(NumberIn(head.headers, kContinuationsField).value_or(0));
  reply_.is_whole = *type == kWholeFramesType;
  HttpResponse& plain = reply_.head.emplace();
  plain.status = head.status;
  plain.headers.Add("Content-Type", reply_.is_whole ? "application/json" : *type);
  for (const auto& [name, value] : head.headers) {
    const bool of_stream =
        EqualsIgnoreCase(name, "Cache-Control") || EqualsIgnoreCase(name, "X-Accel-Buffering");
    if (!EqualsIgnoreCase(name, "Content-Type") && !EqualsIgnoreCase(name, kAnswersField) &&
        !EqualsIgnoreCase(name, kContinuationsField) && !(reply_.is_whole && of_stream)) {
      plain.headers.Add(name, value);
    }
  }
}

std::string Continuation::Read(std::string_view piece) {
  std::string data;
  std::string_view rest = reply_.input.append(piece);
  while (reply_.status == kMoreFrames &&
         (reply_.frame.has_value() ? TakeFrame(&rest, &data) : TakeLine(&rest, &data))) {
  }
  if (reply_.status != kMoreFrames) rest = {};
  reply_.input.erase(0, reply_.input.size() - rest.size());
  if (reply_.input.empty()) reply_.input.shrink_to_fit();
  return data;
}

bool Continuation::TakeLine(std::string_view* rest, std::string* data) {
  const size_t end = rest->find('\n');
  if (end == std::string_view::npos) {
    if (rest->size() > kMaxFrameLineBytes) *rest = {};
    return false;
  }
  const std::string_view line = rest->substr(0, end);
  rest->remove_prefix(end + 1);
  reply_.frame = ReadFrameHead(line);
  if (!reply_.frame.has_value()) {
    if (line.starts_with(':') && !reply_.is_whole) data->append(line).append("\n\n");
  } else if (reply_.is_whole && reply_.frame->data_bytes > 0) {
    const int status = reply_.head->status = reply_.frame->status;
    if (status == 429 || status == 503) reply_.head->headers.Add("Retry-After", "1");
  } else if (reply_.is_whole && reply_.frame->status == kMoreFrames) {
    reply_.has_pulse |= reply_.frame->bookmark_bytes == 0;
  }
  return true;
}

bool Continuation::TakeFrame(std::string_view* rest, std::string* data) {
  FrameHead& frame = *reply_.frame;
  if (!dropped_ && rest->size() < frame.bookmark_bytes + frame.data_bytes) return false;
  const std::string_view bookmark = TakeUpTo(&frame.bookmark_bytes, rest);
  if (frame.usage.prompt > 0) {
    usage_ = frame.usage;
  } else if (reply_.is_whole && frame.data_bytes == 0 && !bookmarks_.empty()) {
    ++usage_.generated;
  }
  if (!dropped_) bookmarks_.append(bookmark);
  data->append(TakeUpTo(&frame.data_bytes, rest));
  if (frame.bookmark_bytes + frame.data_bytes > 0) return false;
  reply_.status = frame.status;
  reply_.frame.reset();
  return true;
}

void Continuation::Drop() {
  dropped_ = true;
  std::string().swap(bookmarks_);
}

}  // namespace kvasir
