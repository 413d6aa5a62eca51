#include "gateway/client_link.h"

#include <algorithm>

#include "store/block_buffers.h"

namespace kvasir {
namespace {

constexpr RespReader::CommandLimits kPartLimits = {size_t{48} << 10, SIZE_MAX, true};
constexpr size_t kMaxQueuedTextBytes = size_t{1} << 20, kMaxQueuedValueBytes = size_t{256} << 20;
constexpr TimeUs kMaxStallUs = 10'000'000;
constexpr TimeUs kUsPerByte = 10;  // A transfer below 100 kB/s counts as stalled.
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
  link_.reader().PlaceValue(place);
  while (true) {
    KV_ASSIGN_OR_RETURN(const std::optional<RespReply> end, link_.reader().Next(place));
    if (end.has_value()) return OkStatus();
    KV_RETURN_IF_ERROR(Pump(/*reading=*/true, kReadTurnMs).status());
  }
}

void ClientLink::Put(std::string_view text) {
  queued_text_bytes_ += text.size();
  link_.Put(text);
}

void ClientLink::PutValue(std::span<const std::byte> value, std::shared_ptr<const void> owner) {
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
  return OkStatus();
}

StatusOr<bool> ClientLink::Pump(bool reading, int wait_ms) {
  KV_ASSIGN_OR_RETURN(const size_t sent, link_.Flush());
  KV_ASSIGN_OR_RETURN(const size_t received, reading ? link_.Receive() : size_t{0});
  stalled_us_ -= std::min(stalled_us_, static_cast<TimeUs>(sent + received) * kUsPerByte);
  if (sent + received > 0) return true;
  if (stalled_us_ > kMaxStallUs) return InvalidArgument("the transfer does not move");
  std::vector<pollfd> events;
  link_.AddEvents(reading, &events);
  const TimeUs began = SteadyClock().Now();
  const bool is_ready = poll(events.data(), events.size(), wait_ms) != 0;
  if (link_.unsent_bytes() > 0 || (reading && link_.reader().in_reply()))
    stalled_us_ += SteadyClock().Now() - began;
  return is_ready;
}

}  // namespace kvasir
