// Clients: sends requests into a World, through the decisions of the router and of api/stored, and
// checks each reply against the model. Thread: one.
#ifndef KVASIR_TESTS_SIMULATION_CLIENTS_H_
#define KVASIR_TESTS_SIMULATION_CLIENTS_H_

#include <deque>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "route/roster.h"
#include "tests/simulation/model.h"
#include "tests/simulation/world.h"

namespace kvasir {

class Clients {
 public:
  explicit Clients(World& world) : world_(world) {}

  void SendAny();
  void Create(bool continues);
  // Destroys one copy on this node, or all.
  void Corrupt(NodeProcess& node);
  void Wipe(NodeProcess& node);

  bool LacksCopies() const;
  bool LacksBlocks() const;
  bool AwaitsErasures() const;
  void ReadAll(bool is_calm);
  void ReadUnknown();
  void Report(const std::string& promise);

  std::set<std::string> broken;  // Promises.
  bool has_corrupted = false;

 private:
  struct Response : Promise {
    std::string id = {};
    std::string name = {};  // Its record's.
    size_t client = 0;
    uint32_t writer = 0;
    bool has_lost_copy = false;
    Response* previous = nullptr;
  };
  struct Block : Promise {
    NodeKey key = {};
    size_t client = 0;
  };

  static RecordRequest RequestOf(RecordRequest::Kind kind, size_t client,
                                 std::vector<std::string> ids = {});
  bool CanServe(const ServerProcess& server) const;
  bool MayMissErasures(const ServerProcess& server, const Response& response) const;
  size_t CopiesOf(const Response& response, bool only_steady = false) const;
  bool IsHeldInMap(const Response& response) const;
  int Route(const Response& response, const std::function<int(ServerProcess&)>& send);
  void Read(Response& response, bool is_calm);
  void Delete(Response& response);
  void Clear();
  void NoteErasure(Promise& promise, bool has_succeeded);
  void NoteDestroyedCopy(Response& response);
  void WriteBlock();
  void ReadBlock(const Block& block);
  void ListServers();

  World& world_;
  const RecordCodec codec_{world_.key};
  EngineRoster roster_;
  std::deque<Response> responses_;
  std::deque<Block> blocks_;
  size_t id_count_ = 0;
  size_t clear_count_ = 0;
  std::map<size_t, TimeUs> clear_reaches_until_;  // By client.
};

}  // namespace kvasir

#endif  // KVASIR_TESTS_SIMULATION_CLIENTS_H_
