#include "route/attempt.h"

#include <algorithm>

#include "protocol/responses/history.h"
#include "protocol/sse.h"
#include "route/error_reply.h"
#include "route/load_watch.h"
#include "wire/fields.h"
#include "wire/setup_tag.h"

namespace kvasir {
namespace {

constexpr uint64_t kMaxWholeBytes = 64 << 20;
// Reading from an engine pauses while the client has more than this to read.
constexpr size_t kMaxQueuedBytes = 256 << 10;
constexpr std::string_view kNoPrevious = "previous_response_not_found";

bool LacksAdapter(const HttpResponse& response) {
  return response.headers.Find(kFailedAdapterField) != nullptr;
}

// 501 is how some engines say that they lack a feature.
bool BlamesEngine(const HttpResponse& response) {
  if (response.status < 500 || response.status == 501 || LacksAdapter(response)) return false;
  const ApiError error = ReadError(response.status, response.body);
  return error.type != TimedOut().type && error.code != "store_unavailable" &&
         !error.message.starts_with(kNotFiniteMessage);
}

bool Mentions(const HttpResponse& response, std::string_view word) {
  return response.body.find(word) != std::string::npos;
}

// Whether a server with a larger context may accept a request that has got this 400.
bool LacksContext(const HttpResponse& response, bool is_kvasir) {
  // Other engines share no code for it.
  if (!is_kvasir) return Mentions(response, "context") || Mentions(response, "length");
  if (response.headers.Find(kTooLongField) != nullptr) return true;
  // The context also bounds two fields.
  const ApiError error = ReadError(response.status, response.body);
  return error.param == "min_tokens" || error.param.value_or("").starts_with("documents[");
}

}  // namespace

void Attempt::Start(const EngineChooser::Choice& choice) {
  request_.routed->server = fleet_.url(target_.engine);
  ++request_.routed->attempts;
  ++engine().counts.requests;
  const RouteRequest& route = request_.route;
  call_ = request_.Has(kOnlyLooks)
              ? fleet_.chooser().Send({}, {.engine = choice.engine}, false, fleet_.Now())
              : fleet_.chooser().Send(route.prompt, choice, route.stream, fleet_.Now());
  // The usage will describe the first call, so the chooser must not learn from it.
  if (continues_) call_.size = 0;
  may_be_shorter_ = continues_ && engine().traits.Of(request_.model).is_untried;
  Send();
}

void Attempt::Send() {
  const auto self = shared_from_this();
  answer_.frames.OnSent();
  call_id_ = fleet_.upstream().Send(
      engine().address.url, request_.For(fleet_, target_, answer_.frames.bookmarks()),
      {std::bind_front(&Attempt::OnHead, self), std::bind_front(&Attempt::OnBody, self),
       std::bind_front(&Attempt::OnEnd, self)});
}

void Attempt::OnHead(const HttpResponse& head) {
  engine().heard_at = fleet_.Now();
  uint64_t& context_tokens = engine().traits.Of(request_.model).context_tokens;
  context_tokens = NumberIn(head.headers, kContextField).value_or(context_tokens);
  if (may_be_shorter_ && context_tokens < answer_.frames.context_tokens())
    return End(Ending::kTooLong, false);
  answer_.frames.OnHead(head, context_tokens);
  if (continues_) {
    if (answer_.frames.framed()) events_.on_continued();
    return;
  }
  const uint64_t length = NumberIn(head.headers, "Content-Length").value_or(UINT64_MAX);
  collects_ = length <= kMaxWholeBytes &&
              !reply_.exchange().Hold(request_.body.size() + length).has_value();
  if (collects_) whole_.reserve(length);
  answer_.reader = ReplyReader(ContentTypeOf(head).starts_with(kSseContentType) ||
                               ContentTypeOf(head).starts_with(kJsonLines.content_type));
  request_.routed->Note({NumberIn(head.headers, kPromptTokensField).value_or(0), std::nullopt, 0});
  const std::optional<TimeUs> pending_us = ReportedPendingUs(head.headers);
  if (pending_us.has_value())
    fleet_.chooser().OnReport(call_, *pending_us, fleet_.Now(), ReportedFlexLoad(head.headers));
  const Continuation& frames = answer_.frames;
  if (request_.routed->is_from_router) {
    reply_.exchange().reply_headers().Add(kContextField, std::to_string(context_tokens));
    if (frames.framed()) reply_.Open(head);
  } else if (frames.framed() && !frames.is_whole()) {
    reply_.Open(frames.head());
  }
}

std::string Attempt::Unframe(std::string_view piece) {
  Continuation& frames = answer_.frames;
  std::string data = frames.Read(piece);
  if (reply_.is_framed()) return data;  // The router in front keeps the bookmarks.
  const size_t bytes =
      request_.body.size() + frames.bytes() + (frames.is_whole() ? data.size() : 0);
  if (!frames.dropped() && reply_.exchange().Hold(bytes).has_value()) {
    frames.Drop();
    data += frames.Read("");
    (void)reply_.exchange().Hold(request_.body.size());  // It is less than before.
  }
  collects_ = frames.is_whole() && !frames.dropped();
  return data;
}

bool Attempt::OnBody(const HttpResponse& head, std::string_view piece) {
  Continuation& frames = answer_.frames;
  ReplyReader& reader = answer_.reader;
  if (is_over_ || frames.ended() || (continues_ && !frames.framed())) return true;
  engine().heard_at = fleet_.Now();
  const std::string unframed = frames.framed() ? Unframe(piece) : std::string();
  if (frames.framed()) piece = unframed;
  reader.Read(piece);
  CountUsage();
  if (frames.TakePulse() && frames.status() == kMoreFrames) reply_.KeepAlive(frames.head());
  if (reader.has_answer()) {
    request_.routed->NoteToken();
    if (request_.route.stream && !collects_ && call_.busy_us == 0)
      fleet_.chooser().OnAnswer(&call_, fleet_.Now());
  }
  if (reply_.is_framed()) {
    reply_.Write(piece, frames.ended() ? frames.status() : kMoreFrames, frames.TakeBookmarks());
  } else if (collects_) {
    whole_.append(piece);
  } else if (reader.has_failed() && !reader.has_answer() && !reply_.has_begun() &&
             events_.has_alternative()) {
    End(Ending::kError, true,
        {502,
         11,
         {{"Content-Type", "application/json"}},
         ProtocolOf(request_.http).error_body(NoServerAnswers())});
    return true;
  } else if (!piece.empty()) {
    reply_.Open(frames.framed() ? frames.head() : head);
    reply_.Write(piece);
  }
  if (reply_.has_begun() && !frames.possible()) std::string().swap(request_.body);
  if (frames.handed_over()) {
    fleet_.Failed(target_.engine, /*by_check=*/false, "it is shutting down");
    End(Ending::kDrained, false);
  }
  if (is_over_ || reply_.exchange().queued_bytes() <= kMaxQueuedBytes) return true;
  reply_.exchange().OnFlushed([&fleet = fleet_, id = call_id_] { fleet.upstream().Resume(id); });
  return false;
}

void Attempt::OnEnd(StatusOr<HttpResponse> response) {
  if (is_over_) return;
  if (answer_.frames.ended()) {
    response = answer_.frames.head();
  } else if (response.ok() && answer_.frames.framed()) {
    response = MakeStatus(StatusCode::kUnavailable, "its reply lacks the last frame");
  }
  if (const Status& failure = response.status(); !failure.ok()) {
    if (failure.code() == StatusCode::kAborted) return Send();
    if (!fleet_.IsOnlyLate(target_.engine, failure))
      fleet_.Failed(target_.engine, /*by_check=*/false, MessageOf(failure));
    return End(IsRefusedConnection(failure) ? Ending::kUnreachable : Ending::kBroken, true);
  }
  const int status = response->status;
  if (Fleet::Traits::Salt& salt = engine().traits.cache_salt;
      salt == Fleet::Traits::Salt::kUnknown && !target_.is_kvasir) {
    // Hosted services refuse fields that they do not know.
    if (!target_.mark.empty() && (status == 400 || status == 422) &&
        Mentions(*response, "cache_salt")) {
      target_.mark.clear();
      mark_refused_ = true;
      return Send();
    }
    if (mark_refused_ && status == 200) {
      salt = Fleet::Traits::Salt::kRefused;
      fleet_.options().log(fmt::format(
          "warning: {} refuses cache_salt, so clients with different keys may share its cache",
          fleet_.url(target_.engine)));
    }
  }
  if (status < 500) fleet_.roster().OnReply(target_.engine, fleet_.Now());
  if (!whole_.empty()) response->body = std::move(whole_);
  // If there was nothing to generate, such as for an embedding, all this time went into prefill.
  const RouteUsage usage = answer_.reader.usage();
  if (call_.busy_us == 0 && usage.prompt_tokens > 0 && usage.answer_tokens <= 1)
    fleet_.chooser().OnAnswer(&call_, fleet_.Now());
  const Ending ending = EndingOf(*response);
  if (ending == Ending::kStaleSetup)
    fleet_.NoteSetup(target_.engine, SetupTagIn(response->headers));
  const bool blames_engine =
      answer_.frames.framed()
          ? answer_.frames.status() == 500 && !answer_.reader.blames_request() &&
                !Mentions(*response, kNotFiniteMessage)
          : !continues_ && (BlamesEngine(*response) || answer_.reader.has_failed());
  End(ending, blames_engine, *std::move(response));
}

Ending Attempt::EndingOf(const HttpResponse& response) const {
  using enum Ending;
  const int status = response.status;
  if (status == kMisdirectedRequest && !target_.setup_tag.empty()) return kStaleSetup;
  if (continues_ && !answer_.frames.framed()) return kBusy;
  if (continues_ || reply_.has_begun()) return kAnswered;
  if (!request_.response_id.empty() &&
      (status == 404 ||
       (status == 400 && (target_.is_kvasir ? ReadError(status, response.body).code == kNoPrevious
                                            : Mentions(response, kNoPrevious)))))
    return kNoResponse;
  // With a shared store, another engine may have both the response and its model.
  if (status == 400 && ReadError(status, response.body).code == kNoPreviousModel)
    return kNoResponse;
  if (status == 404 && request_.Has(kOnOneEngine)) return kNoPrefix;
  // In the middle of an update, another engine may know the client's key or have a larger context.
  if (status == 401 && engine().address.key.empty() && !request_.client_key.empty())
    return kWrongKey;
  if (status == 400 && engine().traits.Of(request_.model).context_tokens > 0 &&
      LacksContext(response, target_.is_kvasir))
    return kTooLong;
  if (LacksAdapter(response)) return kBusy;
  // An engine says 408 if it was stopped while the request arrived.
  if (status == 408 || status == 429 || status == 502 || status == 503 || status == kLoopDetected)
    return kBusy;
  return BlamesEngine(response) && request_.is_inference() ? kError : kAnswered;
}

// Frames come first, because a reply may repeat a "usage" that the client has written.
RouteUsage Attempt::CountUsage() {
  const TokenCounts& told = answer_.frames.usage();
  RouteUsage usage =
      told.prompt > 0 ? RouteUsage{told.prompt, told.cached, 0} : answer_.reader.usage();
  usage.answer_tokens = std::max({usage.answer_tokens, told.generated, answer_.counted_tokens});
  engine().counts.answer_tokens +=
      usage.answer_tokens - std::exchange(answer_.counted_tokens, usage.answer_tokens);
  if (!request_.Has(kNoPrompt | kOnlyLooks | kResponseInPath)) request_.routed->Note(usage);
  return usage;
}

// An answer that moves on counts where it ends.
void Attempt::Settle() {
  if (std::exchange(is_over_, true)) return;
  const bool is_cut = answer_.frames.framed() ? answer_.frames.status() != 200 : continues_;
  const RouteUsage usage = is_cut ? RouteUsage() : CountUsage();
  engine().counts.prompt_tokens += usage.prompt_tokens;
  engine().counts.cached_tokens += usage.cached_tokens.value_or(0);
  fleet_.chooser().OnEnd(call_, usage, fleet_.Now());
}

void Attempt::Cancel() {
  Settle();
  fleet_.upstream().Cancel(call_id_);
}

void Attempt::Abandon() {
  answer_.frames.ended() ? OnEnd(answer_.frames.head()) : End(Ending::kBroken, true);
}

void Attempt::End(Ending ending, bool blames_engine, HttpResponse response) {
  // A client that leaves during the prefill does not come here, since its prompt stays cached.
  const bool is_refused = ending == Ending::kBusy || response.status / 100 == 4;
  if (is_refused && call_.answered_at == 0) fleet_.chooser().OnRefusal(call_);
  ending == Ending::kDrained ? Settle() : Cancel();
  engine().counts.failures += blames_engine ? 1 : 0;
  events_.on_end({target_.engine, ending, blames_engine, !reply_.has_begun(), continues_,
                  engine().traits.Of(request_.model).context_tokens, std::move(response),
                  target_.is_kvasir});
}

}  // namespace kvasir
