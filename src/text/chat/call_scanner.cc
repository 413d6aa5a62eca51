#include "text/chat/call_scanner.h"

#include "text/jinja/json.h"
#include "text/marker.h"

namespace kvasir {

void CallScanner::Read(std::string_view json) {
  while (!failed_ && size_ < json.size()) failed_ = !Take(json.substr(0, ++size_));
}

bool CallScanner::Take(std::string_view json) {
  const char byte = json.back();
  if (next_ == Next::kInKey || next_ == Next::kInString) return TakeInString(json);
  if (next_ == Next::kInScalar) {
    if (IsWordByte(byte) || byte == '.' || byte == '+' || byte == '-') return true;
    if (!jinja::ParseJson(Span{token_, size_ - 1}.In(json)).ok()) return false;
    calls_.back().has_value |= arguments_depth_ > 0;
    next_ = Next::kComma;
  }
  if (IsBlank(byte)) return true;
  const bool may_close = std::exchange(is_empty_, false) || next_ == Next::kComma;
  if (byte == '}' || byte == ']') return may_close && Close(byte);
  token_ = size_ - 1;
  if (next_ == Next::kValue) return BeginValue(byte);
  if (next_ == Next::kKey && byte == '"') {
    next_ = Next::kInKey;
  } else if (next_ == Next::kColon && byte == ':') {
    next_ = Next::kValue;
  } else if (next_ == Next::kComma && byte == ',' && !missing_.empty()) {
    next_ = missing_.back() == '}' ? Next::kKey : Next::kValue;
  } else {
    return false;
  }
  Settle();
  return true;
}

bool CallScanner::TakeInString(std::string_view json) {
  constexpr size_t kUnicodeEscapeBytes = 6;
  const char byte = json.back();
  if (escape_ > 0) {
    const std::string_view escape = json.substr(escape_);
    const std::string_view allowed = escape.size() == 2 ? "\"\\/bfnrtu" : "0123456789abcdefABCDEF";
    if (allowed.find(byte) == std::string_view::npos) return false;
    if (escape[1] != 'u' || escape.size() == kUnicodeEscapeBytes) escape_ = 0;
  } else if (byte == '\\') {
    escape_ = size_ - 1;
  } else if (byte == '"') {
    // The quote is not settled before the next comma: the model may have failed to escape it.
    const bool is_key = next_ == Next::kInKey;
    next_ = is_key ? Next::kColon : Next::kComma;
    if (missing_.size() != call_depth_) return true;
    if (is_key) {
      key_ = json.substr(token_);
    } else if (calls_.back().name.empty() &&
               (key_ == R"("name")" || key_ == R"("tool_name")" || key_ == R"("function")")) {
      const StatusOr<jinja::Value> name = jinja::ParseJson(json.substr(token_));
      if (!name.ok()) return false;
      calls_.back().name = name->view();
    }
    return true;
  }
  if (escape_ == 0) Settle();
  return true;
}

bool CallScanner::BeginValue(char byte) {
  if (byte != '"' && byte != '{' && byte != '[') {
    next_ = Next::kInScalar;
    return true;
  }
  Call& call = calls_.back();
  call.has_value |= arguments_depth_ > 0;
  const size_t depth = missing_.size();
  if (byte == '{' && call.arguments.end == 0) {
    const bool is_member = depth == call_depth_;
    if (!call.name.empty() && is_member &&
        (depth == 0 || key_ == R"("arguments")" || key_ == R"("parameters")")) {
      call.arguments.begin = token_;
      arguments_depth_ = depth + 1;
    } else if (depth == 0 || missing_ == "]") {
      call.object.begin = token_;
      call_depth_ = depth + 1;
    } else if (is_member && key_ == R"("function")") {
      ++call_depth_;
    }
  }
  next_ = byte == '"' ? Next::kInString : byte == '{' ? Next::kKey : Next::kValue;
  is_empty_ = byte != '"';
  if (is_empty_) missing_ += byte == '{' ? '}' : ']';
  Settle();
  return true;
}

bool CallScanner::Close(char bracket) {
  if (!missing_.ends_with(bracket)) return false;
  if (missing_.size() == arguments_depth_) arguments_depth_ = 0;
  if (missing_ == "]}") {
    calls_.back().object.end = size_;
    calls_.emplace_back();
  }
  missing_.pop_back();
  next_ = Next::kComma;
  Settle();
  return true;
}

void CallScanner::Settle() {
  if (arguments_depth_ > 0) calls_.back().arguments.end = size_;
}

}  // namespace kvasir
