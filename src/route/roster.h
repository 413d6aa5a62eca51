// EngineRoster: which engines there are, which of them work, and which models they have.
//
// An engine that fails gets no requests until a health check succeeds. The pauses between the checks
// grow from half a second to the pause between the checks of a working engine. If no engine works, requests still try the one that is
// checked next, because it may be back already.
// An engine that answers three requests in a row with an error rests, whatever its health checks say:
// for two seconds, and twice as long after each further error, up to a minute.
// A request that names a model goes only to engines that list this name. Many clients send a fixed
// name that no engine lists; such a request is accepted only if all engines are known to have one
// and the same model.
// An engine that is taken off the list gets no further requests; those that it has can end.
// Deterministic, no I/O. Thread: one at a time.
#ifndef KVASIR_ROUTE_ROSTER_H_
#define KVASIR_ROUTE_ROSTER_H_

#include <cstdint>
#include <functional>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/growing_pause.h"

namespace kvasir {

class EngineRoster {
 public:
  struct Engine {
    std::string url;
    bool listed = true;
    TimeUs left_at = 0;  // When it was taken off the list.
    bool working = true;
    TimeUs check_at = 0;  // Time of the next health check.
    GrowingPause pause{500'000, 30'000'000};
    uint32_t errors = 0;  // Requests in a row that it answered with an error.
    GrowingPause rest{2'000'000, 60'000'000};
    // nullopt: not known yet. Empty: the engine has no list of its models.
    std::optional<std::vector<std::string>> models;
    // It has adapters or named prompts, and so takes no unknown name.
    bool has_parts = false;
    std::set<std::string, std::less<>> prompts;  // The named ones that clients were shown.

    bool Lists(std::string_view model) const;
    bool Serves(std::string_view name) const { return Lists(name) || prompts.contains(name); }
    bool MayHave(std::string_view model) const {
      return !models.has_value() || models->empty() || Lists(model);
    }
  };

  // What the name of a model in a request stands for.
  enum class Match : uint8_t {
    kAny,        // There is no name, or no choice: every engine may answer.
    kListed,     // Some engines list it.
    kUnlisted,   // Only engines without a list may have it.
    kGone,       // It was listed, but no engine that is left has it.
    kUndecided,  // An engine whose models are not known yet may have it.
    kWrong,      // There are several models, and none has this name.
  };
  Match MatchOf(std::string_view model) const;
  // The name as engines list it, which may differ in Ollama's default parts, or else `model` itself.
  std::string_view ListedSpelling(std::string_view model) const;

  // Replaces the list. Engines keep their numbers, which begin at 0 and are never given again.
  // Returns those that are new.
  std::vector<uint32_t> SetUrls(std::span<const std::string> urls, TimeUs now = 0);

  // REQUIRES: no other engine has this URL, unless it is empty.
  void SetUrl(uint32_t engine, const std::string& url) { engines_[engine].url = url; }

  // The engines that may get a request for this model, without those in `tried`. May be empty.
  // They are all of one kind: working with known models, else working, else a single failed one.
  std::vector<uint32_t> Candidates(std::string_view model, std::span<const uint32_t> tried) const;

  // A request or a health check found that the engine does not work, or that it does. True if that
  // is a change. The next check comes after `max_pause_us` at the latest.
  bool OnFailure(uint32_t engine, bool by_check, TimeUs now, TimeUs max_pause_us = kNever);
  // `check_after`: the time until the next check.
  bool OnSuccess(uint32_t engine, TimeUs now, TimeUs check_after);
  // A request was answered. An engine that was thought not to work is checked at once.
  void OnReply(uint32_t engine, TimeUs now);
  // The engine has answered a prompt with an error. True if it begins to rest. The last engine that
  // works never does.
  bool OnError(uint32_t engine, TimeUs now);
  // It has answered one well.
  void OnGoodAnswer(uint32_t engine);
  void SetModels(uint32_t engine, std::optional<std::vector<std::string>> models,
                 bool has_parts = false);
  void AddPrompt(uint32_t engine, const std::string& name, bool is_library = false);

  // The engines to check now. Each is returned once; OnFailure or OnSuccess must follow.
  std::vector<uint32_t> TakeChecks(TimeUs now);
  // The same for one engine, which need not be listed.
  bool TakeCheck(uint32_t engine, TimeUs now);

  const std::vector<Engine>& engines() const { return engines_; }  // By number.

 private:
  std::vector<Engine> engines_;
  std::set<std::string, std::less<>> ever_listed_;  // Names of models.
  std::set<std::string, std::less<>>
      libraries_;  // Those of them that stand for all paths within them.
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_ROSTER_H_
