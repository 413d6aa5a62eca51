#include "engine/draft/head_source.h"

#include <algorithm>
#include <cmath>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "engine/draft/speculation.h"
#include "model/draft/draft_head.h"

namespace kvasir {
namespace {

static_assert(kMaxDraftTokens < HeadMemory::kNewestStates);

// A hit that ends inside a run lacks the head's blocks of that run, unless a shorter one was saved.
constexpr size_t kMaxHeadRunBlocks = 16;
constexpr TimeUs kHeadLoadingUs = 2'000'000;

uint32_t HeadRunBlocks(const DraftHead& head, const StoredValues& values) {
  if (!head.keeps_kv() || !values.has_stores()) return 0;
  const size_t fit = (head.kv_layout().block_bytes(0) - 64) / head.memory().options().block_bytes();
  return static_cast<uint32_t>(std::clamp<size_t>(fit, 1, kMaxHeadRunBlocks));
}

}  // namespace

HeadSource::HeadSource(DraftHead& head, const KvCache& kv, StoredValues& values)
    : head_(head),
      kv_(kv),
      values_(values),
      run_blocks_(HeadRunBlocks(head, values)),
      sampler_scratch_(head.config().vocab_size) {}

void HeadSource::Begin(const Choice& answer, TimeUs now) {
  if (Index(answer.kv) >= texts_.size()) texts_.resize(Index(answer.kv) + size_t{1});
  Text& text = texts_[Index(answer.kv)] = {};
  text.request_root = answer.request->want.root;
  text.own = OwnBlocks::Of(answer.request->want.marks, kv_.layout().block_tokens);
  text.marked_blocks = answer.marked_blocks;
  text.shared_blocks = answer.shared_blocks;
  if (run_blocks_ == 0 || !answer.request->want.may_save()) return;
  if (answer.request->want.prompt.places.transient) return;
  const KvPrompt prompt = answer.prompt();
  text.names.assign(prompt.names.begin(), prompt.names.end());
  const PromptPlaces& places = prompt.places;
  text.saved_ends = {answer.sequence->prompt_tokens() - 1, places.system_tokens,
                     places.question_tokens, places.turn_tokens, places.header_tokens};
  text.saved_ends.insert(text.saved_ends.end(), places.marks.begin(), places.marks.end());
  const uint32_t block_tokens = kv_.layout().block_tokens;
  for (uint32_t& end : text.saved_ends) end /= block_tokens;

  text.loading = std::make_shared<char>();
  const auto named = static_cast<uint32_t>(text.names.size());
  const uint32_t hit = std::min(kv_.computed(answer.kv) / block_tokens, named);
  const std::span<const BlockId> blocks = kv_.view(answer.kv).blocks[0];
  for (uint32_t begin = 0; begin < hit; begin += run_blocks_) {
    const uint32_t end = begin + run_blocks_;
    if (std::all_of(blocks.begin() + begin, blocks.begin() + std::min(end, hit),
                    [this](BlockId id) { return head_.memory().IsFull(id); })) {
      continue;
    }
    // The last run may have been saved with any length.
    for (uint32_t tried = std::min(end, named); tried > begin; --tried) {
      Load(text, tried, now);
      if (end < hit) break;
    }
  }
}

// When an answer has ended, its sequence and its tokens are gone. So the names are kept beforehand.
void HeadSource::Follow(const Choice& answer) {
  Text& text = texts_[Index(answer.kv)];
  if (text.saved_ends.empty()) return;
  const uint32_t block_tokens = kv_.layout().block_tokens;
  if (kv_.computed(answer.kv) / block_tokens > text.names.size()) {
    kv_.BlockNames(answer.kv, &text.names);
  }
  const size_t begin = text.names.size() * block_tokens;
  const std::span<const TokenId> known = answer.sequence->known().subspan(begin);
  next_tokens_.assign(known.begin(), known.end());
  // If the step has no such guesses, or they are wrong, no block gets this name.
  next_tokens_.insert(next_tokens_.end(), answer.draft_rows.begin() + 1, answer.draft_rows.end());
  next_tokens_.resize(block_tokens);
  text.next_name =
      ChildHash(text.names.empty() ? text.request_root : text.names.back(), next_tokens_,
                MarksWithin(answer.request->want.marks, begin, block_tokens));
}

std::optional<uint32_t> HeadSource::MaxGuesses(const Choice& answer) {
  const auto known_count = static_cast<uint32_t>(answer.sequence->known().size());
  const bool is_loading = texts_[Index(answer.kv)].loading.use_count() > 1;
  if (is_loading || !head_.CanGuess(kv_.view(answer.kv), known_count - 1)) return 0;
  return std::min(kMaxDraftTokens, kv_.max_sequence_tokens() + 1 - known_count);
}

void HeadSource::Add(const Choice& answer, const Guesses& guesses) {
  if (head_.AddGuess(kv_.view(answer.kv), answer.sequence->known(), guesses.all()) > 0)
    ++incomplete_guesses_;
}

uint32_t HeadSource::Run() { return head_.Guess(); }

void HeadSource::Guess(const Choice& answer, uint32_t index, Guesses* guesses) {
  const LogitsRow logits = head_.guess_logits(index);
  const TokenId token = answer.sequence->Choose(logits, sampler_scratch_, guesses->all());
  guesses->tokens[guesses->count] = token;
  guesses->confidences[guesses->count] =
      std::exp(logits.values[static_cast<size_t>(Index(token))] - LogSumExp(logits));
  ++guesses->count;
  guesses->is_final = answer.sequence->EndsAnswer(token);
}

void HeadSource::Clear(const BlockHash& request_root) {
  for (Text& text : texts_) {
    if (text.request_root == request_root || text.own.root == request_root) text.saved_ends.clear();
  }
}

void HeadSource::End(SequenceId answer, TimeUs now) {
  Text& text = texts_[Index(answer)];
  std::vector<uint32_t> ends = std::exchange(text.saved_ends, {});
  if (ends.empty()) return;
  if (kv_.FindBlock(text.request_root, text.next_name)) text.names.push_back(text.next_name);
  const auto named = static_cast<uint32_t>(text.names.size());
  for (uint32_t end = run_blocks_; end < named; end += run_blocks_) ends.push_back(end);
  ends.push_back(named);
  std::sort(ends.begin(), ends.end());
  ends.erase(std::unique(ends.begin(), ends.end()), ends.end());
  for (const uint32_t end : ends) {
    if (end > 0 && end <= named) Save(text, end, now);
  }
}

KvUsage HeadSource::usage() const {
  const HeadMemory::Options& memory = head_.memory().options();
  return {.total = memory.bytes(),
          .reserved =
              memory.bytes() - uint64_t{kv_.budget().pool(0).free_count()} * memory.block_bytes()};
}

std::span<const BlockHash> HeadSource::RunOf(const Text& text, uint32_t end) const {
  return std::span(text.names).first(end).subspan((end - 1) / run_blocks_ * run_blocks_);
}

// The model's block names cover its weights, its KV types, and any images and adapter.
ValueKey HeadSource::KeyOf(const Text& text, uint32_t end) const {
  std::string name = fmt::format("draft head 1, {} blocks", RunOf(text, end).size());
  for (const std::byte byte : head_.head_digest()) name += static_cast<char>(byte);
  name.append(text.names[end - 1].bytes.begin(), text.names[end - 1].bytes.end());
  return {text.own.RootOf(end - 1).value_or(text.request_root),
          DigestOf(std::as_bytes(std::span(name)))};
}

void HeadSource::Load(const Text& text, uint32_t end, TimeUs now) {
  const std::span<const BlockHash> run = RunOf(text, end);
  // The answer may have ended by then. Its blocks are still found while they are cached.
  auto take = [&memory = head_.memory(), &kv = kv_, root = text.request_root,
               loading = text.loading,
               names = std::vector(run.begin(), run.end())](const StoredValue& value) {
    const size_t bytes = memory.options().block_bytes();
    if (value == nullptr || value->size() != names.size() * bytes) return;
    for (size_t i = 0; i < names.size(); ++i) {
      const std::optional<KvBlockPlace> place = kv.FindBlock(root, names[i]);
      if (!place.has_value()) return;
      memory.Write(place->blocks[0], std::as_bytes(std::span(*value)).subspan(i * bytes, bytes));
      if (i + 1 == names.size()) memory.block(place->blocks[0]).saved = true;
    }
  };
  values_.Get(KeyOf(text, end), kHeadLoadingUs, std::move(take), now);
}

void HeadSource::Save(const Text& text, uint32_t end, TimeUs now) {
  HeadMemory& memory = head_.memory();
  std::vector<BlockId> blocks;
  for (const BlockHash& name : RunOf(text, end)) {
    const std::optional<KvBlockPlace> place = kv_.FindBlock(text.request_root, name);
    if (!place.has_value()) return;
    const BlockId id = blocks.emplace_back(place->blocks[0]);
    if (!memory.IsFull(id) || memory.block(id).lacks_state) return;
  }
  const size_t bytes = memory.options().block_bytes();
  ValueKey key = KeyOf(text, end);
  if (end > text.marked_blocks)
    key.users = end > text.shared_blocks ? ValueUsers::kOneRow : ValueUsers::kRows;
  if (memory.block(blocks.back()).saved) return values_.Touch(key, blocks.size() * bytes);
  memory.block(blocks.back()).saved = key.users != ValueUsers::kOneRow;
  auto value = std::make_shared<std::string>(blocks.size() * bytes, '\0');
  for (size_t i = 0; i < blocks.size(); ++i) {
    memory.Read(blocks[i], std::as_writable_bytes(std::span(*value)).subspan(i * bytes, bytes));
  }
  values_.Put(key, std::move(value), {}, now);
}

}  // namespace kvasir
