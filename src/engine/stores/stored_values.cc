#include "engine/stores/stored_values.h"

#include <algorithm>
#include <bit>
#include <cstdlib>
#include <cstring>
#include <optional>
#include <utility>

#include "base/standard_streams.h"

namespace kvasir {
namespace {

struct ValueHeader {
  uint32_t version = 1;
  uint32_t bytes = 0;
};

constexpr uint64_t kFirstValueTicket = uint64_t{1} << 63;  // Above the tickets for KV.
// A value is given up if its saving makes no progress for so long. This bounds the values that wait.
constexpr TimeUs kValueSavingUs = 5'000'000;

BlockHash PieceName(const ValueKey& key, uint32_t piece) {
  return ValuePieceHash(key.root, key.name, piece);
}
BlockHash RunOfPiece(const ValueKey& key, uint32_t piece) {
  return PieceName(key, piece - piece % kRunBlocks);
}

// The engine may see a reply a whole step after it came, and the store is not to blame for that.
TimeUs UnseenUs(TimeUs ended_at, TimeUs now) {
  return ended_at == 0 ? 0 : std::max<TimeUs>(0, now - ended_at);
}

}  // namespace

// A Put in progress. It offers all pieces, waits until the stores have let go of their buffers, and
// then looks the pieces up, if the caller wants to know the result.
// Here and in Getting, a set of stores has one bit for each.
struct StoredValues::Putting {
  ValueKey key;
  StoredValue value;
  std::function<void(bool)> done;
  uint32_t stores = 0;  // They get the value, and may have it until they answer otherwise.
  TimeUs used_at = 0;
  TimeUs deadline = 0;
  uint32_t offered = 0;  // The number of pieces that have been offered.
  // Each expires when the stores let go of it.
  std::vector<std::weak_ptr<const void>> buffers = {};
  uint64_t ticket = 0;  // That of the final lookup; 0 until it is sent.
  bool stored = false;
};

// A Get in progress. It looks up the first piece, which has the value's length, and then loads the
// pieces in their order from one store at a time.
struct StoredValues::Getting {
  ValueKey key;
  std::function<void(StoredValue)> done;
  TimeUs deadline = 0;
  uint64_t ticket = 0;       // Identifies the question for the first piece.
  uint32_t awaited = 0;      // The stores that have not answered it.
  uint32_t holders = 0;      // The stores that have that piece, and have not failed since.
  uint32_t lacking = 0;      // The stores that work, but lack some of the value.
  size_t store = 0;          // The last store that was asked to load.
  uint64_t load_ticket = 0;  // The load that is under way; 0: none.
  uint32_t pieces = 1;       // Known when the first piece has come, like `bytes`.
  size_t bytes = 0;
  uint32_t loaded = 0;  // The number of pieces in `value`.
  std::shared_ptr<std::string> value = std::make_shared<std::string>();

  bool complete() const { return loaded == pieces; }
};

StoredValues::StoredValues(std::vector<BlockStore*> stores, const KvLayout& layout)
    : stores_(std::move(stores)),
      piece_bytes_(layout.block_bytes(0)),
      next_ticket_(kFirstValueTicket) {
  if (StoresFor({}) == 0 || piece_bytes_ <= sizeof(ValueHeader)) return;
  auto buffers = BlockBuffers::Create(BlockCodec::kHeaderBytes + piece_bytes_, kBuffersBytes);
  if (!buffers.ok()) {
    WriteLastWords({"kvasir: no memory for the stores' buffers; check `ulimit -v` and `-d`\n"});
    std::_Exit(EXIT_FAILURE);
  }
  buffers_ = *std::move(buffers);
}

StoredValues::~StoredValues() = default;

// One bit for each store that keeps values with this key.
uint32_t StoredValues::StoresFor(const ValueKey& key) const {
  uint32_t all = 0, remote = 0;
  for (size_t i = 0; i < stores_.size(); ++i) {
    if (key.removable && stores_[i]->is_bucket()) continue;
    if (stores_[i]->kind() != BlockStore::Kind::kHost) all |= 1u << i;
    if (stores_[i]->kind() == BlockStore::Kind::kRemote) remote |= 1u << i;
  }
  return key.removable && remote != 0 ? remote : all;
}

uint32_t StoredValues::PieceCount(size_t bytes) const {
  return static_cast<uint32_t>((sizeof(ValueHeader) + bytes + piece_bytes_ - 1) / piece_bytes_);
}

// Asks for the first pieces of a value, which also marks them as used.
void StoredValues::Ask(const ValueKey& key, uint32_t pieces, uint32_t stores, uint64_t ticket) {
  if (stores == 0) return;
  StoreFind find{ticket, key.root, {}};
  for (uint32_t piece = 0; piece < pieces; ++piece) find.names.push_back(PieceName(key, piece));
  find.needed = ticket == 0 ? 0 : pieces;
  for (; stores != 0; stores &= stores - 1) stores_[std::countr_zero(stores)]->Find(find);
}

bool StoredValues::has_remote_store() const {
  return std::ranges::count(stores_, BlockStore::Kind::kRemote, &BlockStore::kind) > 0;
}

void StoredValues::Put(const ValueKey& key, StoredValue value, std::function<void(bool)> done,
                       TimeUs now) {
  uint32_t stores = has_stores() && value->size() <= kMaxValueBytes ? StoresFor(key) : 0;
  if (key.users != ValueUsers::kOthers) {
    // Only jobs have needed this value. A store with a budget for jobs takes it while that lasts,
    // and other stores take it only if several rows share it.
    uint64_t bytes = value->size();
    for (const Putting& put : puts_) bytes += put.value->size();
    for (size_t i = 0; i < stores_.size(); ++i) {
      const std::optional<uint64_t> spare = stores_[i]->spare_bytes();
      const bool is_skipped = spare.has_value() ? *spare < bytes : key.users == ValueUsers::kOneRow;
      if (is_skipped) stores &= ~(1U << i);
    }
    if (stores == 0 && !done) return;
  }
  puts_.push_back({key, std::move(value), std::move(done), stores, now, now + kValueSavingUs});
}

void StoredValues::Get(const ValueKey& key, TimeUs patience_us,
                       std::function<void(StoredValue)> done, TimeUs now) {
  const uint32_t stores = has_stores() ? StoresFor(key) : 0;
  gets_.push_back({key, std::move(done), now + patience_us, next_ticket_++, stores});
  Ask(key, 1, stores, gets_.back().ticket);
}

void StoredValues::Touch(const ValueKey& key, size_t bytes) {
  Ask(key, PieceCount(bytes), StoresFor(key), /*ticket=*/0);
}

void StoredValues::Remove(const ValueKey& key, size_t bytes) {
  const uint32_t pieces = PieceCount(bytes);
  for (uint32_t first = 0; first < pieces; first += kRunBlocks) {
    StoreErase erase{key.root, PieceName(key, first), {}};
    for (uint32_t piece = first; piece < std::min(pieces, first + kRunBlocks); ++piece) {
      erase.names.push_back(PieceName(key, piece));
    }
    for (BlockStore* store : stores_) store->Erase(erase);
  }
}

// Calls `visit` on each Get and Put in progress, and ends those for which it returns true. A `done`
// callback may begin new work, which is why the work is kept in lists with stable iterators.
template <typename Visit>
void StoredValues::End(const Visit& visit) {
  for (auto each = gets_.begin(); each != gets_.end();) {
    const auto get = each++;
    const bool has_ended = visit(*get);
    if (!has_ended) continue;
    get->done(get->complete() ? get->value : nullptr);
    gets_.erase(get);
  }
  for (auto each = puts_.begin(); each != puts_.end();) {
    const auto put = each++;
    const bool has_ended = visit(*put);
    if (!has_ended) continue;
    if (put->done) put->done(put->stored);
    puts_.erase(put);
  }
}

void StoredValues::DropRoot(const BlockHash& root) {
  End([&](const auto& work) { return work.key.root == root; });
}

void StoredValues::Stop() {
  End([](const auto& work) { return true; });
}

void StoredValues::Advance(std::span<StoreReplies> replies, TimeUs now) {
  const auto is_own = [](const auto& reply) { return reply.ticket >= kFirstValueTicket; };
  for (size_t store = 0; store < replies.size(); ++store) {
    for (const StoreReplies::Found& found : replies[store].found) {
      if (is_own(found)) Take(store, found, now);
    }
    for (const StoreLoad& load : replies[store].loaded) {
      if (is_own(load)) Take(load, now);
    }
    std::erase_if(replies[store].found, is_own);
    std::erase_if(replies[store].loaded, is_own);
  }
  End([&](auto& work) { return !Continue(work, now); });
}

void StoredValues::Take(size_t store, const StoreReplies::Found& found, TimeUs now) {
  const uint32_t bit = 1u << store;
  const auto held = std::count(found.groups.begin(), found.groups.end(), 1);
  for (Putting& put : puts_) {
    if (put.ticket != found.ticket) continue;
    put.stores &= ~bit;
    put.stored |= held == put.offered;
  }
  for (Getting& get : gets_) {
    if (get.ticket != found.ticket) continue;
    get.awaited &= ~bit;
    get.deadline += UnseenUs(found.ended_at, now);
    if (held > 0) get.holders |= bit;
    if (held == 0 && !found.failed) get.lacking |= bit;
  }
}

// Saving.

// False if the work has ended.
bool StoredValues::Continue(Putting& put, TimeUs now) {
  if (put.stored) return false;
  const uint32_t pieces = PieceCount(put.value->size());
  while (put.stores != 0 && put.offered < pieces) {
    const bool has_offered = OfferNext(put);
    if (!has_offered) break;
    put.deadline = now + kValueSavingUs;
  }
  std::erase_if(put.buffers, [](const auto& each) { return each.expired(); });
  if (put.offered == pieces && put.ticket == 0) {
    // No caller waits for a confirmation, and the stores themselves count what they drop.
    if (!put.done) return false;
    if (put.buffers.empty()) {
      put.deadline = now + kValueSavingUs;
      put.ticket = next_ticket_++;
      Ask(put.key, pieces, put.stores, put.ticket);
    }
  }
  if (put.stores != 0 && now < put.deadline) return true;
  ++unsaved_count_;
  return false;
}

// Offers the value's next piece to its stores. Returns false if that would take a buffer from the
// half that is kept for loads.
bool StoredValues::OfferNext(Putting& put) {
  std::optional<BlockBuffer> buffer = buffers_->Take(/*spare=*/buffers_->count() / 2);
  if (!buffer.has_value()) return false;
  const uint32_t piece = put.offered++;
  std::span<std::byte> room = buffer->bytes().subspan(BlockCodec::kHeaderBytes, piece_bytes_);
  std::span<const std::byte> rest = std::as_bytes(std::span(*put.value));
  if (piece == 0) {
    const ValueHeader header{.bytes = static_cast<uint32_t>(rest.size())};
    std::memcpy(room.data(), &header, sizeof(header));
    room = room.subspan(sizeof(header));
  } else {
    rest = rest.subspan(piece * piece_bytes_ - sizeof(ValueHeader));
  }
  // Zeros replace what the buffer held before, which may be another key's.
  std::fill(std::copy_n(rest.begin(), std::min(rest.size(), room.size()), room.begin()), room.end(),
            std::byte{0});
  const auto owner = std::make_shared<const BlockBuffer>(*std::move(buffer));
  put.buffers.push_back(owner);
  const StoreOffer offer{.root = put.key.root,
                         .run = RunOfPiece(put.key, piece),
                         .name = PieceName(put.key, piece),
                         .index = piece,
                         .used_at = put.used_at,
                         .buffer = BlockBuffer(owner->bytes(), owner)};
  for (uint32_t stores = put.stores; stores != 0; stores &= stores - 1) {
    stores_[std::countr_zero(stores)]->Offer(offer.Share());
  }
  return true;
}

// Loading.

// False if the work has ended.
bool StoredValues::Continue(Getting& get, TimeUs now) {
  if (get.complete()) {
    Touch(get.key, get.bytes);
    if (get.lacking != 0 && !get.key.removable) {
      // Repair the stores that lack the value.
      Put(get.key, get.value, {}, now);
      puts_.back().stores = get.lacking;
    }
    return false;
  }
  if (now >= get.deadline || (get.holders | get.awaited) == 0) return false;
  if (get.load_ticket == 0 && get.holders != 0) LoadNext(get);
  return true;
}

// Asks the first store that may have them for the next pieces of a run, as far as buffers are free.
void StoredValues::LoadNext(Getting& get) {
  StoreLoad load;
  const uint32_t end = std::min(get.pieces, (get.loaded / kRunBlocks + 1) * kRunBlocks);
  for (uint32_t piece = get.loaded; piece < end; ++piece) {
    std::optional<BlockBuffer> buffer = buffers_->Take();
    if (!buffer.has_value()) break;
    load.blocks.push_back({PieceName(get.key, piece), 0, *std::move(buffer)});
  }
  if (load.blocks.empty()) return;
  get.load_ticket = next_ticket_++;
  load.ticket = get.load_ticket;
  load.root = get.key.root;
  load.run = RunOfPiece(get.key, get.loaded);
  load.first = get.loaded;
  load.deadline = get.deadline;
  get.store = static_cast<size_t>(std::countr_zero(get.holders));
  stores_[get.store]->Load(std::move(load));
}

void StoredValues::Take(const StoreLoad& load, TimeUs now) {
  for (Getting& get : gets_) {
    if (get.load_ticket != load.ticket) continue;
    get.load_ticket = 0;
    get.deadline += UnseenUs(load.ended_at, now);
    for (size_t i = 0; i < load.blocks.size(); ++i) {
      const std::span<const std::byte> piece =
          load.blocks[i].buffer.bytes().subspan(BlockCodec::kHeaderBytes, piece_bytes_);
      if (i < load.loaded) {
        const bool is_appended = Append(get, piece);
        if (is_appended) continue;
      }
      // Another store may go on from here.
      get.holders &= ~(1u << get.store);
      get.lacking |= 1u << get.store;
      break;
    }
  }
}

// Adds the next piece to the value. False if it has a format of a later release.
bool StoredValues::Append(Getting& get, std::span<const std::byte> piece) const {
  if (get.loaded == 0) {
    ValueHeader header;
    std::memcpy(static_cast<void*>(&header), piece.data(), sizeof(header));
    if (header.version != ValueHeader().version || header.bytes > kMaxValueBytes) return false;
    get.bytes = header.bytes;
    get.pieces = PieceCount(get.bytes);
    get.value->reserve(get.bytes);
    piece = piece.subspan(sizeof(header));
  }
  get.value->append(reinterpret_cast<const char*>(piece.data()),
                    std::min(piece.size(), get.bytes - get.value->size()));
  ++get.loaded;
  return true;
}

}  // namespace kvasir
