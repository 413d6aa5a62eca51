#include "api/prompt/image_fetch.h"

#include <absl/strings/escaping.h>

#include <algorithm>
#include <chrono>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "api/handlers.h"
#include "image/decode.h"
#include "io/media_fetcher.h"
#include "protocol/responses/history.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

// One file after the other, and the newest first, so that the limits cost the oldest images.
// Owned by its running transfer.
class ImageFetch : public std::enable_shared_from_this<ImageFetch> {
 public:
  ImageFetch(ApiCall call, void (*handler)(const ApiCall&), std::vector<std::string> urls,
             std::optional<double> timeout_s)
      : call_(std::move(call)),
        handler_(handler),
        urls_(std::move(urls)),
        deadline_(std::min(call_.Deadline(timeout_s), SteadyClock().Now() + kRequestUs)) {
    call_.fetched = fetched_;
    if (call_.history != nullptr) call_.history = &history_.emplace(*call_.history);
  }

  // The key's limits apply before the first fetch, also on routes that compute nothing.
  void Start() {
    call_.fetch_use = std::make_shared<KeyUse>();
    HttpHeaders headers;  // An admitted request gets them later, with its tokens counted.
    const std::optional<ApiError> refusal =
        call_.fetch_use->Begin(call_.service.keys().account(call_.tenant).meter, {}, &headers);
    if (!refusal.has_value()) return Advance();
    for (const auto& [name, value] : headers) call_.exchange->reply_headers().Add(name, value);
    call_.Fail(*refusal);
  }

  void Advance() {
    if (!call_.exchange->connected()) return call_.Fail(TimedOut());
    for (; !urls_.empty() && fetched_->by_url.size() < kMaxUrls; urls_.pop_back()) {
      if (fetched_->by_url.contains(urls_.back())) continue;
      const TimeUs left_us = std::min(kFileUs, deadline_ - SteadyClock().Now());
      if (left_us <= 0 || fetched_->bytes >= kMaxBytes) {
        fetched_->by_url.emplace(
            urls_.back(),
            InvalidArgument("newer images have used up the time or the size for one request"));
        continue;
      }
      return call_.model->media->Fetch(
          urls_.back(), std::chrono::milliseconds(left_us / 1000 + 1),
          [self = shared_from_this()](StatusOr<std::string> file) {
            self->call_.exchange->Post([self, file = std::move(file)] { self->Take(file); });
          });
    }
    handler_(call_);
  }

 private:
  static constexpr TimeUs kFileUs = 10'000'000, kRequestUs = 20'000'000;
  static constexpr size_t kMaxUrls = 256;
  static constexpr size_t kMaxBytes = size_t{64} << 20;

  void Take(const StatusOr<std::string>& file) {
    if (call_.service.draining()) return call_.Fail(NotAvailable("The server is shutting down"));
    // The prompt must not depend on the load.
    if (file.status().code() == StatusCode::kResourceExhausted)
      return call_.Fail(Overloaded(std::string(MessageOf(file.status()))));
    StatusOr<jinja::Value>& entry = fetched_->by_url[urls_.back()];
    if (!file.ok()) {
      entry = file.status();
    } else if (!HasImageSignature(*file)) {
      entry = InvalidArgument("its host sent no PNG, JPEG, WebP or GIF file");
    } else {
      fetched_->bytes += file->size() / 3 * 4;
      if (const std::optional<ApiError> error = call_.Hold(0)) return call_.Fail(*error);
      entry = UntrustedString(absl::Base64Escape(*file));
    }
    Advance();
  }

  ApiCall call_;
  void (*const handler_)(const ApiCall&);
  std::vector<std::string> urls_;
  const TimeUs deadline_;
  const std::shared_ptr<FetchedImages> fetched_ = std::make_shared<FetchedImages>();
  std::optional<ResponseHistory> history_;  // The caller's ends with its handler.
};

}  // namespace

bool FetchImagesFirst(const ApiCall& call, void (*handler)(const ApiCall&), ChatRequest* parsed) {
  if (call.fetched != nullptr || call.model->media == nullptr || !call.model->sees_images())
    return false;
  // Only the protocol knows which strings are images. The handler reports what is wrong with the body.
  ChatRequest own, &request = parsed == nullptr ? own : *parsed;
  if ((parsed == nullptr && call.route.protocol->read(call.body(), call.schema_context(), &own)) ||
      request.prompt.unfetched_urls.empty())
    return false;
  ApiCall noted = call;
  if (!request.generation.no_store) {
    noted.generation = NoteUseOfRoot(call, request.generation.cache_salt);
    if (call.key_group.Covers(request.generation.cache_salt))
      noted.generation = NoteUseOfKeyGroup(call);
  }
  std::make_shared<ImageFetch>(noted, handler, std::move(request.prompt.unfetched_urls),
                               request.generation.timeout_s)
      ->Start();
  return true;
}

}  // namespace kvasir
