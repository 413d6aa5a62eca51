#include "route/relay.h"

#include <algorithm>
#include <chrono>
#include <optional>
#include <utility>

#include "protocol/cache/kv_schema.h"
#include "protocol/sse.h"
#include "route/attempt.h"
#include "route/error_reply.h"
#include "wire/body_fields.h"

namespace kvasir {
namespace {

// Retry interval for engines that declined to continue a stream.
constexpr TimeUs kAskAgainUs = 1'000'000;
// A stream that waits for a model starts after this time. Until then, a refusal keeps its status.
constexpr TimeUs kOpenAfterUs = 5'000'000;
// Agents ignore comments, so a stream without a server also gets an empty event this often.
constexpr TimeUs kEmptyEventUs = 10'000'000;
// An engine that got the request at once reports its timeout first, with the partial answer.
constexpr TimeUs kDeadlineGraceUs = 100'000;
// A retry moves to another engine only after two polls of the metrics have shown a queue.
constexpr TimeUs kMinRetryWaitUs = 2 * EngineLoad::kIntervalUs;

}  // namespace

class Relays::Relay : public std::enable_shared_from_this<Relays::Relay> {
 public:
  Relay(Relays* all, std::shared_ptr<HttpExchange> exchange, RelayRule rule,
        std::shared_ptr<RoutedRequest> routed)
      : all_(all),
        exchange_(std::move(exchange)),
        request_{exchange_->request(), rule, std::move(routed), exchange_->TakeBody()} {}

  void Admit() {
    all_->open_[number_] = shared_from_this();
    // The connection to an engine has a copy of the body.
    if (const std::optional<HttpError> refusal = exchange_->Hold(request_.body.size())) {
      return Fail(ErrorOfHold(*refusal));
    }
    request_.Read(fleet_);
    if (!request_.routed->is_from_router) {
      TakeAbandoned();
    } else if (http().method == "POST") {
      all_->abandoned_.ExpectRouterRetries();
      if (all_->abandoned_.RefusesRetry(http(), Scopes()))
        return Fail(BadField("", "{}", kClearedRetryMessage));
    }
    if (all_->host_ == nullptr && fleet_.size() > 1) request_.SeekItem();
    exchange_->OnDisconnect([weak = weak_from_this()] {
      if (const auto self = weak.lock()) self->OnClientGone();
    });
    if (const TimeUs limit = time_limit_us(); limit != kNever) {
      const TimeUs left_us =
          request_.http.received_us + limit + kDeadlineGraceUs - SteadyClock().Now();
      exchange_->OnDeadline(std::chrono::milliseconds(std::max<TimeUs>(0, left_us / 1000)),
                            [weak = weak_from_this()] {
                              if (const auto self = weak.lock()) self->Fail(TimedOut());
                            });
    }
    if (all_->host_ == nullptr) return Resolve();
    const bool needs_known_name = !task_.empty() && !request_.model.empty();
    const std::string model = all_->host_->ModelOf(request_.model, request_.routed->prompt_access);
    const std::optional<uint32_t> named =
        needs_known_name ? all_->host_->FindNamed(model) : all_->host_->Find(model, task_);
    if (const auto refusal = all_->host_->WhyRefused(request_.model)) return Fail(*refusal);
    if (!named.has_value()) return Fail(all_->host_->UnknownModel(request_.model));
    const bool has_only_hash =
        request_.Has(kOnOneEngine) && request_.model.empty() && request_.route.prompt.size == 0;
    if (has_only_hash) models_left_ = all_->host_->EnginesWithKv();
    if (models_left_.empty()) models_left_.push_back(*named);
    EnterNextModel();
  }

  void OnTime() {
    if (!is_open() || is_handed_over()) return;
    const TimeUs now = fleet_.Now();
    if (ticket_ != nullptr) ticket_->may_pause = ticket_->is_flex && answer_.frames.possible();
    if (const uint64_t count = answer_.reader.event_count();
        std::exchange(seen_events_, count) < count) {
      empty_event_at_ = now + kEmptyEventUs;
    }
    const bool loads = is_waiting_
                           ? ticket_ != nullptr
                           : (wakes_model_ || asks_parent_) && !answer_.frames.framed() &&
                                 (answer_.reader.event_count() == 0 || answer_.frames.possible());
    if ((is_waiting_ || loads) && now >= asks_again_at_) {
      asks_again_at_ = now + kAskAgainUs;
      ShowLife(loads, now);
      if (is_waiting_) history_.search.declined.clear();
      // A new engine may show its models only to a client's key.
      if (!loads) all_->prompts_.Resolve(request_.model, client(), [](const auto&) {});
    }
    if (std::exchange(is_waiting_, false)) Resolve();
    WatchQueue(now);
  }

  // The engine is silent. It may go on, so a request waits for it unless another one can answer.
  void LeaveEngine(uint32_t engine, bool hangs) {
    const std::shared_ptr<Attempt> attempt = attempt_.lock();
    if (attempt == nullptr || attempt->target().engine != engine) return;
    const bool may_move = HasAlternative(engine);
    if (!hangs && !may_move && !answer_.frames.ended()) return;
    if (!may_move) history_.search.ends_at = 0;  // It has waited long enough.
    attempt->Abandon();
  }

  // The connection stays open until the router has found a server.
  void HandOver() {
    if (!reply_.is_framed() || answer_.frames.ended()) return;
    Release();
    request_.routed->error = NotAvailable("handed over to the router");
    request_.routed->error->status = kHandedOver;
    reply_.Write("", kHandedOver);
  }

  void Fail(const ApiError& error) {
    const bool has_all = answer_.frames.ended() && reply_.has_begun();
    if (Close() && !is_handed_over()) has_all ? exchange_->Finish() : reply_.Fail(error);
  }

  const HttpRequest& http() const { return request_.http; }
  uint32_t tenant() const { return request_.routed->tenant; }
  bool stores_response() const {
    return request_.Has(kStoresResponse) && MemberText(request_.body, "store") != "false";
  }
  bool is_waiting() const { return is_waiting_; }
  bool is_handed_over() const { return request_.routed->error.has_value(); }

 private:
  bool is_open() const { return all_->open_.contains(number_); }
  PromptLists::Client client() const {
    return PromptLists::Client::Of(http(), request_.routed->key_group);
  }
  TimeUs time_limit_us() const {
    return std::min(request_.route.timeout_us, fleet_.options().request_timeout_us);
  }

  AnswerScopes Scopes() const {
    const bool checks_keys =
        !fleet_.options().api_keys.empty() ||
        (last_engine_.has_value() && fleet_.KeysOf(*last_engine_).TellsClientsApart());
    return AnswerScopes::Of(checks_keys ? fleet_.IdentityOf(request_.client_key) : "", http(),
                            request_.fields.value_or(BodyFields()).cache_salt.value_or(""));
  }

  void TakeAbandoned() {
    if (http().method != "POST" || request_.route.stream) return;
    AbandonedAnswer& kept = kept_.emplace(all_->abandoned_.Begin(http(), request_.body));
    all_->abandoned_.Take("", &kept);
    if (kept.bookmarks.empty()) return;
    answer_.frames = {kept.bookmarks, kept.answers_tag, kept.context_tokens, kept.tokens};
    answer_.counted_tokens = seen_tokens_ = kept.tokens;
    is_resumed_ = true;
    request_.retry_age_us = fleet_.Now() - kept.began_at;
  }

  // If no engine has worked on a retry, the earlier attempt's answer goes back as it was.
  void KeepAbandoned() {
    if (!kept_.has_value()) return;
    if (const Continuation& frames = answer_.frames; frames.max_continuations() > 0) {
      kept_->Advance(frames.bookmarks(), frames.usage().generated);
      kept_->scopes = Scopes();
      kept_->max_continuations = frames.max_continuations();
      kept_->engine = *last_engine_;
      kept_->answers_tag = frames.answers_tag();
      kept_->context_tokens = frames.context_tokens();
    }
    all_->abandoned_.Keep(*std::exchange(kept_, std::nullopt));
  }

  // Whether the request has an abandoned answer, which no engine has taken or refused yet.
  bool is_retry() const { return kept_.has_value() && request_.retry_age_us.has_value(); }

  // Only the engine that had the answer can know of a clear that has bypassed this router.
  void SteerRetry() {
    AttemptHistory::Search& search = history_.search;
    search.found_queue_full = false;  // The client is to get the 429.
    for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
      if (engine != kept_->engine && std::ranges::count(search.declined, engine) == 0)
        search.declined.push_back(engine);
    }
  }

  void RefuseRetry() {
    request_.retry_age_us.reset();
    all_->abandoned_.CountRefused();
    kept_->worked_us = kept_->waited_us = 0;
    is_resumed_ = false;
  }

  void DropKeptAnswer() {
    RefuseRetry();
    kept_->bookmarks.clear();
    kept_->tokens = 0;
    kept_->continuations = 0;
    kept_->began_at = kept_->asked_at;
    answer_ = RelayedAnswer();
  }

  // The end of a queue cannot be foreseen, since running answers have no known length. So a retry
  // waits for as long as a fresh start would take, which loses at most that time again.
  void WatchQueue(TimeUs now) {
    const TimeUs passed_us = now - std::exchange(watched_at_, now);
    if (!kept_.has_value() || attempt_.expired()) return;
    const bool has_queue = fleet_.engine(*last_engine_).load.waiting > 0;
    (has_queue ? kept_->waited_us : kept_->worked_us) += passed_us;
    // Time between two tokens counts as work, even if the engine has a queue. Queued time before
    // the first token does not.
    if (std::exchange(seen_tokens_, answer_.counted_tokens) < answer_.counted_tokens) {
      const TimeUs waited_us = std::exchange(kept_->waited_us, 0);
      if (std::exchange(has_advanced_, true)) kept_->worked_us += waited_us;
    }
    const bool may_move =
        is_resumed_ && !kept_->has_moved && answer_.frames.possible() && !reply_.has_begun();
    if (!may_move || !has_queue || kept_->waited_us <= kMinRetryWaitUs) return;
    const std::vector<uint32_t> engines = EnginesThatRedoSooner(now);
    if (engines.empty()) return;
    Cancel(&attempt_);
    EndSearch();
    DropKeptAnswer();
    request_.routed->tokens = {};
    request_.routed->resumed_tokens = 0;
    kept_->has_moved = true;
    ++all_->moved_;
    Start(engines);
  }

  std::vector<uint32_t> EnginesThatRedoSooner(TimeUs now) const {
    Situation afresh = Survey();
    afresh.begun_context_tokens.reset();
    std::vector<uint32_t> engines = Decide(history_, afresh).engines;
    const uint32_t full_count = std::max(1U, fleet_.engine(*last_engine_).load.running);
    std::erase_if(engines, [&](uint32_t engine) {
      const EngineChooser::EngineNumbers numbers = fleet_.chooser().numbers(engine, now);
      const bool has_room = fleet_.engine(engine).load.waiting == 0 &&
                            numbers.in_flight + numbers.foreign < full_count;
      // The prompt may have been cached where the answer began, and so have cost nothing there.
      const TimeUs redo_us =
          kept_->worked_us + fleet_.chooser().FirstTokenUs(request_.route.prompt, engine, now);
      return !fleet_.state(engine).working || !has_room || redo_us >= kept_->waited_us;
    });
    return engines;
  }

  void OnContinued() {
    if (is_retry()) {
      request_.retry_age_us.reset();
      request_.routed->resumed_tokens = kept_->tokens;
      all_->abandoned_.CountResumed(kept_->tokens);
    } else {
      ++all_->continued_;
    }
    EndSearch();
  }

  void ShowLife(bool loads, TimeUs now) {
    // Only the process that faces the client keeps an unstreamed request alive.
    // A batch has no timeout, and needs the headers that only the loaded model can give.
    const bool is_batch = http().headers.Find(kBatchField) != nullptr;
    if (loads && kept_.has_value() && time_limit_us() == kNever && !is_batch)
      exchange_->KeepAlive();
    const bool is_own_stream = request_.origin.has_value() && !request_.routed->is_from_router;
    const std::string_view type = ProtocolOf(http().path).framing.content_type;
    if (loads && now >= opens_at_ && is_own_stream) {
      reply_.Open({200,
                   11,
                   {{"Content-Type", std::string(type)},
                    {"Cache-Control", "no-cache"},
                    {"X-Accel-Buffering", "no"}},
                   ""});
    }
    if (!reply_.is_open() || (reply_.has_begun() && !answer_.reader.is_between_events())) return;
    if (type == kSseContentType) reply_.Write(loads ? ": loading\n\n" : ": keep-alive\n\n");
    // Other servers would not use the request's origin.
    const bool knows_id = ticket_ != nullptr || asks_parent_ || reply_.has_begun();
    if (!is_own_stream || !knows_id || now < empty_event_at_) return;
    empty_event_at_ = now + kEmptyEventUs;
    reply_.WriteEmptyEvent(reply_name_, *request_.origin);
  }

  void EnterNextModel() {
    const uint32_t engine = models_left_.front();
    models_left_.erase(models_left_.begin());
    reply_name_ = all_->host_->ReplyName(engine, request_.model);
    request_.model = all_->host_->name(engine);
    ticket_ = all_->host_->Enter(engine, http().method == "POST" && !request_.Has(kOnlyLooks),
                                 request_.routed.get(), request_.route);
    history_.engines_restart = true;
    Resolve();
  }

  void Resolve() {
    if (ticket_ != nullptr && !ticket_->ready) {
      if (const std::optional<ApiError> error = ticket_->error) return Fail(*error);
      if (!ticket_->admitted)
        EndSearch();                     // Its model has been displaced, and must not take it back.
      history_.search.ends_at = kNever;  // Only the request's deadline limits a load.
      if (HttpHeaders& own = request_.routed->added_headers; own.Find(kQueuedField) == nullptr)
        own.Add(kQueuedField, "1");
      is_waiting_ = true;
      return;
    }
    if (ticket_ != nullptr || (answer_.frames.possible() && !is_retry())) return Act();
    all_->prompts_.Resolve(request_.model, client(),
                           [self = shared_from_this()](const std::optional<ApiError>& error) {
                             self->OnResolved(error);
                           });
  }

  void OnResolved(std::optional<ApiError> error) {
    if (!error.has_value() && !task_.empty()) error = all_->lists_.RefuseUnlisted(request_.model);
    error.has_value() ? Fail(*error) : Act();
  }

  // A request without a model is for the first encoder of its task, or else for the first chat model.
  void ChooseDefaultModel() {
    if (!task_.empty()) request_.model = fleet_.FirstModel(task_).value_or("");
    default_task_ = request_.model.empty() ? "" : task_;
    default_model_ = fleet_.FirstModel(default_task_);
  }

  // The body stays as it is, so the engine must make the same choice.
  bool HasDefaultModel(const Fleet::Engine& engine) const {
    if (!default_model_.has_value() || engine.first_models.empty()) return true;
    const auto first = engine.first_models.find(default_task_);
    if (first == engine.first_models.end()) return false;
    // A stored response or a pinned block may be that of any chat model.
    const bool names_only_block = request_.Has(kOnOneEngine) && request_.route.prompt.size == 0;
    return first->second == *default_model_ || !request_.response_id.empty() || names_only_block;
  }

  // The request's model, as the engines list it.
  std::string ListedModel() const {
    return default_model_.value_or(std::string(fleet_.roster().ListedSpelling(request_.model)));
  }

  bool HasOtherWeights(const Fleet::Engine& engine) const {
    if (request_.weights.empty()) return false;
    const auto own = engine.weights.find(ListedModel());
    return own != engine.weights.end() && own->second != request_.weights;
  }

  // Whether the engine that answers is the first to load the model, and so decides on its weights.
  bool DecidesOnWeights(uint32_t engine) const {
    return !task_.empty() && request_.weights.empty() &&
           fleet_.engine(engine).traits.Of(request_.model).is_untried;
  }

  Situation Survey() const {
    Situation situation = {fleet_.roster(), request_.model, fleet_.Now()};
    situation.home = all_->homes_.Find(request_.response_id);
    if (answer_.frames.possible()) situation.begun_context_tokens = answer_.frames.context_tokens();
    for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
      Fleet::Engine& known = fleet_.engine(engine);
      const ModelState& model = known.traits.Of(request_.model);
      situation.engines.push_back(
          {.is_barred = (ticket_ != nullptr && ticket_->engine != engine) ||
                        all_->clears_.HasMissed(engine, request_.client_key),
           .may_know_key =
               !visible_.has_value() || (known.traits.checks_keys && known.address.key.empty() &&
                                         std::ranges::count(*visible_, engine) > 0),
           .has_default_model = HasDefaultModel(known),
           .has_other_weights = HasOtherWeights(known),
           .answers_alike = model.profile.answers == answer_.frames.answers_tag(),
           .in_flight = fleet_.in_flight(engine),
           .context_tokens = model.context_tokens,
           .sleeps = model.sleeps,
           .needs_swap = model.needs_swap,
           .is_untried = model.is_untried});
    }
    return situation;
  }

  // Whether a working engine would take over if the current attempt failed.
  bool HasAlternative(uint32_t engine) const {
    AttemptHistory history = history_;
    history.Add({engine, Ending::kBroken, true, !reply_.has_begun()});
    return std::ranges::any_of(Decide(history, Survey()).engines, [&](uint32_t other) {
      return other != engine && (fleet_.state(other).working || other == history.search.draining);
    });
  }

  void Act() {
    using enum Decision::Step;
    if (!is_open()) return;
    if (TimeUs& ends_at = history_.search.ends_at; answer_.frames.possible()) {
      ends_at = std::min(ends_at, fleet_.Now() + fleet_.options().hang_timeout.count() * 1000);
    }
    if (request_.model.empty()) ChooseDefaultModel();
    if (!task_.empty() && all_->host_ == nullptr)
      request_.weights = fleet_.ChooseWeights(ListedModel());
    if (is_retry()) SteerRetry();
    Decision decision = Decide(history_, Survey());
    is_waiting_ = decision.step == kWait;
    if (decision.step == kSend) {
      if (is_retry()) RefuseRetry();
      EndSearch();
      answer_ = RelayedAnswer();
      if (request_.Has(kFirstEngine) || DecidesOnWeights(decision.engines.front()))
        decision.engines.resize(1);
      if (request_.routed->attempts > 0) ++all_->retries_;
    }
    if (!decision.engines.empty()) return Start(decision.engines);
    const bool is_not_found =
        decision.step == kPassRefusal && history_.refusal->ending == Ending::kNoResponse;
    if (is_not_found && std::exchange(request_.needs_item, false)) {  // Reasoning may be missing.
      request_.response_id.clear();
      history_ = {};
      return Act();
    }
    if (all_->host_ == nullptr && http().method == "DELETE" &&
        (decision.step == kGiveUp ||
         (history_.refusal.has_value() && history_.refusal->ending == Ending::kBusy))) {
      all_->clears_.KeepDeletion(http(), request_.response_id);
    }
    if (decision.step == kPassRefusal && history_.refusal.has_value()) {
      if (history_.refusal->ending == Ending::kNoPrefix && !models_left_.empty())
        return EnterNextModel();
      if (Close()) reply_.Finish(std::move(history_.refusal->reply));
    } else if (decision.step == kGiveUp && reply_.has_begun()) {
      all_->lost_ += reply_.is_framed() ? 0U : 1U;
      Fail(NotAvailable("The server failed in the middle of this answer; send the request again"));
    } else if (decision.step == kGiveUp) {
      Fail(!request_.response_id.empty()
               ? NotAvailable(
                     "A server that may have this response does not answer; try again later")
           : request_.model.empty()
               ? NoServerAnswers()
               : NotAvailable("No server with this model answers at the moment; try again later"));
    }
  }

  void Start(const std::vector<uint32_t>& engines) {
    if (!fleet_.engine(engines.front()).traits.Of(request_.model).task.empty()) {
      request_.route.prompt.chunks.clear();  // Encoders cache nothing, so only the load counts.
      request_.route.prompt.conversation = number_;
    }
    const EngineChooser::Choice choice =
        fleet_.chooser().Choose(request_.route.prompt, engines, fleet_.Now());
    const TimeUs limit = request_.routed->is_below_share ? 0 : all_->first_token_limit_us_;
    if (limit > 0 && request_.routed->attempts == 0 && choice.measured &&
        choice.first_token_us > limit) {
      ++all_->refused_;
      exchange_->reply_headers().Add(
          "Retry-After", std::to_string((choice.first_token_us - limit + 999'999) / 1'000'000));
      return Fail(Overloaded("All servers are busy; try again later"));
    }
    RelayTarget target;
    if (const auto draining = draining_.lock();
        draining != nullptr && draining->target().engine == choice.engine) {
      target = draining->target();
    } else if (const std::optional<ApiError> error = request_.Aim(fleet_, choice.engine, &target)) {
      return Fail(*error);
    }
    wakes_model_ =
        !request_.Has(kResponseInPath) && fleet_.engine(choice.engine).traits.Wake(request_.model);
    const ModelState& model = fleet_.engine(choice.engine).traits.Of(request_.model);
    asks_parent_ = model.has_parent;
    const bool is_prompt = fleet_.state(choice.engine).prompts.contains(ListedModel());
    if (ticket_ == nullptr)
      reply_name_ = model.name.empty() || is_prompt ? request_.model : model.name;
    const auto self = shared_from_this();
    last_engine_ = choice.engine;
    const auto attempt = std::make_shared<Attempt>(
        fleet_, request_, answer_, reply_, std::move(target),
        Attempt::Events{std::bind_front(&Relay::OnContinued, self),
                        std::bind_front(&Relay::HasAlternative, self, choice.engine),
                        std::bind_front(&Relay::OnResult, self)});
    attempt_ = attempt;
    attempt->Start(choice);
  }

  void OnResult(AttemptResult result) {
    using enum Ending;
    const Ending ending = result.ending;
    if (ending == kDrained || history_.search.draining == result.engine) Cancel(&draining_);
    if (ending == kDrained) draining_ = attempt_;
    attempt_.reset();
    if (std::exchange(wakes_model_, false)) all_->lists_.Refresh(result.engine, [](auto) {});
    if (ending == kAnswered) {
      if (kept_.has_value() && (result.reply.status != 200 || !exchange_->Abandoned()))
        kept_.reset();
      if (result.reply.status / 100 == 2) NoteAnswer(result.engine, result.blames_engine);
      if (Close()) reply_.Finish(std::move(result.reply));
      return;
    }
    if (is_retry() && result.reply.status == 400) {
      DropKeptAnswer();
      return Resolve();
    }
    if (result.blames_engine && (ending == kBusy || ending == kError))
      erred_.push_back(result.engine);
    history_.Add(std::move(result));
    if (ending == kWrongKey && !visible_.has_value()) {
      return all_->lists_.FindVisible(
          request_.client_key, [self = shared_from_this()](const auto& engines, const auto&) {
            self->visible_ = engines;
            self->Act();
          });
    }
    ending == kStaleSetup || (ticket_ != nullptr && !reply_.is_framed()) ? Resolve() : Act();
  }

  void NoteAnswer(uint32_t engine, bool has_failed) {
    if (has_failed) return fleet_.Erred(engine);
    if (request_.Has(kStoresResponse)) all_->homes_.Add(answer_.reader.id(), engine);
    if (!request_.is_inference()) return;
    fleet_.roster().OnGoodAnswer(engine);
    for (const uint32_t other : erred_) fleet_.Erred(other);
  }

  // Many clients leave at the last event, which may come before the end of the response.
  void OnClientGone() {
    const std::shared_ptr<Attempt> attempt = attempt_.lock();
    const bool has_failed = answer_.reader.has_failed() && !answer_.frames.framed();
    if (attempt != nullptr && (has_failed || answer_.reader.has_answer()))
      NoteAnswer(attempt->target().engine, has_failed);
    Close();
  }

  static void Cancel(std::weak_ptr<Attempt>* attempt) {
    if (const auto alive = std::exchange(*attempt, {}).lock()) alive->Cancel();
  }

  void EndSearch() {
    Cancel(&draining_);
    history_.search = {};
  }

  void Release() {
    Cancel(&attempt_);
    Cancel(&draining_);
    ticket_.reset();
  }

  // False if the request has ended before.
  bool Close() {
    if (all_->open_.erase(number_) == 0) return false;
    all_->unkept_ += answer_.frames.dropped() ? 1U : 0U;
    KeepAbandoned();
    Release();
    return true;
  }

  Relays* const all_;
  Fleet& fleet_ = all_->fleet_;
  const uint64_t number_ = all_->arrivals_++;
  const std::shared_ptr<HttpExchange> exchange_;
  RelayRequest request_;
  RelayedAnswer answer_;
  std::optional<AbandonedAnswer>
      kept_;                 // For a retry, unless an engine's reply reaches the client.
  bool is_resumed_ = false;  // The answer is that of an earlier request.
  bool has_advanced_ = false;
  uint64_t seen_tokens_ = 0;
  TimeUs watched_at_ = fleet_.Now();
  ClientReply reply_{*exchange_, *request_.routed, answer_.reader};

  std::shared_ptr<ModelTicket> ticket_;  // At a parent, like the next.
  std::vector<uint32_t> models_left_;    // These may have the block that the request names.
  std::optional<std::vector<uint32_t>> visible_;  // To the client's key, once an engine refused it.
  const std::string task_ = TaskOfPath(http().path);
  std::optional<std::string> default_model_;  // Set if the router has chosen the model.
  std::string default_task_;                  // The task of that model.
  std::string reply_name_;  // The model that answers, for the router's own events.

  AttemptHistory history_;
  std::weak_ptr<Attempt> attempt_;
  std::weak_ptr<Attempt> draining_;  // Its engine takes the answer back while this call is open.
  std::optional<uint32_t> last_engine_;
  std::vector<uint32_t> erred_;
  bool is_waiting_ = false;
  bool wakes_model_ = false;  // The attempt's engine may have to load it first.
  bool asks_parent_ = false;  // A parent may have to, whatever its last list has said.
  TimeUs asks_again_at_ = 0;
  uint64_t seen_events_ = 0;
  TimeUs empty_event_at_ = fleet_.Now() + kEmptyEventUs;
  const TimeUs opens_at_ = fleet_.Now() + kOpenAfterUs;
};

void Relays::Pass(std::shared_ptr<HttpExchange> exchange, RelayRule rule,
                  std::shared_ptr<RoutedRequest> routed) {
  std::make_shared<Relay>(this, std::move(exchange), rule, std::move(routed))->Admit();
}

std::vector<std::shared_ptr<Relays::Relay>> Relays::Snapshot() const {
  std::vector<std::shared_ptr<Relay>> relays;
  relays.reserve(open_.size());
  for (const auto& [number, relay] : open_) relays.push_back(relay);
  return relays;
}

void Relays::ClearAbandoned(const HttpRequest& request, const KvClearRequest& clear,
                            std::string_view identity) {
  // Where no key is checked, every client may clear the cache.
  for (const std::string_view key : {identity, std::string_view()}) {
    abandoned_.Clear(AnswerScopes::Of(key, request, clear.cache_salt), clear.all_salts);
  }
}

void Relays::TakeRequestsFrom(uint32_t engine, bool hangs) {
  for (const auto& relay : Snapshot()) relay->LeaveEngine(engine, hangs);
}

void Relays::OnTime() {
  const std::vector<std::shared_ptr<Relay>> relays = Snapshot();
  for (const auto& relay : relays) relay->OnTime();
  if (std::ranges::none_of(relays, &Relay::is_waiting)) return;
  // The pauses between the checks of a failed engine grow longer than an answer waits.
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
    if (!fleet_.engine(engine).is_hosted()) fleet_.roster().OnReply(engine, fleet_.Now());
  }
}

void Relays::HandOver(const ApiKeys& keys) {
  for (const auto& relay : Snapshot()) {
    if (keys.empty() || keys.Find(relay->http()).has_value()) relay->HandOver();
  }
}

bool Relays::TakesBack(const HttpRequest& request) const {
  return std::ranges::any_of(Snapshot(), [&request](const auto& relay) {
    return relay->is_handed_over() && relay->http().request_id == request.request_id &&
           ShownKey(relay->http()) == ShownKey(request);
  });
}

void Relays::EndResponsesWithoutKey(const ApiKeys& keys) {
  for (const auto& relay : Snapshot()) {
    if (!keys.account(relay->tenant()).has_working_key && relay->stores_response())
      relay->Fail(InvalidApiKey());
  }
}

void Relays::FailAll(const ApiError& error) {
  for (const auto& relay : Snapshot()) relay->Fail(error);
}

void Relays::AppendMetrics(PrometheusText* out) {
  abandoned_.AppendMetrics("kvasir_route", out);
  out->Counter("kvasir_route_retries_total", "Requests retried on another engine", retries_);
  out->Counter("kvasir_route_refused_total", "Requests refused by --ttft-limit", refused_);
  out->Counter("kvasir_route_continued_total",
               "Times that an engine continued an interrupted stream", continued_);
  out->Counter("kvasir_route_moved_retries_total",
               "Abandoned answers that started afresh, because their engine was busy", moved_);
  out->Gauge("kvasir_route_waiting_answers", "Interrupted streams that wait for an engine",
             std::ranges::count_if(Snapshot(), &Relay::is_waiting));
  out->Counter("kvasir_route_unkept_answers_total",
               "Streams that could not have been continued, for lack of --request-memory", unkept_);
  out->Counter("kvasir_route_lost_answers_total",
               "Streams that ended with an error, because no engine continued them", lost_);
}

}  // namespace kvasir
