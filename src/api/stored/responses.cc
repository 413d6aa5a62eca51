// The handlers that read stored responses.
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "api/cache/kv_schema.h"
#include "api/handlers.h"
#include "api/protocols/responses/history.h"
#include "api/stored/response_shelf.h"
#include "base/json_shape.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

constexpr TimeUs kResponsesPatienceUs = 20'000'000;  // For all responses that one request needs.
constexpr size_t kResponsesAtOnce = 16;
constexpr size_t kParsedValueBytes = 48;

// Fetches the responses that a request names, and then gives the request to its handler.
// Owned by its questions to the shelf. Thread: the exchange's strand.
class HistoryLoad : public std::enable_shared_from_this<HistoryLoad> {
 public:
  using Next = void (*)(const ApiCall& call);

  HistoryLoad(ApiCall call, Next next) : call_(std::move(call)), next_(next) {}

  // The handler reports what is wrong with the body.
  void Start() {
    if (const StatusOr<jinja::Value> body = jinja::ParseJson(call_.body()); body.ok()) {
      root_ = call_.model->root(
          call_.service.SaltOf(call_.tenant, std::string(StringMember(*body, "cache_salt"))));
      previous_ = StringMember(*body, "previous_response_id");
      for (const std::string& id : ReferredResponses(*body)) Want(id);
      Want(previous_);
    }
    Advance();
  }

 private:
  void Want(std::string_view id) {
    if (IsResponseId(id) && named_.emplace(id).second) unasked_.emplace_back(id);
  }

  void Advance() {
    for (; !unasked_.empty() && awaited_ < kResponsesAtOnce; unasked_.pop_back(), ++awaited_) {
      const std::string& id = unasked_.back();
      call_.service.responses().Get(
          call_, KeyOfResponse(root_, id), /*confirm=*/id == previous_,
          deadline_ - SteadyClock().Now(),
          [self = shared_from_this(), id](const StoredValue& record) { self->Take(id, record); });
    }
    if (awaited_ > 0) return;
    if (call_.request().headers.Find(kItemsOnlyField) != nullptr) return ReplyItems();
    call_.history = &history_;
    next_(call_);
  }

  void ReplyItems() const {
    jinja::ValueList items, ids;
    if (const auto error = history_.Continue(previous_, &items, &ids)) return call_.Fail(*error);
    const StatusOr<TracedText> text = CompactJson(jinja::Value::Sequence(std::move(items)));
    if (!text.ok()) return call_.Fail(ErrorFromStatus(text.status()));
    call_.Reply(std::string(text->bytes()));
  }

  void Take(const std::string& id, const StoredValue& record) {
    if (failed_) return;
    --awaited_;
    if (record != nullptr) {
      // Its text is parsed, and copied into the chat.
      bytes_ += 2 * record->size() + kParsedValueBytes * ShapeOfJson(*record).values;
      if (const std::optional<ApiError> error = call_.Hold(bytes_)) {
        failed_ = true;
        return call_.Fail(*error);
      }
      if (std::optional<StoredResponse> found = ParseStoredResponse(*record))
        Add(id, *std::move(found));
    }
    Advance();
  }

  void Add(const std::string& id, StoredResponse found) {
    for (const jinja::Value& earlier : ArrayMember(found.request, "earlier")) {
      if (id == previous_ && earlier.is(jinja::Kind::kString)) Want(earlier.view());
    }
    history_.Add(id, std::move(found));
  }

  ApiCall call_;
  const Next next_;
  const TimeUs deadline_ = SteadyClock().Now() + kResponsesPatienceUs;
  BlockHash root_;
  std::string previous_;
  std::set<std::string> named_;
  std::vector<std::string> unasked_;
  size_t awaited_ = 0;
  size_t bytes_ = 0;
  bool failed_ = false;
  ResponseHistory history_;
};

// Calls `then` with the response that the path names, or replies with an error.
void WithStoredResponse(const ApiCall& call,
                        void (*then)(const ApiCall&, const ValueKey&, const std::string& record)) {
  KvListRequest query;
  if (auto error = ParseKvListRequest(call.request().query, &query)) return call.Fail(*error);
  const std::string& id = call.request().path_parameter;
  ApiError missing = BadField(
      "", "Response with id '{}' not found. It was not stored, or was deleted or evicted.", id);
  missing.status = 404;
  if (!IsResponseId(id)) return call.Fail(missing);
  const ValueKey key =
      KeyOfResponse(call.model->root(call.service.SaltOf(call.tenant, query.cache_salt)), id);
  call.service.responses().Get(call, key, /*confirm=*/true, kResponsesPatienceUs,
                               [=](const StoredValue& record) {
                                 record == nullptr ? call.Fail(missing) : then(call, key, *record);
                               });
}

}  // namespace

void HandleResponse(const ApiCall& call) {
  std::make_shared<HistoryLoad>(call, HandleChat)->Start();
}

void HandleResponseTokens(const ApiCall& call) {
  std::make_shared<HistoryLoad>(call, HandleInputTokens)->Start();
}

void HandleGetResponse(const ApiCall& call) {
  WithStoredResponse(call, [](const ApiCall& get, const ValueKey&, const std::string& record) {
    get.Reply(std::string(ResponseOfRecord(record)));
  });
}

void HandleDeleteResponse(const ApiCall& call) {
  WithStoredResponse(
      call, [](const ApiCall& removal, const ValueKey& key, const std::string& record) {
        const Status status = removal.service.responses().Remove(removal, key, record.size());
        if (!status.ok()) return removal.Fail(ErrorFromStatus(status));
        removal.Reply(fmt::format(R"({{"id":"{}","object":"response","deleted":true}})",
                                  removal.request().path_parameter));
      });
}

}  // namespace kvasir
