// ServerProfile: what a router needs to know in order to compare servers and to show them. A value.
//
// It is the member "kvasir" of the list of models, if a router asks for that list.
#ifndef KVASIR_API_STATUS_PROFILE_H_
#define KVASIR_API_STATUS_PROFILE_H_

#include <string>
#include <vector>

#include "base/json.h"

namespace kvasir {

struct ServedModel;

struct ServerProfile {
  struct Store {
    std::string kind;     // "host", "disk" or "remote".
    std::string address;  // Empty unless it is remote.
    bool works = false;
  };

  // Equal for servers whose KV has the same names and bytes. Empty: the server has no profile.
  std::string weights;
  std::string answers;    // AnswersTag.
  std::string store_key;  // These two are as in ServedModel.
  std::string remote_store;
  std::vector<Store> stores;  // One for each node.
};

// A digest of the weights and of all settings that can change an answer, except the context's size.
std::string AnswersTag(const ServedModel& model);

Json ProfileJson(const ServedModel& model);
// Members that are missing or wrong stay empty.
ServerProfile ReadProfile(const Json& json);

}  // namespace kvasir

#endif  // KVASIR_API_STATUS_PROFILE_H_
