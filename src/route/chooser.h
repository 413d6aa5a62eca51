// EngineChooser: which engine gets a request.
//
// The default policy, kTime, takes the engine where the request costs least time, for itself and for
// the other requests. The cost is the sum of
// - the time that the engine's pending prompts need,
// - the time to read the part of the prompt that no engine has,
// - the time by which this answer and the others there slow each other down,
// - and the time to read again what only other engines have. This work is wasted, and delays the other
//   requests, so it counts once more for each request that an engine has on average. It counts less if
//   a shared store has the KV, and for a hot prefix, whose copy also serves later requests. KV that is
//   not finished or not saved yet gets neither discount, but an idle engine may compute the former too.
// Engines whose costs are nearly equal count as equal. Among them, the policy prefers one that has the
// prompt cached, then the home of the conversation, then the one with the fewest requests.
// Chats pass a job's flex requests, so those cost them nothing. They only make an equal engine worse.
//
// Several routers need not talk to each other, because a hash gives each conversation a home: an engine
// that is the same in every router. The home may also have text that other routers have sent. The replies
// show how much this is on average, and the estimate for the home counts it as cached. With a single
// router it is 0.
//
// Requests go through Choose, Send, [OnAnswer or OnRefusal], [OnReport], OnEnd. All of them take the time as an
// argument and do no I/O, so that the router and a simulation can use the same code.
// Deterministic: the same calls give the same choices. Thread: one at a time.
#ifndef KVASIR_ROUTE_CHOOSER_H_
#define KVASIR_ROUTE_CHOOSER_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/rng.h"
#include "route/engine_estimate.h"
#include "route/prefix_index.h"
#include "route/prompt.h"
#include "wire/reply_reader.h"

namespace kvasir {

enum class RoutePolicy : uint8_t {
  kTime,            // The lowest estimated cost in time.
  kRoundRobin,      // One after the other.
  kLeastBusy,       // The fewest requests in flight.
  kConsistentHash,  // The home of the conversation.
  kTwoChoices,      // The less busy one of two random engines.
  kRandom,
  // The one that has most of the prompt cached; the least busy one if none has half of it. Without that
  // limit, a system prompt that all requests share would send all of them to one engine.
  kLongestPrefix,
};
inline constexpr std::string_view kRoutePolicyNames =
    "time, round-robin, least-busy, hash, two-choices, random, longest-prefix";
std::optional<RoutePolicy> RoutePolicyFromName(std::string_view name);

class EngineChooser {
 public:
  struct Options {
    RoutePolicy policy = RoutePolicy::kTime;
    size_t max_chunks = 1 << 20;  // PrefixIndex.
    double assumed_speed = 0.01;  // Prompt size per microsecond, until an engine was measured.
    TimeUs equal_us = 10'000;     // Times that differ by less than this, or by less than
    double equal_share = 0.1;     // this share, count as equal.
    uint64_t seed = 1;
  };
  explicit EngineChooser(const Options& options);

  // Adds an engine and returns its number: 0, 1, .... Those of the same name get the same share of a
  // consistent hash in every process.
  uint32_t AddEngine(std::string_view name);

  struct Choice {
    uint32_t engine = 0;
    uint64_t cached = 0;     // How much of the prompt it should have cached.
    uint64_t elsewhere = 0;  // How much more another engine should have finished and saved.
    // The engine is the home of the conversation, and this router has sent at least as much of the
    // prompt to another engine.
    bool as_home = false;
    TimeUs first_token_us = 0;  // The lowest estimated time to the first token of all engines.
    bool measured = false;      // That estimate rests on measured first tokens.
  };
  // REQUIRES: `engines` is not empty, and all of them were added.
  Choice Choose(const RoutePrompt& prompt, std::span<const uint32_t> engines, TimeUs now);

  // Choice::first_token_us, without the effects of a choice.
  TimeUs FirstTokenUs(const RoutePrompt& prompt, uint32_t engine, TimeUs now) const;

  // A request in flight. The caller keeps it from Send to OnEnd.
  struct Call {
    uint32_t engine = 0;
    uint64_t number = 0;
    uint64_t size = 0;       // The size of the prompt.
    uint64_t uncached = 0;   // The part that the engine probably has to compute.
    uint64_t cached = 0;     // As in Choice.
    uint64_t elsewhere = 0;  // Likewise.
    uint32_t chunk_size = 1;
    bool as_home = false;  // Choice::as_home
    bool is_flex = false;
    TimeUs sent_at = 0;
    TimeUs answered_at = 0;
    double shared_us = 0;    // EngineEstimate::SharedUs when it was sent.
    TimeUs busy_us = 0;      // How long the engine worked on this prompt; 0: not known.
    uint64_t age = 0;        // How much the engine had read before this request.
    uint64_t noted_age = 0;  // The same, with this request.
    std::vector<uint64_t> chunks;
    std::vector<uint64_t> ages;  // When it had read the chunks of this prompt.
  };
  // The caller sends a request to the engine of the choice. `stream`: OnAnswer will be called.
  Call Send(const RoutePrompt& prompt, const Choice& choice, bool stream, TimeUs now);
  // The first token has come.
  void OnAnswer(Call* call, TimeUs now);
  // The engine has not worked on the request, and so has no more of its prompt than before.
  void OnRefusal(const Call& call);
  // The reply said how long the pending prompts of the engine need.
  void OnReport(const Call& call, TimeUs pending_us, TimeUs now,
                const std::optional<FlexLoad>& flex = {});
  // The request has ended in any way. `usage` is what its reply said.
  void OnEnd(const Call& call, const RouteUsage& usage, TimeUs now);
  // The engine's metrics were read. They may count `own` requests of this router.
  void OnLoad(uint32_t engine, const EngineLoad& load, uint32_t own, TimeUs now);

  struct EngineNumbers {
    uint32_t in_flight = 0;
    uint32_t foreign = 0;  // Requests that did not pass through this router.
    uint64_t ended = 0;    // Requests so far.
    TimeUs pending_us = 0;
    double speed = 0;  // Prompt size per microsecond, measured or assumed.
  };
  EngineNumbers numbers(uint32_t engine, TimeUs now) const;
  uint32_t in_flight(uint32_t engine) const { return engines_[engine].estimate.in_flight(); }
  size_t chunk_count() const { return index_.size(); }

 private:
  struct Engine {
    uint64_t key = 0;  // Hash of its name.
    uint64_t ended = 0;
    EngineEstimate estimate;
    EngineEstimate chats;  // Its queue without the flex requests.
    bool lets_chats_pass = false;
    bool has_timed_first_token = false;
    bool shares_store = false;
    // The share of the text of other engines that it loads from a store when it gets their requests.
    double loaded_share = 0;

    uint32_t requests() const { return estimate.in_flight() + estimate.foreign(); }
    const EngineEstimate& QueueFor(const RoutePrompt& prompt) const {
      return lets_chats_pass && !prompt.is_flex ? chats : estimate;
    }
  };
  // What a request would meet at one engine.
  struct Prospect {
    uint32_t engine = 0;
    uint32_t depth = 0;  // Chunks of the prompt that it has cached.
    uint32_t saved = 0;  // Further ones that other engines have saved.
    bool is_home = false;
    TimeUs first_token_us = 0;
    TimeUs cost_us = 0;
  };

  double SpeedOf(const Engine& engine) const;  // Above 0.
  // How long the engine needs to read that much text.
  TimeUs WorkUs(const Engine& engine, double uncached) const;
  uint32_t HomeOf(uint64_t conversation, std::span<const uint32_t> engines) const;
  std::vector<Prospect> Prospects(const RoutePrompt& prompt, std::span<const uint32_t> engines,
                                  TimeUs now) const;
  const Prospect& Pick(const RoutePrompt& prompt, std::span<const Prospect> prospects);
  const Prospect& PickByTime(const RoutePrompt& prompt, std::span<const Prospect> prospects) const;
  void NoteFinished(const Call& call);
  void LearnFromCached(const Call& call, uint64_t cached);
  void LearnSpeed(const Call& call, double uncached, double answer, TimeUs now);

  const Options options_;
  std::vector<Engine> engines_;
  PrefixIndex index_;
  Rng rng_;
  uint64_t last_number_ = 0;
  uint64_t turn_ = 0;  // Counts the requests of kRoundRobin.
  // How much of a conversation other routers have sent to its home, as a share of the text that this
  // router has not sent there.
  double sent_by_others_ = 0;
  // Averages over recent requests, in the unit of RoutePrompt::size.
  double mean_uncached_ = 0;
  double mean_answer_ = 0;
  double mean_flex_answer_ = 0;
  // How many times longer writing a text takes than reading it, as streams have shown. The first value
  // suits processors.
  double writing_factor_ = 8;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_CHOOSER_H_
