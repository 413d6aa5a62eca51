#include "store/node_store.h"

#include <algorithm>
#include <chrono>
#include <iterator>
#include <utility>

namespace kvasir {
namespace {

constexpr TimeUs kNodeSilence = 2'000'000;     // Then the connection counts as lost.
constexpr TimeUs kNodeOfferLimit = 1'000'000;  // What cannot be sent so soon is dropped.
constexpr uint32_t kNodeOffersAtOnce = 4;
constexpr std::chrono::seconds kNodeOpenLimit{5};
constexpr size_t kMaxDamaged = 10'000;

}  // namespace

StatusOr<std::unique_ptr<NodeStore>> NodeStore::Open(const RemoteStoreOptions& options,
                                                     const BlockCodec& codec) {
  const size_t scheme_bytes = options.url.starts_with(kNodeScheme) ? kNodeScheme.size() : 0;
  const std::optional<ServerAddress> address =
      ParseServerAddress(options.url.substr(scheme_bytes), kNodePort);
  if (!address.has_value()) {
    return InvalidArgument(
        "--kv-remote: write a storage node as node://HOST:PORT, without a login or path");
  }
  std::unique_ptr<NodeStore> store(new NodeStore(options, codec, *address));
  KV_RETURN_IF_ERROR(store->WaitUntilTried(kNodeOpenLimit, address->Text()));
  return store;
}

NodeStore::NodeStore(const RemoteStoreOptions& options, const BlockCodec& codec,
                     const ServerAddress& address)
    : ThreadedStore(options, codec), address_(address) {
  Start();
}

NodeStore::Condition NodeStore::Turn(TimeUs now) {
  if (!was_owed_answer_) heard_at_ = now;
  if (wire_ == nullptr && !pause_.Lasts(now)) Connect(now);
  std::vector<NodeWire::Event> events;
  if (wire_ != nullptr) {
    wire_->Poll(&events);
    if (wire_->moved() != moved_) heard_at_ = now;
    moved_ = wire_->moved();
  }
  for (NodeWire::Event& event : events) TakeEvent(std::move(event));
  const bool silent = IsOwedAnswer() && now - heard_at_ > kNodeSilence;
  if (silent && lost_because_.empty()) lost_because_ = "it does not answer";
  if (!lost_because_.empty()) Lose(now);
  for (auto& [id, loading] : loadings_) {
    if (loading.load.has_value() && now >= loading.load->deadline) Shorten(id, &loading, 0);
  }
  std::erase_if(loadings_, [](const auto& each) {
    return each.second.answered && !each.second.load.has_value();
  });
  SendOffers(now);
  was_owed_answer_ = IsOwedAnswer();
  return {.problem = problem_now_.empty() ? ""
                                          : fmt::format("the storage node {} cannot be used: {}",
                                                        address_.Text(), problem_now_),
          .usable = ready_,
          .tried = ready_ || !problem_now_.empty(),
          .idle = offers_.empty() && unanswered_.empty() && sending_ == 0};
}

TimeUs NodeStore::AddEvents(TimeUs now, std::vector<pollfd>* events) {
  if (wire_ == nullptr) return pause_.until();
  if (!wire_->Rest()) return now;
  events->push_back({wire_->descriptor(), POLLIN, 0});
  TimeUs until = IsOwedAnswer() ? heard_at_ + kNodeSilence + 1 : kNever;
  for (const auto& [id, loading] : loadings_) {
    // After the deadline it only waits for buffers.
    if (loading.load.has_value() && loading.end > 0)
      until = std::min(until, loading.load->deadline);
  }
  return until;
}

// --- the connection ---------------------------------------------------------------------------------

void NodeStore::Connect(TimeUs now) {
  StatusOr<std::unique_ptr<NodeWire>> wire = NodeWire::Connect(address_);
  if (!wire.ok()) {
    problem_now_ = MessageOf(wire.status());
    pause_.Begin(now);
    return;
  }
  wire_ = *std::move(wire);
  heard_at_ = now;
  NodeMessage hello;
  hello.number = NodeMessage::kVersion;
  wire_->Send(wire_->server(), hello.Encode());
}

// Whether the node must say something soon.
bool NodeStore::IsOwedAnswer() const {
  return wire_ != nullptr && (!ready_ || !findings_.empty() || !loadings_.empty() ||
                              !unanswered_.empty() || sending_ > 0 || drop_id_ != 0);
}

// Ends the connection and everything that was asked.
void NodeStore::Lose(TimeUs now) {
  std::vector<NodeWire::Event> events;
  wire_->End(&events);
  wire_.reset();
  ready_ = false;
  problem_now_ = std::exchange(lost_because_, {});
  pause_.Begin(now);
  if (std::exchange(drop_id_, 0) != 0) EndDrop(/*confirmed=*/false);
  for (auto& [id, loading] : loadings_) loading.end = 0;
  for (NodeWire::Event& event : events) {
    if (event.type == NodeWire::Event::Type::kReceived) EndBlock(std::move(event));
  }
  loadings_.clear();
  for (const auto& [id, finding] : findings_) AnswerFind(finding, "", /*failed=*/true);
  findings_.clear();
  totals_.dropped_blocks += unanswered_.size() + offers_.size();
  unanswered_.clear();
  offers_.clear();
  sending_ = 0;
}

void NodeStore::TakeEvent(NodeWire::Event event) {
  using Type = NodeWire::Event::Type;
  switch (event.type) {
    case Type::kOpened:
      return;
    case Type::kLost:
      lost_because_ = event.text;
      return;
    case Type::kSent:
      --sending_;
      return;
    case Type::kReceived:
      return EndBlock(std::move(event));
    case Type::kMessage:
      break;
  }
  const std::optional<NodeMessage> message = NodeMessage::Parse(event.text);
  if (message.has_value()) return TakeMessage(*message);
  lost_because_ = "it is no storage node of Kvasir";
}

void NodeStore::TakeMessage(const NodeMessage& message) {
  const auto finding = findings_.find(message.id);
  const auto loading = loadings_.find(message.id);
  const auto offer = unanswered_.find(message.id);
  if (message.kind == NodeMessage::Kind::kHello) {
    ready_ = message.number == NodeMessage::kVersion;
    if (!ready_) {
      lost_because_ = "it is of another version of Kvasir; use the same on all machines";
      return;
    }
    problem_now_.clear();
    pause_.Reset();
  } else if (message.kind == NodeMessage::Kind::kFound && drop_id_ != 0 && message.id == drop_id_) {
    drop_id_ = 0;
    if (message.number == 0) return EndDrop(/*confirmed=*/true);
    EndDrop(/*confirmed=*/false,
            fmt::format("the storage node {} cannot delete cleared KV on its disk; see its log",
                        address_.Text()));
  } else if (message.kind == NodeMessage::Kind::kFound && finding != findings_.end()) {
    AnswerFind(finding->second, message.held, message.held.size() != finding->second.names);
    findings_.erase(finding);
  } else if (message.kind == NodeMessage::Kind::kEnd && loading != loadings_.end()) {
    loading->second.answered = true;
    Shorten(message.id, &loading->second, message.number);
  } else if (message.kind == NodeMessage::Kind::kWanted && offer != unanswered_.end()) {
    SendOffered(message.id, &offer->second);
  } else if (message.kind == NodeMessage::Kind::kStored && offer != unanswered_.end()) {
    (message.number == 1 ? totals_.stored_blocks : totals_.dropped_blocks) += 1;
    if (message.number == 1) totals_.written_bytes += offer->second.bytes;
    if (offer->second.offer.has_value()) --sending_;
    unanswered_.erase(offer);
  }
}

// --- requests ---------------------------------------------------------------------------------------

void NodeStore::Take(const StoreFind& find, TimeUs) {
  const Finding finding = {find.ticket, find.names.size() * find.group_count, find.group_count};
  if (!ready_ || finding.names > NodeMessage::kMaxBlocks) {
    return AnswerFind(finding, "", /*failed=*/true);
  }
  NodeMessage message;
  message.kind = NodeMessage::Kind::kFind;
  message.root = codec_.StoredRoot(find.root);
  for (const BlockHash& name : find.names) {
    for (uint32_t group = 0; group < find.group_count; ++group) {
      message.blocks.push_back({codec_.StoredName(name, group), 0});
    }
  }
  if (find.ticket != 0) {
    message.id = next_id_++;
    findings_.emplace(message.id, finding);
  }
  wire_->Send(wire_->server(), message.Encode());
}

void NodeStore::AnswerFind(const Finding& finding, const std::string& held, bool failed) {
  if (finding.ticket == 0) return;
  StoreReplies::Found found;
  found.ticket = finding.ticket;
  found.failed = failed;
  for (size_t i = 0; i < held.size() && !failed; ++i) {
    if (held[i] == '\0') continue;
    found.groups.resize(i / finding.group_count + 1);
    found.groups.back() |= static_cast<uint8_t>(1 << i % finding.group_count);
  }
  new_replies_.found.push_back(std::move(found));
}

void NodeStore::Take(StoreLoad load, TimeUs now) {
  const TimeUs time = load.deadline - now;
  if (!ready_ || time <= 0 || load.blocks.empty()) {
    Loading loading;
    loading.load = std::move(load);
    return ReturnIfDone(&loading);
  }
  NodeMessage message;
  message.kind = NodeMessage::Kind::kLoad;
  message.id = next_id_;
  message.number = static_cast<uint32_t>(std::min<TimeUs>(time / 1000 + 1, 60'000));
  message.root = codec_.StoredRoot(load.root);
  for (StoreLoad::Block& block : load.blocks) {
    const size_t bytes = codec_.sealed_bytes(block.group);
    message.blocks.push_back(
        {codec_.StoredName(block.name, block.group), static_cast<uint32_t>(bytes)});
    wire_->Expect(wire_->server(), next_id_++, std::move(block.buffer), bytes);
  }
  Loading& loading = loadings_[message.id];
  loading.here.resize(load.blocks.size());
  loading.end = loading.coming = load.blocks.size();
  loading.load = std::move(load);
  wire_->Send(wire_->server(), message.Encode());
}

// The blocks from `end` on are not awaited any more.
void NodeStore::Shorten(uint64_t id, Loading* loading, size_t end) {
  for (; loading->end > end; --loading->end) wire_->Refuse(wire_->server(), id + loading->end - 1);
  ReturnIfDone(loading);
}

void NodeStore::EndBlock(NodeWire::Event event) {
  const auto found = std::prev(loadings_.upper_bound(event.block));
  Loading& loading = found->second;
  const size_t index = event.block - found->first;
  StoreLoad::Block& block = loading.load->blocks[index];
  block.buffer = *std::move(event.buffer);
  --loading.coming;
  // After the deadline there is no point in opening it.
  const bool awaited = event.good && index < loading.end;
  loading.here[index] =
      awaited && codec_.Open(codec_.StoredName(block.name, block.group), block.group,
                             block.buffer.bytes().first(event.bytes));
  if (awaited && !loading.here[index]) {
    ++totals_.damaged_blocks;
    // The blocks after it are not checked any more, but may be damaged for the same reason.
    for (size_t i = index; i < loading.here.size() && damaged_.size() < kMaxDamaged; ++i) {
      const StoreLoad::Block& next = loading.load->blocks[i];
      damaged_.insert(codec_.StoredName(next.name, next.group));
    }
  }
  Shorten(found->first, &loading, loading.here[index] ? loading.end : index);
}

// Returns the load when all of its buffers are back.
void NodeStore::ReturnIfDone(Loading* loading) {
  if (!loading->load.has_value() || loading->coming > 0) return;
  StoreLoad& load = *loading->load;
  const auto missing = std::find(loading->here.begin(), loading->here.end(), false);
  load.loaded = static_cast<uint32_t>(missing - loading->here.begin());
  totals_.loaded_blocks += load.loaded;
  for (uint32_t i = 0; i < load.loaded; ++i) {
    totals_.loaded_bytes += codec_.sealed_bytes(load.blocks[i].group);
  }
  totals_.missing_blocks += load.blocks.size() - load.loaded;
  new_replies_.loaded.push_back(std::move(load));
  loading->load.reset();
}

void NodeStore::Take(StoreOffer offer, TimeUs now) {
  if (!ready_) {
    ++totals_.dropped_blocks;
    return;
  }
  offers_.push_back({std::move(offer), now + kNodeOfferLimit});
}

void NodeStore::SendOffers(TimeUs now) {
  while (!offers_.empty() && (sending_ < kNodeOffersAtOnce || now >= offers_.front().send_by)) {
    Waiting waiting = std::move(offers_.front());
    offers_.pop_front();
    if (now >= waiting.send_by) {
      ++totals_.dropped_blocks;
      continue;
    }
    const StoreOffer& offer = waiting.offer;
    const BlockHash stored_name = codec_.StoredName(offer.name, offer.group);
    const size_t bytes = codec_.sealed_bytes(offer.group);
    NodeMessage message;
    message.kind = offer.repair ? NodeMessage::Kind::kRepair : NodeMessage::Kind::kOffer;
    if (damaged_.erase(stored_name) > 0) message.kind = NodeMessage::Kind::kReplace;
    message.id = next_id_++;
    message.root = codec_.StoredRoot(offer.root);
    message.blocks = {{stored_name, static_cast<uint32_t>(bytes)}};
    // Later blocks of a prefix count as used a little earlier, so that they are evicted first.
    const TimeUs age = std::max<TimeUs>(0, now - offer.used_at) / 1000 + offer.index;
    message.number = static_cast<uint32_t>(std::min<TimeUs>(age, UINT32_MAX));
    unanswered_.emplace(message.id, Offered{std::move(waiting.offer), stored_name, bytes});
    ++sending_;
    wire_->Send(wire_->server(), message.Encode());
  }
}

void NodeStore::SendOffered(uint64_t id, Offered* offered) {
  if (!offered->offer.has_value()) return;
  offered->offer->Sealed(codec_);
  BlockBuffer buffer = std::move(offered->offer->buffer);
  offered->offer.reset();
  wire_->SendBlock(wire_->server(), id, std::move(buffer), offered->bytes);
}

void NodeStore::BeginDrop(const BlockHash& stored_root) {
  totals_.dropped_blocks += std::erase_if(offers_, [&](const Waiting& each) {
    return codec_.StoredRoot(each.offer.root) == stored_root;
  });
  if (!ready_) return EndDrop(/*confirmed=*/false);
  NodeMessage message;
  message.kind = NodeMessage::Kind::kDropRoot;
  message.root = stored_root;
  wire_->Send(wire_->server(), message.Encode());
  // A node takes messages in order, so its answer to an empty question confirms the drop.
  message.kind = NodeMessage::Kind::kFind;
  message.id = drop_id_ = next_id_++;
  wire_->Send(wire_->server(), message.Encode());
}

}  // namespace kvasir
