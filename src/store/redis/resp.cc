#include "store/redis/resp.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/check.h"
#include "base/strings.h"

namespace kvasir {
namespace {

constexpr size_t kFirstBufferBytes = size_t{64} << 10;
constexpr size_t kBytesAfterValue = size_t{4} << 10;
constexpr int kWordsInPart = 8;   // They fit into the first buffer.
constexpr int kMaxRespDepth = 8;  // CLUSTER SLOTS needs four.

enum class RespProgress : uint8_t { kDone, kIncomplete, kWrong };

// Takes a line off `rest`, without its "\r\n".
RespProgress TakeRespLine(std::string_view* rest, std::string_view* line) {
  const size_t end = rest->find("\r\n");
  if (end == std::string_view::npos) return RespProgress::kIncomplete;
  *line = rest->substr(0, end);
  rest->remove_prefix(end + 2);
  return RespProgress::kDone;
}

// A number, as a line that begins with the type's character has it.
std::optional<int64_t> RespNumber(std::string_view line) {
  return ParseNumber<int64_t>(line.substr(1));
}

// Takes a reply off `rest`. Unless the result is kDone, `rest` and `reply` mean nothing afterwards.
RespProgress TakeRespReply(std::string_view* rest, int depth, RespReply* reply) {
  using Type = RespReply::Type;
  std::string_view line;
  const RespProgress progress = TakeRespLine(rest, &line);
  if (progress != RespProgress::kDone) return progress;
  if (line.empty() || depth == kMaxRespDepth) return RespProgress::kWrong;
  if (line[0] == '+' || line[0] == '-') {
    reply->type = line[0] == '+' ? Type::kText : Type::kError;
    reply->text = line.substr(1);
    return RespProgress::kDone;
  }
  const std::optional<int64_t> number = RespNumber(line);
  if (!number.has_value()) return RespProgress::kWrong;
  if (line[0] == ':') {
    reply->type = Type::kNumber;
    reply->number = *number;
    return RespProgress::kDone;
  }
  if ((line[0] != '$' && line[0] != '*') || *number < -1) return RespProgress::kWrong;
  if (*number == -1) return RespProgress::kDone;  // kNothing.
  // Each element has at least three bytes, so this also bounds the loop below.
  const auto count = static_cast<uint64_t>(*number);
  if (count > RespReader::kMaxReplyBytes) return RespProgress::kWrong;
  if (line[0] == '*') {
    reply->type = Type::kArray;
    for (uint64_t i = 0; i < count; ++i) {
      const RespProgress element = TakeRespReply(rest, depth + 1, &reply->elements.emplace_back());
      if (element != RespProgress::kDone) return element;
    }
    return RespProgress::kDone;
  }
  if (rest->size() < count + 2) return RespProgress::kIncomplete;
  if (rest->substr(count, 2) != "\r\n") return RespProgress::kWrong;
  reply->type = Type::kText;
  reply->text = rest->substr(0, count);
  rest->remove_prefix(count + 2);
  return RespProgress::kDone;
}

Status NotResp() { return InvalidArgument("it sends something that is not Redis's protocol"); }

}  // namespace

RespReader::RespReader() : buffer_(kFirstBufferBytes) {}

StatusOr<std::optional<RespReply>> RespReader::Next(std::span<std::byte> place) {
  if (!in_value_) {
    std::string_view rest(buffer_.data() + begin_, end_ - begin_);
    if (BeginsValue(rest, place)) return TakeValue();
    RespReply reply;
    const RespProgress progress = TakeRespReply(&rest, 0, &reply);
    if (progress == RespProgress::kDone) {
      begin_ = end_ - rest.size();
      return std::optional<RespReply>(std::move(reply));
    }
    if (progress == RespProgress::kWrong || end_ - begin_ >= kMaxReplyBytes) return NotResp();
    return std::optional<RespReply>();
  }
  if (place.empty() && kept_.empty()) placing_ = false;
  return TakeValue();
}

// Whether a large value begins here; then the line with its length has been taken.
bool RespReader::BeginsValue(std::string_view rest, std::span<std::byte> place) {
  const bool beside = beside_allowed_ && rest.starts_with('@');
  if (!beside && !rest.starts_with('$')) return false;
  std::string_view line;
  if (TakeRespLine(&rest, &line) != RespProgress::kDone) return false;
  const std::optional<int64_t> length = RespNumber(line);
  if (!length.has_value() || *length <= 0 || *length > int64_t{kMaxValueBytes}) return false;
  const auto bytes = static_cast<size_t>(*length);
  if (!beside && bytes != place.size() && bytes <= kMaxTextBytes) return false;
  begin_ = end_ - rest.size();
  BeginValue(bytes, beside);
  if (bytes <= max_kept_bytes_ && bytes != place.size()) kept_.resize(bytes);
  PlaceValue(kept_.empty() ? place : std::as_writable_bytes(std::span(kept_)));
  return true;
}

void RespReader::BeginValue(size_t bytes, bool beside) {
  in_value_ = true;
  value_left_ = bytes;
  beside_ = beside;
  placing_ = false;
}

void RespReader::PlaceValue(std::span<std::byte> place) {
  placing_ = value_left_ == place.size();
  place_ = place;
}

// Moves what buffer_ has of the value to its place.
StatusOr<std::optional<RespReply>> RespReader::TakeValue() {
  if (!beside_) {
    const size_t here = std::min(value_left_, end_ - begin_);
    if (placing_) std::memcpy(place_.last(value_left_).data(), buffer_.data() + begin_, here);
    begin_ += here;
    value_left_ -= here;
    if (value_left_ > 0 || end_ - begin_ < 2) return std::optional<RespReply>();
    if (std::memcmp(buffer_.data() + begin_, "\r\n", 2) != 0) return NotResp();
    begin_ += 2;
  }
  if (value_left_ > 0) return std::optional<RespReply>();
  in_value_ = false;
  RespReply reply;
  reply.type = placing_ ? RespReply::Type::kPlaced : RespReply::Type::kSkipped;
  if (!kept_.empty()) reply.type = RespReply::Type::kText;
  reply.text.swap(kept_);
  return std::optional<RespReply>(std::move(reply));
}

StatusOr<std::optional<RespCommand>> RespReader::NextCommand(const CommandLimits& limits) {
  KV_CHECK(!in_value_);
  while (begin_ < end_ && (buffer_[begin_] == '\r' || buffer_[begin_] == '\n')) ++begin_;
  // Bytes beyond the limit are not looked at, so the result does not depend on what has arrived.
  const std::string_view rest(buffer_.data() + begin_, std::min(end_ - begin_, limits.text_bytes));
  KV_ASSIGN_OR_RETURN(std::optional<RespCommand> command, words_left_ > 0 || rest.starts_with('*')
                                                              ? TakeArray(rest, limits)
                                                              : TakeTypedLine(rest));
  if (!command.has_value() && rest.size() == limits.text_bytes) {
    return InvalidArgument("a command has more than {} bytes", limits.text_bytes);
  }
  return command;
}

StatusOr<std::optional<RespCommand>> RespReader::TakeArray(std::string_view rest,
                                                           const CommandLimits& limits) {
  std::string_view line;
  int64_t count = words_left_;
  if (count == 0) {
    if (TakeRespLine(&rest, &line) != RespProgress::kDone) return std::optional<RespCommand>();
    count = RespNumber(line).value_or(0);
  }
  if (count < 1 || (count > int64_t{kMaxWords} && !limits.in_parts)) {
    return InvalidArgument("a command must have from 1 to {} words", kMaxWords);
  }
  std::vector<std::string_view> words;  // Nothing is copied until the command is complete.
  size_t value_bytes = 0;
  for (int64_t i = 0; i < count && (i < kWordsInPart || !limits.in_parts); ++i) {
    if (TakeRespLine(&rest, &line) != RespProgress::kDone) return std::optional<RespCommand>();
    const bool beside = beside_allowed_ && line.starts_with('@');
    const int64_t length = beside || line.starts_with('$') ? RespNumber(line).value_or(-1) : -1;
    if (length < (beside ? 1 : 0)) return InvalidArgument("the words of a command must be strings");
    const auto bytes = static_cast<size_t>(length);
    if (beside || bytes > kMaxWordBytes) {
      if ((!limits.in_parts && (i == 0 || i + 1 < count)) || bytes > limits.value_bytes) {
        return InvalidArgument("a word of {} bytes is too long", bytes);
      }
      value_bytes = bytes;
      BeginValue(bytes, beside);
      break;
    }
    if (rest.size() < bytes + 2) return std::optional<RespCommand>();
    if (rest.substr(bytes, 2) != "\r\n") return NotResp();
    words.push_back(rest.substr(0, bytes));
    rest.remove_prefix(bytes + 2);
  }
  begin_ = static_cast<size_t>(rest.data() - buffer_.data());
  words_left_ = count - std::ssize(words) - (value_bytes > 0 ? 1 : 0);
  return std::optional(RespCommand{{words.begin(), words.end()}, value_bytes, words_left_ > 0});
}

StatusOr<std::optional<RespCommand>> RespReader::TakeTypedLine(std::string_view rest) {
  const size_t end = rest.find('\n');
  const std::string_view line = rest.substr(0, std::min(end, kMaxWordBytes));
  const auto is_binary = [](unsigned char c) { return c < ' ' && c != '\r' && c != '\t'; };
  if (std::any_of(line.begin(), line.end(), is_binary)) {
    return MakeStatus(StatusCode::kDataLoss, "this is not Redis's protocol");
  }
  if (line.size() == kMaxWordBytes) return InvalidArgument("a line is too long");
  if (end == std::string_view::npos) return std::optional<RespCommand>();
  // Redis would remove them.
  if (line.find_first_of("\"'") != line.npos) return InvalidArgument("for quotes, use redis-cli");
  RespCommand command;
  for (const std::string_view word : SplitWords(line, " \t\r")) command.words.emplace_back(word);
  if (command.words.empty() || command.words.size() > kMaxWords) return NotResp();
  // Otherwise a web page could send commands in the body of a request.
  if (command.words.back().starts_with("HTTP/")) return InvalidArgument("this port has no HTTP");
  begin_ += end + 1;
  return std::optional(std::move(command));
}

std::array<iovec, 2> RespReader::Space() {
  if (awaits_beside()) {
    return {iovec{placing_ ? place_.last(value_left_).data() : nullptr, value_left_},
            iovec{nullptr, 0}};
  }
  if (begin_ > 0) {
    std::memmove(buffer_.data(), buffer_.data() + begin_, end_ - begin_);
    end_ -= std::exchange(begin_, 0);
  }
  if (end_ == buffer_.size()) buffer_.resize(2 * buffer_.size());
  iovec buffer = {buffer_.data() + end_, buffer_.size() - end_};
  if (!in_value_ || !placing_ || value_left_ == 0) return {buffer, iovec{nullptr, 0}};
  // The next value may follow. Read little of it here, because it must be copied to its place.
  buffer.iov_len = std::min(buffer.iov_len, kBytesAfterValue);
  return {iovec{place_.last(value_left_).data(), value_left_}, buffer};
}

void RespReader::Received(size_t bytes) {
  if (awaits_beside() || (in_value_ && placing_)) {
    const size_t placed = std::min(bytes, value_left_);
    value_left_ -= placed;
    bytes -= placed;
  }
  end_ += bytes;
  KV_CHECK_LE(end_, buffer_.size());
}

std::string EncodeRespCommand(const std::vector<std::string>& arguments, size_t following) {
  std::string text = fmt::format("*{}\r\n", arguments.size() + following);
  for (const std::string& argument : arguments) text += EncodeRespString(argument);
  return text;
}

std::string EncodeRespString(std::string_view text) {
  return fmt::format("${}\r\n{}\r\n", text.size(), text);
}

}  // namespace kvasir
