// ModelWatch: searches for models before a parent lists them, loads one, or judges an unknown name.
//
// A request waits for a search that begins after its arrival, so it finds a model that was pulled just
// before. Searches run on a thread of their own, on demand. While a model is loaded they also repeat,
// to notice its new version.
// Thread: the HTTP server's only worker; destroy it after that has stopped.
#ifndef KVASIR_SERVER_PARENT_MODEL_WATCH_H_
#define KVASIR_SERVER_PARENT_MODEL_WATCH_H_

#include <functional>
#include <set>
#include <string>
#include <vector>

#include "io/job_thread.h"
#include "server/parent/model_catalog.h"
#include "wire/body_fields.h"

namespace kvasir {

class ModelWatch {
 public:
  using GoOn = std::function<void()>;

  ModelWatch(ModelCatalog& catalog, ModelHost& host);

  void OnTime();
  void BeforeList(const HttpRequest& request, const GoOn& go_on);
  void BeforeRequest(const HttpRequest& request, const std::optional<BodyFields>& fields,
                     const GoOn& go_on);

 private:
  std::set<std::string> LoadedNames() const;
  void Await(const GoOn& go_on);
  void Search();
  void Apply(const ModelCatalog::Changes& changes);

  ModelCatalog& catalog_;
  ModelHost& host_;
  std::vector<GoOn> served_;   // By the search that runs. Empty if none does.
  std::vector<GoOn> waiting_;  // For the next one.
  TimeUs searched_at_ = 0;
  TimeUs search_us_ = 0;  // How long the last search took.
  JobThread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_PARENT_MODEL_WATCH_H_
