#include <algorithm>
#include <array>
#include <cstring>
#include <map>
#include <memory>
#include <set>
#include <span>
#include <utility>

#include "base/unix_time.h"
#include "store/repair/pass.h"

namespace kvasir {
namespace {

constexpr size_t kListedAtOnce = 256;
constexpr size_t kBatchBlocks = RespReader::kMaxWordBytes / sizeof(BlockHash);
constexpr uint64_t kBatchBytes = uint64_t{8} << 20;
// While servers load from a node, batches are small, and each is followed by a longer pause.
constexpr uint64_t kGentleBatchBytes = uint64_t{512} << 10;
constexpr TimeUs kGentlePauseFactor = 19, kMaxGentlePauseUs = 200'000;
constexpr TimeUs kAskAgainUs = 5'000, kAskAgainForUs = 5'000'000;
// A server may still be sending the other copies of such a block, or a clear that follows it.
constexpr TimeUs kFreshUs = 1'000'000;
// A block displaces only clearly older ones, since ages shift a little on their way.
constexpr TimeUs kClearlyOlderUs = 1'000'000;

class BlockPass {
 public:
  explicit BlockPass(Pass& pass) : pass_(pass), disk_(pass.server.disk()) {}

  void Run() {
    const std::vector<Entry> entries = List();
    if (disk_ != nullptr) noted_owners_ = disk_->files().OwnersByRoot();
    TimeUs pause = 0;
    for (std::span<const Entry> rest = entries; !rest.empty() && pass_.proceed(pause);) {
      const TimeUs began = SteadyClock().Now();
      std::vector<Block> batch = Open(rest.first(std::min(rest.size(), batch_blocks_)));
      const size_t done = Settle(batch);
      batch_blocks_ = std::min(kBatchBlocks, 2 * done);
      rest = rest.subspan(done);
      pass_.unvisited_blocks = rest.size();
      pause = gentle_
                  ? std::min(kMaxGentlePauseUs, (SteadyClock().Now() - began) * kGentlePauseFactor)
                  : 0;
    }
  }

 private:
  using Entry = DiskIndex::Entry;
  using Stocks = std::vector<std::optional<NodeBlocks::Stock>>;  // By node.
  struct Block {
    NodeKey key;
    TimeUs age_us = 0;
    size_t bytes = 0;  // 0: it is gone.
    BlockLabel label = {};
    std::vector<BlockHash> owners = {};
    TimeUs erased_at = 0;
  };
  struct Copy {
    const Block* block;
    uint32_t node;
  };

  // Stamps are steady times. Memory comes first, because blocks pass from there to the disk.
  std::vector<Entry> List() {
    std::vector<Entry> all, page;
    do {
      const BlockHash from = all.empty() ? BlockHash() : all.back().name;
      pass_.server.WithBlocks([&](NodeBlocks& blocks) {
        page = blocks.table().List(from, kListedAtOnce);
        gentle_ = blocks.serves(SteadyClock().Now());
      });
      const bool repeats = !all.empty() && !page.empty() && page[0].name == from;
      all.insert(all.end(), page.begin() + (repeats ? 1 : 0), page.end());
    } while (page.size() == kListedAtOnce && pass_.proceed(gentle_ ? kAskAgainUs : 0));
    const size_t in_memory = all.size();
    for (Entry& entry : disk_ == nullptr ? std::vector<Entry>() : disk_->index().List()) {
      entry.stamp = disk_->SteadyTimeOf(entry.stamp);
      if (!std::ranges::binary_search(std::span(all).first(in_memory), entry.name, {},
                                      &Entry::name))
        all.push_back(entry);
    }
    std::ranges::sort(all, std::greater(), &Entry::stamp);
    return all;
  }

  std::vector<Block> Open(std::span<const Entry> entries) {
    std::vector<Block> batch;
    const TimeUs now = SteadyClock().Now();
    pass_.server.WithBlocks([&](NodeBlocks& blocks) {
      gentle_ = blocks.serves(now);
      for (const Entry& entry : entries) {
        Block& block = batch.emplace_back(Block{{entry.root, entry.name}, now - entry.stamp});
        const auto noted = noted_owners_.find(entry.root);
        block.owners =
            noted != noted_owners_.end() ? noted->second : blocks.owners().AllOwnersOf(entry.root);
        block.erased_at = ErasedAt(blocks, block);
        if (const auto buffer = blocks.table().Get(entry.name, entry.bytes)) {
          block.bytes = entry.bytes;
          block.label = BlockLabel::Read(buffer->bytes());
        }
      }
    });
    std::array<std::byte, BlockCodec::kHeaderBytes> header{};
    for (Block& block : batch) {
      if (block.bytes != 0 || !ReadFile(block, header)) continue;
      block.bytes =
          std::min<size_t>(BlockCodec::SealedBytesOf(header).value_or(0), kMaxNodeBlockBytes);
      block.label = BlockLabel::Read(header);
    }
    return batch;
  }

  static TimeUs ErasedAt(const NodeBlocks& blocks, const Block& block) {
    TimeUs at = blocks.ErasedAt(block.key);
    for (const BlockHash& owner : block.owners) {
      at = std::max(at, blocks.tombstones().TimeOf({owner, {}}));
    }
    return at;
  }

  // If the block was evicted meanwhile, its file has another one now.
  bool ReadFile(const Block& block, std::span<std::byte> to) const {
    return disk_ != nullptr && disk_->files().ReadStart({block.key.name, block.key.root}, to) &&
           disk_->index().Contains(block.key.name);
  }

  Stocks Ask(const std::vector<Block>& batch) {
    std::string names;
    for (const Block& block : batch)
      names.append(block.key.name.bytes.begin(), block.key.name.bytes.end());
    Stocks stocks(pass_.nodes.size());
    std::vector<RespPeer::Call> calls;
    std::vector<size_t> asked;
    for (size_t node = 0; node < stocks.size(); ++node) {
      if (pass_.nodes[node].peer == nullptr) continue;
      calls.push_back(
          {pass_.nodes[node].peer, {"KV.STOCK", std::to_string(pass_.map.epoch), names}});
      asked.push_back(node);
    }
    RespPeer::Run(calls);
    const TimeUs give_up_at = SteadyClock().Now() + kAskAgainForUs;
    for (size_t i = 0; i < calls.size(); ++i) {
      while (calls[i].reply.text.starts_with("TRYAGAIN") && SteadyClock().Now() < give_up_at &&
             pass_.proceed(kAskAgainUs)) {
        RespPeer::Run({&calls[i], 1});
      }
      const std::vector<RespReply>& parts = calls[i].reply.elements;
      if (parts.size() != 4 || parts[0].text.size() != batch.size()) {
        pass_.Fail(asked[i], calls[i].reply.text);
        continue;
      }
      stocks[asked[i]] = {parts[0].text, parts[1].number, parts[2].number};
      gentle_ |= parts[3].number != 0;
    }
    return stocks;
  }

  static CopyState StateOf(const Block& block, char held, const NodeBlocks::Stock& stock) {
    if (held == '1') return CopyState::kHeld;
    if (held == 'w') return CopyState::kWriting;
    if (std::cmp_greater_equal(stock.free_bytes, block.bytes)) return CopyState::kHasRoom;
    return block.age_us + kClearlyOlderUs < stock.victim_age_us ? CopyState::kMustEvict
                                                                : CopyState::kFull;
  }

  CopyPlan Plan(const Block& block, size_t index, const Stocks& stocks) const {
    // Servers cannot load a run that is scattered. If it is unknown, the root keeps it together.
    BlockHash place = block.key.root;
    if (block.label.run != 0)
      std::memcpy(place.bytes.data(), &block.label.run, sizeof(block.label.run));
    CopyFacts facts = pass_.FactsOf(place, /*is_place_unknown=*/block.label.run == 0);
    if (block.label.copies != 0) facts.copies = static_cast<uint32_t>(block.label.copies);
    for (size_t node = 0; node < stocks.size(); ++node) {
      if (const auto& stock = stocks[node])
        facts.states[node] = StateOf(block, stock->held[index], *stock);
    }
    return PlanCopies(facts);
  }

  // Returns how many of the blocks it has dealt with: at least one.
  size_t Settle(const std::vector<Block>& batch) {
    Stocks stocks = Ask(batch);
    const TimeUs now = UnixTimeUs();
    std::vector<Copy> copies;
    size_t done = 0;
    for (uint64_t bytes = 0;
         done < batch.size() && bytes < (gentle_ ? kGentleBatchBytes : kBatchBytes); ++done) {
      const Block& block = batch[done];
      const bool is_fresh =
          block.label.written_at > now - kFreshUs && block.label.written_at <= now;
      if (block.bytes == 0 || (is_fresh && !pass_.drains())) continue;
      if (block.label.written_at <= block.erased_at || block.label.HasExpired(now)) {
        Erase(block);
        continue;
      }
      const CopyPlan plan = Plan(block, done, stocks);
      pass_.blocks.Add(plan);
      if (plan.surplus && pass_.mode == Pass::Mode::kTrim) Erase(block);
      if (!pass_.Sends(plan)) continue;
      for (const uint32_t node : plan.targets) {
        copies.push_back({&block, node});
        bytes += block.bytes;
        if (auto& stock = stocks[node])
          stock->free_bytes -= static_cast<int64_t>(BlockBuffers::WholePages(block.bytes));
      }
    }
    if (!copies.empty()) Send(copies);
    return done;
  }

  // The file goes first, so that the node's thread need not wait for it. A value, however, may have been
  // replaced meanwhile, which shows in a later tombstone.
  void Erase(const Block& block) {
    const bool is_value = block.label.is_value();
    if (disk_ != nullptr && !is_value) disk_->files().Remove({block.key.name, block.key.root});
    pass_.server.WithBlocks([&](NodeBlocks& blocks) {
      if (!is_value || ErasedAt(blocks, block) == block.erased_at)
        blocks.Erase(block.key).IgnoreError();
    });
  }

  // [copy] Exactly its bytes; nullptr if it is gone. Reading from the disk evicts nothing.
  std::vector<std::shared_ptr<const BlockBuffer>> Read(const std::vector<Copy>& copies) {
    std::vector<std::shared_ptr<const BlockBuffer>> sealed(copies.size());
    pass_.server.WithBlocks([&](NodeBlocks& blocks) {
      for (size_t i = 0; i < copies.size(); ++i) {
        auto buffer = blocks.table().Get(copies[i].block->key.name, copies[i].block->bytes);
        if (buffer.has_value()) sealed[i] = ExactBuffer(*buffer, copies[i].block->bytes);
      }
    });
    for (size_t i = 0; i < copies.size(); ++i) {
      if (sealed[i] != nullptr) continue;
      const auto bytes = std::make_shared<std::vector<std::byte>>(copies[i].block->bytes);
      if (ReadFile(*copies[i].block, *bytes))
        sealed[i] = std::make_shared<BlockBuffer>(std::span(*bytes), bytes);
    }
    return sealed;
  }

  void Send(const std::vector<Copy>& copies) {
    const auto sealed = Read(copies);
    std::vector<RespPeer::Call> calls;
    std::vector<Copy> sent;  // By call.
    for (size_t i = 0; i < copies.size(); ++i) {
      if (sealed[i] == nullptr) continue;
      const Block& block = *copies[i].block;
      RespPeer* const peer = pass_.nodes[copies[i].node].peer;
      // Before each block, since the node may restart at any time.
      for (const BlockHash& owner : block.owners)
        calls.push_back({peer, {"KV.OWN", ToHex(owner), ToHex(block.key.root)}});
      const TimeUs age_ms = std::clamp<TimeUs>(block.age_us / 1000, 0, UINT32_MAX);
      calls.push_back({.peer = peer,
                       .words = {"KV.SET", block.key.Text(), std::to_string(age_ms), "MOVE"},
                       .block = sealed[i]});
      sent.resize(calls.size(), copies[i]);
    }
    RespPeer::Run(calls);
    for (size_t i = 0; i < calls.size(); ++i) {
      const RespReply& reply = calls[i].reply;
      if (calls[i].block == nullptr) continue;
      if (reply.type == RespReply::Type::kText) {
        pass_.sent_bytes += sent[i].block->bytes;
      } else if (calls[i].failed() &&
                 !IsSoundBlock(sent[i].block->key.name, calls[i].block->bytes())) {
        Erase(*sent[i].block);  // No node would ever take it.
      } else if (calls[i].failed()) {
        pass_.Fail(sent[i].node, reply.text);
      }
    }
  }

  Pass& pass_;
  const DiskStore* const disk_;
  std::map<BlockHash, std::vector<BlockHash>> noted_owners_;
  size_t batch_blocks_ = kBatchBlocks;
  bool gentle_ = false;
};

}  // namespace

void PassOverBlocks(Pass& pass) { BlockPass(pass).Run(); }

}  // namespace kvasir
