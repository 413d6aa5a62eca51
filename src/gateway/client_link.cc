#include "gateway/client_link.h"

#include <algorithm>

#include "store/block_buffers.h"

namespace kvasir {
namespace {

constexpr RespReader::CommandLimits kPartLimits = {size_t{48} << 10, SIZE_MAX, true};
constexpr size_t kMaxQueuedTextBytes = size_t{1} << 20, kMaxQueuedValueBytes = size_t{256} << 20;
constexpr TimeUs kMaxStallUs = 10'000'000;
constexpr TimeUs kUsPerByte = 10;  // A transfer below 100 kB/s counts as stalled.
// A client keeps pace if it would move all that it holds in kPaceUs.
constexpr TimeUs kPaceUs = 5'000'000, kMaxLagUs = 2'000'000, kMaxHurryUs = 1'500'000;
constexpr int kReadTurnMs = 1000, kUnreadMs = 100;

}  // namespace

ClientLink::ClientLink(int socket, const std::optional<TlsContext>& tls) : link_(socket) {
  if (tls.has_value()) link_.UseTls(tls->Accept(socket));
}

StatusOr<RespCommand> ClientLink::ReadPart() {
  while (true) {
    KV_ASSIGN_OR_RETURN(std::optional<RespCommand> part, link_.reader().NextCommand(kPartLimits));
    if (part.has_value()) return *std::move(part);
    KV_RETURN_IF_ERROR(Pump(/*reading=*/true, kReadTurnMs).status());
  }
}

Status ClientLink::ReadValue(std::span<std::byte> place) {
  place_ = place;
  link_.reader().PlaceValue(place);
  while (true) {
    KV_ASSIGN_OR_RETURN(const std::optional<RespReply> end, link_.reader().Next(place_));
    if (end.has_value()) return OkStatus();
    KV_RETURN_IF_ERROR(Pump(/*reading=*/true, kReadTurnMs).status());
  }
}

void ClientLink::Hurry(TimeUs waited_us) {
  lag_us_ = std::max(lag_us_, std::min(waited_us, kMaxHurryUs));
}

void ClientLink::Put(std::string_view text) {
  if (!failure_.ok()) return;
  queued_text_bytes_ += text.size();
  link_.Put(text);
}

void ClientLink::PutValue(std::span<const std::byte> value, std::shared_ptr<const void> owner) {
  if (!failure_.ok()) return;
  queued_value_bytes_ += value.size() + 2 * BlockBuffers::kPageBytes;  // Its block's, at most.
  link_.PutValue(value, std::move(owner));
}

Status ClientLink::Drain(bool all) {
  all |= queued_text_bytes_ > kMaxQueuedTextBytes || queued_value_bytes_ > kMaxQueuedValueBytes;
  while (link_.unsent_bytes() > 0) {
    const int wait_ms = is_unread_ && !all ? 0 : kUnreadMs;
    KV_ASSIGN_OR_RETURN(const bool moves, Pump(/*reading=*/false, wait_ms));
    is_unread_ = !moves;
    if (is_unread_ && !all) return OkStatus();
  }
  queued_text_bytes_ = queued_value_bytes_ = 0;
  stalled_us_ = 0;
  return failure_;
}

StatusOr<bool> ClientLink::Pump(bool reading, int wait_ms) {
  KV_RETURN_IF_ERROR(failure_);
  const size_t held_bytes =
      holdings_.bytes() + (queued_value_bytes_ > 0 ? link_.unsent_bytes() : 0);
  const StatusOr<size_t> sent = link_.Flush();
  if (!sent.ok()) return Abandon(sent.status());
  KV_ASSIGN_OR_RETURN(const size_t received, reading ? link_.Receive() : size_t{0});
  const auto moved = static_cast<TimeUs>(*sent + received);
  stalled_us_ -= std::min(stalled_us_, moved * kUsPerByte);
  if (held_bytes == 0) {
    lag_us_ = 0;
  } else {
    lag_us_ -= std::min(lag_us_, moved * kPaceUs / static_cast<TimeUs>(held_bytes));
  }
  if (moved > 0) return true;
  if (stalled_us_ <= kMaxStallUs) return Wait(reading, wait_ms, /*holds_memory=*/held_bytes > 0);
  const Status stall = InvalidArgument("the transfer does not move");
  return link_.unsent_bytes() > 0 ? Abandon(stall) : stall;
}

// Only refusals during the wait count, so a client never gives way to its own command.
StatusOr<bool> ClientLink::Wait(bool reading, int wait_ms, bool holds_memory) {
  std::vector<pollfd> events;
  link_.AddEvents(reading, &events);
  const bool lags = lag_us_ > kMaxLagUs;
  const uint64_t refusal_count = lags ? holdings_.refusal_count() : 0;
  if (holds_memory) wait_ms = std::min(wait_ms, kUnreadMs);
  const TimeUs began = SteadyClock().Now();
  const bool is_ready = poll(events.data(), events.size(), wait_ms) != 0;
  const TimeUs waited_us = SteadyClock().Now() - began;
  if (link_.unsent_bytes() > 0 || (reading && link_.reader().in_reply())) stalled_us_ += waited_us;
  if (holds_memory) lag_us_ += waited_us;
  if (!lags || holdings_.refusal_count() == refusal_count) return is_ready;
  if (queued_value_bytes_ > 0 && link_.unsent_bytes() > 0)
    return Abandon(ResourceExhausted("it reads its replies too slowly"));
  holdings_.give_way();
  return is_ready;
}

Status ClientLink::Abandon(const Status& reason) {
  link_.DropUnsent();
  failure_ = reason;
  return reason;
}

}  // namespace kvasir
