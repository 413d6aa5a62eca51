#include "api/handover/bookmarks.h"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <memory>
#include <span>
#include <utility>

#include "api/answers_tag.h"
#include "api/handlers.h"
#include "api/handover/bookmark_text.h"
#include "api/handover/repetition.h"
#include "wire/fields.h"
#include "wire/frames.h"

namespace kvasir {
namespace {

// Raise it if the format changes, or if equal logits and settings give another token.
constexpr uint64_t kBookmarkVersion = 1;
constexpr uint64_t kLastSecond = 253'402'300'799;  // The end of the year 9999.

// After the first bookmark, each entry begins with one of these.
enum BookmarkEntry : uint8_t { kTokenEntry, kPositionEntry, kSentEventsEntry };
// The first bookmark of a library's answer ends with this number and BegunAnswer::quotes.
constexpr std::string_view kQuotesMark = "3 ";

// Optional numbers are one more than their value, or 0.
void PutEvent(std::string* out, const TokenEvent& event) {
  PutNumbers(out, event.choice, Index(event.token), event.finish,
             event.matched_stop.has_value() ? *event.matched_stop + 1 : 0,
             event.start.has_value() ? event.start->cached_tokens + 1 : 0);
  PutText(out, event.text);
  const LogProbReport& report = event.logprobs;
  PutNumbers(out, std::bit_cast<uint32_t>(report.log_prob), report.rank, report.top.size());
  for (const TokenLogProb& top : report.top) {
    PutNumbers(out, Index(top.token), std::bit_cast<uint32_t>(top.log_prob));
  }
}

TokenEvent TakeEvent(BookmarkReader& reader, const GenerationParameters& parameters,
                     uint32_t prompt_tokens, uint32_t vocab_size) {
  const auto token = [&] { return TokenId{static_cast<int32_t>(reader.Number(vocab_size - 1))}; };
  TokenEvent event;
  event.choice = reader.Small(parameters.choice_count - 1);
  event.token = token();
  event.finish = FinishReason{static_cast<uint8_t>(reader.Number(uint8_t(FinishReason::kLength)))};
  if (const uint32_t stop = reader.Small(parameters.sequence.stops.size()); stop > 0) {
    event.matched_stop = stop - 1;
  }
  if (const uint32_t cached = reader.Small(prompt_tokens + 1); cached > 0) {
    event.start.emplace().prompt_tokens = prompt_tokens;
    event.start->cached_tokens = cached - 1;
  }
  event.text = reader.Text();
  LogProbReport& report = event.logprobs;
  report.log_prob = std::bit_cast<float>(reader.Small());
  report.rank = reader.Small();
  report.top.resize(
      reader.Number(std::max(parameters.top_logprobs, parameters.prompt_logprobs.value_or(0))));
  for (TokenLogProb& top : report.top) top = {token(), std::bit_cast<float>(reader.Small())};
  return event;
}

std::string DigestOfPrompts(const std::string& answers_tag, std::span<const Prompt> prompts) {
  std::string names = answers_tag;
  for (const Prompt& prompt : prompts) {
    names += ToHex(DigestOf(std::as_bytes(std::span(prompt.tokens))));
    for (const KvMark& mark : MarksOf(prompt)) names += ToHex(mark.name);
  }
  return ToHex(DigestOf(std::as_bytes(std::span(names))));
}

ApiError CannotContinue(std::string_view reason) {
  return BadField("", "This server cannot continue the answer that the header {} announces: {}",
                  kRouterField, reason);
}

// The bookmarks to go on from, of which the request has brought the first `given`. A router decides
// itself what is a retry. This server may still know the tokens that were on their way when the client
// left, and a recurrent layer's state lies behind those.
std::string_view TakeAbandoned(std::string_view given, ApiCall* call) {
  const HttpRequest& request = call->request();
  if (request.method != "POST") return given;
  AbandonedAnswers& abandoned = call->service.abandoned();
  call->retry = std::make_shared<AbandonedAnswer>(abandoned.Begin(request, call->body()));
  if (!call->is_from_router() || (!given.empty() && request.headers.Find(kRetryField) != nullptr))
    abandoned.Take(given, call->retry.get());
  return call->retry->bookmarks.empty() ? given : call->retry->bookmarks;
}

}  // namespace

std::optional<ApiError> ReadBegunAnswer(ApiCall* call) {
  const std::string* field = call->request().headers.Find(kRouterField);
  const bool is_announced = field != nullptr && *field != "0";
  const std::string_view body = call->request().body;
  const size_t bytes = is_announced ? BookmarkReader(*field).Number(body.size()) : 0;
  call->body_bytes -= bytes;
  const std::string_view bookmarks = TakeAbandoned(body.substr(0, bytes), call);
  if (!is_announced && bookmarks.empty()) return std::nullopt;
  const auto begun = std::make_shared<BegunAnswer>();
  BookmarkReader reader(bookmarks);
  if (reader.Number() != kBookmarkVersion) return CannotContinue("its format is unknown");
  begun->digest = reader.Text();
  begun->seed = reader.Number();
  const auto local_seconds = static_cast<std::time_t>(reader.Number(kLastSecond));
  ::gmtime_r(&local_seconds, &begun->local_time);
  begun->random = reader.Number();
  begun->created = static_cast<int64_t>(reader.Number(kLastSecond));
  begun->model_name = reader.Text();
  begun->fingerprint = reader.Text();
  if (reader.rest().starts_with(kQuotesMark)) {
    reader.Number();
    begun->quotes = reader.Text();
  }
  if (reader.failed()) return CannotContinue("its start is damaged");
  begun->events = reader.rest();
  begun->start = bookmarks.substr(0, bookmarks.size() - begun->events.size());
  begun->untold_bytes = bookmarks.size() - bytes;
  call->local_time = begun->local_time;
  call->begun = begun;
  return std::nullopt;
}

bool FailsOver(const ApiCall& call) {
  return call.begun != nullptr && call.is_from_router() &&
         call.request().headers.Find(kRetryField) == nullptr;
}

NamedPrompts::Prompt PromptVersionFor(const ApiCall& call, const NamedPrompts::Prompt& prompt) {
  if (!FailsOver(call)) return prompt;
  std::optional<NamedPrompt> earlier = prompt->AsOfFingerprint(call.begun->fingerprint);
  return earlier.has_value() ? std::make_shared<const NamedPrompt>(*std::move(earlier)) : prompt;
}

bool FitsBegunAnswer(const ApiCall& call, const Generation& generation) {
  return call.begun->digest == DigestOfPrompts(AnswersTag(*call.model), generation.prompts);
}

bool ContinuesLoop(const ApiCall& call, const Generation& generation) {
  EventStream stream(call.route.protocol->framing);
  Bookmarks trial(call, generation, /*seed=*/0, stream, [](size_t, TokenEvent&&) {});
  return !trial.Replay().has_value() && trial.HasLoop();
}

Bookmarks::Bookmarks(const ApiCall& call, const Generation& generation, uint64_t seed,
                     EventStream& stream, Write write)
    : call_(call),
      generation_(generation),
      stream_(stream),
      write_(std::move(write)),
      answers_tag_(AnswersTag(*call.service.model())),  // Routers know only the base's.
      digest_(DigestOfPrompts(call.adapter.adapter ? AnswersTag(*call.model) : answers_tag_,
                              generation.prompts)) {
  if (call.begun != nullptr) {
    if (generation.parameters.stream) return;
    bookmark_ = call.begun->start + call.begun->events;
    told_bytes_ = bookmark_.size() - call.begun->untold_bytes;
    return;
  }
  std::tm local_time = call.local_time;
  PutNumbers(&bookmark_, kBookmarkVersion);
  PutText(&bookmark_, digest_);
  PutNumbers(&bookmark_, seed, ::timegm(&local_time), generation.random, generation.created);
  PutText(&bookmark_, generation.model_name);
  PutText(&bookmark_, generation.fingerprint);
  if (call.documents == nullptr) return;
  bookmark_ += kQuotesMark;
  PutText(&bookmark_, BookmarkOfQuotes(call));
}

std::optional<ApiError> Bookmarks::Replay() {
  if (call_.begun->digest != digest_) {
    return CannotContinue("it was begun with another model, other settings or another prompt");
  }
  for (BookmarkReader reader(call_.begun->events); !reader.rest().empty();) {
    const uint64_t entry = reader.Number(kSentEventsEntry);
    if (entry == kSentEventsEntry) {  // Signs of life use up numbers too.
      stream_.Restart(reader.Number());
      continue;
    }
    const size_t prompt = reader.Number(generation_.prompts.size() - 1);
    const auto prompt_tokens = static_cast<uint32_t>(generation_.prompts[prompt].tokens.size());
    TokenEvent event =
        TakeEvent(reader, generation_.parameters, prompt_tokens, call_.model->vocab_size);
    event.of_prompt = entry == kPositionEntry;
    const uint64_t sent = reader.Number();
    if (reader.failed() || !Follow(prompt, event)) {
      return CannotContinue("it has a token that the vocabulary or the request does not allow");
    }
    if (WriteCounted(prompt, std::move(event)) != sent) {
      return CannotContinue("its tokens give other events here");
    }
    stream_.Restart(stream_.sent());
  }
  stream_.Restart(stream_.sent());
  return std::nullopt;
}

bool Bookmarks::Follow(size_t prompt, const TokenEvent& event) {
  const GenerationParameters& parameters = generation_.parameters;
  const size_t prompt_tokens = generation_.prompts[prompt].tokens.size();
  Begun& begun = begun_[prompt];
  if (event.of_prompt) {
    return parameters.scores_prompt && begun.choices.empty() && ++begun.positions < prompt_tokens;
  }
  if (event.start.has_value()) begun.cached_tokens = event.start->cached_tokens;
  begun.choices.resize(parameters.choice_count);
  BegunChoice& choice = begun.choices[event.choice];
  if (std::exchange(choice.finished, event.finish != FinishReason::kNone)) return false;
  if (parameters.max_tokens == 0u) return choice.finished;
  choice.tokens.push_back(event.token);
  choice.text += event.text;
  return prompt_tokens + choice.tokens.size() <= call_.model->context_tokens;
}

uint64_t Bookmarks::WriteCounted(size_t prompt, TokenEvent&& event) {
  const uint64_t before = stream_.sent();
  write_(prompt, std::move(event));
  return stream_.sent() - before;
}

bool Bookmarks::IsFinished(size_t prompt) const {
  const auto begun = begun_.find(prompt);
  return begun != begun_.end() && !begun->second.choices.empty() &&
         std::ranges::all_of(begun->second.choices, &BegunChoice::finished);
}

bool Bookmarks::HasLoop() const {
  const auto loops = [](const BegunChoice& one) {
    return !one.finished && RepeatsItself(one.tokens);
  };
  return std::ranges::any_of(begun_, [&](const auto& prompt) {
    return std::ranges::any_of(prompt.second.choices, loops);
  });
}

void Bookmarks::AddBegun(size_t prompt, GenerateRequest* request) const {
  const auto begun = begun_.find(prompt);
  if (begun == begun_.end() || begun->second.choices.empty() || !request->generates()) return;
  request->begun = begun->second.choices;
  request->output = Output::kTokens;  // The prompt's scores come before the first token.
}

void Bookmarks::AddBegun(size_t prompt, RequestSummary* summary) const {
  const auto begun = begun_.find(prompt);
  if (begun == begun_.end()) return;
  summary->cached_tokens = begun->second.cached_tokens.value_or(summary->cached_tokens);
  for (const BegunChoice& choice : begun->second.choices) {
    summary->generated_tokens += static_cast<uint32_t>(choice.tokens.size());
  }
}

void Bookmarks::Add(size_t prompt, TokenEvent&& event) {
  if (const auto found = begun_.find(prompt); found != begun_.end()) {
    Begun& begun = found->second;
    if (event.of_prompt && begun.positions > 0) {
      --begun.positions;
      return;
    }
    if (!begun.choices.empty() && begun.choices[event.choice].finished) return;
  }
  PutNumbers(&bookmark_, event.of_prompt ? kPositionEntry : kTokenEntry, prompt);
  PutEvent(&bookmark_, event);
  PutNumbers(&bookmark_, WriteCounted(prompt, std::move(event)));
}

std::string Bookmarks::TakeFrame(int status, std::string_view data, const TokenCounts& usage) {
  if (status == kMoreFrames && data.empty() && told_bytes_ == bookmark_.size()) return "";
  if (!data.empty()) PutNumbers(&bookmark_, kSentEventsEntry, stream_.sent());
  std::string frame =
      FormatFrame(status, std::string_view(bookmark_).substr(told_bytes_), data, usage);
  if (generation_.parameters.stream) std::string().swap(bookmark_);
  told_bytes_ = bookmark_.size();
  return frame;
}

}  // namespace kvasir
