// NodeResponseFolder: the folder in which a storage node without --disk keeps stored responses.
//
//   STATE/nodes/<port>-<machine>-<host of --listen>
//
// A node that has no folder yet takes over an unused one of its port, because an address or a
// machine's name may change. Thread: the one that starts the node.
#ifndef KVASIR_SERVER_NODE_NODE_RESPONSE_FOLDER_H_
#define KVASIR_SERVER_NODE_NODE_RESPONSE_FOLDER_H_

#include <optional>
#include <string>

#include "base/status.h"
#include "io/descriptor.h"
#include "io/url.h"
#include "store/records/record_table.h"

namespace kvasir {

class NodeResponseFolder {
 public:
  explicit NodeResponseFolder(const ServerAddress& listen);

  // Returns the node's table, and keeps other nodes from taking it over while this object lives. If
  // the folder cannot be written, the table refuses texts, which then wait on their servers' disks.
  RecordTable::Options Use();
  // For a node that has got --disk: moves the folder's records into `table`, and deletes the folder.
  Status MoveInto(const RecordTable::Options& table) const;

 private:
  std::string FindExisting() const;

  std::string port_prefix_;  // How the names of all folders of this port begin.
  std::string path_;         // Empty without a state folder.
  std::optional<Descriptor> held_;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_NODE_NODE_RESPONSE_FOLDER_H_
