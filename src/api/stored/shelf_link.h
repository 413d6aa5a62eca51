// Lets the children of a multi-model server use their parent's ResponseShelf, over a loopback port.
//
// Both ends are the same program, so the messages have no version. Thread: any.
#ifndef KVASIR_API_STORED_SHELF_LINK_H_
#define KVASIR_API_STORED_SHELF_LINK_H_

#include <memory>
#include <string>

#include "api/stored/response_shelf.h"
#include "base/status.h"

namespace kvasir {

struct SharedShelf {
  std::unique_ptr<HttpServer> server;
  std::string link;  // The port and a secret.
};

// `shelf` must outlive the result.
StatusOr<SharedShelf> ShareShelf(ResponseShelf& shelf);
std::unique_ptr<RecordKeeper> LinkToShelf(const std::string& link);

}  // namespace kvasir

#endif  // KVASIR_API_STORED_SHELF_LINK_H_
