// kvasir perplexity: how well a model predicts given texts, and how much of that a KV type costs.
#include "engine/perplexity.h"

#include <cstdio>
#include <nlohmann/json.hpp>
#include <string>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/counted.h"
#include "base/json.h"
#include "cli/command.h"
#include "cli/model_options.h"
#include "cli/output.h"
#include "cli/text_input.h"
#include "io/terminal.h"
#include "server/flags/option_values.h"
#include "server/model/model_path.h"
#include "server/model/open_model.h"

namespace kvasir {
namespace {

constexpr uint32_t kDefaultWindow = 512;
// Rows of a step, and of logits held at once: 64 of Gemma's are 67 MB, for each KV type.
constexpr uint32_t kRows = 256;
constexpr uint32_t kPerplexityRows = 64;

// A runner and a cache of one KV type. The weights belong to the loaded model.
struct OwnedSubject {
  std::unique_ptr<ModelRunner> runner;
  std::unique_ptr<KvCache> kv;
};

struct Text {
  std::string name;
  std::vector<TokenId> tokens;  // Without BOS.
};

class PerplexityCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"perplexity"}; }
  std::string description() const override {
    return "Measure a model's perplexity on texts, and what a KV type changes";
  }
  std::vector<std::string> usual_options() const override {
    return {"--file", "--ctx", "--kv-type"};
  }

  void Register(Options& options) override {
    flags_.context_tokens = kDefaultWindow;
    AddModelOptions(options, flags_, kMinPerplexityWindow,
                    "Tokens in a window; each is predicted from at least half a window");
    options.Add("-f,--file", &files_, "Texts in UTF-8; - is standard input")
        .Type("FILE")
        .ManyValues()
        .CommandLineOnly()
        .Required();
    options.AddFlag("--json", &json_, "Print one JSON object");
  }

  StatusOr<int> Run() override {
    std::vector<std::string> contents;
    for (const std::string& file : files_) {
      KV_ASSIGN_OR_RETURN(std::string content, ReadModelText(file));
      if (content.empty()) return InvalidArgument("{}: is empty", InputName(file));
      contents.push_back(std::move(content));
    }
    OpenNeeds needs;
    needs.max_rows = kRows;
    needs.max_logits_rows = kPerplexityRows;
    KV_RETURN_IF_ERROR(FetchModelToLoad(flags_));
    KV_ASSIGN_OR_RETURN(const OpenedModel opened, OpenModel(flags_, needs));
    LoadedModel& model = *opened.model;
    if (!model.text().vectors().has_head) return InvalidArgument("{}", kNoHeadRefusal);
    KV_ASSIGN_OR_RETURN(const std::vector<Text> texts, Tokenize(model.text(), contents));

    // The first subject is what the others are compared with.
    std::vector<PerplexityMeter::Subject> subjects;
    OwnedSubject base;
    if (model.kv().layout().types != KvTypes{}) {
      KV_ASSIGN_OR_RETURN(base, MakeSubject(model, KvTypes{}));
      subjects.push_back({base.runner.get(), base.kv.get()});
    }
    subjects.push_back({&model.runner(), &model.kv()});
    PerplexityMeter meter(std::move(subjects), model.team());
    CatchInterrupts();
    const double start = NowSeconds();
    const Status status = ScoreAll(texts, model.text().tokenizer(), &meter);
    if (status.code() == StatusCode::kCancelled) return kExitInterrupted;
    KV_RETURN_IF_ERROR(status);
    Print(meter.scores(), model.kv().layout(), NowSeconds() - start);
    return kExitOk;
  }

 private:
  StatusOr<std::vector<Text>> Tokenize(const TextModel& model,
                                       const std::vector<std::string>& contents) const {
    std::vector<Text> texts;
    EncodeOptions options;
    options.add_bos = false;  // Every window gets its own.
    for (size_t i = 0; i < contents.size(); ++i) {
      Text text{InputName(files_[i]), model.tokenizer().Encode(contents[i], options)};
      // Without BOS, the first token is not predicted. A spread needs two predicted tokens.
      const size_t least = model.tokenizer().adds_bos() ? 2 : 3;
      if (text.tokens.size() < least) {
        return InvalidArgument("{}: is too short: {}, at least {} are needed", text.name,
                               Counted(text.tokens.size(), "token"), least);
      }
      texts.push_back(std::move(text));
    }
    return texts;
  }

  // The same model and window with KV of another type, on the same weights and threads.
  StatusOr<OwnedSubject> MakeSubject(LoadedModel& model, KvTypes types) const {
    KvCache::Options options;
    options.layout = KvLayoutFor(model.config(), model.kv().layout().block_tokens, types);
    options.block_counts.assign(
        options.layout.group_count(),
        static_cast<uint32_t>(options.layout.SequenceBlocks(model.context_tokens())));
    options.max_sequences = 1;
    options.max_sequence_tokens = model.context_tokens();
    OwnedSubject subject;
    KV_ASSIGN_OR_RETURN(subject.runner, model.MakeRunner(options.layout, options.block_counts, 1,
                                                         model.runner().limits()));
    KV_ASSIGN_OR_RETURN(subject.kv, KvCache::Create(options));
    return subject;
  }

  Status ScoreAll(const std::vector<Text>& texts, const Tokenizer& tokenizer,
                  PerplexityMeter* meter) const {
    size_t total = 0;
    for (const Text& text : texts) total += text.tokens.size();
    const std::optional<TokenId> bos = tokenizer.adds_bos() ? tokenizer.bos() : std::nullopt;
    ProgressBar bar("scoring");
    size_t before = 0;
    for (const Text& text : texts) {
      const Status status =
          meter->Score(text.tokens, bos, flags_.context_tokens, [&](size_t scored) {
            bar.Update(static_cast<double>(before + scored) / static_cast<double>(total));
            return !Interrupted().load();
          });
      if (!status.ok()) return WithPrefix(status, text.name);
      before += text.tokens.size();
    }
    return OkStatus();
  }

  void Print(const std::vector<PerplexityScores>& all, const KvLayout& layout,
             double seconds) const {
    const PerplexityScores& base = all.front();
    const PerplexityScores& scores = all.back();
    const bool compared = all.size() > 1;  // Otherwise it is f16 itself that was measured.
    const double kl = compared ? scores.kl.mean() : 0.0;
    const double top1 = compared ? scores.top1_agreement() : 1.0;
    const double speed = static_cast<double>(scores.nll.count()) / seconds;
    const std::string type = KvTypesName(layout.types);
    if (!json_) {
      PrintOut(
          "perplexity {:.4f} +- {:.4f} over {} tokens ({} KV, {} bytes a token, {:.0f} tokens/s)\n",
          scores.perplexity(), scores.standard_error(), scores.nll.count(), type,
          layout.bytes_per_token(), speed);
      if (!compared) return;
      PrintOut("against f16 ({:.4f}): {:+.3f} % +- {:.3f} %, KL {:.3g}, same best token {:.2f} %\n",
               base.perplexity(), (scores.ratio() - 1) * 100, scores.ratio_standard_error() * 100,
               kl, top1 * 100);
      return;
    }
    Json json;
    json["perplexity"] = scores.perplexity();
    json["stderr"] = scores.standard_error();
    json["tokens"] = scores.nll.count();
    json["kl_vs_f16"] = kl;
    json["kl_stderr"] = scores.kl.standard_error();
    json["top1_vs_f16"] = top1;
    json["ppl_ratio_vs_f16"] = compared ? scores.ratio() : 1.0;
    json["ratio_stderr"] = scores.ratio_standard_error();
    json["perplexity_f16"] = base.perplexity();
    json["model"] = flags_.path;
    json["kv_type"] = type;
    json["kv_bytes_per_token"] = layout.bytes_per_token();
    json["ctx"] = flags_.context_tokens;
    json["files"] = files_;
    json["seconds"] = seconds;
    json["tokens_per_s"] = speed;
    PrintOut("{}\n", DumpJson(json));
  }

  ModelFlags flags_;
  std::vector<std::string> files_;
  bool json_ = false;
};

}  // namespace

std::unique_ptr<Command> MakePerplexityCommand() { return std::make_unique<PerplexityCommand>(); }

}  // namespace kvasir
