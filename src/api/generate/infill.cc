// POST /infill: the code that belongs between a prefix and a suffix, with other files as context.
#include "protocol/infill/infill.h"

#include <algorithm>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "api/adapter_choice.h"
#include "api/generate/generation_exchange.h"
#include "api/handlers.h"

namespace kvasir {
namespace {

// The prompt of a request. All of its texts are plain text, whatever they spell.
class InfillPrompt {
 public:
  InfillPrompt(const ServedModel& model, StopCheck stop)
      : model_(model), marks_(*model.text->infill()), stop_(std::move(stop)) {}

  std::optional<ApiError> Make(const InfillRequest& request, std::vector<TokenId>* out) {
    std::vector<TokenId> middle;
    marks_.Append(Tokens(request.prefix), Tokens(request.suffix), &middle);
    Add(Tokens(request.begun), &middle);
    const Tokenizer& tokenizer = model_.text->tokenizer();
    if (tokenizer.adds_bos()) out->push_back(*tokenizer.bos());
    // Editors leave it to the server to drop files. The answer keeps up to a quarter of the context.
    const uint32_t context = model_.context_tokens;
    const size_t needed =
        out->size() + middle.size() +
        std::min(request.generation.max_tokens.value_or(context), context / 4 + 1);
    Add(Files(request.files, context - std::min<size_t>(context, needed)), out);
    Add(middle, out);
    return error_;
  }

  bool dropped_files() const { return dropped_files_; }

 private:
  static void Add(const std::vector<TokenId>& tokens, std::vector<TokenId>* out) {
    out->insert(out->end(), tokens.begin(), tokens.end());
  }

  // Empty after an error.
  std::vector<TokenId> Tokens(std::string_view text, std::optional<TokenId> mark = {}) {
    if (!error_.has_value()) error_ = CheckTextLength(model_, text, std::nullopt, "prompt");
    if (error_.has_value()) return {};
    StatusOr<std::vector<TokenId>> tokens =
        model_.text->tokenizer().Encode(text, {.add_bos = false}, stop_);
    if (!tokens.ok()) {
      error_ = ErrorFromStatus(tokens.status());
      return {};
    }
    if (mark.has_value()) tokens->insert(tokens->begin(), *mark);
    return *std::move(tokens);
  }

  // The last of the files that fit into `room` tokens. A request names neither its project nor the
  // file that is edited, so they have the names that llama-server gives them.
  std::vector<TokenId> Files(const std::vector<InfillRequest::File>& files, size_t room) {
    const bool named = marks_.file.has_value();
    std::vector<TokenId> tokens;
    if (named && marks_.repository.has_value()) tokens = Tokens("myproject\n", marks_.repository);
    std::vector<TokenId> last;
    if (named) last = Tokens("filename\n", marks_.file);
    size_t count = tokens.size() + last.size();
    std::vector<std::vector<TokenId>> kept;
    for (auto file = files.rbegin(); file != files.rend() && !error_.has_value(); ++file) {
      std::string text = named ? file->name + "\n" + file->text : file->text;
      if (!text.ends_with('\n')) text += '\n';
      dropped_files_ = CheckTextLength(model_, text, std::nullopt, "prompt").has_value();
      if (dropped_files_) break;
      std::vector<TokenId> of_file = Tokens(text, marks_.file);
      count += of_file.size();
      dropped_files_ = count > room;
      if (dropped_files_) break;
      kept.push_back(std::move(of_file));
    }
    if (kept.empty()) return {};
    for (auto file = kept.rbegin(); file != kept.rend(); ++file) Add(*file, &tokens);
    Add(last, &tokens);
    return tokens;
  }

  const ServedModel& model_;
  const InfillMarks& marks_;
  const StopCheck stop_;
  std::optional<ApiError> error_;
  bool dropped_files_ = false;
};

}  // namespace

void HandleInfill(const ApiCall& call) {
  const ServedModel& model = *call.model;
  InfillRequest request;
  std::optional<ApiError> error =
      ParseInfillRequest(call.TakeBody(), call.schema_context(), &request);
  if (!error.has_value()) error = call.CheckModelName(request.generation.model);
  if (!error.has_value()) error = CheckInfill(model, "input_suffix");
  if (error.has_value()) return call.Fail(*error);
  InfillPrompt infill(model, call.stop_check(request.generation.timeout_s));
  Prompt prompt;
  error = infill.Make(request, &prompt.tokens);
  if (error.has_value()) return call.Fail(*error);
  request.generation.answer_schema.reset();  // It is in the grammar, and takes many times its text.
  Generation generation = BeginGeneration(call, std::move(request.generation), 1);
  const Invocations whole = call.adapter.InvocationsIn(prompt.tokens);
  const bool truncated = TruncatePrompt(model, generation.parameters, &prompt);
  error = CheckInvocationKept(call, whole, prompt.tokens, "input_prefix");
  for (const InfillRequest::File& file : request.files) {
    if (error.has_value() || whole.count > 0 || !infill.dropped_files()) break;
    error =
        CheckInvocationKept(call, file.text, /*parse_special=*/false, prompt.tokens, "input_extra");
  }
  if (error.has_value()) return call.Fail(*error);
  if (call.service.options().log_prompts) {
    generation.log_text = generation.tokenizer->Decode(prompt.tokens, {.special = true});
  }
  generation.prompts.front() = std::move(prompt);
  generation.infills = {true};
  error = CheckPrompt(model, generation, 0, "input_prefix", "prompt");
  if (error.has_value()) return call.Fail(*error);
  auto writer =
      MakeInfillWriter(generation, truncated || infill.dropped_files(), model.context_tokens);
  GenerationExchange::Start(call, std::move(generation), std::move(writer));
}

}  // namespace kvasir
