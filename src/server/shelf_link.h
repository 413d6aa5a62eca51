// Lets the children of a multi-model server use their parent's ResponseShelf, over a loopback port.
// Thread: any.
#ifndef KVASIR_SERVER_SHELF_LINK_H_
#define KVASIR_SERVER_SHELF_LINK_H_

#include <memory>
#include <string>

#include "api/stored/response_shelf.h"
#include "base/status.h"

namespace kvasir {

// Answers those that show `pass`.
StatusOr<std::unique_ptr<HttpServer>> ShareShelf(const std::shared_ptr<ResponseShelf>& shelf,
                                                 const std::string& pass);
std::unique_ptr<RecordKeeper> LinkToShelf(uint16_t port, const std::string& pass);

}  // namespace kvasir

#endif  // KVASIR_SERVER_SHELF_LINK_H_
