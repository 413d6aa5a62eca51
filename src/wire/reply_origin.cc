#include "wire/reply_origin.h"

#include <fmt/core.h>
#include <unistd.h>

#include <ctime>

#include "base/check.h"
#include "wire/frames.h"

namespace kvasir {

ReplyOrigin NewReplyOrigin() {
  ReplyOrigin origin = {.created = std::time(nullptr)};
  KV_CHECK_EQ(::getentropy(&origin.random, sizeof(origin.random)), 0);
  return origin;
}

std::string FormatReplyOrigin(const ReplyOrigin& origin) {
  return fmt::format("{} {}", origin.random, origin.created);
}

std::optional<ReplyOrigin> ReadReplyOrigin(const HttpHeaders& headers) {
  const std::string* field = headers.Find(kReplyField);
  if (field == nullptr || headers.Find(kRouterField) == nullptr) return std::nullopt;
  std::string_view rest = *field;
  const std::optional<uint64_t> random = TakeDecimal(&rest), created = TakeDecimal(&rest);
  if (!random.has_value() || !created.has_value() || *created > UINT32_MAX) return std::nullopt;
  return ReplyOrigin{*random, static_cast<int64_t>(*created)};
}

}  // namespace kvasir
