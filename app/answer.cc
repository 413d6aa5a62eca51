#include "answer.h"

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <memory>
#include <utility>

#include "base/counted.h"
#include "cli/output.h"
#include "engine/loading/assembly.h"
#include "engine/stores/store_loader.h"
#include "io/terminal.h"
#include "protocol/ollama/schema.h"
#include "server/flags/http_flags.h"
#include "server/model/model_path.h"
#include "server/model/model_room.h"

namespace kvasir {

std::string Answer::Summary() const {
  // One token has no rate of its own; the time to it stands in.
  double rate = decode_tok_s();
  if (rate == 0.0 && prompt_s > 0.0) rate = static_cast<double>(tokens.size()) / prompt_s;
  std::string summary =
      fmt::format("{} ({} reused), {} generated, {:.1f} tokens/s",
                  Counted(prompt_tokens, "prompt token"), cached_tokens, tokens.size(), rate);
  if (draft_tokens > 0) {
    summary += fmt::format(", {} of {} accepted", accepted_draft_tokens,
                           Counted(draft_tokens, "draft token"));
  }
  // A new prompt is on no disk, which needs no remark.
  const StoreSkip skip = store_skips[static_cast<size_t>(BlockStore::Kind::kDisk)];
  if (skip > StoreSkip::kNotHeld) {
    summary +=
        fmt::format(", not loaded from disk: {}", kStoreSkipNames[static_cast<size_t>(skip)]);
  }
  return summary;
}

std::string FullContextNote(const LoadedModel& model, const Answer& answer,
                            uint32_t max_new_tokens) {
  const uint64_t context = model.context_tokens();
  const bool full = answer.prompt_tokens + answer.tokens.size() >= context;
  if (answer.finish != FinishReason::kLength || !full) return {};
  if (answer.tokens.size() >= max_new_tokens) return {};
  // Twice as much, if no length was asked for.
  uint64_t wanted = std::min<uint64_t>(2 * context, model.config().context_length);
  if (max_new_tokens != UINT32_MAX) wanted = uint64_t{answer.prompt_tokens} + max_new_tokens;
  return fmt::format("the context of {} is full: {}", context,
                     model.AdviceFor(std::max(wanted, context + 1)));
}

Status ApplyPreset(const ModelPreset& preset, const TextModel& text, SamplingOptions& defaults,
                   SamplingFlags& sampling, std::optional<uint32_t>& max_tokens) {
  if (!preset.is_ollamas()) return OkStatus();
  KV_ASSIGN_OR_RETURN(const GenerationParameters own,
                      ReadOllamaParameters(preset.parameters, text.sampling()));
  defaults = own.sequence.sampling;
  if (own.seed_given && !sampling.seed.has_value()) sampling.seed = defaults.seed;
  if (sampling.stops.empty()) sampling.stops = own.sequence.stops;
  if (!max_tokens.has_value()) max_tokens = own.max_tokens;
  return OkStatus();
}

namespace {

constexpr TimeUs kMaxNapUs = 2'000;

void Show(const PromptProgress& progress, ProgressBar& bar) {
  const double read = progress.read_tokens - progress.cached_tokens;
  const double left_s = static_cast<double>(progress.left_us.value_or(0)) * 1e-6;
  // The bar stands for a whole step, so "0 s left" could stand for seconds.
  bar.Update(read / std::max(1u, progress.prompt_tokens - progress.cached_tokens),
             left_s >= 1 ? std::optional(left_s) : std::nullopt);
}

}  // namespace

StatusOr<std::unique_ptr<Answerer>> Answerer::Open(ModelFlags& flags, SpeculationFlag& speculate,
                                                   const StoreFlags& disk) {
  ShareOneHeap();
  StoreOpener stores(disk);
  stores.host_memory = "off";
  KV_RETURN_IF_ERROR(stores.Prepare(flags));
  KV_RETURN_IF_ERROR(FetchWithDraft(flags, speculate));
  stores.NameModel(flags);
  OpenNeeds needs = speculate.Needs();
  needs.thread_count = 1;
  needs.takes_long_steps = true;
  needs.has_stores = stores.has_stores(flags.gpu().has_value());
  if (needs.has_stores) needs.held_prefixes = StoreLoader::kMaxLoading;
  needs.check_layout = [&stores](const KvLayout& layout) { return stores.CheckSizes(layout); };
  std::unique_ptr<Answerer> answerer(new Answerer());
  const double start = NowSeconds();
  KV_ASSIGN_OR_RETURN(answerer->opened_, OpenModelOrEarlier(flags, needs));
  answerer->load_s_ = NowSeconds() - start;
  KV_RETURN_IF_ERROR(answerer->OpenEngine(flags, speculate.value(), stores));
  return answerer;
}

Status Answerer::OpenEngine(const ModelFlags& flags, Speculation speculate, StoreOpener& stores) {
  if (stores.disk == "auto" && opened_.plan.missing_bytes() > 0 && AreAddressesLimited()) {
    LogLine("KV is not saved on the disk: `ulimit -v` or `-d` leaves no room for that");
  } else if (stores.disk != "off") {
    StatusOr<OpenedStores> opened = stores.Open(model().kv(), model().gpu(),
                                                flags.kv_evict == "lfu", opened_.plan.buffer_bytes);
    if (opened.ok()) {
      stores_ = *std::move(opened);
    } else if (stores.disk == "auto") {
      LogLine("KV is not saved on the disk: " + std::string(MessageOf(opened.status())));
    } else {
      return opened.status();
    }
  }
  SchedulerOptions scheduler = SchedulerFor(model().runner());
  scheduler.speculate = speculate;
  scheduler.store_wait_us = stores.wait_us();
  engine_ =
      AssembleEngine(model(), opened_.plan, scheduler, stores_.pointers(), stores_.buffers, clock_);
  const RootOfSalt root = [this](const std::string& salt) { return model().Root(salt); };
  prediction_.request.root = root("");
  // The KV belongs to the clients of a server without keys. One root never fills the table.
  std::ignore = stores_.owners->AddClient({"", "", NameOfModel(flags.shown(), flags.path)}, root,
                                          /*tenant=*/0);
  return OkStatus();
}

Answerer::~Answerer() {
  StopWorkingMeanwhile();
  if (engine_ == nullptr || stores_.stores.empty()) return;
  std::fflush(stdout);
  engine_->Stop(/*drain=*/true);
  engine_->Run();
}

bool Answerer::Work() {
  if (engine_->RunOnce()) return true;
  const TimeUs wake = engine_->NextWakeUp();
  std::this_thread::sleep_for(
      std::chrono::microseconds(std::clamp<TimeUs>(wake - clock_.Now(), 0, kMaxNapUs)));
  return wake != kNever;
}

void Answerer::WorkMeanwhile(std::optional<Prompt> next) {
  StopWorkingMeanwhile();
  if (next.has_value()) {
    Prediction prediction = prediction_;
    prediction.request.prompt = *std::move(next);
    if (adapter().is_plain()) prediction.request.prompt.adapter = adapter().From(0);
    engine_->Predict(std::move(prediction));
  }
  stop_working_.store(false);
  worker_ = std::thread([this] {
    while (!stop_working_.load() && Work()) {
    }
  });
}

void Answerer::StopWorkingMeanwhile() {
  stop_working_.store(true);
  if (worker_.joinable()) worker_.join();
}

StatusOr<Answer> Answerer::Generate(Prompt prompt, SequenceOptions options,
                                    const std::function<void(std::string_view)>& show) {
  if (prompt.tokens.size() >= model().context_tokens()) {
    return InvalidArgument(
        "the prompt has {}, but {} for only {} including the answer: {}",
        Counted(prompt.tokens.size(), "token"),
        model().memory_limits_context() ? "the KV memory has room" : "the context has room",
        model().context_tokens(), model().AdviceFor(prompt.tokens.size() + 1));
  }
  GenerateRequest request;
  request.prompt = std::move(prompt);
  request.prompt.adapter = adapter().For(request.prompt.tokens);
  if (adapter().is_activated() && !request.prompt.adapter.has_value())
    LogLine("warning: the prompt lacks the adapter's invocation, so the base answers");
  request.root = prediction_.request.root;
  request.length_given = options.max_new_tokens != UINT32_MAX;
  request.options = std::move(options);
  if (request.prompt.adapter.has_value()) request.options.tokenizer = &text().tokenizer();
  request.want_progress = true;
  StopWorkingMeanwhile();
  const double start = NowSeconds();
  double first_token = start;
  Engine::Submitted submitted;
  Answer answer;
  TokenStream::Batch news;
  std::optional<ProgressBar> bar(std::in_place, "prefill");
  // The engine calls it within RunOnce, so the bar is drawn before a long step and not only after it.
  const auto take_news = [&] {
    news = submitted.stream->Take();
    if (news.progress.has_value() && bar.has_value()) Show(*news.progress, *bar);
    if (answer.tokens.empty() && !news.events.empty()) first_token = NowSeconds();
    for (const TokenEvent& event : news.events) {
      bar.reset();
      answer.tokens.push_back(event.token);
      answer.finish = event.finish;
      if (event.text.empty()) continue;
      answer.text += event.text;
      show(event.text);
    }
  };
  KV_ASSIGN_OR_RETURN(submitted, engine_->Submit(std::move(request), take_news));
  prediction_.asked_block = submitted.last_block;
  while (!news.end.has_value()) {
    if (Interrupted().load(std::memory_order_relaxed)) engine_->Cancel(submitted.id);
    Work();
    if (news.rejected.has_value()) return *news.rejected;
  }
  if (news.end->end == RequestEnd::kNotFinite) {
    return Internal(
        "the model has computed logits that are not finite; its weights may be damaged, so try "
        "another file or type of it");
  }
  if (news.end->end == RequestEnd::kNoMemory) {
    return ResourceExhausted("there is no memory to encode an image; lower --image-max-tokens");
  }
  answer.prompt_s = first_token - start;
  answer.decode_s = NowSeconds() - first_token;
  if (news.end->end == RequestEnd::kCancelled) answer.finish = FinishReason::kCancelled;
  answer.prompt_tokens = news.end->prompt_tokens;
  answer.cached_tokens = news.end->cached_tokens;
  answer.store_skips = news.end->store_skips;
  answer.draft_tokens = news.end->draft_tokens;
  answer.accepted_draft_tokens = news.end->accepted_draft_tokens;
  return answer;
}

}  // namespace kvasir
