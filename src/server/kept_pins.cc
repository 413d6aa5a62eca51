#include "server/kept_pins.h"

#include <unistd.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <optional>
#include <span>
#include <thread>
#include <tuple>
#include <utility>
#include <vector>

#include "io/log.h"
#include "wire/child_process.h"

namespace kvasir {
namespace {

// The owners of a root. Without them, a clear would find neither the saved pin nor its restored KV.
struct SavedOwners {
  static SavedOwners Of(const std::vector<BlockHash>& owners) {
    SavedOwners saved = {.count = owners.size()};
    std::ranges::copy(owners, saved.names.begin());
    return saved;
  }
  std::span<const BlockHash> all() const { return std::span(names).first(count); }
  bool HasAnyOf(std::span<const BlockHash> owners) const {
    return std::ranges::any_of(all(), [owners](const BlockHash& name) {
      return std::ranges::find(owners, name) != owners.end();
    });
  }

  size_t count = 0;
  std::array<BlockHash, RootOwners::kMaxOwnersOfRoot> names = {};
};

// The file has this for each pin, followed by its tokens. Only the same program reads it, and the
// steady clock is that of the whole machine.
struct SavedPin {
  KvPinEntry pin;
  size_t token_count = 0;
  std::optional<PromptAdapter> adapter = {};
  std::optional<KvMark> member = {};
  SavedOwners root_owners = {};
  SavedOwners member_owners = {};
};

struct PinWithTokens {
  SavedPin saved;
  std::vector<TokenId> tokens;
};

template <typename T>
bool ReadFromPinsFile(int file, std::span<T> items) {
  return ::read(file, items.data(), items.size_bytes()) == std::ssize(std::as_bytes(items));
}

template <typename T>
bool WriteToPinsFile(int file, std::span<T> items) {
  return ::write(file, items.data(), items.size_bytes()) == std::ssize(std::as_bytes(items));
}

std::vector<PinWithTokens> ReadPins(int file) {
  std::vector<PinWithTokens> pins;
  ::lseek(file, 0, SEEK_SET);
  for (SavedPin saved; ReadFromPinsFile(file, std::span(&saved, 1));) {
    std::vector<TokenId> tokens(saved.token_count);
    if (!ReadFromPinsFile(file, std::span(tokens))) break;
    pins.push_back({saved, std::move(tokens)});
  }
  return pins;
}

void AppendPin(int file, const SavedPin& saved, std::span<const TokenId> tokens) {
  if (WriteToPinsFile(file, std::span(&saved, 1)) && WriteToPinsFile(file, tokens)) return;
  LogLine(fmt::format("the pin {} ends, because it cannot be saved", ToHex(saved.pin.hash)));
}

void EmptyPinsFile(int file) {
  if (::ftruncate(file, 0) == 0) ::lseek(file, 0, SEEK_SET);
}

// These roots were in one table before the sleep, so they fit.
void RestoreOwners(const SavedPin& saved, RootOwners& root_owners) {
  const KvPinEntry& pin = saved.pin;
  for (const BlockHash& owner : saved.root_owners.all())
    std::ignore = root_owners.Add(pin.root, owner, /*tenant=*/pin.owner);
  if (!saved.member.has_value()) return;
  for (const BlockHash& owner : saved.member_owners.all())
    std::ignore = root_owners.Add(saved.member->name, owner, /*tenant=*/pin.owner);
  if (!saved.member->follows_named_prompt)
    std::ignore = root_owners.AddMember(pin.root, saved.member->name);
}

// Gives the prompt of a pin its member mark, if it has one, and returns the root of its request.
BlockHash RestoreMember(const KvPinEntry& pin, const std::optional<KvMark>& member,
                        Prompt* prompt) {
  if (!member.has_value()) return pin.root;
  prompt->key_group = {pin.root, member->offset, member->follows_named_prompt};
  return member->name;
}

// The prompt that leads to the pin's blocks. The cache keeps only their tokens and names, so this tries
// the base, and then each adapter in the first block that is not the base's.
std::optional<Prompt> PromptOfPin(const KvCache& cache, const KvPinEntry& pin,
                                  std::span<const Adapter> adapters) {
  const uint32_t block_tokens = cache.layout().block_tokens;
  const std::vector<BlockHash> names = cache.listing().Names(pin.root, pin.hash);
  Prompt prompt = {cache.listing().Prefix(pin.root, pin.hash)};
  const BlockHash own_root =
      RestoreMember(pin, cache.listing().MemberOf(pin.root, pin.hash), &prompt);
  const auto count_equal_tokens = [&] {
    const auto own =
        HashBlocks(pin.root, prompt.tokens, block_tokens, ChainOf(own_root, prompt).marks);
    return static_cast<uint32_t>(std::ranges::mismatch(own, names).in1 - own.begin()) *
           block_tokens;
  };
  const size_t named_tokens = prompt.tokens.size() / block_tokens * block_tokens;
  const uint32_t first = count_equal_tokens();
  if (first == named_tokens) return prompt;
  for (const Adapter& adapter : adapters) {
    for (uint32_t start = first; start < first + (adapter.is_activated() ? block_tokens : 1);
         ++start) {
      prompt.adapter = AdapterChoice{&adapter, adapter.scale}.From(start);
      if (count_equal_tokens() == named_tokens) return prompt;
    }
  }
  return std::nullopt;
}

// The adapter's files may have changed during the sleep.
bool IsStillLoaded(const PromptAdapter& saved, std::span<const Adapter> adapters) {
  return saved.id < adapters.size() &&
         AdapterChoice{&adapters[saved.id], saved.scale}.From(saved.start).name == saved.name;
}

void FillCache(Engine& engine, const BlockHash& root, Prompt prompt) {
  GenerateRequest request;
  if (engine.has_states())
    prompt.tokens.push_back(prompt.tokens.back());  // A state is kept before the last token.
  request.prompt = std::move(prompt);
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

void SavePins(KvCache& cache, const RootOwners& root_owners, std::span<const Adapter> adapters) {
  for (const KvPinEntry& pin : cache.pins().List()) {
    const std::optional<Prompt> prompt = PromptOfPin(cache, pin, adapters);
    if (!prompt.has_value()) {
      LogLine(fmt::format("the pin {} ends, because it has images{}", ToHex(pin.hash),
                          adapters.empty() ? "" : " or a scaled adapter"));
      continue;
    }
    SavedPin saved = {pin, prompt->tokens.size(), prompt->adapter,
                      cache.listing().MemberOf(pin.root, pin.hash),
                      SavedOwners::Of(root_owners.OwnersOf(pin.root))};
    if (saved.member.has_value())
      saved.member_owners = SavedOwners::Of(root_owners.OwnersOf(saved.member->name));
    AppendPin(kPinsFile, saved, prompt->tokens);
  }
}

void DropSavedPins(int file, std::span<const BlockHash> owners) {
  const std::vector<PinWithTokens> pins = ReadPins(file);
  EmptyPinsFile(file);
  for (const auto& [saved, tokens] : pins) {
    if (saved.root_owners.HasAnyOf(owners) || saved.member_owners.HasAnyOf(owners)) continue;
    AppendPin(file, saved, tokens);
  }
}

void RestorePins(Engine& engine, KvCache& cache, RootOwners& root_owners,
                 std::span<const Adapter> adapters, const Clock& clock) {
  for (auto& [saved, tokens] : ReadPins(kPinsFile)) {
    const KvPinEntry& pin = saved.pin;
    if (pin.until <= clock.Now() || tokens.empty()) continue;
    if (saved.adapter.has_value() && !IsStillLoaded(*saved.adapter, adapters)) {
      LogLine(fmt::format("the pin {} ends, because its adapter has changed", ToHex(pin.hash)));
      continue;
    }
    RestoreOwners(saved, root_owners);
    Prompt prompt = {.tokens = std::move(tokens), .adapter = saved.adapter};
    const BlockHash own_root = RestoreMember(pin, saved.member, &prompt);
    FillCache(engine, own_root, std::move(prompt));
    const KvPinTerms terms = {pin.until, pin.owner};
    if (cache.pins().Pin(pin.root, pin.hash, terms).outcome != KvPinOutcome::kPinned) {
      LogLine(fmt::format("the pin {} ends, because it has no room", ToHex(pin.hash)));
    }
  }
  // Pins that end from now on must not come back after a crash.
  EmptyPinsFile(kPinsFile);
}

}  // namespace kvasir
