// Clients: writes, clears and reads KV blocks in a World, and checks each reply. Thread: one.
#ifndef KVASIR_TESTS_SIMULATION_CLIENTS_H_
#define KVASIR_TESTS_SIMULATION_CLIENTS_H_

#include <deque>
#include <map>
#include <set>
#include <string>

#include "tests/simulation/world.h"

namespace kvasir {

class Clients {
 public:
  explicit Clients(World& world) : world_(world) {}

  void SendAny();
  bool LacksCopies() const;
  void ReadAll();
  void Report(const std::string& promise);

  std::set<std::string> broken;  // Promises.

 private:
  struct Block {
    enum class State : uint8_t {
      kStored,
      kUncertain,  // It may or may not have been erased.
      kErased,
    };

    NodeKey key = {};
    size_t client = 0;
    State state = State::kStored;
    TimeUs stored_at = 0;
  };

  static bool CanServe(const ServerProcess& server);
  void Clear();
  void Write();
  void Read(const Block& block);

  World& world_;
  std::deque<Block> blocks_;
  std::map<size_t, TimeUs> clear_reaches_until_;  // By client.
};

}  // namespace kvasir

#endif  // KVASIR_TESTS_SIMULATION_CLIENTS_H_
