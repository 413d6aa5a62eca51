#include "store/records/record_chain.h"

#include <algorithm>
#include <utility>

namespace kvasir {

RecordResult RecordChain::Place::Run(RecordRequest request, TimeUs now) const {
  request.ignores_key = ignores_key;
  return keeper->Run(request, now);
}

RecordChain::RecordChain(Options options) : options_(std::move(options)) {
  for (const bool ignores_key : {false, true}) {
    if (ignores_key && !options_.has_key) break;
    places_.push_back({options_.current.get(), ignores_key});
    if (options_.earlier != nullptr) places_.push_back({options_.earlier.get(), ignores_key});
  }
}

RecordResult RecordChain::Run(const RecordRequest& request, TimeUs now) {
  using enum RecordRequest::Kind;
  if (request.kind == kGet) return Get(request, now);
  if (request.kind == kPut) return options_.current->Run(request, now);
  if (request.kind == kRenew) {
    RecordResult result = options_.current->Run(request, now);
    if (has_read_earlier_) result.AddFailures(options_.earlier->Run(request, now).failures);
    return result;
  }
  std::vector<RecordResult> results;
  for (const Place& place : request.kind == kDelete ? PlacesOfDeletion(request, now) : places_)
    results.push_back(place.Run(request, now));
  return Combine(std::move(results));
}

// The first place that has a text or its tombstone decides.
RecordResult RecordChain::Get(RecordRequest request, TimeUs now) {
  RecordResult result = options_.current->Run(request, now);
  for (size_t i = 1; i < places_.size(); ++i) {
    const Place& place = places_[i];
    std::erase_if(request.ids, [&](const std::string& id) { return result.texts.contains(id); });
    if (request.ids.empty() || (place.ignores_key && !request.precedes_deletion)) break;
    RecordRequest lookup = request;
    if (!place.ignores_key && result.cleared_at != 0)
      AddKnownClears(result.cleared_at, now, &lookup);
    RecordResult more = place.Run(std::move(lookup), now);
    has_read_earlier_ |= !place.ignores_key && !more.texts.empty();
    result.texts.merge(more.texts);
    result.cleared_at = std::max(result.cleared_at, more.cleared_at);
    result.AddFailures(more.failures);
  }
  return result;
}

// A clear may have missed the earlier store, as one does that a server with other settings has got.
// `latest` is the stamp of the latest clear of all models or of the request's.
void RecordChain::AddKnownClears(TimeUs latest, TimeUs now, RecordRequest* request) const {
  RecordRequest of_all_models = *request;
  of_all_models.model.clear();
  request->cleared_at =
      request->model.empty() ? latest : options_.current->Run(of_all_models, now).cleared_at;
  request->model_cleared_at = latest;
}

// An id has one text. So once that is found, the outage of another place must not fail its deletion.
std::vector<RecordChain::Place> RecordChain::PlacesOfDeletion(RecordRequest request,
                                                              TimeUs now) const {
  if (places_.size() == 1) return places_;
  request.kind = RecordRequest::Kind::kGet;
  std::vector<Place> places;
  for (const Place& place : places_) {
    const RecordResult found = place.Run(request, now);
    // The first place always gets the tombstone, because a write may still be on its way there.
    if (places.empty() || !found.texts.empty() || !found.failures.empty()) places.push_back(place);
    if (!found.texts.empty() && !found.texts.begin()->second.empty()) break;
  }
  return places;
}

// The result of an erasure from those of its places, each of which may be unfinished.
RecordResult RecordChain::Combine(std::vector<RecordResult> results) const {
  RecordResult combined;
  for (const RecordResult& result : results) combined.AddFailures(result.failures);
  for (UnconfirmedDrop& failure : combined.failures) failure.will_retry &= options_.saves_erasures;
  const auto is_unfinished = [](const RecordResult& result) { return result.resume != nullptr; };
  if (std::ranges::none_of(results, is_unfinished)) return combined;
  // Between two steps, a failure means that a restart would forget the erasure.
  std::erase_if(combined.failures, [](const UnconfirmedDrop& each) { return each.will_retry; });
  if (!options_.saves_erasures)
    combined.AddFailures({{"", "the erasure could not be saved", /*will_retry=*/false}});
  combined.resume = [this, results = std::move(results)](TimeUs now) mutable {
    for (RecordResult& result : results) {
      if (const auto step = std::exchange(result.resume, nullptr)) result = step(now);
    }
    return Combine(std::move(results));
  };
  return combined;
}

bool RecordChain::Tend(TimeUs now) {
  const bool has_more = options_.current->Tend(now);
  return (options_.earlier != nullptr && options_.earlier->Tend(now)) || has_more;
}

void RecordChain::Flush(TimeUs now) {
  options_.current->Flush(now);
  if (options_.earlier != nullptr) options_.earlier->Flush(now);
}

}  // namespace kvasir
