#include "server/kept_pins.h"

#include <unistd.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <span>
#include <thread>
#include <tuple>
#include <utility>
#include <vector>

#include "io/log.h"
#include "wire/child_process.h"

namespace kvasir {
namespace {

// The file has this for each pin, followed by its tokens. Only the same program reads it, and the
// steady clock is that of the whole machine.
struct SavedPin {
  KvPinEntry pin;
  size_t token_count = 0;
  // Without them, a clear of all salts would not find the restored KV.
  size_t root_owner_count = 0;
  std::array<BlockHash, RootOwners::kMaxOwnersOfRoot> root_owners = {};
};

template <typename T>
bool ReadFromPinsFile(std::span<T> items) {
  return ::read(kPinsFile, items.data(), items.size_bytes()) == std::ssize(std::as_bytes(items));
}

template <typename T>
bool WriteToPinsFile(std::span<T> items) {
  return ::write(kPinsFile, items.data(), items.size_bytes()) == std::ssize(std::as_bytes(items));
}

void FillCache(Engine& engine, const BlockHash& root, std::vector<TokenId> tokens) {
  GenerateRequest request;
  if (engine.has_states())
    tokens.push_back(tokens.back());  // A state is kept before the last token.
  request.prompt.tokens = std::move(tokens);
  request.output = Output::kCache;
  request.root = root;
  const StatusOr<Engine::Submitted> submitted = engine.Submit(std::move(request), nullptr);
  while (submitted.ok()) {
    if (!engine.RunOnce()) std::this_thread::sleep_for(std::chrono::milliseconds(1));
    const TokenStream::Batch batch = submitted->stream->Take();
    if (batch.end.has_value() || batch.rejected.has_value()) return;
  }
}

}  // namespace

void SavePins(KvCache& cache, const RootOwners& root_owners) {
  for (const KvPinEntry& pin : cache.pins().List()) {
    const std::vector<TokenId> tokens = cache.listing().Prefix(pin.root, pin.hash);
    const std::vector<BlockHash> of_text =
        HashBlocks(pin.root, tokens, cache.layout().block_tokens);
    const std::vector<BlockHash> names = cache.listing().Names(pin.root, pin.hash);
    const bool is_text =
        of_text.size() <= names.size() && std::equal(of_text.begin(), of_text.end(), names.begin());
    const std::vector<BlockHash> owners = root_owners.OwnersOf(pin.root);
    SavedPin saved = {pin, tokens.size(), owners.size()};
    std::ranges::copy(owners, saved.root_owners.begin());
    if (!is_text || !WriteToPinsFile(std::span(&saved, 1)) || !WriteToPinsFile(std::span(tokens))) {
      LogLine(fmt::format("the pin {} ends, because {}", ToHex(pin.hash),
                          is_text ? "it cannot be saved" : "it has images"));
    }
  }
}

void RestorePins(Engine& engine, KvCache& cache, RootOwners& root_owners, const Clock& clock,
                 uint32_t owner_count) {
  ::lseek(kPinsFile, 0, SEEK_SET);
  for (SavedPin saved; ReadFromPinsFile(std::span(&saved, 1));) {
    const KvPinEntry& pin = saved.pin;
    std::vector<TokenId> tokens(saved.token_count);
    if (!ReadFromPinsFile(std::span(tokens))) break;
    if (pin.until <= clock.Now() || tokens.empty()) continue;
    // These roots were in one table before the sleep, so they fit.
    for (const BlockHash& owner : std::span(saved.root_owners).first(saved.root_owner_count))
      std::ignore = root_owners.Add(pin.root, owner, /*tenant=*/pin.owner);
    FillCache(engine, pin.root, std::move(tokens));
    const KvPinTerms terms = {pin.until, pin.owner, std::max(owner_count, pin.owner + 1)};
    if (cache.pins().Pin(pin.root, pin.hash, terms).outcome != KvPinOutcome::kPinned) {
      LogLine(fmt::format("the pin {} ends, because it has no room", ToHex(pin.hash)));
    }
  }
  // Pins that end from now on must not come back after a crash.
  if (::ftruncate(kPinsFile, 0) == 0) ::lseek(kPinsFile, 0, SEEK_SET);
}

}  // namespace kvasir
