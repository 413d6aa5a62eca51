// Transcripts: commands to a Scheduler and what it decided, as text that people review.
//
// A file in testdata/ is stanzas of commands, `----`, the expected output and an empty line. `./dev test
// --rewrite` (KVASIR_REWRITE=1) writes what came out instead of comparing. Commands:
//   setup  batch=4 rows=64 logits=16 blocks=32 chunk=0 target_ms=- ageing_ms=5000 queue=16
//          wait_ms=0 speculate=off took_ms=0 store=0  (comes first; took_ms is what the scheduler is
//          told that each step took, 0: nothing that teaches it)
//          long_rows=0 long_ms=2000: for steps without streams; long_ms=0 is no limit
//          row_ms=1: the predicted time of a row, whatever its depth; with knows_rate=0, a guess
//          experts=0: if not 0, all weights are experts, and a row uses one of so many
//          window_blocks: those of the second group, if they are fewer
//          store_wait_ms=0: as --store-wait-ms
//          states=0: slots for the states of a recurrent layer; checkpoints are then 64 tokens apart
//   submit NAME prompt=a*40,bcd new=2 priority=0 tenant=0 client=0 n=1 deadline_ms=- says=abc stop=x eos=0
//          Prompts are runs of letters and words. The model says what `says` says, then something
//          that follows from all tokens before; | in it is the token that ends the text, which
//          counts with eos=1. salt=1: another tenant's cache. system=0 header=0: as in KvPrompt.
//          keys=1: so many keys, from `tenant` on, each submit this request.
//   decisions: how many decisions of the last plan have found no place or no memory
//   cancel NAME | sleep MS | step [COUNT]: a step takes 10 ms
//   restart: the cache is empty, the store keeps its blocks | store lose | store hang | store wake
//   store lose prompt=a*32 group=0: it loses only the last block of this prompt
//   clear: stops the transfers, as /v1/kv/clear does; cache and store keep their blocks
// In a plan, a[40,41)+xyz is row 40 with three drafts after it. A line "stores" has the plan's store
// commands, which count in blocks. Each block has two groups. Commands for a tail count its rows
// instead, as in find[1,5) and load[4,5); ask[1,2) asks whether the store lacks a tail.
#include <fmt/format.h>
#include <gtest/gtest.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <map>
#include <set>
#include <sstream>

#include "engine/letters_for_test.h"
#include "engine/scheduler/scheduler.h"
#include "engine/stores/store_client.h"
#include "model/testing/fake_runner.h"
#include "store/store_for_test.h"

namespace kvasir {
namespace {

constexpr TimeUs kStepUs = 10'000;

using Arguments = std::map<std::string, std::string>;

class Transcript {
 public:
  std::string Execute(const std::string& line) {
    std::istringstream words(line);
    std::string verb, word, name;
    words >> verb;
    Arguments arguments;
    while (words >> word) {
      const size_t equals = word.find('=');
      if (equals == std::string::npos) {
        name = word;
      } else {
        arguments[word.substr(0, equals)] = word.substr(equals + 1);
      }
    }
    if (verb == "setup") return SetUp(arguments);
    if (verb == "submit") return SubmitForKeys(name, arguments);
    if (verb == "decisions") return fmt::format("failed {}\n", scheduler_->failed_decisions());
    if (verb == "cancel") {
      scheduler_->Cancel(ids_.at(name));
      return "";
    }
    if (verb == "restart") {
      Start();
      return "";
    }
    if (verb == "clear") {
      generations_.End(BlockHash());
      scheduler_->DropRoot(BlockHash(), now_);
      stores_->DropRoot(BlockHash());
      return "";
    }
    if (verb == "store") {
      if (name == "lose" && arguments.contains("prompt")) {
        const std::vector<BlockHash> names =
            HashBlocks(BlockHash(), Tokens(arguments.at("prompt")), kv_.layout.block_tokens);
        store_->Erase(names.back(), static_cast<uint32_t>(Number(arguments, "group", 0)));
      } else {
        name == "lose" ? store_->Clear() : store_->set_dead(name == "hang");
      }
      return "";
    }
    if (verb == "sleep") {
      now_ += std::stoll(name) * 1000;
      return "";
    }
    if (verb == "step") {
      std::string out;
      const int count = name.empty() ? 1 : std::stoi(name);
      for (int i = 0; i < count; ++i) out += Step();
      return out;
    }
    return fmt::format("unknown command '{}'\n", verb);
  }

 private:
  static int64_t Number(const Arguments& arguments, const char* key, int64_t otherwise) {
    const auto found = arguments.find(key);
    return found == arguments.end() ? otherwise : std::stoll(found->second);
  }

  std::string SetUp(const Arguments& arguments) {
    SchedulerOptions options;
    options.max_batch = static_cast<uint32_t>(Number(arguments, "batch", 4));
    options.max_batch_tokens = static_cast<uint32_t>(Number(arguments, "rows", 64));
    options.max_logits_rows = static_cast<uint32_t>(Number(arguments, "logits", 16));
    options.scoring_rows = static_cast<uint32_t>(Number(arguments, "scoring", 0));
    options.max_queue = static_cast<uint32_t>(Number(arguments, "queue", 16));
    options.prefill_chunk = static_cast<uint32_t>(Number(arguments, "chunk", 0));
    options.step_target_us = Number(arguments, "target_ms", 80) * 1000;
    options.always_keep_pace = arguments.contains("target_ms");
    options.ageing_us = Number(arguments, "ageing_ms", 5000) * 1000;
    options.batch_wait_us = Number(arguments, "wait_ms", 0) * 1000;
    options.store_wait_us = Number(arguments, "store_wait_ms", 0) * 1000;
    took_us_ = Number(arguments, "took_ms", 0) * 1000;
    const auto speculate = arguments.find("speculate");
    if (speculate != arguments.end()) {
      options.speculate = speculate->second == "auto" ? Speculation::kAuto : Speculation::kNgram;
    }
    options.long_step_tokens = static_cast<uint32_t>(Number(arguments, "long_rows", 0));
    options.long_step_us = Number(arguments, "long_ms", 2000) * 1000;
    if (options.long_step_us == 0) options.long_step_us = kNever;
    cost_.linear_macs = 1000 * static_cast<double>(Number(arguments, "row_ms", 1));
    cost_.knows_rate = Number(arguments, "knows_rate", 1) != 0;
    if (const int64_t experts = Number(arguments, "experts", 0); experts != 0) {
      cost_.expert_macs = cost_.linear_macs;
      cost_.chosen_share = 1 / static_cast<double>(experts);
    }
    FakeModelRunner::Options fake;
    fake.vocab_size = kLettersVocab;
    fake.window = 64;
    fake.limits = {std::max(options.max_batch_tokens, options.long_step_tokens), options.max_batch,
                   options.max_logits_rows + options.scoring_rows};
    kv_.states.slots = fake.state_count = static_cast<uint32_t>(Number(arguments, "states", 0));
    if (fake.state_count > 0) fake.state_bytes = 8192;
    options_ = options;
    fake_ = fake;
    kv_.layout = FakeModelRunner(fake).kv_layout();
    kv_.max_sequences = options.max_batch;
    kv_.max_sequence_tokens = 512;
    const auto blocks = static_cast<uint32_t>(Number(arguments, "blocks", 32));
    kv_.block_counts = {blocks, static_cast<uint32_t>(Number(arguments, "window_blocks", blocks))};
    if (Number(arguments, "store", 0) != 0) {
      kv_.max_sequences += StoreLoader::kMaxLoading;
      // A suspended choice may use one of these sequences, and then keeps its state's inputs.
      if (fake.state_count > 0) fake_.limits.max_sequences = kv_.max_sequences;
      store_ = std::make_unique<FaultyStore>(kv_.layout, /*seed=*/1);
      store_->set_faults(false);
    }
    Start();
    return "";
  }

  void Start() {
    scheduler_.reset();
    stores_.reset();
    runner_ = std::make_unique<FakeModelRunner>(fake_);
    auto cache = KvCache::Create(kv_);
    EXPECT_TRUE(cache.ok());
    cache_ = std::move(cache).value();
    std::vector<BlockStore*> stores;
    if (store_ != nullptr) stores.push_back(store_.get());
    const size_t piece = BlockCodec(kv_.layout, std::nullopt).largest_sealed_bytes();
    stores_ =
        std::make_unique<StoreClient>(stores, *BlockBuffers::Create(piece, 64 * piece), *runner_);
    scheduler_ = std::make_unique<Scheduler>(options_, cost_, *cache_, *tokenizer_, kLettersVocab,
                                             stores_->setup());
  }

  std::string SubmitForKeys(const std::string& name, Arguments arguments) {
    std::string out;
    for (int64_t left = Number(arguments, "keys", 1); left > 0; --left) {
      out += Submit(name, arguments);
      arguments["tenant"] = std::to_string(Number(arguments, "tenant", 0) + 1);
    }
    return out;
  }

  std::string Submit(const std::string& name, const Arguments& arguments) {
    GenerateRequest request;
    request.id = RequestId{next_id_++};
    request.prompt.tokens = Tokens(arguments.at("prompt"));
    if (arguments.contains("says")) says_[request.id] = Tokens(arguments.at("says"));
    request.root.bytes[0] = static_cast<uint8_t>(Number(arguments, "salt", 0));
    request.generation = generations_.Note(request.root);
    request.names = HashBlocks(request.root, request.prompt.tokens, cache_->layout().block_tokens);
    request.options.max_new_tokens = static_cast<uint32_t>(Number(arguments, "new", 2));
    request.options.ignore_eos = Number(arguments, "eos", 0) == 0;
    if (arguments.contains("stop")) request.options.stops = {arguments.at("stop")};
    request.prompt.places.system_tokens = static_cast<uint32_t>(Number(arguments, "system", 0));
    request.prompt.places.header_tokens = static_cast<uint32_t>(Number(arguments, "header", 0));
    request.priority = static_cast<int32_t>(Number(arguments, "priority", 0));
    request.tenant = static_cast<uint32_t>(Number(arguments, "tenant", 0));
    request.client = static_cast<uint64_t>(Number(arguments, "client", 0));
    request.choice_count = static_cast<uint32_t>(Number(arguments, "n", 1));
    if (Number(arguments, "echo", 0) != 0) request.output = Output::kScoresAndTokens;
    if (arguments.contains("with")) request.group = ids_.at(arguments.at("with"));
    request.group_sequences = static_cast<uint32_t>(Number(arguments, "together", 0));
    const int64_t deadline_ms = Number(arguments, "deadline_ms", -1);
    if (deadline_ms >= 0) request.deadline = now_ + deadline_ms * 1000;
    ids_[name] = request.id;
    names_[request.id] = name;
    const Status status = scheduler_->Submit(std::move(request), now_);
    return status.ok() ? "" : fmt::format("refused {}: {}\n", name, MessageOf(status));
  }

  // "a*3,bc" is aaabc; | is the token that ends a text.
  static std::vector<TokenId> Tokens(const std::string& text) {
    std::vector<TokenId> tokens;
    std::istringstream runs(text);
    std::string run;
    while (std::getline(runs, run, ',')) {
      const bool repeated = run.size() > 2 && run[1] == '*';
      const std::string letters =
          repeated ? std::string(static_cast<size_t>(std::stoi(run.substr(2))), run[0]) : run;
      for (const char letter : letters)
        tokens.push_back(TokenId{letter == '|' ? 26 : letter - 'a'});
    }
    return tokens;
  }

  static std::string Text(std::span<const TokenId> tokens) {
    std::string text;
    for (const TokenId token : tokens) {
      text.push_back(Index(token) == 26 ? '|' : static_cast<char>('a' + Index(token)));
    }
    return text;
  }

  // What the model answers at this row: the script, if the text has followed it so far.
  TokenId Answer(const PlannedSample& sample) {
    const std::span<const float> logits = runner_->logits(sample.logits_row);
    if (sample.ahead.empty()) {
      const std::vector<float> right = runner_->Logits(sample.sequence->known());
      EXPECT_TRUE(std::equal(logits.begin(), logits.end(), right.begin())) << "wrong KV was read";
    }
    SamplerScratch scratch(kLettersVocab);
    const auto script = says_.find(sample.request);
    if (script != says_.end()) {
      const std::span<const TokenId> generated = sample.sequence->generated();
      std::vector<TokenId> said(generated.begin(), generated.end());
      said.insert(said.end(), sample.ahead.begin(), sample.ahead.end());
      const std::vector<TokenId>& says = script->second;
      if (said.size() < says.size() && std::equal(said.begin(), said.end(), says.begin())) {
        std::vector<float> scripted(logits.begin(), logits.end());
        scripted[static_cast<size_t>(Index(says[said.size()]))] = 100.0f;
        return sample.sequence->Choose(scripted, scratch, sample.ahead);
      }
    }
    return sample.sequence->Choose(logits, scratch, sample.ahead);
  }

  std::string NameOf(RequestId id, uint32_t choice) const {
    return choice == 0 ? names_.at(id) : fmt::format("{}/{}", names_.at(id), choice);
  }

  std::string Ends(const StepOutcome& outcome) const {
    static constexpr const char* kEnds[] = {"finished", "cancelled", "timed out", "shut down"};
    std::string out;
    for (const RequestEnded& ended : outcome.ended) {
      out += fmt::format(" | {} {} cached={} preempted={}", names_.at(ended.request),
                         kEnds[static_cast<int>(ended.summary.end)], ended.summary.cached_tokens,
                         ended.summary.preemptions);
      const uint64_t loaded = ended.summary.stored_tokens.all();
      if (loaded > 0) out += fmt::format(" loaded={}", loaded);
      const uint32_t stateless = ended.summary.stateless_tokens;
      if (stateless > 0) out += fmt::format(" stateless={}", stateless);
      const StoreSkip skip =
          ended.summary.store_skips[static_cast<size_t>(BlockStore::Kind::kDisk)];
      if (skip != StoreSkip::kNone)
        out += fmt::format(" ({})", kStoreSkipNames[static_cast<size_t>(skip)]);
      if (ended.summary.draft_tokens == 0) continue;
      out += fmt::format(" generated={} drafts={} right={}", ended.summary.generated_tokens,
                         ended.summary.draft_tokens, ended.summary.accepted_draft_tokens);
    }
    return out;
  }

  std::string Describe(const StoreCommands& commands) {
    std::string out;
    if (!commands.copies_out.empty())
      out += fmt::format(" copy-out*{}", commands.copies_out.size());
    if (!commands.copies_in.empty()) out += fmt::format(" copy-in*{}", commands.copies_in.size());
    if (!commands.offers.empty()) out += fmt::format(" offer*{}", commands.offers.size());
    for (const StoreCommands::Find& each : commands.finds) {
      tickets_.insert(each.find.ticket);
      out += fmt::format(" {}[{},{})",
                         each.find.ticket == 0  ? "touch"
                         : each.find.needed > 0 ? "find"
                                                : "ask",
                         each.find.first, each.find.names.size());
    }
    for (const StoreCommands::Load& each : commands.loads) {
      if (each.blocks.front().group == kv_.layout.state_group()) {
        // The first piece of a state is no part of the question for the others (state_load.h).
        EXPECT_TRUE(each.blocks.size() == 1 || tickets_.contains(each.load.ticket));
        out += fmt::format(" load-pieces*{}", each.blocks.size());
        continue;
      }
      EXPECT_TRUE(tickets_.contains(each.load.ticket)) << "a load without the ticket of its find";
      const auto count = std::count_if(each.blocks.begin(), each.blocks.end(),
                                       [](const auto& block) { return block.group == 0; });
      out += fmt::format(" load[{},{})", each.load.first, each.load.first + count);
    }
    if (!commands.lost.empty()) out += fmt::format(" lost*{}", commands.lost.size());
    if (!commands.stopped.empty()) out += " stop";
    return out.empty() ? out : "stores " + out + "\n";
  }

  std::string Step() {
    StepOutcome outcome;
    const SchedulerCounters before = scheduler_->counters();
    StoreNews& news = stores_->Collect();
    StepPlan& plan = scheduler_->Plan(now_, news, &outcome);
    std::string out = Describe(plan.stores) + "plan   ";
    for (size_t i = 0; i < plan.batch.sequences.size(); ++i) {
      const BatchSequence& sequence = plan.batch.sequences[i];
      const size_t drafts = plan.draft_rows == 0 ? 0 : sequence.tokens.size() - 1;
      out += fmt::format(" {}[{},{})", NameOf(plan.members[i].request, plan.members[i].choice),
                         sequence.start, sequence.start + sequence.tokens.size() - drafts);
      if (drafts > 0) out += "+" + Text(sequence.tokens.last(drafts));
    }
    if (plan.batch.sequences.empty()) out += " nothing";
    out += Ends(outcome);
    const uint64_t preempted = scheduler_->counters().preemptions - before.preemptions;
    if (preempted > 0) out += fmt::format(" | preempted {}", preempted);
    out += fmt::format(" | running {} waiting {}\n", scheduler_->counters().running,
                       scheduler_->counters().waiting);
    now_ += kStepUs;
    stores_->CarryOut(plan.stores);
    runner_->CopyKv(plan.copies);
    if (plan.batch.sequences.empty()) return out;
    runner_->Run(plan.batch);
    std::vector<SampledToken> tokens, scores(plan.scores.size());
    for (const PlannedSample& sample : plan.samples) tokens.push_back({Answer(sample), {}});
    StepOutcome committed;
    scheduler_->Commit(tokens, scores, now_, took_us_, &committed);
    scheduler_->CheckInvariants();
    out += "commit ";
    for (const RequestEvent& event : committed.events) {
      if (event.event.of_prompt) continue;
      out += fmt::format(" {}+={}", NameOf(event.request, event.event.choice), event.event.text);
    }
    return out + Ends(committed) + "\n";
  }

  std::unique_ptr<Tokenizer> tokenizer_ = Letters();
  TimeUs took_us_ = 0;
  SchedulerOptions options_;
  StepCost::Options cost_ = {.attention_macs = 0, .initial_macs_per_us = 1};
  FakeModelRunner::Options fake_;
  KvCache::Options kv_;
  std::unique_ptr<FakeModelRunner> runner_;
  std::unique_ptr<KvCache> cache_;
  std::unique_ptr<FaultyStore> store_;  // nullptr: none.
  std::unique_ptr<StoreClient> stores_;
  ClearGenerations generations_;
  std::unique_ptr<Scheduler> scheduler_;
  TimeUs now_ = 0;
  uint64_t next_id_ = 1;
  std::set<uint64_t> tickets_;
  std::map<std::string, RequestId> ids_;
  std::map<RequestId, std::string> names_;
  std::map<RequestId, std::vector<TokenId>> says_;
};

// The file with every stanza's output replaced by what the scheduler says.
std::string Replay(const std::string& source) {
  Transcript transcript;
  std::string out, pending, line;
  bool in_output = false;
  std::istringstream lines(source);
  while (std::getline(lines, line)) {
    if (line == "----") {
      out += "----\n" + pending;
      pending.clear();
      in_output = true;
    } else if (line.empty()) {
      out += "\n";
      in_output = false;
    } else if (!in_output) {
      out += line + "\n";
      if (line[0] != '#') pending += transcript.Execute(line);
    }
  }
  return out;
}

TEST(SchedulerTranscript, SaysWhatTheFilesSay) {
  int files = 0;
  for (const auto& entry : std::filesystem::directory_iterator(KVASIR_TESTDATA_DIR)) {
    if (entry.path().extension() != ".txt") continue;
    ++files;
    SCOPED_TRACE(entry.path().filename().string());
    std::stringstream source;
    source << std::ifstream(entry.path()).rdbuf();
    const std::string replayed = Replay(source.str());
    if (std::getenv("KVASIR_REWRITE") != nullptr) {
      std::ofstream(entry.path()) << replayed;
    } else {
      EXPECT_EQ(replayed, source.str());
    }
  }
  EXPECT_GE(files, 8);
}

}  // namespace
}  // namespace kvasir
