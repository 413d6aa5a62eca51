#include "catalog/replacement.h"

#include <algorithm>
#include <cerrno>
#include <filesystem>
#include <functional>
#include <map>
#include <set>
#include <thread>
#include <utility>
#include <vector>

#include "catalog/removal.h"
#include "catalog/renames.h"
#include "catalog/shard_set.h"
#include "hub/file_names.h"
#include "hub/quantized_copy.h"
#include "hub/repo_files.h"
#include "hub/saved_settings.h"
#include "io/log.h"
#include "text/chat/chat_template.h"

namespace kvasir {
namespace {

using CopyState = CopySource::State;

// So many previous copies stay only because of their successor's dates. A good one outlasts two bad saves.
constexpr int kDoubtfulCopyCount = 2;

// What one path has to do with one copy.
struct CopyUse {
  std::string copy;
  std::vector<CopySource> notes;  // At least one, the oldest first.

  const CopySource& last() const { return notes.back(); }
  const std::string& folder() const { return last().folder; }
  bool is_kept() const { return std::ranges::any_of(notes, &CopySource::is_kept); }
  bool IsCurrent() const {
    const std::string version = QuantizedCopy("", folder(), "", "").version();
    return std::ranges::count(notes, version, &CopySource::version) > 0;
  }
  // REQUIRES: the lock of the copy's folder.
  bool Edit(const std::function<void(CopySource&)>& edit) const {
    return QuantizedCopy::EditSources(copy, folder(), edit).ok();
  }
  bool Keep() const {
    const Status status =
        QuantizedCopy::EditSources(copy, folder(), [](CopySource& note) { note.is_kept = true; });
    QuantizedCopy::WarnIfNotKept(copy, status);
    return status.ok();
  }
};

std::filesystem::path CopyFolderOf(const std::string& copy) {
  return std::filesystem::path(copy).parent_path();
}

// Those of all copies in the folder of `copy`. A repository's copies have none.
std::vector<CopyUse> UsesAround(const std::string& copy) {
  std::vector<CopyUse> uses;
  if (!RepoOfCacheFolder(CopyFolderOf(copy).filename()).empty()) return uses;
  for (const std::filesystem::path& file : EntriesOf(CopyFolderOf(copy))) {
    if (file.extension() != ".gguf") continue;
    std::map<std::string, std::vector<CopySource>> by_folder;
    for (const CopySource& note : QuantizedCopy::SourcesOf(file))
      by_folder[note.folder].push_back(note);
    for (auto& [folder, notes] : by_folder) uses.push_back({file, std::move(notes)});
  }
  return uses;
}

// Empty if the model is no copy.
std::string CopyOf(const ModelPath& model, const std::string& models_folder) {
  if (!QuantizedCopy::IsKept(model.path, models_folder)) return "";
  std::error_code error;
  const std::filesystem::path file = std::filesystem::canonical(model.path, error);
  return models_folder / ("quantized" / CopyFolderOf(file).filename()) / file.filename();
}

// If the model does not say which source it means, all sources of its copy count.
std::vector<CopyUse> UsesBy(const ModelPath& model, const std::string& copy) {
  std::error_code error;
  std::string folder = model.lost_folder;
  if (!model.quantized_from.empty())
    folder = std::filesystem::weakly_canonical(model.quantized_from, error);
  std::vector<CopyUse> uses = UsesAround(copy);
  std::erase_if(uses, [&](const CopyUse& use) {
    return use.copy != copy || (!folder.empty() && use.folder() != folder);
  });
  return uses;
}

// The earlier copies of the same path and type, without those that must stay.
std::vector<CopyUse> ReplaceableBy(const CopyUse& next) {
  std::vector<CopyUse> uses = UsesAround(next.copy);
  std::erase_if(uses, [&](const CopyUse& use) {
    return use.folder() != next.folder() || use.last().noted_ns >= next.last().noted_ns ||
           QuantizedCopy::NameOf(use.copy) != QuantizedCopy::NameOf(next.copy) || use.is_kept() ||
           use.last().state == CopyState::kUnknown;
  });
  return uses;
}

// The family, and the shapes of the tensors. Those for RoPE are settings, and do not count.
std::set<std::string> ShapeOf(const GgufFile& file) {
  std::set<std::string> facts = {std::string(file.FindString("general.architecture").value_or(""))};
  for (const GgufTensor& tensor : file.tensors()) {
    if (!tensor.name.starts_with("rope_"))
      facts.insert(fmt::format("{} {} {}", tensor.name, tensor.rows(), tensor.cols()));
  }
  return facts;
}

// Whether an intact copy has another family or other shapes, or the system cannot open a file now.
bool MayBeAnotherModel(const std::string& previous, const std::string& next) {
  const auto one = ModelSource::Open(previous), other = ModelSource::Open(next);
  if (!one.ok() || !other.ok()) return !absl::IsInvalidArgument(one.status());
  return ShapeOf((*one)->gguf()) != ShapeOf((*other)->gguf()) && QuantizedCopy::IsIntact(previous);
}

bool HasWorkingTemplate(const GgufFile& file) {
  const std::string source(file.FindString("tokenizer.chat_template").value_or(""));
  return !source.empty() && ChatTemplate::Parse(source, "", "").ok();
}

// Rows of zeros are equal in every type. Looks at a few places of a matrix, and at its end.
bool HasBlankRows(const ModelSource& source, const GgufTensor& tensor) {
  constexpr uint64_t kPlaceCount = 4, kMinSide = 32;
  if (tensor.rows() < kMinSide || tensor.cols() < kMinSide) return false;
  const uint64_t bytes = tensor.bytes.size() / tensor.rows();
  std::vector<std::byte> scratch;
  for (uint64_t place = 1; place <= kPlaceCount; ++place) {
    const auto pair =
        source.Read(tensor, (tensor.rows() * place / kPlaceCount - 2) * bytes, 2 * bytes, scratch);
    if (std::ranges::equal(pair.first(bytes), pair.last(bytes))) return true;
  }
  return false;
}

// What an unfinished save may have cost `next`, although it computes finite logits. Empty if nothing.
std::string LossAgainst(const CopyUse& previous, const CopyUse& next) {
  const auto open = [](const CopyUse& use) {
    return ModelSource::Open(
        ModelPath{.path = use.copy, .quantized_from = "", .lost_folder = use.folder()});
  };
  const auto before = open(previous), after = open(next);
  if (!before.ok() || !after.ok()) return "";
  if (!HasWorkingTemplate((*after)->gguf()) && HasWorkingTemplate((*before)->gguf()))
    return "no working chat template";
  for (const GgufTensor& tensor : (*after)->gguf().tensors()) {
    const GgufTensor* earlier = (*before)->gguf().FindTensor(tensor.name);
    if (earlier != nullptr && HasBlankRows(**after, tensor) && !HasBlankRows(**before, *earlier))
      return fmt::format("blank rows in {}", tensor.name);
  }
  return "";
}

std::string SettingsOf(const CopyUse& use) {
  const std::string path = QuantizedCopy::SettingsPath(use.copy, use.folder());
  return SavedSettings::Read(path).value_or(SavedSettings()).header;
}

// Gives `folder` all copies of `old_folder`, and the earlier date, which decides who has a shared name.
Status HandOver(const std::string& copy, const std::string& old_folder, const std::string& folder,
                bool old_one_stays) {
  Status status;
  for (const CopyUse& use : UsesAround(copy)) {
    if (use.folder() != old_folder) continue;
    const Status shared = QuantizedCopy::Share(use.copy, old_folder, folder);
    status.Update(shared);
    if (!shared.ok()) continue;
    const Status handed = QuantizedCopy::EditSources(use.copy, folder, [&](CopySource& note) {
      note.first_ns = std::min(note.first_ns, use.notes.front().first_ns - 1);
      note.has_times = true;
      note.is_kept |= use.is_kept() && !old_one_stays;
    });
    status.Update(handed);
    if (handed.ok() && !old_one_stays) status.Update(QuantizedCopy::Release(use.copy, old_folder));
  }
  return status;
}

// A path has moved if it is gone, and its last weights run at another one for the first time.
void FollowMoves(const CopyUse& next) {
  std::map<std::string, std::vector<CopyUse>> by_folder;
  for (const CopyUse& use : UsesAround(next.copy)) by_folder[use.folder()].push_back(use);
  const auto has_content = [&next](const CopyUse& use) {
    return !next.last().content.empty() && use.last().content == next.last().content;
  };
  const auto had_them = [&](const CopyUse& use) {
    return use.copy != next.copy && has_content(use) && !use.last().is_unproven();
  };
  if (std::ranges::any_of(by_folder[next.folder()], had_them)) return;
  const std::string models_folder = CopyFolderOf(next.copy).parent_path().parent_path();
  NoteRenames(next.last(), models_folder);
  const auto date_of = [](const CopyUse& use) { return use.last().noted_ns; };
  for (const auto& [folder, uses] : by_folder) {
    if (folder == next.folder() || !has_content(std::ranges::max(uses, {}, date_of)) ||
        !QuantizedCopy::LacksWeights(folder))
      continue;
    // The old path stays a model if it is in use, or has something of its own, such as a template.
    const bool stays = std::ranges::any_of(uses, [&](const CopyUse& use) {
      return has_content(use) && (use.is_kept() || SettingsOf(use) != SettingsOf(next));
    });
    Status status = HandOver(next.copy, folder, next.folder(), stays);
    if (!stays) status.Update(NoteMove(folder, next.folder(), models_folder));
    ShardSet(folder, models_folder).Forget();
    LogLine(status.ok()
                ? fmt::format("{} has moved to {}, which takes its name", folder, next.folder())
                : UnrecordedMoveWarning(folder, next.folder(), status));
  }
}

// Whether `previous` may be the last whole version, because only some shards have changed since.
// Frozen layers look the same, and must not leave a copy for each save. So a copy does not count if it
// was such a change of an older one itself, and `next` has replaced all of that change, or has kept it all.
bool MayBeLastWhole(const CopyUse& previous, const CopyUse& next,
                    const std::vector<CopyUse>& uses) {
  const std::vector<bool> since = ShardSet::ChangesBetween(previous.copy, next.copy);
  if (std::set<bool>(since.begin(), since.end()).size() < 2) return false;
  return std::ranges::none_of(uses, [&](const CopyUse& older) {
    if (older.last().is_unproven() || older.last().noted_ns >= previous.last().noted_ns)
      return false;
    const std::vector<bool> own = ShardSet::ChangesBetween(older.copy, previous.copy);
    std::set<bool> changed_again;
    for (size_t i = 0; i < std::min(own.size(), since.size()); ++i) {
      if (own[i]) changed_again.insert(since[i]);
    }
    return changed_again.size() == 1;
  });
}

void ReplacePrevious(const CopyUse& next) {
  const ShardSet shards(next.folder(), CopyFolderOf(next.copy).parent_path().parent_path());
  const std::vector<CopyUse> uses = ReplaceableBy(next);
  for (const CopyUse& previous : uses) {
    const bool has_failed = previous.last().state == CopyState::kFailed;
    const auto newer_count = std::ranges::count_if(uses, [&](const CopyUse& use) {
      return !use.last().is_unproven() && use.last().noted_ns > previous.last().noted_ns;
    });
    if (!has_failed && newer_count < kDoubtfulCopyCount &&
        (shards.IsInDoubt() || shards.WasNotedInDoubt())) {
      LogLine(
          fmt::format("warning: the shards of {} may be of two saves, so {} stays; "
                      "`touch` them all if they belong together",
                      next.folder(), previous.copy));
    } else if (!has_failed && MayBeAnotherModel(previous.copy, next.copy)) {
      if (!previous.Keep()) continue;
      LogLine(fmt::format("{} had another architecture before; `kvasir list` shows that copy",
                          next.folder()));
    } else if (!has_failed && MayBeLastWhole(previous, next, uses)) {
      LogLine(fmt::format(
          "warning: only some shards of {} have changed since {} was made, so it stays; "
          "if the others are frozen, remove it with `kvasir rm`",
          next.folder(), previous.copy));
    } else if (const std::string loss = has_failed ? "" : LossAgainst(previous, next);
               !loss.empty()) {
      LogLine(
          fmt::format("warning: {} now has {}, so {} stays", next.folder(), loss, previous.copy));
    } else {
      QuantizedCopy::Release(previous.copy, previous.folder()).IgnoreError();
    }
  }
}

// Calls `act` under the lock for each of the model's uses that `is_due`. Most starts have none, and
// must not wait for a process that converts a model of the same name. False if the lock stayed busy.
bool UpdateUses(const ModelPath& model, const std::string& copy,
                const std::function<bool(const CopyUse&)>& is_due,
                const std::function<void(const CopyUse&)>& act, bool waits = true) {
  if (std::ranges::none_of(UsesBy(model, copy), is_due)) return true;
  const std::unique_ptr<WriterLock> lock = QuantizedCopy::Lock(CopyFolderOf(copy), waits);
  if (lock == nullptr) return errno != EWOULDBLOCK;
  for (const CopyUse& use : UsesBy(model, copy)) {
    if (is_due(use)) act(use);
  }
  return true;
}

bool TryKeepIfWithoutSource(const ModelPath& model, const std::string& models_folder, bool waits) {
  const std::string copy = CopyOf(model, models_folder);
  if (copy.empty() || std::ranges::any_of(UsesBy(model, copy), &CopyUse::IsCurrent)) return true;
  return UpdateUses(model, copy, std::not_fn(&CopyUse::is_kept), &CopyUse::Keep, waits);
}

}  // namespace

void NoteGoodLoad(const ModelPath& model, const std::string& models_folder) {
  const std::string copy = CopyOf(model, models_folder);
  if (copy.empty()) return;
  for (const CopyUse& use : UsesBy(model, copy)) {
    if (!QuantizedCopy::LacksWeights(use.folder())) ForgetRename(copy, use.folder());
    NoteLinkTarget(model.shown(), use.folder(), models_folder);
  }
  const auto is_due = [](const CopyUse& use) {
    return use.last().is_unproven() || (!ReplaceableBy(use).empty() && use.IsCurrent());
  };
  const auto replace = [](const CopyUse& use) {
    if (!use.Edit([](CopySource& note) { note.state = CopyState::kRan; }) || !use.IsCurrent())
      return;
    if (use.last().is_unproven()) FollowMoves(use);
    ReplacePrevious(use);
  };
  // A previous copy may stay for good, so only a first load waits for the lock.
  const bool is_first =
      std::ranges::any_of(UsesBy(model, copy), &CopySource::is_unproven, &CopyUse::last);
  UpdateUses(model, copy, is_due, replace, /*waits=*/is_first);
  RemoveDeadFiles(copy);
}

void NoteFailedLoad(const ModelPath& model, const std::string& models_folder) {
  const std::string copy = CopyOf(model, models_folder);
  if (copy.empty()) return;
  const auto is_due = [](const CopyUse& use) { return use.last().state == CopyState::kNew; };
  UpdateUses(model, copy, is_due, [](const CopyUse& use) {
    use.Edit([](CopySource& note) { note.state = CopyState::kFailed; });
    for (const CopyUse& previous : ReplaceableBy(use)) {
      if (previous.last().state == CopyState::kFailed)
        QuantizedCopy::Release(previous.copy, previous.folder()).IgnoreError();
    }
  });
  RemoveDeadFiles(copy);
}

void KeepIfWithoutSource(const ModelPath& model, const std::string& models_folder) {
  TryKeepIfWithoutSource(model, models_folder, /*waits=*/true);
}

SourceWatch::SourceWatch(ModelPath model, std::string models_folder)
    : model_(std::move(model)), models_folder_(std::move(models_folder)) {}

SourceWatch::~SourceWatch() {
  constexpr int kMaxAttempts = 25;
  constexpr std::chrono::milliseconds kPause{200};
  if (!must_retry_ && !IsSourceGone()) return;
  for (int attempt = 0; attempt < kMaxAttempts; ++attempt) {
    if (TryKeepIfWithoutSource(model_, models_folder_, /*waits=*/false)) return;
    std::this_thread::sleep_for(kPause);
  }
  QuantizedCopy::WarnIfNotKept(model_.path, Internal("another process writes to its folder"));
}

void SourceWatch::Poll(Time now) {
  constexpr std::chrono::seconds kInterval{5};
  if (now < next_look_) return;
  next_look_ = now + kInterval;
  gone_since_ = IsSourceGone() ? std::min(gone_since_, now) : Time::max();
  // A trainer may delete its folder before it writes the new one.
  if (must_retry_ || gone_since_ <= now - ShardSet::kMaxPause)
    must_retry_ = !TryKeepIfWithoutSource(model_, models_folder_, /*waits=*/false);
}

bool SourceWatch::IsSourceGone() const {
  const std::string copy = CopyOf(model_, models_folder_);
  return !copy.empty() &&
         std::ranges::any_of(UsesBy(model_, copy), QuantizedCopy::LacksWeights, &CopyUse::folder);
}

}  // namespace kvasir
