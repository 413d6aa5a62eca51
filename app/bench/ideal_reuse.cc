#include "bench/ideal_reuse.h"

#include <algorithm>
#include <unordered_set>
#include <utility>

#include "base/rng.h"
#include "io/terminal.h"

namespace kvasir {

void FindIdealReuse(const LoadTarget& target, std::vector<LoadRecord>* records) {
  std::vector<LoadRecord*> by_start;
  for (LoadRecord& record : *records) {
    if (record.request != nullptr) by_start.push_back(&record);
  }
  std::stable_sort(by_start.begin(), by_start.end(), [](const LoadRecord* a, const LoadRecord* b) {
    return a->intended_s < b->intended_s;
  });
  std::unordered_set<uint64_t> prefixes;  // A hash for each prefix of each prompt so far.
  bool complete = true;
  for (LoadRecord* record : by_start) {
    const std::shared_ptr<const LoadRequest> request = std::move(record->request);
    const std::vector<uint64_t> tokens = complete && !Interrupted().load()
                                             ? AskPromptTokens(target, *request)
                                             : std::vector<uint64_t>();
    complete = !tokens.empty();
    uint64_t hash = 0;
    uint64_t common = 0;
    for (const uint64_t token : tokens) {
      hash = Mix64(hash + token + 1);
      common += prefixes.insert(hash).second ? 0 : 1;
    }
    // A server can also reuse its own answer, which is in no earlier request and must not make up
    // for a loss. Other requests are not limited: of two that start together, either may come first.
    const bool has_answer = request->messages.size() > 1;
    record->ideal = {common,
                     has_answer ? std::min(common, record->cached_tokens) : record->cached_tokens};
  }
  if (complete) return;
  for (LoadRecord* record : by_start) record->ideal = {};
}

}  // namespace kvasir
