// RowSender: one connection of a batch to its server. It makes single attempts, and says how they ended.
// Thread: one at a time; Cancel from any.
#ifndef KVASIR_BATCH_ROW_SENDER_H_
#define KVASIR_BATCH_ROW_SENDER_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/json.h"
#include "base/status.h"
#include "batch/result_file.h"
#include "batch/row_patience.h"
#include "http/client.h"

namespace kvasir {

struct BatchServer {
  std::string url;
  std::string key;  // Empty: none.
  bool uses_proxy = false;
};

struct RowAttempt {
  RowResult result;
  std::optional<Setback> setback = {};  // Without one, the result is final.
  uint64_t retry_after_s = 0;
};

// In all calls, kPermissionDenied means that the key is refused.
class RowSender {
 public:
  explicit RowSender(const BatchServer& server);

  // The list for AnsweringModel. It fails unless the server is ready.
  StatusOr<Json> ListModels(std::string_view counted_model = "");
  // The servers of the last ListModels' model. nullopt: it is no Kvasir.
  std::optional<uint64_t> server_count() const { return server_count_; }
  // Asks for RowResult::tags without computing anything. This loads a sleeping model.
  StatusOr<RowAttempt> Probe(std::string_view model, std::string_view lora);
  // Sends one request, and waits for its reply without a timeout.
  StatusOr<RowAttempt> Send(std::string_view path, const std::string& body);
  // Ends the call that runs, or the next one.
  void Cancel();

 private:
  Status RefusedKey() const;

  const BatchServer server_;
  HttpHeaders headers_;
  HttpClient questions_;
  HttpClient rows_;
  std::optional<uint64_t> server_count_;
};

}  // namespace kvasir

#endif  // KVASIR_BATCH_ROW_SENDER_H_
