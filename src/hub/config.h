// HubConfig: one object in a JSON file of a hub folder, such as config.json, with checked access.
//
// A value that is missing or of the wrong kind does not stop the caller. The accessor returns a
// harmless value, and status() keeps the first such error with the file's name and the key. So a
// family reads like a table. Copies and children share that status.
//
// A key may list several spellings, "n_routed_experts|num_experts": the first one that is present
// counts. A value of null is absent. Thread: one.
#ifndef KVASIR_HUB_CONFIG_H_
#define KVASIR_HUB_CONFIG_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/json.h"
#include "base/status.h"

namespace kvasir {

// The largest released tokenizer.json has a quarter of the bytes and of the values.
inline constexpr size_t kMaxHubJsonBytes = size_t{128} << 20;
inline constexpr size_t kMaxHubJsonValues = size_t{8} << 20;

class HubConfig {
 public:
  // `name` begins every message. Accepts Infinity and NaN, which Python writes. kInvalidArgument if
  // `text` is not a JSON object, is nested deeper than 64 or is beyond the limits above.
  static StatusOr<HubConfig> Parse(std::string_view name, std::string_view text);

  const Status& status() const { return *status_; }

  bool Has(std::string_view key) const { return Find(key) != nullptr; }
  // Without a fallback, an absent key is an error.
  uint32_t Size(std::string_view key, std::optional<uint32_t> fallback = {}) const;   // From 1.
  uint32_t Count(std::string_view key, std::optional<uint32_t> fallback = {}) const;  // From 0.
  double Number(std::string_view key, std::optional<double> fallback = {}) const;
  bool Flag(std::string_view key, bool fallback) const;
  std::string Text(std::string_view key, std::optional<std::string_view> fallback = {}) const;

  // These are empty if the key is absent. A single value counts as a list of one.
  std::vector<int32_t> Counts(std::string_view key) const;
  std::vector<double> Numbers(std::string_view key) const;
  std::vector<std::string> Texts(std::string_view key) const;
  std::vector<HubConfig> Children(std::string_view key) const;
  HubConfig Child(std::string_view key) const;

  // This object, and the keys of `other` that it does not mention, not even as null. If `only` is
  // not empty, it lists the keys that may be taken.
  HubConfig WithDefaults(const HubConfig& other,
                         const std::vector<std::string_view>& only = {}) const;

  // The value is valid, but Kvasir would compute something else (kUnimplemented).
  void Refuse(std::string_view key, std::string_view why = "is not supported") const;
  // The value makes no sense (kInvalidArgument).
  void Fail(std::string_view key, std::string_view why) const;

  // Whether any object of the file was asked for a key of this name.
  bool WasAsked(std::string_view name) const { return asked_->contains(name); }

  // For large or irregular values. nullptr if the key is absent.
  const SortedJson* Find(std::string_view key) const;
  const SortedJson& json() const { return *json_; }

 private:
  using Names = std::set<std::string, std::less<>>;

  HubConfig() = default;
  HubConfig At(std::string_view key, const SortedJson& object) const;
  void Report(StatusCode code, std::string_view key, std::string_view why) const;
  // Applies `read`, which returns an optional, to the value or to each element of the list.
  template <typename T, typename Read>
  T One(std::string_view key, std::optional<T> fallback, std::string_view kind, Read read) const;
  template <typename T, typename Read>
  std::vector<T> Many(std::string_view key, std::string_view kind, Read read) const;

  std::string name_;
  std::string path_;  // The keys that lead to this object, each followed by a dot.
  std::shared_ptr<const SortedJson> json_;
  std::shared_ptr<Status> status_;
  std::shared_ptr<Names> asked_;
};

}  // namespace kvasir

#endif  // KVASIR_HUB_CONFIG_H_
