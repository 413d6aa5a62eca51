#include "api/generate/generation_exchange.h"

#include <fmt/core.h>

#include <algorithm>
#include <chrono>
#include <span>
#include <utility>

#include "api/adapter_choice.h"
#include "api/cache/next_turns.h"
#include "api/cache/unsaved_places.h"
#include "api/generate/saved_time.h"
#include "api/handlers.h"
#include "api/prompt/document_choice.h"
#include "base/counted.h"
#include "base/unix_time.h"
#include "request/reported_skip.h"
#include "text/utf8.h"
#include "wire/fields.h"
#include "wire/frames.h"
#include "wire/reply_origin.h"
#include "wire/router_client.h"

namespace kvasir {
namespace {

// How much of the prompt an explanation shows on either side of where it left the cache.
constexpr size_t kDivergenceTokens = 12;
// How long a document waits when it has found the engine's queue full.
constexpr std::chrono::milliseconds kFullQueuePause{50};
// A sequence's matcher of stop strings takes this much for each of their bytes.
constexpr size_t kStopStateBytes = 30;

// `start` is on the steady clock, as HttpRequest::received_us.
double SecondsSince(TimeUs start) {
  return static_cast<double>(SteadyClock().Now() - start) * 1e-6;
}

ApiError ShuttingDown() { return NotAvailable("The server is shutting down"); }

bool AsksForExplanation(const HttpRequest& request) {
  const std::string* value = request.headers.Find("X-Kvasir-Explain");
  return value != nullptr && *value == "1";
}

TimeUs WaitedAtParentUs(const ApiCall& call) {
  if (call.service.options().parent_pass.empty()) return 0;
  return static_cast<TimeUs>(NumberIn(call.request().headers, kWaitedField).value_or(0));
}

Output OutputOf(const GenerationParameters& parameters) {
  if (parameters.pooling.has_value()) return Output::kVector;
  if (parameters.max_tokens == 0u)
    return parameters.scores_prompt ? Output::kScores : Output::kCache;
  return parameters.scores_prompt ? Output::kScoresAndTokens : Output::kTokens;
}

uint64_t ExpectedOutputTokens(const Generation& generation) {
  const GenerationParameters& parameters = generation.parameters;
  if (parameters.pooling.has_value()) return 0;
  return std::min<uint64_t>(parameters.max_tokens.value_or(UINT32_MAX), kExpectedAnswerTokens) *
         parameters.choice_count * generation.prompts.size();
}

// About what the prompts, and the sequences that are in the engine at a time, keep in memory.
size_t RequestBytes(const Generation& generation) {
  const GenerationParameters& parameters = generation.parameters;
  const SequenceOptions& options = parameters.sequence;
  size_t stop_bytes = 0;
  for (const std::string& stop : options.stops) stop_bytes += stop.size();
  size_t bytes =
      generation.log_text.size() + generation.pixel_bytes + 2 * parameters.stored_json.size();
  if (options.grammar != nullptr) bytes += options.grammar->bytes();
  for (size_t i = 0; i < generation.prompts.size(); ++i) {
    const size_t prompt_tokens = generation.prompts[i].tokens.size();
    bytes += prompt_tokens * sizeof(TokenId);
    if (i >= kMaxEnginePrompts) continue;
    bytes +=
        parameters.choice_count * (prompt_tokens * sizeof(TokenId) + stop_bytes * kStopStateBytes);
  }
  return bytes;
}

}  // namespace

Generation BeginGeneration(const ApiCall& call, GenerationParameters parameters,
                           size_t prompt_count) {
  Generation generation;
  generation.parameters = std::move(parameters);
  generation.parameters.priority = AllowedPriority(
      generation.parameters.priority, call.service.keys().account(call.tenant), call.request());
  generation.prompts.resize(prompt_count);
  generation.model_name = call.ReplyName(generation.parameters.model);
  generation.adapter = call.adapter;
  generation.fingerprint = call.model->fingerprint;
  if (const Adapter* const adapter = generation.adapter.adapter)
    generation.fingerprint += "-" + ToHex(adapter->digest).substr(0, 8);
  // The next server finds the texts by these, if a file is edited before the answer fails over.
  if (call.documents != nullptr) generation.fingerprint += TagsOfReading(call.documents->reading);
  if (call.named_prompt != nullptr) generation.fingerprint += "-" + call.named_prompt->Tag();
  generation.created = call.service.UnixTime();
  generation.random = call.service.NextRandom();
  generation.tokenizer = &call.model->text->tokenizer();
  if (const std::optional<ReplyOrigin> origin = ReadReplyOrigin(call.request().headers);
      origin.has_value() && call.service.keys().account(call.tenant).may_route) {
    generation.random = origin->random;
    generation.created = origin->created;
  }
  if (const BegunAnswer* begun = call.begun.get()) {
    // A client's retry gets a library's current texts.
    if (call.documents == nullptr || FailsOver(call)) {
      generation.model_name = begun->model_name;
      generation.fingerprint = begun->fingerprint;
    }
    generation.created = begun->created;
    generation.random = begun->random;
  }
  return generation;
}

std::optional<ApiError> CheckPrompt(const ServedModel& model, const Generation& generation,
                                    size_t index, std::string_view field, std::string_view noun) {
  const GenerationParameters& parameters = generation.parameters;
  const size_t tokens = generation.prompts[index].tokens.size();
  if (tokens == 0 && generation.prompts.size() > 1) {
    const std::string path = fmt::format("{}[{}]", field, index);
    return BadField(path, "'{}' is empty", path);
  }
  if (tokens == 0) return BadField(field, "The prompt is empty");
  // Without max_tokens there must be room for one token.
  const uint64_t asked = parameters.max_tokens.value_or(1);
  const uint64_t completion = parameters.fit_max_tokens ? std::min<uint64_t>(asked, 1) : asked;
  if (tokens + completion > model.context_tokens) {
    ApiError error = model.TooLong(tokens, completion, noun);
    error.param = field;
    return error;
  }
  if (tokens + parameters.sequence.min_new_tokens > model.context_tokens) {
    return BadField("min_tokens", "'min_tokens' is {}, but the context has room for {}",
                    parameters.sequence.min_new_tokens,
                    Counted(model.context_tokens - tokens, "token"));
  }
  return std::nullopt;
}

void GenerationExchange::Start(const ApiCall& call, Generation generation,
                               std::unique_ptr<ReplyWriter> writer) {
  ApplyAdapter(call, &generation);
  const std::shared_ptr<GenerationExchange> self(
      new GenerationExchange(call, std::move(generation), std::move(writer)));
  if (!self->parameters_.stored_json.empty())
    self->announced_ = call.service.responses().Announce();
  HttpHeaders& headers = call.exchange->reply_headers();
  if (!self->parameters_.misspelled.empty())
    headers.Add("X-Kvasir-Ignored-Keywords", JoinedNames(self->parameters_.misspelled));
  // A draining server only takes back its own answers, which their keys were allowed to begin.
  const bool draining = call.service.draining();
  for (const Prompt& prompt : self->generation_.prompts)
    self->usage_.prompt += prompt.tokens.size();
  const TokenCounts expected = {self->usage_.prompt, 0, ExpectedOutputTokens(self->generation_)};
  call.EndFetchUse();
  std::optional<ApiError> refusal = self->key_use_.Begin(
      draining ? nullptr : call.service.keys().account(call.tenant).meter, expected, &headers);
  if (!refusal.has_value()) refusal = self->BeginBookmarks();
  if (draining && self->listing_ == nullptr) refusal = ShuttingDown();
  if (refusal.has_value()) return call.Fail(*refusal);
  if (!self->parameters_.no_store)
    self->clear_generation_ =
        NoteUseOfRoots(call, self->parameters_.cache_salt, self->generation_.prompts.front());
  self->delivery_ = Delivery::For(self->call_, self->generation_, *self->writer_, self->events_,
                                  self->FramesForRouter());
  if (!self->HoldMemory()) return;
  call.exchange->OnDisconnect([weak = std::weak_ptr<GenerationExchange>(self)] {
    if (const auto alive = weak.lock()) alive->OnDisconnect();
  });
  self->shown_ = call.service.running().Add(
      {call.request().request_id, call.route.path, call.service.options().served_names.front(),
       call.tenant, RouterClientOf(call.request()).id, call.request().received_us, expected.prompt,
       call.key_name},
      self->parts_.size());
  self->unaccepted_count_ = self->has_documents_ ? 1 : self->unsent_.size();
  self->unsent_.empty() ? self->OpenReply() : self->Tick(self->delivery_->pause());
  self->Advance();
}

std::optional<RouterFrames> GenerationExchange::FramesForRouter() {
  if (!is_framed()) return std::nullopt;
  HttpHeaders headers = {{kAnswersField, bookmarks_->answers_tag()}};
  if (retry_.has_value())
    headers.Add(kContinuationsField, std::to_string(retry_->max_continuations));
  return RouterFrames{*bookmarks_, [this] { return Charge(); }, std::move(headers)};
}

std::optional<ApiError> GenerationExchange::BeginBookmarks() {
  if (has_documents_) return std::nullopt;
  if (call_.is_from_router()) {
    const auto hand_over = [weak = weak_from_this()] {
      if (const auto self = weak.lock()) self->call_.exchange->Post([self] { self->HandOver(); });
    };
    listing_ = call_.service.handovers().Add({generation_.random, call_.tenant, hand_over});
    if (listing_ == nullptr) return ShuttingDown();
  }
  if (std::optional<ApiError> error = BeginRetry()) return error;
  if (!is_framed() && !retry_.has_value()) return std::nullopt;
  bookmarks_.emplace(call_, generation_, seed_, events_,
                     [this](size_t index, TokenEvent&& event) { Write(index, std::move(event)); });
  return call_.begun == nullptr ? std::nullopt : Replay();
}

std::optional<ApiError> GenerationExchange::BeginRetry() {
  // A person who stops a stream and asks again wants another answer.
  if (parameters_.stream || parameters_.no_store || call_.retry == nullptr) return std::nullopt;
  AbandonedAnswers& abandoned = call_.service.abandoned();
  retry_ = std::exchange(*call_.retry, {});
  retry_->scopes = call_.ScopesOf(parameters_.cache_salt);
  const SamplingOptions& sampling = parameters_.sequence.sampling;
  const bool is_fixed = parameters_.seed_given || sampling.greedy() || sampling.top_k == 1;
  retry_->max_continuations = is_fixed ? UINT32_MAX : kMaxUnseededContinuations;
  // A router's request without that header is a handover, whose client still waits.
  const bool is_retry = call_.begun != nullptr &&
                        (!is_framed() || call_.request().headers.Find(kRetryField) != nullptr);
  const bool loops = is_retry && !is_fixed && ContinuesLoop(call_, generation_);
  if (is_framed()) {
    abandoned.ExpectRouterRetries();
    // A clear would have taken the answer out of this server's own table.
    const TimeUs doubt_us = retry_->bookmarks.empty() ? AbandonedAnswers::kMaxTravelUs : 0;
    if (abandoned.RefusesRetry(call_.request(), retry_->scopes, doubt_us))
      return BadField("", "{}", kClearedRetryMessage);
    if (loops) return BadField("", "The answer that this request continues only repeats itself");
  } else if (loops || (is_retry && !FitsBegunAnswer(call_, generation_))) {
    // The same body may give another prompt, as when a linked image changes.
    call_.begun = nullptr;
    if (!parameters_.seed_given) seed_ = call_.service.NextRandom();
    abandoned.CountRefused();
  }
  if (call_.begun != nullptr) paid_tokens_ = retry_->tokens;
  return std::nullopt;
}

void GenerationExchange::KeepForRetry() {
  if (!retry_.has_value()) return;
  retry_->Advance(bookmarks_->all(), usage_.generated);
  if (std::exchange(is_kept_, true)) return call_.service.abandoned().Extend(*retry_);
  call_.service.abandoned().Keep(*retry_);
}

std::optional<ApiError> GenerationExchange::Replay() {
  generation_.comparison = {};  // It would explain the reuse of the first server.
  if (parameters_.stream) writer_->Open(events_);
  if (std::optional<ApiError> error = bookmarks_->Replay()) return error;
  if (!is_framed() || call_.request().headers.Find(kRetryField) != nullptr)
    resumed_tokens_ = usage_.generated;
  std::erase_if(unsent_, [this](size_t index) {
    if (!bookmarks_->IsFinished(index)) return false;
    RequestSummary& end = parts_[index].end.emplace();
    end.prompt_tokens = static_cast<uint32_t>(generation_.prompts[index].tokens.size());
    bookmarks_->AddBegun(index, &end);
    return true;
  });
  return std::nullopt;
}

void GenerationExchange::HandOver() {
  if (!open_ && running_count_ == 0) return;  // It was refused.
  // No server would take the answer of a key that has been removed, not even this one.
  if (!call_.service.TenantOf(call_.request()).has_value()) return;
  leaving_ = true;
  for (const Part& part : parts_) {
    if (part.stream != nullptr) call_.model->any_engine().CancelWhenSaved(part.id);
  }
  Advance();
}

GenerationExchange::GenerationExchange(const ApiCall& call, Generation generation,
                                       std::unique_ptr<ReplyWriter> writer)
    : call_(call),
      generation_(std::move(generation)),
      events_(call.route.protocol->framing),
      writer_(std::move(writer)),
      root_(call.model->root(call.service.SaltOf(call.tenant, parameters_.cache_salt))),
      seed_(parameters_.seed_given  ? parameters_.sequence.sampling.seed
            : call.begun != nullptr ? call.begun->seed
                                    : call.service.NextRandom()),
      explain_(parameters_.explain || AsksForExplanation(call.request())),
      request_bytes_(RequestBytes(generation_)),
      parts_(generation_.prompts.size()) {
  if (const TimeUs deadline = call.Deadline(parameters_.timeout_s); deadline != kNever) {
    deadline_ = call.model->clock->Now() + (deadline - SteadyClock().Now());
  }
  for (size_t i = 0; i < parts_.size(); ++i) {
    parts_[i].choices.resize(parameters_.choice_count);
    unsent_.push_back(i);
    if (!call.service.options().log_trace) continue;
    parts_[i].trace_blocks =
        TraceBlocks(parameters_.no_store ? PrivateRoot(root_, call.service.NextRandom()) : root_,
                    generation_.prompts[i]);
  }
}

GenerateRequest GenerationExchange::RequestFor(size_t index) {
  Prompt& prompt = generation_.prompts[index];
  GenerateRequest request;
  const uint32_t room = call_.model->context_tokens - static_cast<uint32_t>(prompt.tokens.size());
  // A document may have to be submitted again.
  request.prompt = explain_ || has_documents_ ? prompt : std::move(prompt);
  request.output = OutputOf(parameters_);
  if (bookmarks_.has_value()) bookmarks_->AddBegun(index, &request);
  parts_[index].is_continued = !request.begun.empty();
  CountPrefill(parts_[index], request.prompt.tokens.size());
  request.pooling = parameters_.pooling.value_or(Pooling::kLast);
  request.root = root_;
  request.generation = clear_generation_;
  request.no_store = parameters_.no_store;
  request.tenant = call_.tenant;
  request.client = std::hash<std::string>()(RouterClientOf(call_.request()).id);
  request.priority = parameters_.priority;
  request.flex = parameters_.flex;
  // An answer that another server has begun must not break off either.
  const bool has_begun = generation_.is_next_turn || call_.begun != nullptr;
  request.is_next_turn = has_begun && !request.flex;
  request.has_waited = call_.request().headers.Find(kQueuedField) != nullptr;
  request.options = parameters_.sequence;
  if (!generation_.infills.empty() && generation_.infills[index])
    AddInfillEnds(*call_.model, &request.options);
  // Without its invocation, an adapter's end tokens do not apply either.
  const bool is_uninvoked = generation_.adapter.is_activated() && !request.prompt.adapter;
  request.options.tokenizer =
      is_uninvoked ? &call_.service.model()->text->tokenizer() : generation_.tokenizer;
  // Built here if this is its first use, and not by the engine thread.
  if (request.options.grammar != nullptr) request.options.tokenizer->trie();
  request.options.sampling.seed = seed_;
  request.options.max_new_tokens = std::min(parameters_.max_tokens.value_or(room), room);
  request.length_given = parameters_.max_tokens.has_value();
  request.choice_count = parameters_.choice_count;
  request.group = group_;
  request.group_sequences = parameters_.choice_count * static_cast<uint32_t>(parts_.size());
  request.deadline = deadline_;
  request.ends_when_saved = request.output == Output::kCache;
  request.want_progress = true;
  request.want_logprobs = parameters_.want_logprobs;
  request.top_logprobs =
      std::max(parameters_.top_logprobs, parameters_.prompt_logprobs.value_or(0));
  return request;
}

void GenerationExchange::Advance() {
  if (over_) return;
  if (const std::optional<ApiError> error = CheckDocumentIsNotErased(call_)) return Fail(*error);
  while (!leaving_ && !unsent_.empty() && running_count_ < max_running_) {
    if (open_ && call_.model->clock->Now() >= deadline_) return Fail(TimedOut());
    const size_t index = unsent_.front();
    unsent_.pop_front();
    // The engine's thread only posts; the waker keeps this object while the stream lives.
    auto waker = [self = shared_from_this(), index] {
      self->call_.exchange->Post([self, index] { self->OnEvents(index); });
    };
    StatusOr<RequestEngine::Submitted> submitted =
        call_.model->any_engine().Submit(RequestFor(index), std::move(waker));
    if (!submitted.ok()) return OnRefused(index, submitted.status());
    if (index == 0) last_block_ = submitted->last_block;
    if (!group_.has_value()) group_ = submitted->id;
    shown_->Watch(index, submitted->stream->waits_for());
    parts_[index].id = submitted->id;
    parts_[index].stream = std::move(submitted->stream);
    ++running_count_;
  }
  if (running_count_ == 0) Complete();
}

void GenerationExchange::OnEvents(size_t index) {
  Part& part = parts_[index];
  if (over_ || part.stream == nullptr) return;
  TokenStream::Batch batch = part.stream->Take();
  if (batch.progress.has_value()) shown_->NotePrefill(index, *batch.progress, SteadyClock().Now());
  for (TokenEvent& event : batch.events) {
    if (event.start.has_value()) CountPrefill(part, *event.start);
    if (part.is_continued) event.start.reset();  // The reply has had that of the first attempt.
    part.held.push_back(std::move(event));
  }
  if (batch.rejected.has_value() || batch.end.has_value()) {
    part.stream = nullptr;
    part.end = batch.end;
    if (part.end.has_value()) CountPrefill(part, *part.end);
    if (bookmarks_.has_value() && part.end.has_value()) bookmarks_->AddBegun(index, &*part.end);
    --running_count_;
  }
  if (batch.rejected.has_value()) return OnRefused(index, *batch.rejected);
  if (batch.end.has_value()) max_running_ = std::min(max_running_ + 1, kMaxEnginePrompts);
  if (batch.progress.has_value() && !part.is_counted) part.progress = batch.progress;
  if (open_) {
    TakeEvents(index);
  } else {
    if (!batch.accepted || --unaccepted_count_ > 0) return;
    OpenReply();
  }
  key_use_.Reserve(Charge().After(paid_tokens_));
  delivery_->Flush();
  if (HoldMemory()) Advance();
}

void GenerationExchange::OnRefused(size_t index, const Status& status) {
  if (!has_documents_) key_use_.End(TokenCounts());
  if (!has_documents_ || status.code() != StatusCode::kResourceExhausted)
    return Fail(ErrorFromStatus(status));
  if (!call_.exchange->connected()) return OnDisconnect();
  unsent_.push_front(index);
  max_running_ = std::max<size_t>(running_count_, 1);
  if (running_count_ > 0) return;  // The end of another document brings the next try.
  Tick(kFullQueuePause);
}

void GenerationExchange::OnDisconnect() {
  KeepForRetry();  // The retry may come before the engine's step ends.
  unsent_.clear();
  CancelAll();
  if (!over_ && running_count_ == 0) Complete();
}

void GenerationExchange::OpenReply() {
  open_ = true;
  call_.service.abandoned().CountResumed(resumed_tokens_);
  delivery_->Open();
  Tick(delivery_->pause());
  for (size_t i = 0; i < parts_.size(); ++i) TakeEvents(i);
}

void GenerationExchange::Tick(std::chrono::milliseconds pause) {
  call_.exchange->OnDeadline(pause, [self = shared_from_this()] {
    if (self->over_) return;
    Delivery& delivery = *self->delivery_;
    self->Tick(delivery.pause());
    if (self->open_) {
      delivery.ShowLife();
    } else if (delivery.OpensUnaccepted()) {
      self->OpenReply();
      delivery.Flush();
    }
    self->Advance();
  });
}

void GenerationExchange::TakeEvents(size_t index) {
  if (const auto progress = std::exchange(parts_[index].progress, std::nullopt))
    delivery_->ShowProgress(index, *progress);
  for (TokenEvent& event : std::exchange(parts_[index].held, {})) {
    if (!event.of_prompt && !has_documents_) ObserveToken(index, event);
    if (bookmarks_.has_value()) {
      bookmarks_->Add(index, std::move(event));
    } else {
      Write(index, std::move(event));
    }
  }
  if (parts_[index].choices.front().last_token_us != 0)
    shown_->NoteGenerated(index, usage_.generated);
}

void GenerationExchange::ObserveToken(size_t index, const TokenEvent& event) {
  Choice& choice = parts_[index].choices[event.choice];
  if (choice.last_token_us != 0) {
    call_.service.metrics().ObserveGap(SecondsSince(choice.last_token_us));
  } else if (event.choice == 0 && call_.begun == nullptr) {
    call_.service.metrics().ObserveFirstToken(SecondsSince(call_.request().received_us));
  }
  choice.last_token_us = SteadyClock().Now();
  if (const auto is_computed = std::move(generation_.comparison.is_computed)) *is_computed = true;
}

void GenerationExchange::Write(size_t index, TokenEvent&& event) {
  if (event.of_prompt) return writer_->AddPosition(index, std::move(event));
  if (event.start.has_value() && !parts_[index].is_counted) {
    const double macs_per_us = call_.model->any_engine().snapshot().macs_per_us;
    saved_us_ += EstimateSavedUs(call_.model->cost, macs_per_us, *event.start);
  }
  // A decoder has a part for each document, and an encoder has one part with a choice for each.
  if (has_documents_) return writer_->AddVector(index + event.choice, std::move(event.vector));
  Part& part = parts_[index];
  if (event.start.has_value() && explain_ && parameters_.stream && parts_.size() == 1) {
    // The reader of a stream need not wait for its end to see what was reused.
    part.start = event.start;
    writer_->Explain(Explain(*part.start));
  }
  if (event.start.has_value() && !std::exchange(part.is_counted, true)) {
    usage_.cached += event.start->cached_tokens;
  }
  if (parameters_.max_tokens != 0u) ++usage_.generated;
  part.choices[event.choice].finish = event.finish;
  if (generation_.turn != nullptr) generation_.turn->text += event.text;
  writer_->AddToken(index, std::move(event));
}

bool GenerationExchange::HoldMemory() {
  if (!call_.exchange->connected()) return true;
  const size_t bytes =
      request_bytes_ + delivery_->bytes() + (retry_.has_value() ? bookmarks_->all().size() : 0);
  if (generation_.turn != nullptr) {
    if (!call_.Hold(bytes + generation_.turn->bytes()).has_value()) return true;
    generation_.turn = nullptr;  // No request fails for the sake of reading ahead.
    call_.service.metrics().CountUnpredictedTurn();
  }
  const std::optional<ApiError> error = call_.Hold(bytes);
  if (error.has_value()) Fail(*error);
  return !error.has_value();
}

void GenerationExchange::CancelAll() {
  for (const Part& part : parts_) {
    if (part.stream != nullptr) call_.model->any_engine().Cancel(part.id);
  }
}

void GenerationExchange::Fail(const ApiError& error) {
  shown_ = nullptr;
  over_ = true;
  key_use_.End(open_ ? Charge().After(paid_tokens_) : TokenCounts());
  if (error.status == 429 && usage_.generated > 0) KeepForRetry();  // Clients retry after it.
  CancelAll();
  // The streams are not needed any more, and their wakers would keep this object alive.
  for (Part& part : parts_) part.stream = nullptr;
  if (!open_) return call_.Fail(error);
  const HttpCork cork(*call_.exchange);
  // A stage's failure ends the requests before the server has begun to drain.
  const bool is_leaving = call_.service.draining() || Total().end == RequestEnd::kRunnerFailed;
  if (is_framed() && is_leaving && error.status == ShuttingDown().status) {
    call_.exchange->OnDisconnect([self = shared_from_this()] {});  // Keeps the answer listed.
    delivery_->HandOver();
    return RecordEnd(kHandedOver, Total(), "handed over to the router");
  }
  delivery_->Fail(error);
  RecordEnd(error.status, Total(), error.message);
}

RequestSummary GenerationExchange::Total() const {
  RequestSummary total;
  for (const Part& part : parts_) {
    if (!part.end.has_value()) continue;
    const RequestSummary& end = *part.end;
    if (end.end != RequestEnd::kFinished) total.end = end.end;
    total.prompt_tokens += end.prompt_tokens;
    total.cached_tokens += end.cached_tokens;
    total.stored_tokens += end.stored_tokens;
    total.stateless_tokens += end.stateless_tokens;
    total.image_tokens += end.image_tokens;
    for (size_t kind = 0; kind < end.store_skips.size(); ++kind) {
      total.store_skips[kind] = ReportedSkip(total.store_skips[kind], end.store_skips[kind]);
      total.save_failures[kind] = std::max(total.save_failures[kind], end.save_failures[kind]);
    }
    total.generated_tokens += end.generated_tokens;
    total.draft_tokens += end.draft_tokens;
    total.accepted_draft_tokens += end.accepted_draft_tokens;
    total.preemptions += end.preemptions;
    total.queue_us = std::max(total.queue_us, end.queue_us);
    total.prefill_us = std::max(total.prefill_us, end.prefill_us);
    total.decode_us = std::max(total.decode_us, end.decode_us);
  }
  return total;
}

void GenerationExchange::CountPrefill(Part& part, uint64_t tokens) {
  prefilled_tokens_ -= std::exchange(part.prefilled_tokens, tokens);
  prefilled_tokens_ += tokens;
}

void GenerationExchange::CountPrefill(Part& part, const RequestSummary& summary) {
  CountPrefill(part, part.is_continued ? summary.recomputed_tokens
                                       : summary.prompt_tokens - summary.cached_tokens);
}

TokenCounts GenerationExchange::Charge() const {
  if (call_.begun == nullptr) return usage_;
  const uint64_t cached = usage_.prompt - std::min(usage_.prompt, prefilled_tokens_);
  // A handover is one request, which also pays for the prefill of its earlier servers.
  if (resumed_tokens_ == 0)
    return {usage_.prompt, std::min(usage_.cached, cached), usage_.generated};
  // A retry may also have had to prefill its resumed tokens.
  return {std::max(usage_.prompt, prefilled_tokens_), cached, usage_.generated};
}

void GenerationExchange::Complete() {
  over_ = true;
  shown_ = nullptr;
  const RequestSummary total = Total();
  usage_ = {total.prompt_tokens, total.cached_tokens, total.generated_tokens};
  key_use_.End(Charge().After(paid_tokens_));
  call_.service.metrics().ObserveEnd(SecondsSince(call_.request().received_us), total);
  if (!call_.exchange->connected()) {
    KeepForRetry();
    return RecordEnd(kClientLeftStatus, total, kClientLeftMessage);
  }
  if (total.end == RequestEnd::kTimedOut) return Fail(TimedOut());
  if (total.end == RequestEnd::kNotFinite) {
    return Fail(ErrorFromStatus(Internal(
        "{}; its weights may be damaged, so try another file or type of it", kNotFiniteMessage)));
  }
  if (total.end == RequestEnd::kNoMemory) {
    return Fail(NotAvailable("The server has no memory to encode an image; try a smaller one"));
  }
  if (total.end == RequestEnd::kRunnerFailed) {
    return Fail(
        NotAvailable("The GPU or a stage of this server has failed; retry once it has restarted"));
  }
  if (total.end != RequestEnd::kFinished || !unsent_.empty()) return Fail(ShuttingDown());
  Explanation explanation = explain_ ? Explain(total) : Explanation();
  explanation.has_block = explain_;
  if (OutputOf(parameters_) == Output::kCache && !parameters_.no_store) {
    explanation.not_saved = UnsavedPlaces(call_.model->any_engine().stores(), total.save_failures);
  }
  if (explain_ || !explanation.not_saved.empty()) writer_->Explain(explanation);
  const TimeUs waited_us = WaitedAtParentUs(call_);
  std::string whole =
      writer_->Finish({total.prompt_tokens, total.cached_tokens, total.generated_tokens, 0,
                       waited_us + SteadyClock().Now() - call_.request().received_us,
                       waited_us + total.queue_us, total.prefill_us, total.decode_us});
  std::optional<StoredReply> stored = writer_->TakeStored();
  if (!stored.has_value()) return SendEnd(std::move(whole));
  ResponsesOf(call_).Store(
      parameters_.cache_salt, stored->id, std::move(stored->record),
      [self = shared_from_this()](bool kept) { self->SendEnd(self->writer_->FinishStored(kept)); });
}

void GenerationExchange::SendEnd(std::string whole) {
  announced_.reset();
  if (retry_.has_value() && call_.exchange->Abandoned()) KeepForRetry();
  {
    const HttpCork cork(*call_.exchange);
    delivery_->Finish(std::move(whole));
    RecordEnd(call_.exchange->status(), Total(), "");
  }
  if (generation_.turn != nullptr) PredictNextTurn();
}

void GenerationExchange::PredictNextTurn() {
  generation_.turn->prediction.asked_block = last_block_;
  generation_.turn->prediction.request.generation = clear_generation_;
  generation_.turn->adapter = generation_.adapter;
  if (!call_.model->next_turns->Add(std::move(generation_.turn))) {
    call_.service.metrics().CountUnpredictedTurn();
  }
}

std::optional<ReuseLoss> GenerationExchange::LossOf(const RequestSummary& total) const {
  if (total.end != RequestEnd::kFinished || total.prompt_tokens == 0) return std::nullopt;
  // Each prompt is judged alone, because the roundings of many would add up to a loss.
  LossTotals sums{};
  std::optional<ReuseLoss> largest;
  for (const Part& part : parts_) {
    const std::optional<RequestSummary>& own = part.end.has_value() ? part.end : part.start;
    if (!own.has_value()) continue;
    std::optional<ReuseLoss> loss = generation_.comparison.LossWith(
        own->cached_tokens, {own->stateless_tokens, own->unscored_tokens, own->evicted_tokens});
    if (!loss.has_value()) continue;
    uint64_t& sum = sums[static_cast<size_t>(loss->cause)].tokens;
    sum += loss->tokens;
    loss->tokens = static_cast<uint32_t>(sum);
    if (!largest.has_value() || sum > largest->tokens) largest = std::move(loss);
  }
  return largest;
}

Explanation GenerationExchange::Explain(const RequestSummary& total) const {
  Explanation explanation;
  explanation.prompt_tokens = total.prompt_tokens;
  explanation.cached_tokens = total.cached_tokens;
  explanation.stored_tokens = total.stored_tokens;
  if (call_.model->any_engine().has_states()) explanation.stateless_tokens = total.stateless_tokens;
  explanation.store_skips = total.store_skips;
  explanation.image_tokens = total.image_tokens;
  explanation.adapter = generation_.adapter;
  if (const std::optional<PromptAdapter>& adapter = generation_.prompts.front().adapter)
    explanation.adapter_start = adapter->start;
  explanation.lost = LossOf(total);
  if (last_block_.has_value()) explanation.last_block = ToHex(*last_block_);
  explanation.ignored = parameters_.ignored;
  for (const IgnoredField& keyword : parameters_.misspelled) explanation.ignored.push_back(keyword);
  explanation.omitted = parameters_.omitted;
  explanation.draft_tokens = total.draft_tokens;
  explanation.accepted_draft_tokens = total.accepted_draft_tokens;
  explanation.resumed_tokens = resumed_tokens_;
  explanation.queue_ms = static_cast<double>(total.queue_us) / 1000.0;
  explanation.prefill_ms = static_cast<double>(total.prefill_us) / 1000.0;
  explanation.decode_ms = static_cast<double>(total.decode_us) / 1000.0;
  explanation.saved_ms = static_cast<double>(saved_us_) / 1000.0;
  for (size_t i = 0; i < parts_.size() && !explanation.diverged_at.has_value(); ++i) {
    const std::optional<RequestSummary>& summary =
        parts_[i].end.has_value() ? parts_[i].end : parts_[i].start;
    const std::optional<uint32_t> at = summary->diverged_at;
    if (!at.has_value()) continue;
    const std::span<const TokenId> tokens = generation_.prompts[i].tokens;
    const size_t token = std::min<size_t>(*at, tokens.size());
    const size_t begin = token - std::min(token, kDivergenceTokens);
    const auto text = [&](size_t from, size_t to) {
      return RepairUtf8(
          generation_.tokenizer->Decode(tokens.subspan(from, to - from), {.special = true}));
    };
    Divergence& divergence = explanation.diverged_at.emplace();
    divergence.prompt = static_cast<uint32_t>(i);
    divergence.token = *at;
    divergence.retokenized = summary->diverged_by_retokenization;
    divergence.before = text(begin, token);
    divergence.after = text(token, std::min(tokens.size(), token + kDivergenceTokens));
  }
  return explanation;
}

void GenerationExchange::RecordEnd(int status, const RequestSummary& total,
                                   const std::string& error) {
  RequestRecord record = call_.RecordOf(status);
  record.error = error;
  record.resumed_tokens = resumed_tokens_;
  GenerationRecord& generation = record.generation.emplace();
  generation.model = generation_.model_name;
  generation.user = parameters_.user;
  generation.tenant = call_.tenant;
  generation.stream = parameters_.stream;
  generation.priority = parameters_.priority;
  generation.summary = total;
  generation.ignored_fields = call_.service.ignored_field_log().NewAmong(parameters_.ignored);
  generation.omitted = parameters_.omitted;
  generation.lost = LossOf(total);
  if (generation.lost.has_value()) call_.service.metrics().ObserveLoss(*generation.lost);
  generation.saved_us = saved_us_;
  for (const Part& part : parts_) {
    for (const Choice& choice : part.choices) {
      ++generation.choices;
      if (choice.finish == FinishReason::kNone) continue;
      call_.service.metrics().ObserveFinish(choice.finish);
      if (!generation.finish.empty()) generation.finish += ',';
      generation.finish += NameOf(choice.finish);
    }
  }
  if (call_.service.options().log_prompts) generation.prompt = generation_.log_text;
  call_.Record(record, Charge());
  if (call_.service.options().log_trace) LogTrace();
}

// A line for each answer, except those that were cancelled before they began. A trace has no
// empty answers, so a prompt that was only read counts as answered with one token.
void GenerationExchange::LogTrace() const {
  const TimeUs now = UnixTimeUs();
  const TimeUs age = SteadyClock().Now() - call_.request().received_us;
  for (const Part& part : parts_) {
    if (!part.end.has_value()) continue;
    if (part.end->generated_tokens == 0 && part.end->end != RequestEnd::kFinished) continue;
    const auto choices = static_cast<uint32_t>(part.choices.size());
    const TracedRequest traced = {now / 1000 - age / 1000, part.end->prompt_tokens,
                                  std::max(1u, part.end->generated_tokens / choices),
                                  part.trace_blocks};
    for (uint32_t i = 0; i < choices; ++i) call_.service.options().log(FormatTraced(traced));
  }
}

}  // namespace kvasir
