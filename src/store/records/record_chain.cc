#include "store/records/record_chain.h"

#include <algorithm>
#include <utility>

namespace kvasir {
namespace {

// The result of an erasure from those of its parts, each of which may be unfinished.
RecordResult CombineErasures(std::vector<RecordResult> parts) {
  RecordResult combined;
  for (const RecordResult& part : parts) combined.AddFailures(part.failures);
  const auto is_unfinished = [](const RecordResult& part) { return part.next_step != nullptr; };
  if (std::ranges::none_of(parts, is_unfinished)) return combined;
  // Between two steps, a failure means that a restart would forget the erasure.
  std::erase_if(combined.failures, [](const UnconfirmedDrop& each) { return each.will_retry; });
  combined.next_step = [parts = std::move(parts)](TimeUs now) mutable {
    for (RecordResult& part : parts) {
      if (const auto step = std::exchange(part.next_step, nullptr)) part = step(now);
    }
    return CombineErasures(std::move(parts));
  };
  return combined;
}

}  // namespace

RecordResult RecordChain::Run(const RecordRequest& request, TimeUs now) {
  using enum RecordRequest::Kind;
  if (request.kind == kGet) return Get(request, now);
  const bool is_clear = request.kind == kClearScope || request.kind == kClearOwner;
  const bool erases_unencrypted =
      options_.has_store_key &&
      (is_clear || (request.kind == kDelete && MayBeUnencrypted(request, now)));
  RecordResult result = options_.database->Run(request, now);
  if (!erases_unencrypted) return result;
  return CombineErasures({std::move(result), RunOnUnencrypted(request, now)});
}

RecordResult RecordChain::Get(RecordRequest request, TimeUs now) const {
  RecordResult result = options_.database->Run(request, now);
  const auto is_known = [&result](const std::string& id) { return result.texts.contains(id); };
  std::erase_if(request.ids, is_known);
  if (!request.ids.empty() && options_.has_store_key && request.precedes_deletion) {
    RecordResult plain = RunOnUnencrypted(request, now);
    result.texts.merge(plain.texts);
    result.AddFailures(plain.failures);
    std::erase_if(request.ids, is_known);
  }
  if (!request.ids.empty() && options_.find_unimported)
    result.AddFailures(options_.find_unimported());
  return result;
}

RecordResult RecordChain::RunOnUnencrypted(RecordRequest request, TimeUs now) const {
  request.is_for_unencrypted = true;
  return options_.database->Run(request, now);
}

// A salt can be guessed against a tombstone with a plain name, so a deletion leaves none in vain.
bool RecordChain::MayBeUnencrypted(RecordRequest deletion, TimeUs now) const {
  deletion.kind = RecordRequest::Kind::kGet;
  const RecordResult found = RunOnUnencrypted(std::move(deletion), now);
  return !found.texts.empty() || !found.failures.empty();
}

}  // namespace kvasir
