#include "bench/load_dialogue.h"

#include <utility>

namespace kvasir {

LoadDialogue::LoadDialogue(const Conversation& conversation) : conversation_(conversation) {
  history_.system = conversation.agent.system;
  history_.tools = conversation.agent.tools;
}

LoadRequest LoadDialogue::RequestFor(const LoadTurn& turn) {
  std::vector<LoadMessage>& messages = history_.messages;
  LoadRequest request;
  if (turn.kind == LoadTurn::Kind::kSideTask) {
    request.system = conversation_.agent.side_system;
    request.messages.push_back({LoadMessage::Role::kUser, turn.text});
  } else {
    if (turn.kind == LoadTurn::Kind::kResult) {
      // The thoughts and the call are made up, so that any model gets the same load.
      messages.back().thoughts = turn.thoughts;
      messages.back().called_tool =
          history_.tools[messages.size() / 2 % history_.tools.size()].name;
      messages.push_back({LoadMessage::Role::kTool, turn.text});
    } else {
      if (turn.kind == LoadTurn::Kind::kEdit) messages.resize(question_);
      question_ = messages.size();
      messages.push_back({LoadMessage::Role::kUser, std::exchange(summary_, {}) + turn.text});
    }
    request = history_;
  }
  request.may_call = turn.kind != LoadTurn::Kind::kSummary;
  request.output_tokens = turn.output_tokens;
  request.billing_number = turn.billing_number;
  return request;
}

void LoadDialogue::AddAnswer(const LoadTurn& turn, std::string answer) {
  if (turn.kind == LoadTurn::Kind::kSideTask) return;
  // An agent's answer may have been a call and no text, and some servers refuse an empty message.
  if (answer.empty() && !history_.tools.empty()) answer = "Done.";
  if (turn.kind == LoadTurn::Kind::kSummary) {
    history_.messages.clear();
    summary_ = answer + "\n";
  } else {
    history_.messages.push_back({LoadMessage::Role::kAssistant, std::move(answer)});
  }
}

}  // namespace kvasir
