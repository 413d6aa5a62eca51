// kvasir logits: the logits after given tokens, for comparison with other engines.
#include <algorithm>
#include <cmath>
#include <cstdio>
#include <numeric>
#include <string>
#include <vector>

#include "cli/command.h"
#include "cli/model_options.h"
#include "cli/output.h"
#include "engine/token_run.h"
#include "kernels/rows/logits_row.h"
#include "kernels/rows/row_ops.h"
#include "model/draft/draft_head.h"
#include "model/reference/forward.h"
#include "server/flags/option_values.h"
#include "server/model/adapter_plan.h"
#include "server/model/fetch_adapters.h"
#include "server/model/model_path.h"
#include "server/model/open_model.h"

namespace kvasir {
namespace {

// Rows of logits held at once while all positions are asked for: 64 of Gemma's are 67 MB.
constexpr uint32_t kLogitsRows = 64;

class LogitsCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"logits"}; }
  std::string description() const override {
    return "Print the logits that follow the given tokens as JSON";
  }
  std::vector<std::string> usual_options() const override {
    return {"--tokens", "--positions", "--top"};
  }

  void Register(Options& options) override {
    AddModelOptions(options, flags_);
    options.Add("--tokens", &tokens_, "Token ids to compute, such as 1,2,3")
        .Type("IDS")
        .Check(ParseProblem<ParseTokenIds>)
        .Required();
    options
        .Add("--positions", &positions_,
             "Positions whose logits to print, such as 0,2, or all (default: the last)")
        .Type("LIST")
        .Check([](const std::string& text) {
          return text == "all" ? std::string() : ParseProblem<ParseIntegers>(text);
        });
    options.Add("--top", &top_, "How many logits of each position, largest first")
        .Type("N")
        .Range(1, 1 << 22)
        .ShowDefault();
    options.AddFlag("--reference", &reference_,
                    "Compute with dequantized weights in double precision (slow)");
    options
        .Add("--guesses", &guesses_,
             "Print the MTP head's logits instead, for N of the tokens in a row from each position")
        .Type("N")
        .Range(1u, kMaxDraftTokens);
    options
        .Add("--draft", &draft_.path,
             "With --guesses: use this Gemma 4 assistant instead of the model's MTP head")
        .Type("MODEL");
  }

  StatusOr<int> Run() override {
    KV_ASSIGN_OR_RETURN(const std::vector<TokenId> tokens, ParseTokenIds(tokens_));
    KV_ASSIGN_OR_RETURN(const std::vector<uint32_t> positions, Positions(tokens.size()));
    KV_RETURN_IF_ERROR(guesses_ > 0 ? FetchModelToLoad(flags_) : FetchWithAdapters(flags_));
    if (guesses_ > 0) return RunGuesses(tokens, positions);
    if (!draft_.path.empty()) return InvalidArgument("--draft needs --guesses");
    return reference_ ? RunReference(tokens, positions) : RunFast(tokens, positions);
  }

 private:
  // Ascending, each once.
  StatusOr<std::vector<uint32_t>> Positions(size_t token_count) const {
    std::vector<uint32_t> positions;
    if (positions_ == "all") {
      positions.resize(token_count);
      std::iota(positions.begin(), positions.end(), 0u);
      return positions;
    }
    if (positions_.empty()) return std::vector<uint32_t>{static_cast<uint32_t>(token_count - 1)};
    KV_ASSIGN_OR_RETURN(const std::vector<int64_t> numbers, ParseIntegers(positions_));
    for (const int64_t number : numbers) {
      if (number < 0 || static_cast<size_t>(number) >= token_count) {
        return InvalidArgument("--positions: {} is not a position of --tokens; these are 0 to {}",
                               number, token_count - 1);
      }
      positions.push_back(static_cast<uint32_t>(number));
    }
    // Printed in ascending order, each once: they are computed chunk by chunk.
    std::sort(positions.begin(), positions.end());
    positions.erase(std::unique(positions.begin(), positions.end()), positions.end());
    return positions;
  }

  static Status CheckFits(const std::vector<TokenId>& tokens, const ModelConfig& config) {
    KV_RETURN_IF_ERROR(CheckTokenIds(tokens, config.vocab_size));
    if (tokens.size() > config.context_length) {
      return InvalidArgument("--tokens has {} tokens, the model's context is {}", tokens.size(),
                             config.context_length);
    }
    return OkStatus();
  }

  // Prints one position; `logits` in any float type.
  template <typename Row>
  void Print(uint32_t position, double log_sum_exp, const Row& logits,
             const std::vector<uint32_t>& ids, std::string_view more_fields = "") {
    std::string line = fmt::format("{}\n {{\"position\": {}, {}\"logsumexp\": {:.9g}, \"ids\": [",
                                   first_ ? "" : ",", position, more_fields, log_sum_exp);
    first_ = false;
    for (size_t i = 0; i < ids.size(); ++i) line += fmt::format("{}{}", i ? ", " : "", ids[i]);
    line += "], \"logits\": [";
    for (size_t i = 0; i < ids.size(); ++i) {
      line += fmt::format("{}{:.9g}", i ? ", " : "", logits[ids[i]]);
    }
    PrintOut("{}]}}", line);
  }

  template <typename Row>
  std::vector<uint32_t> BestIds(const Row& logits) const {
    std::vector<uint32_t> ids(logits.size());
    std::iota(ids.begin(), ids.end(), 0u);
    const size_t count = std::min<size_t>(top_, ids.size());
    std::partial_sort(ids.begin(), ids.begin() + static_cast<ptrdiff_t>(count), ids.end(),
                      [&logits](uint32_t a, uint32_t b) {
                        return logits[a] > logits[b] || (logits[a] == logits[b] && a < b);
                      });
    ids.resize(count);
    return ids;
  }

  StatusOr<int> RunFast(const std::vector<TokenId>& tokens,
                        const std::vector<uint32_t>& positions) {
    OpenNeeds needs;
    needs.max_logits_rows = kLogitsRows;
    needs.context_tokens = static_cast<uint32_t>(tokens.size());
    needs.context_advice = "give fewer --tokens";
    KV_ASSIGN_OR_RETURN(const OpenedModel opened, OpenModelOrEarlier(flags_, needs));
    LoadedModel& model = *opened.model;
    if (!model.text().vectors().has_head) return InvalidArgument("{}", kNoHeadRefusal);
    KV_RETURN_IF_ERROR(CheckFits(tokens, model.config()));

    TokenRun run(model.runner(), model.kv());
    if (const auto adapter = DefaultAdapter(opened.adapters).For(tokens))
      run.set_adapter({adapter->id, adapter->scale, adapter->start});
    PrintOut("{{\"positions\": [");
    for (size_t done = 0; done < tokens.size();) {
      const size_t rows = std::min<size_t>(kLogitsRows, tokens.size() - done);
      KV_RETURN_IF_ERROR(
          ComputeChunk(model, run, std::span(tokens).subspan(done, rows), positions));
      done += rows;
    }
    PrintOut("\n]}}\n");
    return kExitOk;
  }

  Status ComputeChunk(LoadedModel& model, TokenRun& run, std::span<const TokenId> chunk,
                      const std::vector<uint32_t>& wanted) {
    const uint32_t start = run.computed();
    const uint32_t rows = static_cast<uint32_t>(chunk.size());
    const auto first = std::lower_bound(wanted.begin(), wanted.end(), start);
    const bool any = first != wanted.end() && *first < start + rows;
    const uint32_t logits_begin = any ? *first - start : rows;
    KV_RETURN_IF_ERROR(run.Compute(chunk, logits_begin));
    for (auto at = first; at != wanted.end() && *at < start + rows; ++at) {
      const std::span<const float> row = model.runner().logits(*at - start - logits_begin);
      Print(*at, static_cast<double>(LogSumExp(row)), row, BestIds(row));
    }
    return OkStatus();
  }

  // Each position is a sequence of its own, which reuses the cached KV of those before it.
  StatusOr<int> RunGuesses(const std::vector<TokenId>& tokens,
                           const std::vector<uint32_t>& positions) {
    if (reference_) return InvalidArgument("--guesses does not go with --reference");
    if (positions.front() == 0) return InvalidArgument("--guesses needs positions from 1 on");
    if (!draft_.path.empty()) KV_RETURN_IF_ERROR(FetchModelToLoad(&draft_, flags_.models_dir));
    OpenNeeds needs;
    needs.context_tokens = static_cast<uint32_t>(tokens.size());
    needs.context_advice = "give fewer --tokens";
    needs.draft = draft_;
    needs.own_head = true;
    KV_ASSIGN_OR_RETURN(const OpenedModel opened, OpenModelOrEarlier(flags_, needs));
    LoadedModel& model = *opened.model;
    if (model.head() == nullptr) {
      return InvalidArgument(
          "--guesses needs a model with an MTP head, or its assistant as --draft");
    }
    KV_RETURN_IF_ERROR(CheckFits(tokens, model.config()));
    PrintOut("{{\"positions\": [");
    for (const uint32_t position : positions)
      KV_RETURN_IF_ERROR(PrintGuesses(model, tokens, position));
    PrintOut("\n]}}\n");
    return kExitOk;
  }

  Status PrintGuesses(LoadedModel& model, std::span<const TokenId> tokens, uint32_t position) {
    const BlockHash root = model.Root("");
    const std::span<const TokenId> before = tokens.first(position);
    const std::vector<BlockHash> names = HashBlocks(root, before, model.kv().layout().block_tokens);
    TokenRun run(model.runner(), model.kv(), {root, before, names});
    const uint32_t cached = run.computed();
    while (run.computed() < position) {
      const uint32_t rows = std::min(kLogitsRows, position - run.computed());
      KV_RETURN_IF_ERROR(run.Compute(before.subspan(run.computed(), rows), rows - 1));
    }
    DraftHead& head = *model.head();
    if (!head.CanGuess(run.view(), position)) return OkStatus();
    for (uint32_t guess = 0; guess < guesses_ && position + guess < tokens.size(); ++guess) {
      head.AddGuess(run.view(), tokens.first(position + 1), tokens.subspan(position + 1, guess));
      head.Guess();
      const std::span<const float> row = head.guess_logits(0).values;
      std::vector<uint32_t> ids = BestIds(row);
      std::erase_if(ids, [row](uint32_t id) { return !std::isfinite(row[id]); });
      Print(position + guess, static_cast<double>(LogSumExp(row)), row, ids,
            fmt::format("\"guess\": {}, \"cached_tokens\": {}, ", guess, cached));
    }
    return OkStatus();
  }

  StatusOr<int> RunReference(const std::vector<TokenId>& tokens,
                             const std::vector<uint32_t>& positions) {
    KV_ASSIGN_OR_RETURN(const int threads, ApplyMachineFlags(flags_));
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<ModelSource> source, ModelSource::Open(flags_));
    source->PrepareAll();
    KV_ASSIGN_OR_RETURN(const AdapterPlan adapters, AdapterPlan::Open(flags_, *source));
    KV_RETURN_IF_ERROR(
        source->Explain(PrintReference(source->gguf(), adapters, threads, tokens, positions)));
    return kExitOk;
  }

  Status PrintReference(const GgufFile& gguf, const AdapterPlan& adapters, int threads,
                        const std::vector<TokenId>& tokens,
                        const std::vector<uint32_t>& positions) {
    KV_ASSIGN_OR_RETURN(const ModelConfig config, ReadModelConfig(gguf));
    KV_RETURN_IF_ERROR(CheckFits(tokens, config));
    ReferenceModel model(gguf, config, threads);
    if (const auto adapter = DefaultAdapter(adapters.adapters()).For(tokens))
      KV_RETURN_IF_ERROR(
          model.SetAdapter(adapters.source(adapter->id), adapter->scale, adapter->start));
    KV_ASSIGN_OR_RETURN(const std::vector<std::vector<double>> rows,
                        model.Logits(tokens, positions));
    PrintOut("{{\"positions\": [");
    for (size_t i = 0; i < positions.size(); ++i) {
      const std::vector<double>& row = rows[i];
      const double max = *std::max_element(row.begin(), row.end());
      double sum = 0.0;
      for (const double logit : row) sum += std::exp(logit - max);
      Print(positions[i], max + std::log(sum), row, BestIds(row));
    }
    PrintOut("\n]}}\n");
    return OkStatus();
  }

  ModelFlags flags_;
  std::string tokens_;
  std::string positions_;
  uint32_t top_ = 256;
  uint32_t guesses_ = 0;  // 0: the model's logits.
  ModelPath draft_;
  bool reference_ = false;
  bool first_ = true;
};

}  // namespace

std::unique_ptr<Command> MakeLogitsCommand() { return std::make_unique<LogitsCommand>(); }

}  // namespace kvasir
