#include "hub/repo_version.h"

#include <absl/strings/str_replace.h>
#include <xxhash.h>

#include <filesystem>
#include <memory>
#include <span>
#include <string_view>
#include <utility>
#include <vector>

#include "gguf/tokenizer_fields.h"
#include "hub/adapted_folder.h"
#include "hub/file_names.h"
#include "hub/lora.h"
#include "hub/model_source.h"
#include "hub/repo_files.h"
#include "hub/safetensors.h"
#include "io/text_file.h"
#include "model/config/encoders.h"
#include "model/draft/head_file.h"
#include "model/encoder/text_settings.h"
#include "text/chat/chat_template.h"
#include "text/jinja/json.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {
namespace {

std::string HashOfFacts(std::string_view facts) {
  return fmt::format("{:016x}", XXH3_64bits(facts.data(), facts.size()));
}

// The first line of a saved verdict.
std::string VerdictHeading(const std::string& stamp, ModelVersion::Grade grade) {
  return fmt::format("{} {}\n", stamp, static_cast<int>(grade));
}

Status CheckPlainChat(const TokenizerFields& fields, const Tokenizer& tokenizer) {
  if (!fields.chat_template.has_value()) return NotFound("it has no chat template");
  const auto text_of = [&tokenizer](std::optional<TokenId> id) {
    return id.has_value() ? tokenizer.vocabulary().text(*id) : std::string_view();
  };
  const StatusOr<ChatTemplate> parsed = ChatTemplate::Parse(
      std::string(*fields.chat_template), text_of(tokenizer.bos()), text_of(tokenizer.eos()));
  KV_RETURN_IF_ERROR(WithPrefix(parsed.status(), "its chat template cannot be read"));
  ChatInput chat;
  chat.messages = jinja::ParseJson(R"([{"role": "user", "content": "Why?"}])").value();
  chat.now = ParseIsoTime("2026-01-01").value();
  const StatusOr<TracedText> prompt = parsed->Render(chat);
  KV_RETURN_IF_ERROR(WithPrefix(prompt.status(), "its chat template cannot render a plain chat"));
  if (!parsed->ignores_user()) return OkStatus();
  return InvalidArgument("its chat template leaves out the user's message");
}

// Only its base can show whether the tensors fit.
Status CheckAdapterFolder(const std::string& folder) {
  KV_ASSIGN_OR_RETURN(const std::string settings, ReadText(folder + "/" + kAdapterConfigFile));
  if (!ParseLoraConfig(settings, LoraUse::kUnmerged).ok())
    KV_RETURN_IF_ERROR(ParseLoraConfig(settings, LoraUse::kMerged).status());
  KV_ASSIGN_OR_RETURN(const MappedFile weights,
                      MappedFile::Open(folder + "/" + kAdapterWeightsFile));
  return ReadSafetensors(kAdapterWeightsFile, weights.bytes()).status();
}

// Fails as loading would before it reads the weights.
StatusOr<ModelVersion::Verdict> TryVersion(const std::string& path) {
  if (IsAdapter(path)) {
    KV_RETURN_IF_ERROR(CheckAdapterFolder(path));
    return ModelVersion::Verdict();
  }
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<ModelSource> source, ModelSource::Open(path));
  const GgufFile& file = source->gguf();
  if (file.FindString("general.type") == "adapter" || DraftHeadFile::IsAloneIn(file))
    return ModelVersion::Verdict();
  KV_RETURN_IF_ERROR(CheckModel(file));
  KV_ASSIGN_OR_RETURN(const TokenizerFields fields, ReadTokenizerFields(file));
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<Tokenizer> tokenizer, Tokenizer::Create(fields));
  if (IsTextEncoder(file)) return ModelVersion::Verdict();
  KV_ASSIGN_OR_RETURN(const ModelConfig config, ReadModelConfig(file));
  if (tokenizer->vocab_size() > config.vocab_size)
    return InvalidArgument("the tokenizer has more tokens than the embedding has rows");
  const Status chat = CheckPlainChat(fields, *tokenizer);
  if (chat.ok()) return ModelVersion::Verdict();
  return ModelVersion::Verdict{ModelVersion::Grade::kCannotChat, std::string(MessageOf(chat))};
}

// Such a failure says nothing about the version.
bool IsFaultOfMachine(const Status& status) {
  return absl::IsResourceExhausted(status) || absl::IsPermissionDenied(status) ||
         absl::IsInternal(status);
}

// The reader of a problem knows the repository and the commit, and never sees an outline.
std::string WithoutPlace(std::string_view problem, const std::filesystem::path& path) {
  std::error_code error;
  const std::string folder = std::filesystem::is_directory(path, error) ? path : path.parent_path();
  return absl::StrReplaceAll(std::string(problem), {{folder + ": ", ""}, {folder + "/", ""}});
}

}  // namespace

ModelVersion::ModelVersion(std::string path) : path_(std::move(path)) {
  std::vector<std::filesystem::path> files = EntriesOf(path_);
  if (files.empty()) files = PartsOfFile(path_);
  std::string targets, dates;
  for (const std::filesystem::path& file : files) {
    // A snapshot's files are links to blobs, whose names are their checksums.
    std::error_code error;
    targets += fmt::format("{} {}\n", file.filename().native(),
                           std::filesystem::canonical(file, error).native());
    dates += VersionOfFile(file) + "\n";
  }
  content_ = HashOfFacts(targets);
  files_stamp_ = HashOfFacts(dates);
  check_stamp_ = HashOfFacts(VersionOfProgram() + dates);
}

StatusOr<std::string> ModelVersion::RegressionFrom(ModelVersion& older) {
  if (content_ == older.content_) return std::string();
  KV_ASSIGN_OR_RETURN(const Verdict own, Check());
  if (own.grade == Grade::kWorks) return std::string();
  KV_ASSIGN_OR_RETURN(const Verdict other, older.Check());
  return own.grade < other.grade ? own.problem : std::string();
}

StatusOr<bool> ModelVersion::IsBroken() {
  KV_ASSIGN_OR_RETURN(const Verdict verdict, Check());
  return verdict.grade == Grade::kBroken;
}

void ModelVersion::NoteBroken(const std::string& problem) const {
  WriteVerdict(files_stamp_, {Grade::kBroken, WithoutPlace(problem, path_)});
}

StatusOr<ModelVersion::Verdict> ModelVersion::Check() {
  if (!verdict_.has_value()) verdict_ = ReadVerdict();
  if (verdict_.has_value()) return *verdict_;
  const StatusOr<Verdict> tried = TryVersion(path_);
  if (IsFaultOfMachine(tried.status())) return tried.status();
  verdict_ =
      tried.value_or(Verdict{Grade::kBroken, WithoutPlace(MessageOf(tried.status()), path_)});
  WriteVerdict(check_stamp_, *verdict_);  // In a read-only cache, each process checks again.
  return *verdict_;
}

std::string ModelVersion::VerdictPath() const {
  const std::filesystem::path root = path_.substr(0, path_.rfind("/snapshots/"));
  if (!IsCommit(CommitInPath(path_)) || RepoOfCacheFolder(root.filename()).empty()) return "";
  return root / "kvasir-checks" / content_;
}

std::optional<ModelVersion::Verdict> ModelVersion::ReadVerdict() const {
  const std::string text = ReadText(VerdictPath()).value_or("");
  for (const Grade grade : {Grade::kBroken, Grade::kCannotChat, Grade::kWorks}) {
    for (const std::string& stamp : {files_stamp_, check_stamp_}) {
      const std::string heading = VerdictHeading(stamp, grade);
      if (text.starts_with(heading)) return Verdict{grade, text.substr(heading.size())};
    }
  }
  return std::nullopt;
}

void ModelVersion::WriteVerdict(const std::string& stamp, const Verdict& verdict) const {
  const std::string place = VerdictPath();
  if (!place.empty())
    KeepText(place, VerdictHeading(stamp, verdict.grade) + verdict.problem).IgnoreError();
}

CachedModel BestVersionOf(const std::vector<std::string>& paths) {
  CachedModel cached = {paths.front()};
  if (paths.size() == 1) return cached;
  ModelVersion best(cached.path);
  for (const std::string& path : std::span(paths).subspan(1)) {
    ModelVersion older(path);
    const StatusOr<std::string> problem = best.RegressionFrom(older);
    cached.is_certain &= problem.ok();
    if (!problem.ok() || problem->empty()) continue;
    if (cached.passed_over.empty()) cached.passed_over = PassedOverText(cached.path, *problem);
    cached.path = path;
    best = std::move(older);
  }
  return cached;
}

std::string PassedOverText(const std::string& path, const std::string& problem) {
  return fmt::format("commit {} is passed over: {}", CommitInPath(path), problem);
}

}  // namespace kvasir
