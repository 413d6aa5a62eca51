#include "batch/row_queue.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace kvasir {
namespace {

// Three documents with three questions each, under a short instruction.
RowQueue QueueOfQuestions() {
  RowQueue queue;
  for (const char* key :
       {"iaaa1", "iaaa2", "iaaa3", "ibbb1", "ibbb2", "ibbb3", "iccc1", "iccc2", "iccc3"})
    queue.Add(queue.size(), key);
  return queue;
}

std::vector<size_t> TakeAll(RowQueue queue, size_t max_open_groups) {
  std::vector<size_t> rows;
  while (const std::optional<size_t> row = queue.Take(max_open_groups)) rows.push_back(*row);
  return rows;
}

TEST(RowQueue, StartsOtherDocumentsFirstButHoldsNoRowIfThereIsNoneToStart) {
  EXPECT_THAT(TakeAll(QueueOfQuestions(), 9), testing::ElementsAre(0, 3, 6, 1, 2, 4, 5, 7, 8));
  EXPECT_THAT(TakeAll(QueueOfQuestions(), 2), testing::ElementsAre(0, 3, 1, 2, 6, 4, 5, 7, 8));
  EXPECT_THAT(TakeAll(QueueOfQuestions(), 1), testing::ElementsAre(0, 1, 2, 3, 4, 5, 6, 7, 8));
}

TEST(RowQueue, TheQuestionsAboutAComputedDocumentGoFirst) {
  RowQueue queue = QueueOfQuestions();
  EXPECT_EQ(queue.Take(9), 0U);
  EXPECT_EQ(queue.Take(9), 3U);
  queue.NoteEnded(3);
  EXPECT_THAT(TakeAll(queue, 9), testing::ElementsAre(4, 5, 6, 1, 2, 7, 8));
}

}  // namespace
}  // namespace kvasir
