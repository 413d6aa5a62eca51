#include "server/parent/model_catalog.h"

#include <netinet/in.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <filesystem>
#include <set>
#include <span>

#include "catalog/shard_set.h"
#include "hub/adapted_folder.h"
#include "hub/file_names.h"
#include "hub/quantized_copy.h"
#include "io/log.h"
#include "model/config/encoders.h"
#include "server/model/default_draft.h"
#include "server/model/model_templates.h"
#include "server/model/ollama_model.h"
#include "server/model_card.h"
#include "server/packed.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

constexpr uint32_t kMaxSharers = 3;

// A socket that is bound and does not listen keeps its port for a child, also while that one sleeps.
StatusOr<uint32_t> HoldPort(const Descriptor& socket) {
  sockaddr_in address = {
      .sin_family = AF_INET, .sin_port = 0, .sin_addr = {htonl(INADDR_LOOPBACK)}, .sin_zero = {}};
  socklen_t bytes = sizeof(address);
  auto* const any = reinterpret_cast<sockaddr*>(&address);
  const int on = 1;
  if (::bind(socket.get(), any, bytes) != 0 || ::getsockname(socket.get(), any, &bytes) != 0 ||
      ::setsockopt(socket.get(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on)) != 0) {
    return Internal("cannot get a port on 127.0.0.1 for a model's server: {}",
                    std::strerror(errno));
  }
  return ntohs(address.sin_port);
}

// The state of the files that decide a model's answers. Kvasir's copy of them is not among these.
struct InputState {
  std::string version;  // Unlike `stamp`, it outlasts chmod and chown.
  std::string stamp;    // It also covers the copy, and the folder in which companions may appear.
  ModelCatalog::Date last_change = {};
  ModelCatalog::Date oldest_shard = ModelCatalog::Date::max();
  ModelCatalog::Date newest_shard = {};
};

InputState StateOfInputs(const LocalModel& model) {
  const ModelPath& files = model.files;
  std::vector<std::string> paths = QuantizedCopy::InputsOf(model.input);
  paths.insert(paths.end(), {files.encoder, files.head});
  InputState state = {files.preset.digest + model.conversion,
                      model.argument + model.problem.ToString() + VersionOfFile(files.path) +
                          VersionOfFile(std::filesystem::path(files.path).parent_path())};
  for (const std::string& path : paths) {
    struct stat file = {};
    if (::stat(path.c_str(), &file) != 0) continue;
    const ModelCatalog::Date changed(std::chrono::seconds(file.st_ctim.tv_sec) +
                                     std::chrono::nanoseconds(file.st_ctim.tv_nsec));
    state.version += fmt::format(" {} {} {}.{}", file.st_ino, file.st_size, file.st_mtim.tv_sec,
                                 file.st_mtim.tv_nsec);
    state.last_change = std::max(state.last_change, changed);
    if (path.find("-of-", path.rfind('/')) == std::string::npos) continue;
    state.oldest_shard = std::min(state.oldest_shard, changed);
    state.newest_shard = std::max(state.newest_shard, changed);
  }
  state.stamp += fmt::format("{} {}", state.version, state.last_change.time_since_epoch().count());
  return state;
}

// The clock of a file server may be ahead.
bool HasRested(const InputState& state, std::chrono::seconds time, ModelCatalog::Date now) {
  return std::chrono::abs(now - state.last_change) >= time;
}

// Shards from before and after `old_change` together look whole, and a trainer may pause between two.
bool AwaitsShards(const InputState& state, ModelCatalog::Date old_change, ModelCatalog::Date now) {
  return state.oldest_shard <= old_change && old_change < state.newest_shard &&
         !HasRested(state, ShardSet::kMaxPause, now);
}

// The last copy answers at once. A child would wait if no load has noted the shards.
void AvoidMixedShards(LocalModel& model, ModelCatalog::Date now) {
  if (!model.is_outdated || model.lacks_source) return;
  std::error_code error;
  const auto copied_at = std::filesystem::last_write_time(model.place, error);
  if (!error && AwaitsShards(StateOfInputs(model), std::chrono::file_clock::to_sys(copied_at), now))
    model = AsLastCopy(std::move(model));
}

Status CheckWhole(const LocalModel& model, const std::string& models_dir) {
  KV_RETURN_IF_ERROR(ShardSet(model.input, ModelsFolder(models_dir)).Check());
  if (IsAdapter(model.input)) return OkStatus();
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<ModelSource> source, ModelSource::Open(model.input));
  return source->Explain(CheckModel(source->gguf()));
}

// Whether new files may replace a loaded model, whose files were last written at `loaded_change`.
bool IsReadyToReplace(const LocalModel& model, const InputState& state,
                      ModelCatalog::Date loaded_change, ModelCatalog::Date now,
                      const std::string& models_dir, std::string& broken_stamp) {
  if (model.files.preset.is_ollamas()) return true;  // Ollama writes the manifest last.
  if (state.stamp == broken_stamp || !HasRested(state, std::chrono::seconds(2), now) ||
      AwaitsShards(state, loaded_change, now))
    return false;
  const Status whole = CheckWhole(model, models_dir);
  if (whole.ok()) return true;
  broken_stamp = state.stamp;
  LogLine(fmt::format("{} keeps its loaded version: {}", model.name, MessageOf(whole)));
  return false;
}

// Equal for the names that give the same answers.
std::string IdentityOf(const LocalModel& model, ServerConfig config) {
  const bool follows_fast = model.kind == LocalModel::Kind::kOriginal && !model.conversion.empty();
  const std::string type = follows_fast && config.model.fast ? "R8" : model.conversion;
  std::error_code error;
  config.model.path = std::filesystem::weakly_canonical(model.input, error);
  // A link in another folder may have other companions than its target.
  config.model.encoder =
      std::filesystem::weakly_canonical(std::filesystem::path(model.input).parent_path(), error);
  config.model.preset = model.files.preset;
  config.model.lost_folder = model.files.lost_folder;
  return type + PackMessage(ParentLink{std::move(config)});
}

// Where the symbolic links of PATH[:TYPE] lead now. Empty if there is no such path.
std::string TargetOfPath(const std::string& typed) {
  std::error_code error;
  const bool has_type = !std::filesystem::exists(typed, error);
  return std::filesystem::canonical(has_type ? typed.substr(0, typed.rfind(':')) : typed, error);
}

std::string PreviewCard(const ModelSource& source, const ServerConfig& config) {
  const ModelTemplates chosen =
      PreviewTemplates(source.gguf(), config.model.preset, config.template_source)
          .value_or(ModelTemplates());
  return CardOf(source, chosen.chat, chosen.spare.has_value() ? &*chosen.spare : nullptr, config);
}

// A model that cannot be read says why when a request names it.
ExpectedModel Preview(const ParentLink& link, const ModelPath& files, std::string* card = nullptr) {
  const StatusOr<std::unique_ptr<ModelSource>> source = ModelSource::Open(files);
  if (!source.ok()) return {};
  ServerConfig config = link.config;
  ModelFlags& flags = config.model;
  static_cast<ModelPath&>(flags) = files;
  // These two may be names, which only the child resolves.
  std::error_code error;
  const bool names_encoder = !flags.encoder_flags.off && !flags.encoder_flags.path.empty();
  for (std::string* path : {&flags.encoder_flags.path, &config.speculate.draft.path}) {
    if (!std::filesystem::exists(*path, error)) path->clear();
  }
  OpenNeeds needs = config.Needs(/*has_parent=*/true);
  needs.default_draft &= link.config.speculate.draft.path.empty();
  needs.shared_room = link.room();
  ExpectedModel model = ExpectModel(flags, needs, **source).value_or(ExpectedModel());
  if (card != nullptr) *card = PreviewCard(**source, config);
  model.has_encoder |= names_encoder;
  return model;
}

// Takes `bytes` from a chat model's memory, unless it would then not fit, lose its vision, read
// its experts from the disk, or keep its weights compact.
void LeaveRoom(uint64_t bytes, bool keeps_context, const ModelPath& files, ParentLink& link) {
  ParentLink smaller = link;
  smaller.memory_bytes -= std::min(bytes, link.memory_bytes);
  const ExpectedModel before = Preview(link, files), after = Preview(smaller, files);
  if (after.plan_bytes == 0 || after.plan_bytes > smaller.memory_bytes) return;
  if (keeps_context && after.context_tokens < before.context_tokens) return;
  if (after.is_compact != before.is_compact) return;
  if (after.has_encoder == before.has_encoder && after.maps_experts == before.maps_experts)
    link = std::move(smaller);
}

}  // namespace

Status DuplicateModelName(const std::string& name, const std::string& typed) {
  return InvalidArgument(
      "two models are called {}; give one of them served-model-name under [model {}] in the "
      "configuration file",
      name, typed);
}

Status ModelCatalog::Add(const ServerConfig& config, const ModelPath& files) {
  for (const Entry& other : entries_) {
    const auto name = std::ranges::find_first_of(config.served_names, other.offer.names);
    if (name == config.served_names.end()) continue;
    return DuplicateModelName(*name, files.shown());
  }
  std::vector<std::string> taken = config.served_names;
  for (const Entry& other : entries_) {
    KV_RETURN_IF_ERROR(other.link.config.model.adapters.CheckNames(config.served_names));
    taken.insert(taken.end(), other.offer.names.begin(), other.offer.names.end());
    for (const NamedAdapter& adapter : other.offer.adapters) taken.push_back(adapter.name);
  }
  KV_RETURN_IF_ERROR(config.model.adapters.CheckNames(std::move(taken)));
  ParentLink link = options_.common;
  if (!config.stores.SharesRecordsWith(link.config.stores)) link.shelf_port = 0;
  link.config = config;
  link.config.host = "127.0.0.1";
  entries_.push_back({std::move(link),
                      files,
                      {.names = config.served_names,
                       .queue = config.ExpectedQueue(),
                       .adapters = config.model.adapters.Named()}});
  entries_.back().first_target = TargetOfPath(config.model.path);
  return OkStatus();
}

const ModelPath& ModelCatalog::FilesOf(const std::string& name) const {
  const auto first_name = [](const Entry& entry) { return entry.offer.names.front(); };
  return std::ranges::find(entries_, name, first_name)->files;
}

StatusOr<HostedModel> ModelCatalog::OfferOf(Entry& entry) {
  ParentLink& link = entry.link;
  const bool is_gone = entry.offer.preview.is_gone;
  std::shared_ptr<ChildDescriptors> descriptors = entry.descriptors.lock();
  if (descriptors == nullptr && !is_gone) {
    descriptors.reset(
        new ChildDescriptors{Descriptor(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)),
                             Descriptor(::memfd_create("pins", MFD_CLOEXEC))});
    KV_ASSIGN_OR_RETURN(link.config.port, HoldPort(descriptors->port));
    KV_ASSIGN_OR_RETURN(entry.offer.address,
                        ParseEngineAddress(fmt::format("http://127.0.0.1:{}", link.config.port)));
    entry.descriptors = descriptors;
  }
  entry.offer.instructions = PackMessage(link);
  if (!is_gone) {
    std::string card;
    const ExpectedModel model = Preview(link, entry.files, &card);
    entry.offer.preview = {model.context_tokens, model.has_encoder, model.task, card,
                           link.config.model.preset.digest};
  }
  entry.held_copy = is_gone ? nullptr : QuantizedCopy::Hold(link.config.model.path);
  HostedModel offer = entry.offer;
  offer.descriptors = descriptors;
  return offer;
}

// Only for new entries: a smaller share could shorten a context that clients have read.
void ModelCatalog::DivideMemory() {
  uint32_t chat_count = 0;
  uint64_t encoder_bytes = 0;  // The plans of the text encoders that the operator has named.
  for (Entry& entry : entries_) {
    const bool is_named = entry.offer.found_at.empty();
    if (entry.offer.instructions.empty() && (is_named || chat_count < kMaxSharers)) {
      const ExpectedModel model = Preview(entry.link, entry.files);
      entry.offer.preview.task = model.task;
      if (is_named && !model.task.empty()) encoder_bytes += model.plan_bytes;
    }
    chat_count += !entry.offer.preview.is_gone && entry.offer.preview.task.empty() ? 1 : 0;
  }
  const uint32_t sharers =
      std::clamp(chat_count, 1U, std::min(options_.limits.max_running, kMaxSharers));
  std::multimap<uint64_t, Entry*, std::greater<>> named_by_plan;
  for (Entry& entry : entries_) {
    if (!entry.offer.instructions.empty() || !entry.offer.preview.task.empty()) continue;
    entry.link.sharers = sharers;
    if (encoder_bytes > 0)
      LeaveRoom(encoder_bytes, /*keeps_context=*/false, entry.files, entry.link);
    if (sharers > 1 && entry.offer.found_at.empty())
      named_by_plan.emplace(Preview(entry.link, entry.files).plan_bytes, &entry);
  }
  // A model that would unload the largest one plans within what that one leaves.
  for (const auto& [bytes, entry] : named_by_plan) {
    const auto& [largest_bytes, largest] = *named_by_plan.begin();
    if (entry != largest && largest_bytes + bytes > entry->link.memory_bytes)
      LeaveRoom(largest_bytes, /*keeps_context=*/true, entry->files, entry->link);
  }
}

ModelCatalog::Changes ModelCatalog::Update(const std::set<std::string>& loaded, Date now) {
  if (options_.search) Search(loaded, now);
  DivideMemory();
  Changes changes = {{}, aliases_};
  for (const auto& [name, found] : found_) {
    if (!found.refusal.empty()) changes.refusals.emplace(name, found.refusal);
  }
  for (Entry& entry : entries_) {
    // Offer it again if the last offer failed, or if the host released it while its file was absent.
    const bool is_lost = entry.descriptors.expired() && !entry.offer.preview.is_gone;
    if (!std::exchange(entry.has_changed, false) && !is_lost) continue;
    if (StatusOr<HostedModel> offer = OfferOf(entry); offer.ok()) {
      changes.models.push_back(*std::move(offer));
    } else {
      LogLine(fmt::format("{} is not offered: {}", entry.offer.names.front(),
                          MessageOf(offer.status())));
    }
  }
  return changes;
}

void ModelCatalog::Search(const std::set<std::string>& loaded, Date now) {
  named_count_ = named_count_.value_or(entries_.size());
  std::vector<LocalModel> models = options_.search();
  for (LocalModel& model : models) AvoidMixedShards(model, now);
  WithdrawMissing(models);
  SeparateMovedLinks(models);
  for (const LocalModel& model : models) {
    Found& found = found_[model.name];
    const InputState state = StateOfInputs(model);
    if (state.stamp == found.stamp) continue;
    const std::optional<size_t> entry = found.offered_as ? found.offered_as : found.entry;
    if (entry.has_value() && loaded.contains(entries_[*entry].offer.names.front()) &&
        state.version != found.version && model.source == found.source) {
      // A trainer may delete its folder before it writes the new one.
      const bool is_same_copy = model.lacks_source && model.place == found.place;
      if (is_same_copy ||
          !IsReadyToReplace(model, state, found.changed_at, now,
                            options_.common.config.model.models_dir, found.broken_stamp))
        continue;
    }
    found.version = state.version;
    found.source = model.source;
    found.changed_at = state.last_change;
    found.place = model.place;
    Renew(model, state.stamp, found);
  }
  // A name needs another entry if the one that it has shared is gone, or has other weights now.
  for (const LocalModel& model : models) {
    Found& found = found_[model.name];
    if (found.identity.empty() || found.offered_as == found.entry) continue;
    const auto owner = entry_of_identity_.find(found.identity);
    if (owner == entry_of_identity_.end() || owner->second != found.offered_as)
      Renew(model, found.stamp, found);
  }
  UpdateAliases(models);
}

// A named model shares its entry with the found model that has its files. If a symbolic link in its
// path gets another target, it will wake with other weights, so the found model needs its own entry.
void ModelCatalog::SeparateMovedLinks(const std::vector<LocalModel>& models) {
  for (size_t i = 0; i < named_count_.value_or(0); ++i) {
    Entry& named = entries_[i];
    const std::string target = TargetOfPath(named.link.config.model.path);
    if (named.first_target.empty() || target.empty() || target == named.first_target) continue;
    named.has_left_target = true;
    const auto shared = std::ranges::find(models, named.found_name, &LocalModel::name);
    if (shared != models.end()) {
      if (TargetOfPath(shared->input) == target) continue;  // It was found through that link.
      Withdraw(found_[shared->name]);
    }
    named.found_name.clear();
  }
}

void ModelCatalog::WithdrawMissing(const std::vector<LocalModel>& models) {
  std::set<std::string_view> names, aliases;
  for (const LocalModel& model : models) {
    names.insert(model.name);
    aliases.insert(model.aliases.begin(), model.aliases.end());
  }
  for (auto& [name, found] : found_) {
    if (found.stamp.empty() || names.contains(name)) continue;
    Withdraw(found);
    // A model that has got a shorter name must not stay loaded under its path too.
    if (found.entry.has_value() && name.starts_with('/') && aliases.contains(name))
      entries_[*found.entry].offer.version.clear();
  }
}

void ModelCatalog::Renew(const LocalModel& model, std::string stamp, Found& found) {
  Withdraw(found);
  found.stamp = std::move(stamp);
  const Status status = Examine(model, found);
  if (model.files.preset.is_ollamas()) found.refusal = MessageOf(status);
  if (!std::exchange(found.was_reported, !status.ok()) && !status.ok()) {
    LogLine(fmt::format("{} is not offered: {}", model.name, MessageOf(status)));
  }
}

void ModelCatalog::Withdraw(Found& found) {
  if (found.offered_as == found.entry) entry_of_identity_.erase(found.identity);
  found.stamp.clear();
  found.identity.clear();
  found.offered_as.reset();
  found.refusal.clear();
  if (!found.entry.has_value()) return;
  entries_[*found.entry].offer.preview.is_gone = true;
  entries_[*found.entry].has_changed = true;
}

// The entry of the operator's that has the model's name or files, with the new version of these.
std::optional<size_t> ModelCatalog::FindNamed(const LocalModel& model, const std::string& version) {
  const bool is_unconverted = !model.conversion.empty() && model.files.path == model.input;
  for (size_t i = 0; i < named_count_.value_or(0); ++i) {
    Entry& named = entries_[i];
    std::error_code error;
    const auto is_same = [&error](const std::string& a, const std::string& b) {
      return a == b || std::filesystem::equivalent(a, b, error);
    };
    const bool has_files = !is_unconverted && is_same(named.files.path, model.files.path) &&
                           is_same(named.files.quantized_from, model.files.quantized_from) &&
                           named.files.preset.digest == model.files.preset.digest;
    if (has_files && !named.has_left_target) named.found_name = model.name;
    if (named.found_name == model.name) {
      named.files = model.files;
      named.has_changed |= std::exchange(named.offer.version, version) != version;
      return i;
    }
    if (std::ranges::count(named.offer.names, model.name) > 0) return i;
  }
  return std::nullopt;
}

Status ModelCatalog::Examine(LocalModel model, Found& found) {
  found.offered_as = FindNamed(model, found.version);
  if (found.offered_as.has_value()) return OkStatus();
  std::error_code error;
  if (model.files.preset.is_ollamas()) {
    KV_ASSIGN_OR_RETURN(model, ServableOllamaModel(model, options_.common.config.model.models_dir));
  } else if (model.files.quantized_from.empty() &&  // The search has checked a folder.
             !std::filesystem::is_directory(model.files.path, error)) {
    const StatusOr<std::unique_ptr<ModelSource>> source = ModelSource::Open(model.files);
    // The child makes a damaged copy again.
    if (!source.ok() && model.files.path == model.input) return source.status();
    if (source.ok() && IsAccessory((*source)->gguf())) return OkStatus();
    if (source.ok()) KV_RETURN_IF_ERROR((*source)->Explain(CheckModel((*source)->gguf())));
  }
  if (!found.config.has_value()) {
    KV_ASSIGN_OR_RETURN(found.config, options_.configure(model));
  }
  ServerConfig config = found.config.value();
  KV_RETURN_IF_ERROR(CheckTemplates(model.files, config.template_source));
  if (found.entry.has_value()) entries_[*found.entry].offer.version = found.version;
  const std::string identity = IdentityOf(model, config);
  if (!entry_of_identity_.contains(identity)) {
    if (!found.entry.has_value()) {
      if (config.served_names.empty()) config.served_names = {model.name};
      for (std::string& name : config.served_names) name = RepairUtf8(name);
      KV_RETURN_IF_ERROR(Add(config, model.files));
      found.entry = entries_.size() - 1;
    }
    entry_of_identity_[identity] = *found.entry;
    Entry& entry = entries_[*found.entry];
    entry.link.config.model.path = model.argument;
    entry.link.config.model.preset = model.files.preset;
    entry.link.config.model.lost_folder = model.files.lost_folder;
    if (model.files.preset.is_ollamas()) entry.link.config.model.encoder = model.files.encoder;
    entry.files = model.files;
    entry.offer.version = found.version;
    entry.offer.found_at = model.input;
    entry.offer.is_default_draft = model.source == kDefaultDraft;
    entry.offer.preview.is_gone = false;
  }
  found.identity = identity;
  found.offered_as = entry_of_identity_[identity];
  return OkStatus();
}

// An alias stays with its model while that is offered. One that stands for itself is refused.
void ModelCatalog::UpdateAliases(const std::vector<LocalModel>& models) {
  std::set<std::string> offered;
  std::map<std::string, std::set<std::string>> claims;
  std::vector<std::vector<std::string>> other_names(entries_.size());
  // A path never stays, because its short name may have passed to another source.
  for (auto& [alias, meant] : aliases_) {
    if (alias.starts_with('/')) meant = alias;
  }
  for (const LocalModel& model : models) {
    Found& found = found_[model.name];
    const std::string name =
        found.offered_as ? entries_[*found.offered_as].offer.names.front() : "";
    if (found.offered_as && found.offered_as != found.entry && name != model.name)
      other_names[*found.offered_as].push_back(RepairUtf8(model.name));
    const bool is_first_source = model.has_namesake && model.owns_short_name;
    if (is_first_source && std::exchange(found.meaning, model.source) != model.source)
      LogLine(fmt::format("{} means the model from {}", model.name, model.source));
    aliases_[RepairUtf8(model.name)] = name.empty() ? model.name : name;
    offered.insert(name);
    for (const std::string& alias : model.aliases) {
      std::set<std::string>& names = claims[alias];
      const bool is_further_type = !names.empty() && model.name.starts_with(alias + ":");
      if (!name.empty() && !is_further_type) names.insert(name);
    }
  }
  for (size_t i = 0; i < entries_.size(); ++i) {
    entries_[i].has_changed |= entries_[i].offer.other_names != other_names[i];
    entries_[i].offer.other_names = other_names[i];
  }
  for (const auto& [alias, names] : claims) {
    std::string& meant = aliases_.try_emplace(alias, alias).first->second;
    if (found_.contains(alias) && !found_[alias].stamp.empty())
      continue;  // It is a file's own name.
    const std::string stem = alias.substr(0, alias.rfind(".gguf"));
    if (names.contains(stem)) meant = stem;  // It is the whole path of that file.
    if (!offered.contains(meant)) meant = names.size() == 1 ? *names.begin() : alias;
  }
}

std::vector<std::string> OnlyWholeModels(const std::vector<std::string>& arguments) {
  if (arguments.size() < 2) return arguments;
  std::vector<std::string> models;
  std::set<std::string> first_parts;
  for (const std::string& argument : arguments) {
    const std::optional<PartName> part = ReadPartName(argument);
    if (part && !first_parts.insert(NameOfPart(*part, 1)).second) continue;
    if (std::error_code error; std::filesystem::is_regular_file(argument, error)) {
      const StatusOr<std::unique_ptr<ModelSource>> source = ModelSource::Open(argument);
      if (source.ok() && IsAccessory((*source)->gguf())) {
        LogLine(argument +
                " is no model of its own; an encoder or an MTP head is used if it lies beside its "
                "model, or is given as --mmproj or --draft");
        continue;
      }
    }
    models.push_back(argument);
  }
  return models.empty() ? std::vector{arguments.front()} : models;
}

}  // namespace kvasir
