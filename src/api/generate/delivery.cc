#include "api/generate/delivery.h"

#include <algorithm>
#include <cstdint>
#include <utility>

#include "door/idle_stream.h"
#include "wire/frames.h"

namespace kvasir {
namespace {

// How often a stream is checked for silence. Agents give up on one without events, comments or not.
constexpr std::chrono::seconds kKeepAlivePause{5};
// An empty event waits for so many pauses, because benchmarks take it for the first token.
constexpr int kPausesPerEmptyEvent = 3;
// For so many pauses, the engine's refusal of a stream keeps its status. Later it becomes an event.
constexpr int kPausesForAcceptance = 2;
// How often a whole reply shows that the engine advances. The process that faces the client decides
// which of these pulses become spaces.
constexpr std::chrono::milliseconds kPulsePause{250};
// Pulses end so long after the engine's last progress.
constexpr TimeUs kStalledUs = 120'000'000;
// More than the tokens of a step take. Pieces that repeat a prompt or the request can be larger.
constexpr size_t kLargePieceBytes = 256 << 10;

// A reply that is sent in pieces. It lives until the HTTP server has all of them.
class Outbox : public std::enable_shared_from_this<Outbox> {
 public:
  Outbox(std::shared_ptr<HttpExchange> exchange, std::optional<RouterFrames> frames,
         size_t large_piece_bytes = kLargePieceBytes)
      : exchange_(std::move(exchange)),
        frames_(std::move(frames)),
        large_piece_bytes_(large_piece_bytes) {}

  size_t bytes() const { return bytes_.size(); }

  void Open(std::string_view content_type) {
    HttpHeaders headers = frames_.has_value() ? frames_->headers : HttpHeaders();
    // Proxies must neither keep nor collect the pieces.
    headers.Add("Cache-Control", "no-cache");
    headers.Add("X-Accel-Buffering", "no");
    exchange_->StartStream(200, content_type, headers);
  }

  // `status` is that of a frame. An HTTP status ends the reply.
  void Send(int status, const std::string& data) {
    bytes_ +=
        frames_.has_value() ? frames_->bookmarks.TakeFrame(status, data, frames_->usage()) : data;
    has_end_ = status != kMoreFrames && status != kHandedOver;
    if (has_end_ || !bytes_.empty()) Write();
  }

 private:
  // The HTTP server takes a client for which several large pieces wait to be too slow, however fast
  // it reads. So a large piece waits here until the client has read the earlier ones.
  void Write() {
    if (awaits_client_) return;
    if (bytes_.size() > large_piece_bytes_ && exchange_->queued_bytes() > 0) {
      awaits_client_ = true;
      return exchange_->OnFlushed([self = shared_from_this()] {
        self->awaits_client_ = false;
        self->Write();
      });
    }
    exchange_->Write(std::exchange(bytes_, {}));
    if (has_end_) exchange_->Finish();
  }

  const std::shared_ptr<HttpExchange> exchange_;
  const std::optional<RouterFrames> frames_;
  const size_t large_piece_bytes_;
  std::string bytes_;
  bool awaits_client_ = false;
  bool has_end_ = false;
};

// Decides whether a whole reply may be kept alive. A queued request advances with the engine.
class Pulse {
 public:
  // A request with a deadline keeps its status for the 504.
  Pulse(const ApiCall& call, const Generation& generation)
      : model_(*call.model),
        has_deadline_(call.Deadline(generation.parameters.timeout_s) != kNever) {}

  bool Beats() {
    const EngineSnapshot engine = model_.any_engine().snapshot();
    const uint64_t work = engine.scheduler.steps + static_cast<uint64_t>(engine.images.encoder_us);
    const TimeUs now = model_.clock->Now();
    if (std::exchange(work_, work) != work) advanced_at_ = now;
    return !has_deadline_ && now < advanced_at_ + kStalledUs;
  }

 private:
  const ServedModel& model_;
  const bool has_deadline_;
  uint64_t work_ = 0;
  TimeUs advanced_at_ = model_.clock->Now();
};

class UnstreamedDelivery final : public Delivery {
 public:
  UnstreamedDelivery(const ApiCall& call, const Generation& generation, const ReplyWriter& writer)
      : call_(call), writer_(writer), pulse_(call, generation) {}

  std::chrono::milliseconds pause() const override { return kPulsePause; }
  size_t bytes() const override { return writer_.bytes(); }

  void Open() override {}
  void ShowLife() override {
    if (pulse_.Beats()) call_.exchange->KeepAlive();
  }
  void Flush() override {}
  void Finish(std::string whole) override {
    call_.exchange->Reply(200, "application/json", std::move(whole));
  }
  void Fail(const ApiError& error) override { call_.SendError(error); }

 private:
  const ApiCall& call_;
  const ReplyWriter& writer_;
  Pulse pulse_;
};

// One JSON value that is sent as it is written, so that only what the client has not read takes memory.
// The reply begins with its first part, and until then an error keeps its status.
class PartwiseDelivery final : public Delivery {
 public:
  PartwiseDelivery(const ApiCall& call, const Generation& generation, ReplyWriter& writer)
      : call_(call),
        writer_(writer),
        outbox_(std::make_shared<Outbox>(call.exchange, std::nullopt, /*large_piece_bytes=*/0)),
        pulse_(call, generation) {}

  std::chrono::milliseconds pause() const override { return kPulsePause; }
  size_t bytes() const override { return writer_.bytes() + outbox_->bytes(); }

  void Open() override {}
  void ShowLife() override {
    if (pulse_.Beats()) call_.exchange->KeepAlive();
  }
  void Flush() override {
    if (const std::string part = writer_.TakePart(); !part.empty()) Send(kMoreFrames, part);
  }
  void Finish(std::string whole) override { Send(200, whole); }
  // Dropping a begun reply closes its connection, so the client sees that a part is missing.
  void Fail(const ApiError& error) override {
    if (!has_begun_) call_.SendError(error);
  }

 private:
  void Send(int status, const std::string& part) {
    if (!std::exchange(has_begun_, true)) outbox_->Open("application/json");
    outbox_->Send(status, part);
  }

  const ApiCall& call_;
  ReplyWriter& writer_;
  const std::shared_ptr<Outbox> outbox_;
  Pulse pulse_;
  bool has_begun_ = false;
};

// Only the last frame has data. The others have bookmarks, or are pulses.
class FramedDelivery final : public Delivery {
 public:
  FramedDelivery(const ApiCall& call, const Generation& generation, const ReplyWriter& writer,
                 const RouterFrames& frames)
      : call_(call),
        writer_(writer),
        usage_(frames.usage),
        outbox_(std::make_shared<Outbox>(call.exchange, frames)),
        pulse_(call, generation) {}

  std::chrono::milliseconds pause() const override { return kPulsePause; }
  size_t bytes() const override { return std::max(writer_.bytes(), outbox_->bytes()); }

  void Open() override { outbox_->Open(kWholeFramesType); }
  void ShowLife() override {
    if (pulse_.Beats()) call_.exchange->Write(FormatFrame(kMoreFrames, "", "", usage_()));
  }
  void Flush() override { outbox_->Send(kMoreFrames, ""); }
  void Finish(std::string whole) override { outbox_->Send(200, whole); }
  void Fail(const ApiError& error) override {
    outbox_->Send(error.status, call_.route.protocol->error_body(error));
  }
  void HandOver() override { outbox_->Send(kHandedOver, ""); }

 private:
  const ApiCall& call_;
  const ReplyWriter& writer_;
  const std::function<TokenCounts()> usage_;
  const std::shared_ptr<Outbox> outbox_;
  Pulse pulse_;
};

class StreamedDelivery final : public Delivery {
 public:
  StreamedDelivery(const ApiCall& call, const Generation& generation, ReplyWriter& writer,
                   EventStream& events, const std::optional<RouterFrames>& frames)
      : call_(call),
        writer_(writer),
        events_(events),
        outbox_(std::make_shared<Outbox>(call.exchange, frames)),
        shows_progress_(generation.parameters.return_progress),
        may_go_elsewhere_(frames.has_value() && call.service.options().parent_pass.empty()) {
    size_t tokens = 0;
    for (const Prompt& prompt : generation.prompts) tokens += prompt.tokens.size();
    call.exchange->reply_headers().Add(kPromptTokensField, std::to_string(tokens));
  }

  std::chrono::milliseconds pause() const override { return kKeepAlivePause; }
  // The engine accepts requests only between steps, and a step may outlast the client's patience.
  bool OpensUnaccepted() override {
    return !may_go_elsewhere_ && ++idle_pauses_ >= kPausesForAcceptance;
  }
  // The text is charged again while it waits in the connection, whose buffer grows by doubling. A
  // stream that has no room for that is refused before it begins.
  size_t bytes() const override {
    const size_t copies = call_.exchange->status() == 0 ? 3 : 1;
    return std::max(copies * writer_.bytes(), outbox_->bytes());
  }

  void Open() override {
    outbox_->Open(call_.route.protocol->framing.content_type);
    if (call_.begun == nullptr) writer_.Open(events_);  // Otherwise the replay has opened it.
    seen_events_ = events_.sent();
    idle_pauses_ = 0;
  }
  void ShowLife() override {
    idle_pauses_ = events_.sent() == seen_events_ ? idle_pauses_ + 1 : 0;
    seen_events_ = events_.sent();
    // Queued bytes do not end the silence: they may be the HTTP server's own comment.
    if (idle_pauses_ == 0 || call_.exchange->queued_bytes() > 0) return;
    if (idle_pauses_ >= kPausesPerEmptyEvent && TakesEmptyEvents(call_.request())) {
      writer_.SendEmptyEvent();
      idle_pauses_ = 0;
    } else {
      writer_.KeepAlive();
    }
    Flush();
    seen_events_ = events_.sent();
  }
  void ShowProgress(size_t prompt, const PromptProgress& progress) override {
    if (shows_progress_) writer_.ShowProgress(prompt, progress);
  }
  void Flush() override { outbox_->Send(kMoreFrames, events_.Take()); }
  void Finish(std::string /*whole*/) override { End(200); }
  void Fail(const ApiError& error) override {
    events_.Send("error", call_.route.protocol->error_event(error, events_.sent()));
    writer_.Fail(error);
    End(error.status);
  }
  void HandOver() override { outbox_->Send(kHandedOver, ""); }

 private:
  void End(int status) {
    outbox_->Send(status, events_.Take().append(call_.route.protocol->framing.end));
  }

  const ApiCall& call_;
  ReplyWriter& writer_;
  EventStream& events_;
  const std::shared_ptr<Outbox> outbox_;
  const bool shows_progress_;
  // A router passes a refused request to another server, but only if its reply has not begun.
  const bool may_go_elsewhere_;
  uint64_t seen_events_ = 0;
  int idle_pauses_ = 0;
};

}  // namespace

std::unique_ptr<Delivery> Delivery::For(const ApiCall& call, const Generation& generation,
                                        ReplyWriter& writer, EventStream& events,
                                        const std::optional<RouterFrames>& frames) {
  if (generation.parameters.stream) {
    return std::make_unique<StreamedDelivery>(call, generation, writer, events, frames);
  }
  if (frames.has_value()) {
    return std::make_unique<FramedDelivery>(call, generation, writer, *frames);
  }
  if (writer.has_parts()) return std::make_unique<PartwiseDelivery>(call, generation, writer);
  return std::make_unique<UnstreamedDelivery>(call, generation, writer);
}

}  // namespace kvasir
