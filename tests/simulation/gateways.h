// Gateways: one on each server's machine of a World. It checks their reads against the history of
// their writes. Thread: one.
#ifndef KVASIR_TESTS_SIMULATION_GATEWAYS_H_
#define KVASIR_TESTS_SIMULATION_GATEWAYS_H_

#include <array>
#include <deque>
#include <set>

#include "gateway/node_values.h"
#include "tests/simulation/clients.h"

namespace kvasir {

NodeValues::Options OptionsOfGateway(World& world, ServerProcess& server);

class Gateways {
 public:
  Gateways(World& world, Clients& reports);

  void SendAny();
  void ReadAll(bool is_calm);
  void NoteWipe(const NodeProcess& node);
  bool LacksCopies() const;

 private:
  static constexpr size_t kKeyCount = 2;
  struct Write {
    std::string value;  // Empty: a deletion.
    size_t copies = 0;
    TimeUs expires_at = kNever;
    TimeUs ended_at = kNever;
    bool is_acknowledged = false;
    bool may_be_lost = false;
    std::set<const NodeProcess*> confirmers = {};
    std::set<const Write*> replaced = {};
  };

  void Change(size_t gateway, size_t key, bool deletes);
  void Read(size_t gateway, size_t key, bool is_calm);
  bool HasWitness(const Write& write, const ServerProcess& server) const;
  const Write* KeptValue(size_t key) const;

  World& world_;
  Clients& reports_;
  const std::array<uint32_t, 2> copies_ = {0, static_cast<uint32_t>(world_.Below(3))};
  std::deque<NodeValues> gateways_;
  std::array<std::deque<Write>, kKeyCount> writes_;
  std::map<const Process*, Write*> in_flight_;
};

}  // namespace kvasir

#endif  // KVASIR_TESTS_SIMULATION_GATEWAYS_H_
