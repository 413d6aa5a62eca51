// RowQueue: which row of a batch is sent next. A value.
//
// Neighbours that share most of their prompt form a group, such as the questions about one document.
// While a group's first row has no result, its others are held back, and the next group starts. So a
// fleet computes different documents side by side. A row is held only while another one can be sent.
#ifndef KVASIR_BATCH_ROW_QUEUE_H_
#define KVASIR_BATCH_ROW_QUEUE_H_

#include <cstddef>
#include <optional>
#include <string_view>
#include <vector>

namespace kvasir {

class RowQueue {
 public:
  // Appends a row, in the order of the prefixes. `prefix_key` is as in BatchRow, and must outlive it.
  void Add(size_t row, std::string_view prefix_key);
  size_t size() const { return rows_.size(); }  // With those that were taken.

  // The KV of a begun group must stay cached until its last row is sent, so at most
  // `max_open_groups` are begun and have rows left. nullopt: all rows are taken.
  std::optional<size_t> Take(size_t max_open_groups);
  void NoteEnded(size_t row);

 private:
  struct Group {
    size_t first = 0;  // Indexes of rows_, like the next two.
    size_t next = 0;
    size_t end = 0;
    bool is_released = false;
  };

  std::vector<size_t> rows_;
  std::vector<Group> groups_;
  std::string_view first_key_;  // That of the last group's first row.
  size_t begun_count_ = 0;
  std::vector<Group> open_;  // The oldest first.
};

}  // namespace kvasir

#endif  // KVASIR_BATCH_ROW_QUEUE_H_
