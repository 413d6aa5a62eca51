// LoadPlan: the requests that a benchmark sends, in order, with their start times.
//
// Two plans with the same options give the same texts and times, so that two servers get equal
// load. The plan does not know the servers' answers: later turns of a conversation are sent once
// the earlier ones are answered.
// Thread: one at a time.
#ifndef KVASIR_APP_BENCH_LOAD_PLAN_H_
#define KVASIR_APP_BENCH_LOAD_PLAN_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/rng.h"
#include "bench/load_request.h"
#include "bench/trace_file.h"

namespace kvasir {

// `count` frequent English words, which are about one token each. The same seed and stream give
// the same words; a smaller count gives the first of them. Texts of different streams begin
// differently.
std::string CommonWords(uint64_t seed, uint64_t stream, uint64_t count);

enum class LoadScenario : uint8_t { kShared, kChat, kUnique, kReplay, kAgent };

std::optional<LoadScenario> LoadScenarioNamed(std::string_view name);  // nullopt: unknown.
std::string_view NameOf(LoadScenario scenario);

struct LoadTurn {
  enum class Kind : uint8_t {
    kUser,
    kResult,    // The answer before it gets a call, and the text is the result.
    kEdit,      // The text replaces the user's last message and all that has followed it.
    kSideTask,  // A request beside the conversation, with another system message.
    kSummary,   // Its answer replaces the history.
  };
  std::string text;
  uint32_t output_tokens = 0;
  Kind kind = Kind::kUser;
  uint64_t billing_number = 0;  // As in LoadRequest.
  std::string thoughts = {};    // For kResult: the thoughts before the call.
  float pause_s = 0.0f;         // So long after the answer before it, the request is sent.
};

// What all agents of a plan have in common. Empty in the other scenarios.
struct AgentSetup {
  std::string system;
  std::vector<LoadTool> tools;
  std::string side_system;
};

struct Conversation {
  double start_s = 0.0;  // After the start of the load; 0 in a closed loop.
  std::vector<LoadTurn> turns;
  AgentSetup agent;
};

class LoadPlan {
 public:
  struct Options {
    LoadScenario scenario = LoadScenario::kShared;
    uint64_t seed = 1;
    std::optional<uint64_t> requests;  // Counting every turn. Without it only a trace ends.
    uint32_t prefix_tokens = 1200;     // Common to all prompts of shared, chat and agent.
    uint32_t tail_tokens = 40;         // New in each turn.
    uint32_t output_tokens = 64;
    uint32_t turns = 4;            // In a conversation of chat or agent.
    float pause_s = 0.0f;          // Before each later message of the user.
    double words_per_token = 1.0;  // For CommonWords and the server's vocabulary.
    // Requests a second on average, at random intervals. 0: all at once, or at the trace's times.
    float rate = 0.0f;
    std::shared_ptr<const std::vector<TraceEntry>> trace;  // For replay.
    uint32_t trace_block_tokens = 512;
    float trace_speed = 1.0f;  // Divides the trace's times.
    float trace_scale = 1.0f;  // Multiplies the trace's lengths.
    bool trace_times = true;   // False: ignore the trace's times.
  };

  explicit LoadPlan(Options options);

  // The next conversation, in order of start; nullopt at the end. O(length of its text).
  std::optional<Conversation> Next();

 private:
  uint64_t Words(double tokens) const;
  std::string ReplayText(const TraceEntry& entry) const;
  AgentSetup MakeAgentSetup() const;
  void AddTurns(uint64_t count, Conversation* conversation);

  const Options options_;
  Rng arrivals_;
  std::string prefix_;  // Ends with a line end, or is empty.
  AgentSetup agent_;
  double clock_s_ = 0.0;     // The start of the last conversation.
  uint64_t index_ = 0;       // The number of conversations returned.
  uint64_t turn_count_ = 0;  // The number of turns returned.
};

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_LOAD_PLAN_H_
