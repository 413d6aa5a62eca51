#include "store/records/record_erasure.h"

#include <algorithm>
#include <utility>

namespace kvasir {

RecordErasure::RecordErasure(const Places& places, Record tombstone, bool is_new)
    : places_(places), tombstone_(std::move(tombstone)), may_repeat_(is_new) {
  Begin();
}

void RecordErasure::Begin() {
  const StatusOr<TimeUs> local = places_.local.Merge(tombstone_, places_.outbox);
  local_status_ = local.status();
  is_kept_ = local.ok();
  is_delivered_ = places_.outbox.empty();
  survivor_ =
      std::max(local.value_or(0), is_delivered_ ? 0 : places_.cache.Merge(tombstone_).value_or(0));
  delivery_ = {};
}

bool RecordErasure::Step(TimeUs now) {
  is_delivered_ = is_delivered_ || !places_.remote.Deliver(tombstone_, now, &delivery_);
  const StatusOr<bool> has_more = local_status_.ok() ? places_.local.Sweep(tombstone_.name) : false;
  local_status_.Update(has_more.status());
  if (!is_delivered_ || has_more.value_or(false)) return true;

  RemoteRecords::Merged& merged = delivery_.result;
  const TimeUs survivor = std::max(survivor_, merged.survivor);
  if (std::exchange(may_repeat_, false) && survivor > tombstone_.stamp) {
    tombstone_.stamp = survivor;
    tombstone_.expires_at = survivor + kTombstoneLifeUs;
    Begin();
    return true;
  }
  merged.complete = merged.complete && places_.local.MarkSent({tombstone_}).ok();
  if (!local_status_.ok())
    merged.failures.push_back({places_.directory, std::string(MessageOf(local_status_))});
  for (UnconfirmedDrop& failure : merged.failures) failure.will_retry = is_kept_;
  return false;
}

}  // namespace kvasir
