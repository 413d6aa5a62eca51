#include "engine/ahead/read_ahead.h"

#include <algorithm>
#include <utility>

namespace kvasir {
namespace {

constexpr size_t kMaxWaitingPredictions = 4;
constexpr size_t kMaxPredictionRecords = 256;
constexpr TimeUs kPredictionLifeUs = 300'000'000;
constexpr TimeUs kRestAfterRequestUs = 50'000;
constexpr uint32_t kLeastMissingTokens = 32;
// A prediction that is unused may belong to a user who still reads. One that was followed by another,
// longer prompt has probably missed. So a client is given up after 16 of the first, or 4 of the second.
constexpr uint32_t kDoubtOfUnused = 1, kDoubtOfMissed = 4, kMaxDoubt = 16;

KvPrompt KvPromptOf(const GenerateRequest& request) {
  return {.root = request.root,
          .tokens = request.prompt.tokens,
          .names = request.names,
          .marks = request.marks};
}

}  // namespace

// Predictions come and go.

void ReadAhead::Add(Prediction prediction, TimeUs now) {
  const GenerateRequest& request = prediction.request;
  if (!request.may_save() || !IsWorthComputing(request)) return;
  // The last tokens may merge with the user's words, so the block before them decides.
  const auto block = static_cast<uint32_t>(std::max<size_t>(request.names.size(), 2) - 2);
  records_.push_back({request.id, request.own_root(), prediction.client,
                      static_cast<uint32_t>(request.prompt.tokens.size()), block,
                      request.names[block]});
  if (records_.size() > kMaxPredictionRecords) records_.pop_front();
  if (KeepsMissing(prediction)) {
    ++counters_.client_misses;
    return;
  }
  waiting_.push_back({std::move(prediction), now + kPredictionLifeUs});
  if (waiting_.size() <= kMaxWaitingPredictions) return;
  const bool oldest_runs = waiting_.front().prediction.request.id == running_;
  waiting_.erase(waiting_.begin() + (oldest_runs ? 1 : 0));
  ++counters_.busy;
}

bool ReadAhead::IsWorthComputing(const GenerateRequest& request) const {
  // If the last block is cached, the next turn has come first, and only a state may be missing.
  return !request.names.empty() && !kv_.FindBlock(request.root, request.names.back()).has_value() &&
         kv_.MatchTokens(KvPromptOf(request)) + kLeastMissingTokens <= request.prompt.tokens.size();
}

void ReadAhead::DropRoot(const BlockHash& root) {
  std::erase_if(waiting_,
                [&](const Waiting& each) { return each.prediction.request.IsUnder(root); });
}

// Hits and misses.

ReadAhead::Record* ReadAhead::RecordOf(RequestId id) {
  const auto found = std::find_if(records_.rbegin(), records_.rend(),
                                  [id](const Record& each) { return each.id == id; });
  return found == records_.rend() ? nullptr : &*found;
}

bool ReadAhead::KeepsMissing(const Prediction& prediction) const {
  uint32_t doubt = 0;
  for (const Record& record : records_) {
    const bool own =
        record.root == prediction.request.own_root() && record.client == prediction.client;
    doubt += own ? record.doubt : 0;
  }
  return doubt >= kMaxDoubt;
}

void ReadAhead::NoteRequest(const GenerateRequest& request) {
  Record* newest = nullptr;
  for (size_t i = records_.size(); i-- > 0;) {
    Record& record = records_[i];
    if (record.root != request.own_root()) continue;
    if (record.block < request.names.size() && request.names[record.block] == record.name) {
      return TakeHit(record, request);
    }
    if (newest == nullptr) newest = &record;
  }
  if (newest != nullptr && newest->doubt > 0 && request.prompt.tokens.size() > newest->tokens) {
    newest->doubt = kDoubtOfMissed;
  }
}

void ReadAhead::TakeHit(Record hit, const GenerateRequest& request) {
  counters_.used_tokens +=
      std::clamp(kv_.MatchTokens(KvPromptOf(request)), hit.begin, hit.end) - hit.begin;
  std::erase_if(waiting_,
                [&](const Waiting& each) { return each.prediction.request.id == hit.id; });
  std::erase_if(records_, [&](const Record& each) { return each.id == hit.id; });
  for (Record& record : records_) {
    if (record.root == hit.root && record.client == hit.client) record.doubt = 0;
  }
}

// Running.

void ReadAhead::Rest(TimeUs now) {
  rests_until_ = std::max(rests_until_, now + kRestAfterRequestUs);
}

std::optional<GenerateRequest> ReadAhead::Start(TimeUs now) {
  for (; now >= rests_until_ && !waiting_.empty(); waiting_.pop_back()) {
    Prediction& prediction = waiting_.back().prediction;
    if (now >= waiting_.back().expires_at) {
      ++counters_.busy;
    } else if (IsWorthComputing(prediction.request)) {
      if (!has_stores_) EvictReplacedTurn(prediction);
      running_ = prediction.request.id;
      return prediction.request;
    }
  }
  return std::nullopt;
}

// The turn as it was answered is at least as long as its new form, and no later prompt has it.
void ReadAhead::EvictReplacedTurn(Prediction& prediction) {
  const GenerateRequest& request = prediction.request;
  const uint32_t cached = kv_.MatchKvTokens(KvPromptOf(request));
  const auto missing = static_cast<uint32_t>(request.prompt.tokens.size()) - cached;
  const std::optional<BlockHash> asked_block = std::exchange(prediction.asked_block, std::nullopt);
  if (!asked_block.has_value() || kv_.free_blocks(0) > kv_.layout().BlocksFor(missing)) return;
  // After a short question, the last full block is one that a group shares. The newest branch through
  // it may then be another member's chat.
  const bool is_shared = request.member_root.has_value() &&
                         !kv_.listing().MemberOf(request.root, *asked_block).has_value();
  if (is_shared) return;
  kv_.listing().EvictBranch(request.root, *asked_block, /*kept=*/request.names);
}

bool ReadAhead::HasRoomFor(uint32_t rows) const {
  const KvLayout& layout = kv_.layout();
  // Rows that begin inside a block reach into one more.
  const uint32_t blocks = layout.BlocksFor(rows) + 1;
  for (uint32_t group = 0; group < layout.stored_group_count(); ++group) {
    // Windows and states have ranks that keep those of other conversations' ends.
    const bool may_evict = has_stores_ || group > 0;
    const uint64_t room = may_evict ? kv_.available_blocks(group) : kv_.unneeded_blocks();
    if (room < (group < layout.group_count() ? blocks : 1)) return false;
  }
  return true;
}

void ReadAhead::Count(uint32_t begin, uint32_t end) {
  counters_.tokens += end - begin;
  Record* record = running_.has_value() ? RecordOf(*running_) : nullptr;
  if (record == nullptr) return;
  if (record->end == 0) {
    record->begin = begin;
    record->doubt = kDoubtOfUnused;
  }
  record->end = end;
}

void ReadAhead::Stop(bool interrupted) {
  const std::optional<RequestId> id = std::exchange(running_, std::nullopt);
  if (interrupted) return;
  std::erase_if(waiting_, [&](const Waiting& each) { return each.prediction.request.id == id; });
}

}  // namespace kvasir
