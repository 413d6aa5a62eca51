#include "api/generation_exchange.h"

#include <fmt/core.h>

#include <algorithm>
#include <chrono>
#include <span>
#include <utility>

#include "api/sse.h"
#include "base/counted.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// How much of the prompt an explanation shows on either side of where it left the cache.
constexpr size_t kDivergenceTokens = 12;

// `start` is on the steady clock, as HttpRequest::received_us.
double SecondsSince(TimeUs start) {
  return static_cast<double>(SteadyClock().Now() - start) * 1e-6;
}

void Trim(uint32_t count, LogProbReport* report) {
  if (report->top.size() > count) report->top.resize(count);
}

bool AsksForExplanation(const HttpRequest& request) {
  const std::string* value = request.headers.Find("X-Kvasir-Explain");
  return value != nullptr && *value == "1";
}

}  // namespace

void GenerationExchange::Start(const ApiCall& call, GenerationInput input) {
  const std::shared_ptr<GenerationExchange> self(new GenerationExchange(call, std::move(input)));
  const std::optional<ApiError> error = self->CheckLengths();
  if (error.has_value()) return self->Fail(*error);
  self->MakeParts();
  self->call_.exchange->OnDisconnect([weak = std::weak_ptr<GenerationExchange>(self)] {
    if (const auto alive = weak.lock()) alive->CancelAll();
  });
  self->Submit();
}

GenerationExchange::GenerationExchange(const ApiCall& call, GenerationInput input)
    : call_(call), input_(std::move(input)) {
  const GenerationParameters& parameters = input_.parameters;
  style_.chat = input_.chat;
  style_.id =
      fmt::format("{}-{:016x}", input_.chat ? "chatcmpl" : "cmpl", call_.service.NextRandom());
  style_.created = call_.service.UnixTime();
  style_.model = call_.service.ReplyName(parameters.model);
  style_.fingerprint = call_.model->fingerprint;
  style_.tokenizer = &call_.model->text->tokenizer();
  style_.logprobs = parameters.want_logprobs;
  style_.tokens_as_ids = parameters.return_tokens_as_token_ids;
  style_.usage_in_stream = parameters.include_usage;
  explain_ = (parameters.explain || AsksForExplanation(call_.exchange->request())) &&
             input_.reply == nullptr && !input_.embedding.has_value();
  scores_prompt_ =
      (input_.echo && parameters.want_logprobs) || parameters.prompt_logprobs.has_value();
  keep_generated_ = parameters.max_tokens != 0u;
  for (const GenerationPrompt& prompt : input_.prompts) {
    so_far_.prompt_tokens += prompt.tokens.size();
  }
  if (parameters.include_usage && parameters.continuous_usage) style_.usage_so_far = &so_far_;
}

std::optional<ApiError> GenerationExchange::CheckLengths() const {
  const uint32_t context = call_.model->context_tokens;
  const GenerationParameters& parameters = input_.parameters;
  for (size_t i = 0; i < input_.prompts.size(); ++i) {
    const GenerationPrompt& prompt = input_.prompts[i];
    if (prompt.tokens.empty() && input_.prompts.size() > 1) {
      const std::string where = fmt::format("{}[{}]", input_.where, i);
      return BadField(where, "'{}' is empty", where);
    }
    if (prompt.tokens.empty()) return BadField(input_.where, "The prompt is empty");
    // Without max_tokens there must be room for one token.
    const uint64_t completion = parameters.max_tokens.value_or(1);
    if (prompt.tokens.size() + completion > context) {
      return call_.model->TooLong(prompt.tokens.size(), completion, input_.where);
    }
    if (prompt.tokens.size() + parameters.sequence.min_new_tokens > context) {
      return BadField("min_tokens", "'min_tokens' is {}, but the context has room for {}",
                      parameters.sequence.min_new_tokens,
                      Counted(context - prompt.tokens.size(), "token"));
    }
  }
  return std::nullopt;
}

void GenerationExchange::MakeParts() {
  uint32_t index = 0;
  for (const GenerationPrompt& prompt : input_.prompts) {
    Part& part = parts_.emplace_back();
    for (uint32_t i = 0; i < input_.parameters.choice_count; ++i) {
      Choice& choice = part.choices.emplace_back();
      choice.index = index++;
      if (!input_.chat) continue;
      input_.answer.id_seed = call_.service.NextRandom();
      choice.parser.emplace(input_.answer);
    }
    if (scores_prompt_) {
      part.prompt_tokens.push_back({prompt.tokens.front(), std::nullopt, prompt.bos_added});
    }
  }
}

// Takes the prompt's tokens, except for a reply that will show them.
GenerateRequest GenerationExchange::RequestFor(GenerationPrompt& prompt, TimeUs deadline,
                                               uint64_t seed, const BlockHash& root) const {
  const GenerationParameters& parameters = input_.parameters;
  GenerateRequest request;
  const uint32_t room = call_.model->context_tokens - static_cast<uint32_t>(prompt.tokens.size());
  const bool shown = explain_ || parameters.return_token_ids;
  request.prompt = shown ? prompt.tokens : std::move(prompt.tokens);
  request.root = root;
  request.no_store = parameters.no_store;
  request.tenant = call_.tenant;
  request.priority = parameters.priority;
  request.options = parameters.sequence;
  // Built here if this is its first use, and not by the engine thread.
  if (request.options.grammar != nullptr) call_.model->text->tokenizer().trie();
  request.options.sampling.seed = seed;
  request.options.max_new_tokens = std::max(1u, parameters.max_tokens.value_or(room));
  request.length_given = parameters.max_tokens.has_value();
  request.choice_count = parameters.choice_count;
  request.deadline = deadline;
  request.want_logprobs = parameters.want_logprobs;
  request.top_logprobs = std::max(parameters.top_logprobs, parameters.prompt_logprobs.value_or(0));
  request.prompt_logprobs = scores_prompt_;
  if (input_.embedding.has_value()) {
    request.want_hidden = true;
    // For a mean every position of the prompt must be computed, not only the last one.
    request.prompt_logprobs = call_.model->text->mean_pooling();
  }
  return request;
}

BlockHash GenerationExchange::Root() const {
  return call_.model->root(call_.service.SaltOf(call_.tenant, input_.parameters.cache_salt));
}

void GenerationExchange::Submit() {
  const GenerationParameters& parameters = input_.parameters;
  TimeUs allowed_us = call_.service.options().request_timeout_us;
  if (parameters.timeout_s.has_value()) {
    const TimeUs asked_us = static_cast<TimeUs>(*parameters.timeout_s * 1e6);
    allowed_us = allowed_us == 0 ? asked_us : std::min(allowed_us, asked_us);
  }
  const TimeUs deadline = allowed_us == 0 ? kNever : call_.model->clock->Now() + allowed_us;
  const uint64_t seed =
      parameters.seed_given ? parameters.sequence.sampling.seed : call_.service.NextRandom();
  const BlockHash root = Root();
  for (size_t i = 0; i < parts_.size(); ++i) {
    // The engine's thread only posts; the waker keeps this object while the stream lives.
    auto waker = [self = shared_from_this(), i] {
      self->call_.exchange->Post([self, i] { self->OnEvents(i); });
    };
    if (call_.service.options().log_trace) {
      parts_[i].trace_blocks =
          TraceBlocks(parameters.no_store ? PrivateRoot(root, call_.service.NextRandom()) : root,
                      input_.prompts[i].tokens);
    }
    GenerateRequest request = RequestFor(input_.prompts[i], deadline, seed, root);
    if (i > 0) request.group = parts_.front().id;
    request.group_sequences = parameters.choice_count * static_cast<uint32_t>(parts_.size());
    StatusOr<Engine::Submitted> submitted =
        call_.model->engine->Submit(std::move(request), std::move(waker));
    if (!submitted.ok()) return Fail(ErrorFromStatus(submitted.status()));
    if (i == 0) last_block_ = submitted->last_block;
    parts_[i].id = submitted->id;
    parts_[i].stream = std::move(submitted->stream);
  }
}

void GenerationExchange::OnEvents(size_t part_index) {
  Part& part = parts_[part_index];
  if (over_ || part.stream == nullptr) return;
  TokenStream::Batch batch = part.stream->Take();
  if (batch.rejected.has_value()) {
    part.stream = nullptr;
    return Fail(ErrorFromStatus(*batch.rejected));
  }
  part.accepted = part.accepted || batch.accepted;
  for (TokenEvent& event : batch.events) part.held.push_back(std::move(event));
  if (batch.end.has_value()) part.end = batch.end;
  if (!open_) {
    const bool all =
        std::all_of(parts_.begin(), parts_.end(), [](const Part& other) { return other.accepted; });
    if (!all) return;
    OpenReply();
  }
  for (Part& each : parts_) {
    for (TokenEvent& event : each.held) TakeEvent(each, event);
    each.held.clear();
  }
  if (!outbox_.empty()) call_.exchange->Write(std::exchange(outbox_, {}));
  const bool all_ended =
      std::all_of(parts_.begin(), parts_.end(), [](const Part& p) { return p.end.has_value(); });
  if (all_ended) Complete();
}

void GenerationExchange::OpenReply() {
  open_ = true;
  if (!input_.parameters.stream) return;
  // Proxies must neither keep nor collect the events.
  call_.exchange->StartStream(200, kSseContentType,
                              {{"Cache-Control", "no-cache"}, {"X-Accel-Buffering", "no"}});
  if (input_.reply == nullptr) return;
  input_.reply->Open(so_far_.prompt_tokens);
  outbox_ += input_.reply->TakeEvents();
}

void GenerationExchange::TakeEvent(Part& part, TokenEvent& event) {
  if (input_.embedding.has_value()) return AddHiddenState(event.hidden, &part.embedding);
  if (event.of_prompt) {
    const GenerationParameters& parameters = input_.parameters;
    Trim(parameters.prompt_logprobs.value_or(parameters.top_logprobs), &event.logprobs);
    part.prompt_tokens.push_back({event.token, std::move(event.logprobs)});
    return;
  }
  Choice& choice = part.choices[event.choice];
  if (choice.last_token_us != 0) {
    call_.service.metrics().ObserveGap(SecondsSince(choice.last_token_us));
  } else if (event.choice == 0) {
    call_.service.metrics().ObserveFirstToken(SecondsSince(call_.exchange->request().received_us));
  }
  choice.last_token_us = SteadyClock().Now();
  if (event.start.has_value()) so_far_.cached_tokens += event.start->cached_tokens;
  if (!choice.begun) BeginChoice(part, static_cast<size_t>(&part - parts_.data()), choice);
  if (event.start.has_value() && explain_ && input_.parameters.stream && parts_.size() == 1) {
    // The reader of a stream need not wait for its end to see what was reused.
    part.start = event.start;
    outbox_ += SseEvent(FormatClosingChunk(style_, std::nullopt, Explain(*part.start)));
  }
  TakeToken(part, choice, event);
}

void GenerationExchange::BeginChoice(const Part& part, size_t part_index, Choice& choice) {
  choice.begun = true;
  const GenerationPrompt& prompt = input_.prompts[part_index];
  const bool stream = input_.parameters.stream;
  if (stream && input_.reply == nullptr) {
    std::span<const TokenId> ids;
    if (input_.parameters.return_token_ids) ids = prompt.tokens;
    if (input_.chat) {
      outbox_ += SseEvent(FormatRoleChunk(style_, choice.index, ids));
    } else if (!ids.empty()) {
      Emit(choice, {.prompt_token_ids = ids});
    }
  }
  if (!input_.echo) return;
  if (style_.logprobs) choice.tokens = part.prompt_tokens;
  if (stream) {
    TakeText(choice, prompt.echo);
  } else {
    choice.text = prompt.echo;
  }
}

void GenerationExchange::TakeToken(Part& part, Choice& choice, TokenEvent& event) {
  const bool stream = input_.parameters.stream;
  choice.finish = event.finish;
  if (!keep_generated_) {
    choice.finish = FinishReason::kLength;
    if (stream) EmitEnd(choice);
    return;
  }
  ++so_far_.completion_tokens;
  if (input_.parameters.return_token_ids) choice.token_ids.push_back(event.token);
  Trim(input_.parameters.top_logprobs, &event.logprobs);
  // The token that ends an answer is no part of it.
  const bool ends_silently = event.finish == FinishReason::kStop &&
                             !input_.parameters.sequence.ignore_eos &&
                             style_.tokenizer->IsEndOfGeneration(event.token);
  if (style_.logprobs && !ends_silently) {
    choice.tokens.push_back({event.token, std::move(event.logprobs)});
  }
  if (event.matched_stop.has_value()) {
    stop_ = input_.parameters.sequence.stops[*event.matched_stop];
  }
  if (!stream && input_.reply == nullptr) {
    choice.text += event.text;
    return;
  }
  TakeText(choice, std::move(event.text));
  if (event.finish != FinishReason::kNone && input_.reply == nullptr) EmitEnd(choice);
}

// Adds to a streamed choice. An answer to a chat has an event for each thing that its parser finds.
void GenerationExchange::TakeText(Choice& choice, std::string text) {
  if (!choice.parser.has_value()) {
    if (!text.empty()) Emit(choice, {.text = std::move(text)});
    return;
  }
  std::vector<AnswerEvent> events = choice.parser->Feed(text);
  if (choice.finish != FinishReason::kNone) {
    for (AnswerEvent& event : choice.parser->Finish()) events.push_back(std::move(event));
  }
  for (AnswerEvent& event : events) {
    if (input_.reply != nullptr) {
      input_.reply->Add(std::move(event));
      continue;
    }
    const bool shown = event.kind != AnswerEvent::Kind::kCallEnd;
    ChoicePiece piece;
    piece.calls_tools = choice.calls_tools;
    AddEvent(std::move(event), &piece);
    choice.calls_tools = piece.calls_tools;
    if (shown) Emit(choice, std::move(piece));
  }
  if (input_.reply != nullptr) outbox_ += input_.reply->TakeEvents();
}

// Some clients stop reading at the finish reason, so it has an event of its own after all text.
void GenerationExchange::EmitEnd(Choice& choice) {
  if (!choice.tokens.empty() || !choice.token_ids.empty()) Emit(choice, {});
  Emit(choice, {.finish = choice.finish, .calls_tools = choice.calls_tools});
}

void GenerationExchange::Emit(Choice& choice, ChoicePiece piece) {
  piece.index = choice.index;
  piece.first_offset = choice.offset;
  choice.offset += CharactersOf(*style_.tokenizer, choice.tokens);
  piece.tokens = std::exchange(choice.tokens, {});
  piece.token_ids = std::exchange(choice.token_ids, {});
  outbox_ += SseEvent(FormatChunk(style_, piece));
}

void GenerationExchange::CancelAll() {
  for (const Part& part : parts_) {
    if (part.stream != nullptr && !part.end.has_value()) call_.model->engine->Cancel(part.id);
  }
}

void GenerationExchange::Fail(const ApiError& error) {
  over_ = true;
  CancelAll();
  call_.Fail(error);
  // The streams are not needed any more, and their wakers would keep this object alive.
  for (Part& part : parts_) part.stream = nullptr;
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
    total.generated_tokens += end.generated_tokens;
    total.draft_tokens += end.draft_tokens;
    total.accepted_draft_tokens += end.accepted_draft_tokens;
    total.preemptions += end.preemptions;
    total.queue_us = std::max(total.queue_us, end.queue_us);
    total.prefill_us = std::max(total.prefill_us, end.prefill_us);
    total.decode_us = std::max(total.decode_us, end.decode_us);
  }
  if (!keep_generated_) total.generated_tokens = 0;
  return total;
}

void GenerationExchange::Complete() {
  over_ = true;
  const RequestSummary total = Total();
  call_.service.metrics().ObserveEnd(SecondsSince(call_.exchange->request().received_us), total);
  if (!call_.exchange->connected()) {
    RecordEnd(499, total, "the client went away");
  } else if (total.end == RequestEnd::kFinished) {
    FinishReply(total);
    RecordEnd(200, total, "");
  } else {
    const ApiError error = total.end == RequestEnd::kTimedOut
                               ? TimedOut()
                               : NotAvailable("The server is shutting down");
    if (input_.parameters.stream) {
      call_.exchange->Write(input_.reply != nullptr
                                ? input_.reply->ErrorEvent(error)
                                : SseEvent(FormatError(error)) + std::string(kSseDone));
      call_.exchange->Finish();
    } else {
      HttpHeaders headers;
      if (error.status == 503) headers.Add("Retry-After", "1");
      call_.exchange->Reply(error.status, "application/json",
                            call_.route.protocol->error_body(error), headers);
    }
    RecordEnd(error.status, total, error.message);
  }
  for (Part& part : parts_) part.stream = nullptr;
}

Explanation GenerationExchange::Explain(const RequestSummary& total) const {
  Explanation explanation;
  explanation.prompt_tokens = total.prompt_tokens;
  explanation.cached_tokens = total.cached_tokens;
  explanation.stored_tokens = total.stored_tokens;
  if (last_block_.has_value()) explanation.last_block = ToHex(*last_block_);
  explanation.draft_tokens = total.draft_tokens;
  explanation.accepted_draft_tokens = total.accepted_draft_tokens;
  explanation.queue_ms = static_cast<double>(total.queue_us) / 1000.0;
  explanation.prefill_ms = static_cast<double>(total.prefill_us) / 1000.0;
  explanation.decode_ms = static_cast<double>(total.decode_us) / 1000.0;
  for (size_t i = 0; i < parts_.size() && !explanation.diverged_at.has_value(); ++i) {
    const std::optional<RequestSummary>& summary =
        parts_[i].end.has_value() ? parts_[i].end : parts_[i].start;
    const std::optional<uint32_t> at = summary->diverged_at;
    if (!at.has_value()) continue;
    const std::span<const TokenId> tokens = input_.prompts[i].tokens;
    const size_t token = std::min<size_t>(*at, tokens.size());
    const size_t begin = token - std::min(token, kDivergenceTokens);
    const auto text = [&](size_t from, size_t to) {
      return RepairUtf8(
          style_.tokenizer->Decode(tokens.subspan(from, to - from), {.special = true}));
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

void GenerationExchange::FinishReply(const RequestSummary& total) {
  const UsageCounts usage{total.prompt_tokens, total.cached_tokens, total.generated_tokens};
  if (input_.reply != nullptr) return FinishBlocks(usage);
  if (input_.embedding.has_value()) {
    std::vector<std::vector<double>> sums;
    for (Part& part : parts_) sums.push_back(std::move(part.embedding));
    return call_.exchange->Reply(200, "application/json",
                                 FormatEmbeddings(style_.model, *input_.embedding, sums, usage));
  }
  std::optional<Explanation> explanation;
  if (explain_) explanation = Explain(total);
  if (input_.parameters.stream) {
    std::string closing;
    if (style_.usage_in_stream || explanation.has_value()) {
      std::optional<UsageCounts> shown;
      if (style_.usage_in_stream) shown = usage;
      closing = SseEvent(FormatClosingChunk(style_, shown, explanation));
    }
    call_.exchange->Write(closing + std::string(kSseDone));
    call_.exchange->Finish();
    return;
  }
  std::vector<ChoicePiece> pieces;
  for (size_t i = 0; i < parts_.size(); ++i) {
    for (Choice& choice : parts_[i].choices) {
      ChoicePiece& piece = pieces.emplace_back();
      piece.index = choice.index;
      if (input_.parameters.return_token_ids) piece.prompt_token_ids = input_.prompts[i].tokens;
      if (input_.parameters.prompt_logprobs.has_value()) {
        piece.prompt_logprobs = parts_[i].prompt_tokens;
      }
      piece.tokens = std::move(choice.tokens);
      piece.token_ids = std::move(choice.token_ids);
      piece.finish = choice.finish;
      if (!choice.parser.has_value()) {
        piece.text = std::move(choice.text);
        continue;
      }
      for (AnswerEvent& event : choice.parser->Feed(choice.text))
        AddEvent(std::move(event), &piece);
      for (AnswerEvent& event : choice.parser->Finish()) AddEvent(std::move(event), &piece);
    }
  }
  call_.exchange->Reply(200, "application/json", FormatReply(style_, pieces, usage, explanation));
}

void GenerationExchange::FinishBlocks(const UsageCounts& usage) {
  input_.reply->Finish({parts_.front().choices.front().finish, stop_, usage});
  if (!input_.parameters.stream) {
    return call_.exchange->Reply(200, "application/json", input_.reply->Whole());
  }
  call_.exchange->Write(input_.reply->TakeEvents());
  call_.exchange->Finish();
}

void GenerationExchange::RecordEnd(int status, const RequestSummary& total,
                                   const std::string& error) {
  RequestRecord record = call_.RecordOf(status);
  record.error = error;
  GenerationRecord& generation = record.generation.emplace();
  generation.model = style_.model;
  generation.user = input_.parameters.user;
  generation.tenant = call_.tenant;
  generation.stream = input_.parameters.stream;
  generation.priority = input_.parameters.priority;
  generation.summary = total;
  for (const Part& part : parts_) {
    for (const Choice& choice : part.choices) {
      ++generation.choices;
      if (choice.finish == FinishReason::kNone) continue;
      call_.service.metrics().ObserveFinish(choice.finish);
      if (!generation.finish.empty()) generation.finish += ',';
      generation.finish += NameOf(choice.finish);
    }
  }
  if (call_.service.options().log_prompts) generation.prompt = input_.prompt_text;
  call_.Record(record);
  if (call_.service.options().log_trace) LogTrace();
}

// A line for each answer, except those that were cancelled before they began.
void GenerationExchange::LogTrace() const {
  using std::chrono::duration_cast, std::chrono::milliseconds, std::chrono::system_clock;
  const auto now = duration_cast<milliseconds>(system_clock::now().time_since_epoch());
  const TimeUs age = SteadyClock().Now() - call_.exchange->request().received_us;
  for (const Part& part : parts_) {
    if (!part.end.has_value() || part.end->generated_tokens == 0) continue;
    const auto choices = static_cast<uint32_t>(part.choices.size());
    const TracedRequest traced = {now.count() - age / 1000, part.end->prompt_tokens,
                                  part.end->generated_tokens / choices, part.trace_blocks};
    for (uint32_t i = 0; i < choices; ++i) call_.service.options().log(FormatTraced(traced));
  }
}

}  // namespace kvasir
