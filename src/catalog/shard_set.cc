#include "catalog/shard_set.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <set>
#include <thread>
#include <utility>

#include "hub/quantized_copy.h"
#include "hub/repo_files.h"
#include "hub/safetensors.h"
#include "io/log.h"
#include "io/terminal.h"
#include "io/text_file.h"
#include "kv/block_hash.h"

namespace kvasir {
namespace {

constexpr const char* kShardIndexFile = "/model.safetensors.index.json";
constexpr const char* kNoStamp = "-";

std::string ShortHashOf(const std::string& text) { return ToHex(DigestOfText(text)).substr(0, 16); }

// In their order. Shards that an earlier save has left, and that the index omits, do not count.
std::vector<std::string> ShardPathsOf(const std::string& model) {
  std::error_code error;
  if (!std::filesystem::is_directory(model, error)) return QuantizedCopy::InputsOf(model);
  if (std::filesystem::exists(model + "/model.safetensors", error) ||
      !std::filesystem::is_regular_file(model + kShardIndexFile, error))
    return {};
  const auto index = ReadShardIndex(ReadText(model + kShardIndexFile).value_or(""));
  if (!index.ok()) return {};
  std::set<std::string> paths;
  for (const auto& [tensor, shard] : *index) paths.insert(fmt::format("{}/{}", model, shard));
  return {paths.begin(), paths.end()};
}

// A hash of up to 1 MiB, spread evenly. It tells new weights from a shard that was only restored.
std::string SampleOf(const std::string& path) {
  constexpr off_t kPieceBytes = 4096, kPieceCount = 256;
  const Descriptor file(::open(path.c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC));
  const off_t size = ::lseek(file.get(), 0, SEEK_END);
  std::string sample = std::to_string(size), piece(kPieceBytes, '\0');
  for (off_t at = 0; at < size; at += std::max(kPieceBytes, size / kPieceCount)) {
    const ssize_t count = ::pread(file.get(), piece.data(), piece.size(), at);
    if (count > 0) sample.append(piece, 0, count);
  }
  return ShortHashOf(sample);
}

}  // namespace

ShardSet::ShardSet(std::string model, const std::string& models_folder) : model_(std::move(model)) {
  std::error_code error;
  const std::vector<std::string> paths = ShardPathsOf(model_);
  // Any part may name a split file.
  const bool is_file = !paths.empty() && !std::filesystem::is_directory(model_, error);
  const std::string whole = std::filesystem::weakly_canonical(is_file ? paths[0] : model_, error);
  note_path_ = fmt::format("{}/.shards/{}", models_folder, ShortHashOf(whole));
  if (paths.size() < 2 ||
      std::filesystem::canonical(paths[0], error).parent_path().filename() == "blobs")
    return;
  for (const std::string& path : paths) shards_.push_back(Stat(path));
  index_date_ = Stat(model_ + kShardIndexFile).date;
  // Opening the model names a missing shard.
  if (std::ranges::count(shards_, "", &Shard::stamp) > 0) shards_.clear();
}

ShardSet::Shard ShardSet::Stat(const std::string& path) {
  std::error_code error;
  const auto written = std::filesystem::last_write_time(path, error);
  if (error) return {path, "", Date::min()};
  const Date date = std::chrono::file_clock::to_sys(written);
  const std::string facts = fmt::format("{} {}", std::filesystem::file_size(path, error),
                                        date.time_since_epoch().count());
  return {path, ShortHashOf(facts), date};
}

StatusOr<ShardSet> ShardSet::Await(const std::string& model, const std::string& models_folder) {
  for (bool is_first = true;; is_first = false) {
    ShardSet shards(model, models_folder);
    KV_RETURN_IF_ERROR(shards.Check());
    if (!shards.IsBeingSaved(std::chrono::system_clock::now())) return shards;
    if (Interrupted().load()) return MakeStatus(StatusCode::kCancelled, "stopped");
    if (is_first) {
      LogLine(fmt::format("{} seems to be half written; waiting up to {} s for each further shard",
                          model, kMaxPause.count()));
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(200));
  }
}

std::vector<ShardSet::Noted> ShardSet::ReadNote() const {
  std::vector<Noted> noted;
  std::ifstream file(note_path_);
  for (Noted one; file >> one.stamp >> one.sample;) noted.push_back(one);
  if (noted.size() != shards_.size()) noted.clear();
  return noted;
}

Status ShardSet::Check() const {
  const std::vector<Noted> noted = ReadNote();
  size_t old = 0;
  while (old < noted.size() && shards_[old].stamp != noted[old].stamp) ++old;
  const auto name_of = [this](size_t i) {
    return std::filesystem::path(shards_[i].path).filename().string();
  };
  if (old == noted.size()) {
    if (noted.empty() || !IsOutOfOrder() || HasNotedSamples()) return OkStatus();
    return InvalidArgument(
        "{}: is half written: {} is newer than the index, but {} is not; wait until all shards are "
        "saved, or `touch` them all if they belong together",
        model_, name_of(0), name_of(shards_.size() - 1));
  }
  for (size_t i = 0; i < noted.size(); ++i) {
    if (shards_[i].stamp == noted[i].stamp || SampleOf(shards_[i].path) == noted[i].sample)
      continue;
    return InvalidArgument(
        "{}: is half written: {} has changed since the last load, but {} has not; wait until all "
        "shards are saved, or `touch` them all if they belong together",
        model_, name_of(i), name_of(old));
  }
  return OkStatus();
}

bool ShardSet::HasNotedSamples() const {
  return std::ranges::equal(shards_, ReadNote(), [](const Shard& shard, const Noted& noted) {
    return shard.stamp == noted.stamp || SampleOf(shard.path) == noted.sample;
  });
}

bool ShardSet::IsOutOfOrder() const {
  // Two saves are further apart than the files of a small folder that is copied.
  constexpr std::chrono::seconds kMinGap{1};
  return !shards_.empty() && shards_.back().date <= index_date_ &&
         index_date_ + kMinGap < shards_.front().date;
}

ShardSet::Date ShardSet::EndOfLongPause() const {
  std::vector<Shard> by_date = shards_;
  std::ranges::sort(by_date, {}, &Shard::date);
  Date end = Date::max();
  Date::duration longest = kMaxPause;
  for (size_t i = 1; i < by_date.size(); ++i) {
    const Date::duration pause = by_date[i].date - by_date[i - 1].date;
    if (pause <= longest) continue;
    longest = pause;
    end = by_date[i].date;
  }
  return end;
}

bool ShardSet::IsBeingSaved(Date now) const {
  // A first download is often slow, and has nothing to mix with.
  const bool may_be_mixed = IsOutOfOrder() || (HasLongPause() && !ReadNote().empty());
  // The clock of a file server may be ahead.
  return may_be_mixed && !HasNotedSamples() &&
         std::chrono::abs(now - std::ranges::max(shards_, {}, &Shard::date).date) < kMaxPause;
}

Status ShardSet::Confirm() const {
  const std::vector<Noted> noted = ReadNote();
  const Date resumed = noted.empty() ? Date::max() : EndOfLongPause();
  std::string note;
  for (size_t i = 0; i < shards_.size(); ++i) {
    const Shard& shard = shards_[i];
    const bool is_known = !noted.empty() && noted[i].stamp == shard.stamp;
    const std::string sample = is_known ? noted[i].sample : SampleOf(shard.path);
    // New bytes after a long pause may begin the next save, and must not count as old at its end.
    const bool may_be_ahead =
        shard.date >= resumed && (sample != noted[i].sample || noted[i].stamp == kNoStamp);
    note += fmt::format("{} {}\n", may_be_ahead ? kNoStamp : shard.stamp, sample);
    if (Stat(shard.path).stamp != shard.stamp)
      return Internal("{} changed while it was read; start again once it is saved", shard.path);
  }
  // The note of a mixture would make the finished save look like one.
  if (!note.empty() && !IsOutOfOrder()) KeepText(note_path_, note).IgnoreError();
  return OkStatus();
}

void ShardSet::Forget() const {
  ::unlink(note_path_.c_str());
  ::rmdir(std::filesystem::path(note_path_).parent_path().c_str());  // Only if it is empty.
}

}  // namespace kvasir
