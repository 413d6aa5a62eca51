// PromptKeeper: prefills all named prompts before their first questions, and keeps their KV.
//
// It computes one text at a time, at the priority of a batch job. In between, it asks the stores for all
// texts. That keeps them from being evicted, and shows a loss. Plain prompts are also pinned.
// docs/dev/NAMED_PROMPTS.md has the phases.
// Thread: any one. It works on a thread of its own.
#ifndef KVASIR_API_CACHE_PROMPT_KEEPER_H_
#define KVASIR_API_CACHE_PROMPT_KEEPER_H_

#include <atomic>
#include <cstdint>
#include <list>
#include <memory>
#include <optional>
#include <random>
#include <vector>

#include "api/cache/kept_prompt.h"
#include "base/growing_pause.h"
#include "io/job_thread.h"

namespace kvasir {

class PromptKeeper {
 public:
  // It begins at once. `shares_kv`: requests find the KV of others.
  // REQUIRES: `model` is a decoder with this layout, and the service has its libraries.
  PromptKeeper(ApiService& service, std::shared_ptr<const ServedModel> model,
               const KvLayout& layout, bool shares_kv);
  ~PromptKeeper() { Stop(); }

  // Ends a running prefill, so that it does not delay a drain.
  void Stop();
  // REQUIRES: it has stopped, and so has the engine.
  void Unpin(KvCache& cache);

 private:
  struct Entry {
    KeptPrompt* prompt = nullptr;
    KeptText* text = nullptr;
  };

  TimeUs Turn();
  void DivideRoom();
  void WarnOfRoom(uint64_t in_memory, size_t left_count);
  bool IsAuditDue(TimeUs now) const;
  void Audit();
  void Check(const std::vector<Entry>& entries);
  void TakePlaces(const Entry& entry, const PromptCache::Places& places);
  std::optional<Entry> ChooseWork();
  void EndRound(TimeUs now);
  void Work(const Entry& entry);
  void ReportTroubles();
  void Report();

  const std::shared_ptr<const ServedModel> model_;
  const bool shares_kv_;
  std::atomic<bool> stops_{false};
  const PromptCache cache_;
  std::list<KeptPrompt> prompts_;
  std::vector<Entry> entries_;  // The texts of plain prompts, and then those of libraries.
  uint64_t stored_bytes_ = 0;   // What they all take in a store.
  bool uses_stores_ = false;
  bool awaits_stores_ = false;  // They are all down, so KV that is computed now would soon be lost.
  bool has_warned_of_room_ = false;
  bool has_warned_of_losses_ = false;

  TimeUs audited_at_ = 0;
  TimeUs audit_us_ = 0;           // How long the last audit took.
  uint64_t audited_traffic_ = 0;  // PromptCache::traffic_mark, when it began.
  // Lost texts are computed again in rounds. The pause between two grows until an audit finds no loss.
  GrowingPause repair_pause_{1'000'000, 3'600'000'000};
  TimeUs repairs_at_ = 0;
  size_t repairs_left_ = 0;  // In the current round.
  uint32_t round_count_ = 0;

  double prefill_us_ = 0;  // These two give the speed.
  double prefilled_tokens_ = 0;
  std::mt19937 random_{std::random_device()()};
  std::optional<JobThread> thread_;
};

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_PROMPT_KEEPER_H_
