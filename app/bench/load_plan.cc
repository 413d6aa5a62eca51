#include "bench/load_plan.h"

#include <algorithm>
#include <cmath>
#include <iterator>
#include <utility>

namespace kvasir {
namespace {

constexpr struct {
  LoadScenario scenario;
  std::string_view name;
} kScenarios[] = {{LoadScenario::kShared, "shared"},
                  {LoadScenario::kChat, "chat"},
                  {LoadScenario::kUnique, "unique"},
                  {LoadScenario::kReplay, "replay"},
                  {LoadScenario::kAgent, "agent"}};

// Frequent enough to be one token each, with the blank before them, in every English vocabulary.
constexpr const char* kWords[] = {
    "the",   "of",      "and",     "to",     "in",      "is",     "that",   "was",     "he",
    "for",   "it",      "with",    "as",     "his",     "on",     "be",     "at",      "by",
    "had",   "not",     "are",     "but",    "from",    "or",     "have",   "an",      "they",
    "which", "one",     "you",     "were",   "her",     "all",    "she",    "there",   "would",
    "their", "we",      "him",     "been",   "has",     "when",   "who",    "will",    "more",
    "no",    "if",      "out",     "so",     "said",    "what",   "up",     "its",     "about",
    "into",  "than",    "them",    "can",    "only",    "other",  "new",    "some",    "could",
    "time",  "these",   "two",     "may",    "then",    "do",     "first",  "any",     "my",
    "now",   "such",    "like",    "our",    "over",    "man",    "me",     "even",    "most",
    "made",  "after",   "also",    "did",    "many",    "before", "must",   "through", "back",
    "years", "where",   "much",    "your",   "way",     "well",   "down",   "should",  "because",
    "each",  "just",    "those",   "people", "how",     "too",    "little", "state",   "good",
    "very",  "make",    "world",   "still",  "own",     "see",    "men",    "work",    "long",
    "get",   "here",    "between", "both",   "life",    "being",  "under",  "never",   "day",
    "same",  "another", "know",    "while",  "last",    "might",  "us",     "great",   "old",
    "year",  "off",     "come",    "since",  "against", "go",     "came",   "right",   "used",
    "take",  "three",   "house",   "use",    "place",   "small",  "part",   "found",   "water",
    "name",  "home",    "high",    "number", "night",   "point",  "hand",   "head",    "city",
};

// Streams of CommonWords: disjoint ranges, so that no two texts meant to differ begin alike.
constexpr uint64_t kPrefixStream = uint64_t{1} << 62;
constexpr uint64_t kTurnStream = uint64_t{1} << 61;  // Plus the turn's number; replay: plus the id.
constexpr uint64_t kThoughtStream = uint64_t{1} << 60;  // Likewise.

constexpr const char* kAgentTools[] = {"read_file", "write_file", "edit_file", "list_files",
                                       "search",    "run_tests",  "show_diff", "add_task"};
constexpr uint32_t kSideSystemTokens = 150;
// An agent's requests repeat this order.
constexpr LoadTurn::Kind kAgentTurns[] = {
    LoadTurn::Kind::kUser,     LoadTurn::Kind::kResult, LoadTurn::Kind::kResult,
    LoadTurn::Kind::kSideTask, LoadTurn::Kind::kUser,   LoadTurn::Kind::kResult,
    LoadTurn::Kind::kResult,   LoadTurn::Kind::kUser,   LoadTurn::Kind::kSideTask,
    LoadTurn::Kind::kEdit,     LoadTurn::Kind::kResult, LoadTurn::Kind::kSummary};

}  // namespace

std::string CommonWords(uint64_t seed, uint64_t stream, uint64_t count) {
  Rng rng(Mix64(seed) ^ Mix64(~stream));
  std::string text;
  for (uint64_t i = 0; i < count; ++i) {
    if (i > 0) text += ' ';
    text += kWords[rng.Below(std::size(kWords))];
  }
  return text;
}

std::optional<LoadScenario> LoadScenarioNamed(std::string_view name) {
  for (const auto& entry : kScenarios) {
    if (entry.name == name) return entry.scenario;
  }
  return std::nullopt;
}

std::string_view NameOf(LoadScenario scenario) {
  for (const auto& entry : kScenarios) {
    if (entry.scenario == scenario) return entry.name;
  }
  return "?";
}

LoadPlan::LoadPlan(Options options)
    : options_(std::move(options)), arrivals_(Mix64(options_.seed ^ 0xA221)) {
  if (options_.scenario == LoadScenario::kAgent) agent_ = MakeAgentSetup();
  const bool common =
      options_.scenario == LoadScenario::kShared || options_.scenario == LoadScenario::kChat;
  if (!common || options_.prefix_tokens == 0) return;
  prefix_ = CommonWords(options_.seed, kPrefixStream, Words(options_.prefix_tokens)) + "\n";
}

// Half of the common text is the system message, and half describes the tools.
AgentSetup LoadPlan::MakeAgentSetup() const {
  uint64_t stream = kPrefixStream;
  const auto text = [&](double tokens) {
    return CommonWords(options_.seed, stream++, Words(tokens));
  };
  const double half = options_.prefix_tokens / 2.0;
  AgentSetup setup;
  setup.system = text(half);
  setup.side_system = text(kSideSystemTokens);
  for (const char* name : kAgentTools)
    setup.tools.push_back({name, text(half / std::size(kAgentTools))});
  return setup;
}

uint64_t LoadPlan::Words(double tokens) const {
  return static_cast<uint64_t>(std::max(1.0, std::round(tokens * options_.words_per_token)));
}

std::string LoadPlan::ReplayText(const TraceEntry& entry) const {
  const uint32_t block = options_.trace_block_tokens;
  std::string text;
  for (size_t i = 0; i < entry.blocks.size(); ++i) {
    const uint32_t before = static_cast<uint32_t>(i) * block;
    const double tokens = std::min(block, entry.input_tokens - before) * options_.trace_scale;
    if (i > 0) text += ' ';
    text += CommonWords(options_.seed, kTurnStream + entry.blocks[i], Words(tokens));
  }
  return text;
}

void LoadPlan::AddTurns(uint64_t count, Conversation* conversation) {
  for (uint64_t i = 0; i < count; ++i) {
    LoadTurn turn;
    if (i == 0) turn.text = prefix_;
    turn.text += CommonWords(options_.seed, kTurnStream + turn_count_, Words(options_.tail_tokens));
    turn.output_tokens = options_.output_tokens;
    if (options_.scenario == LoadScenario::kAgent) {
      turn.kind = kAgentTurns[i % std::size(kAgentTurns)];
      turn.billing_number = turn_count_ + 1;
    }
    if (turn.kind == LoadTurn::Kind::kResult) {
      turn.thoughts = CommonWords(options_.seed, kThoughtStream + turn_count_,
                                  Words(options_.tail_tokens / 2.0));
    }
    const bool of_user = turn.kind == LoadTurn::Kind::kUser || turn.kind == LoadTurn::Kind::kEdit;
    if (of_user && i > 0) turn.pause_s = options_.pause_s;
    conversation->turns.push_back(std::move(turn));
    ++turn_count_;
  }
}

std::optional<Conversation> LoadPlan::Next() {
  if (options_.requests.has_value() && turn_count_ >= *options_.requests) return std::nullopt;
  const bool replay = options_.scenario == LoadScenario::kReplay;
  if (replay && index_ >= options_.trace->size()) return std::nullopt;
  const uint64_t most =
      options_.requests.has_value() ? *options_.requests - turn_count_ : options_.turns;
  const bool has_turns =
      options_.scenario == LoadScenario::kChat || options_.scenario == LoadScenario::kAgent;
  const uint64_t turns = has_turns ? std::min<uint64_t>(options_.turns, most) : 1;
  if (options_.rate > 0.0 && index_ > 0) {
    // Exponential intervals. 1 - u is never 0.
    clock_s_ -= std::log(1.0 - arrivals_.Uniform()) * static_cast<double>(turns) / options_.rate;
  }
  Conversation conversation;
  conversation.start_s = clock_s_;
  conversation.agent = agent_;
  if (replay) {
    const TraceEntry& entry = (*options_.trace)[index_];
    if (options_.rate == 0.0 && options_.trace_times) {
      conversation.start_s = entry.start_s / options_.trace_speed;
    }
    const float output = std::max(1.0f, std::round(entry.output_tokens * options_.trace_scale));
    conversation.turns.push_back({ReplayText(entry), static_cast<uint32_t>(output)});
    ++turn_count_;
  } else {
    AddTurns(turns, &conversation);
  }
  ++index_;
  return conversation;
}

}  // namespace kvasir
