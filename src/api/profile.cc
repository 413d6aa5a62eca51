#include "api/profile.h"

#include "api/answers_tag.h"
#include "api/metrics.h"
#include "api/served_model.h"

namespace kvasir {

ServerProfile ProfileOf(const ServedModel& model) {
  ServerProfile profile = {ToHex(model.root("")).substr(0, kProfileDigits),
                           AnswersTag(model),
                           model.store_key,
                           model.remote_store,
                           {}};
  for (const StoreState& store : StatesOf(model.any_engine())) {
    for (const StoreMember& member : store.members) {
      const bool is_only_node = member.address.empty() && store.kind == "remote";
      profile.stores.push_back({std::string(store.kind),
                                is_only_node ? model.remote_store : member.address,
                                member.problem.empty(), store.problem});
    }
  }
  return profile;
}

}  // namespace kvasir
