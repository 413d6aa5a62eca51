// HubAccess: where the model hub and its cache are, and how to log in.
//
// The variables, files and error codes are those of the Python package huggingface_hub, so that its
// users need to set nothing twice. A value. Thread: any.
#ifndef KVASIR_IO_HUB_ACCESS_H_
#define KVASIR_IO_HUB_ACCESS_H_

#include <cstdint>
#include <string>
#include <string_view>

#include "base/status.h"
#include "io/url.h"

namespace kvasir {

struct HubAccess {
  std::string endpoint{kHuggingFace};  // Without a slash at its end.
  std::string token;
  std::string cache;  // Empty if the user has no home folder.
  bool offline = false;

  // Reads HF_ENDPOINT, HF_TOKEN, the token that `hf auth login` saved, HF_HOME, HF_HUB_CACHE,
  // HF_HUB_OFFLINE and their older spellings. kInvalidArgument: the token is not one word.
  static StatusOr<HubAccess> FromEnvironment();

  // REQUIRES: `path` begins with a slash. kInvalidArgument: the endpoint is no URL.
  StatusOr<Url> UrlOf(std::string_view path) const;

  // What an answer with this status and the headers X-Error-Code and X-Error-Message means to the
  // user. OK if it has no special meaning at the hub.
  Status Refusal(int64_t status, std::string_view code, std::string_view message) const;
};

// The seconds to wait according to a header such as `RateLimit: "api";r=0;t=55`. Every answer of the
// hub has that header, so this is 0 while requests remain (`r`).
uint32_t SecondsOfRateLimit(std::string_view header);

}  // namespace kvasir

#endif  // KVASIR_IO_HUB_ACCESS_H_
