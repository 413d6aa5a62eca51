#include "engine/scheduler/job_share.h"

#include <algorithm>
#include <tuple>

#include "engine/scheduler/precedence.h"
#include "engine/scheduler/turns.h"

namespace kvasir {
namespace {

// Chats get so many parts of the engine for each part that a job gets.
constexpr int64_t kChatParts = 9;
// A job's turn begins when the job is kMinTurnTokens behind its share, because a shorter turn would
// not repay a load from a store. Its credit is limited to kMaxTurnTokens, because a chat may have
// to wait for the end of the turn.
constexpr int64_t kMinTurnTokens = 32, kMaxTurnTokens = 512;

}  // namespace

void JobTurn::Assign(std::span<Choice* const> running, std::span<Choice* const> queued) {
  const auto for_all = [&](const auto& visit) {
    for (const auto choices : {running, queued}) {
      for (Choice* choice : choices) visit(choice->request->party->job_turn, *choice);
    }
  };
  // The clients are reached through their choices, so each pass may visit a client several times.
  for_all([](JobTurn& turn, const Choice&) {
    turn.first_row_ = nullptr;
    turn.has_waiting_chat_ = false;
  });
  for_all([](JobTurn& turn, const Choice& choice) { turn.Consider(choice); });
  for_all([](JobTurn& turn, Choice& choice) {
    turn.Settle();
    choice.has_jobs_turn = turn.lasts_ && turn.first_row_ == &choice;
  });
}

// Finds the flex choice that would get the turn, and notes whether a chat is waiting.
void JobTurn::Consider(const Choice& choice) {
  const auto order = [](const Choice& row) {
    return std::tuple(!HasPlace(row.state()), row.request->arrival, row.index);
  };
  if (!choice.request->want.flex) {
    has_waiting_chat_ |= choice.is_backlog();
  } else if (first_row_ == nullptr || order(choice) < order(*first_row_)) {
    first_row_ = &choice;
  }
}

// Begins or ends the turn. A client without flex requests saves up no credit.
void JobTurn::Settle() {
  credit_ = std::min(credit_, first_row_ == nullptr ? 0 : kChatParts * kMaxTurnTokens);
  lasts_ = lasts_ ? credit_ > 0 : credit_ >= kChatParts * kMinTurnTokens;
}

void JobTurn::NoteComputed(const Choice& choice, uint32_t tokens) {
  if (!choice.request->want.flex) {
    credit_ += tokens;
    return;
  }
  // A job runs into debt only at the cost of a waiting chat. What it computes while no chat waits
  // does not postpone its next turn.
  const int64_t cost = kChatParts * tokens;
  credit_ -= has_waiting_chat_ ? cost : std::clamp<int64_t>(credit_, 0, cost);
}

void JobTime::Defer(std::span<Choice* const> running) {
  Urgency best_chat = {INT64_MAX};
  for (const Choice* choice : running) {
    const Urgency own = UrgencyOf(*choice, Resource::kStep);
    if (choice->waits_for == WaitReason::kNone && own.tier != Tier::kFlex)
      best_chat = std::min(best_chat, own);
  }
  deferred_.clear();
  for (Choice* choice : running) {
    const Urgency own = UrgencyOf(*choice, Resource::kStep);
    choice->is_deferred = own.tier == Tier::kFlex && best_chat < own;
    if (choice->is_deferred && choice->waits_for == WaitReason::kNone) deferred_.push_back(choice);
  }
  if (deferred_.empty()) Reset();
  // The key whose job has gone longest without rows comes first, and likewise within a key.
  std::ranges::sort(deferred_, {}, [](const Choice* row) {
    const Party& client = *row->request->party;
    return std::tuple(client.parent->job_ran_in_step, client.job_ran_in_step,
                      PrecedenceOf(*row, Resource::kStep));
  });
}

void JobTime::NoteChats(double us) {
  if (!deferred_.empty()) credit_us_ += us / kChatParts;
}

void JobTime::NoteJob(double us) {
  credit_us_ -= us;
  ++step_count_;
  for (const Choice* row : deferred_) {
    Party& client = *row->request->party;
    if (row->planned) client.job_ran_in_step = client.parent->job_ran_in_step = step_count_;
  }
}

}  // namespace kvasir
