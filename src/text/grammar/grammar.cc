#include "text/grammar/grammar.h"

#include <algorithm>

#include "base/check.h"
#include "text/grammar/gbnf.h"
#include "text/grammar/json_schema.h"
#include "text/grammar/regex.h"
#include "text/grammar/states.h"

namespace kvasir {
namespace {

using Piece = GrammarBuilder::Piece;

WorkBudget NewBudget(const StopCheck& stop) {
  return {"compiling the grammar", Grammar::kMaxSteps, stop};
}

StatusOr<std::shared_ptr<Grammar>> Compile(GrammarBuilder& builder, Piece root) {
  KV_ASSIGN_OR_RETURN(GrammarProgram program, builder.Build(root));
  auto grammar = std::make_shared<Grammar>(std::move(program), builder.budget().spent());
  const GrammarMatcher matcher(grammar, nullptr);
  if (matcher.can_end() || matcher.can_continue()) return grammar;
  return ResourceExhausted(
      "the grammar can begin in too many ways: at most {} are followed at once",
      GrammarStates::kMaxReadings);
}

Status CheckSource(std::string_view text) {
  if (text.size() <= Grammar::kMaxSourceBytes) return OkStatus();
  return ResourceExhausted("has {} bytes, at most {} are allowed", text.size(),
                           Grammar::kMaxSourceBytes);
}

}  // namespace

StatusOr<GrammarBuilder::Piece> GrammarSource::AddTo(GrammarBuilder& builder) const {
  if (kind == Kind::kRegex) return AddRegex(texts.front(), RegexUse::kWholeText, builder);
  if (kind == Kind::kGbnf) return AddGbnf(texts.front(), builder);
  std::vector<Piece> pieces;
  for (const std::string& choice : texts) pieces.push_back(builder.Text(choice));
  return builder.Choice(std::move(pieces));
}

Grammar::Grammar(GrammarProgram program, uint64_t step_count)
    : Grammar(std::make_shared<const GrammarProgram>(std::move(program)), step_count) {}
Grammar::Grammar(std::shared_ptr<const GrammarProgram> program, uint64_t step_count)
    : program_(std::move(program)), step_count_(step_count) {}
Grammar::~Grammar() = default;

size_t Grammar::bytes() const { return program_->code.capacity() * sizeof(GrammarInstruction); }

StatusOr<Grammar::Shared> Grammar::FromSchema(const jinja::Value& schema, const StopCheck& stop) {
  WorkBudget budget = NewBudget(stop);
  GrammarBuilder builder(&budget);
  KV_ASSIGN_OR_RETURN(const std::vector<Piece> pieces, AddJsonSchemas({{schema}}, builder));
  KV_ASSIGN_OR_RETURN(Shared grammar, Compile(builder, pieces.front()));
  return grammar;
}

Grammar::Shared Grammar::AnyObject() {
  const jinja::Value schema =
      jinja::Value::Dict({{"type", jinja::Value::String("object", /*trusted=*/false)}});
  return *FromSchema(schema);
}

StatusOr<Grammar::Shared> Grammar::FromRegex(std::string_view pattern, const StopCheck& stop) {
  KV_RETURN_IF_ERROR(CheckSource(pattern));
  return FromSource({GrammarSource::Kind::kRegex, {std::string(pattern)}}, stop);
}

StatusOr<Grammar::Shared> Grammar::FromChoices(const std::vector<std::string>& choices,
                                               const StopCheck& stop) {
  return FromSource({GrammarSource::Kind::kChoices, choices}, stop);
}

StatusOr<Grammar::Shared> Grammar::FromGbnf(std::string_view text, const StopCheck& stop) {
  KV_RETURN_IF_ERROR(CheckSource(text));
  return FromSource({GrammarSource::Kind::kGbnf, {std::string(text)}}, stop);
}

StatusOr<Grammar::Shared> Grammar::FromSource(GrammarSource source, const StopCheck& stop) {
  WorkBudget budget = NewBudget(stop);
  GrammarBuilder builder(&budget);
  KV_ASSIGN_OR_RETURN(const Piece root, source.AddTo(builder));
  KV_ASSIGN_OR_RETURN(std::shared_ptr<Grammar> grammar, Compile(builder, root));
  for (const char blank : {' ', '\t', '\r', '\n'}) {
    if (GrammarMatcher(grammar, nullptr).Accept({&blank, 1}) == 1) source.first_blanks += blank;
  }
  grammar->source_ = std::move(source);
  return Shared(std::move(grammar));
}

// The engine's thread may be using the states of this grammar, so the result has its own.
Grammar::Shared Grammar::After(std::string_view begun, const StopCheck& stop) const {
  constexpr size_t kPieceBytes = 64;
  auto rest = std::make_shared<Grammar>(program_, step_count_);
  GrammarMatcher matcher(rest, nullptr);
  for (size_t at = 0; at < begun.size(); at += kPieceBytes) {
    const std::string_view piece = begun.substr(at, kPieceBytes);
    if ((stop && stop()) || matcher.Accept(piece) < piece.size()) return nullptr;
  }
  rest->begun_ = std::make_unique<GrammarStates>(*program_, nullptr);
  rest->begun_state_ = rest->begun_->Import(*matcher.states_, matcher.state_);
  rest->states_ = nullptr;
  return rest;
}

// The states that new matchers use; those that had them before keep the old ones.
std::shared_ptr<GrammarStates> Grammar::StatesFor(const TokenTrie* trie) const {
  if (states_ == nullptr || states_->full() || states_->trie() != trie) {
    states_ = std::make_shared<GrammarStates>(*program_, trie);
  }
  return states_;
}

GrammarMatcher::GrammarMatcher(Grammar::Shared grammar, const TokenTrie* trie)
    : grammar_(std::move(grammar)),
      states_(grammar_->StatesFor(trie)),
      trie_(trie),
      state_(grammar_->begun_ == nullptr
                 ? states_->start()
                 : states_->Import(*grammar_->begun_, grammar_->begun_state_)) {}

// Moves to new states when these have taken too much memory.
void GrammarMatcher::Refresh() {
  if (!states_->full()) return;
  const std::shared_ptr<GrammarStates> fresh = grammar_->StatesFor(trie_);
  state_ = fresh->Import(*states_, state_);
  states_ = fresh;
}

size_t GrammarMatcher::Accept(std::string_view bytes) {
  Refresh();
  for (size_t i = 0; i < bytes.size(); ++i) {
    state_ = states_->Next(state_, static_cast<uint8_t>(bytes[i]));
    if (state_ == GrammarStates::kDead) return i;
  }
  return bytes.size();
}

bool GrammarMatcher::can_end() const { return states_->can_end(state_); }
bool GrammarMatcher::can_continue() const { return states_->can_continue(state_); }
bool GrammarMatcher::limited() const { return states_->limited(); }

void GrammarMatcher::Allow(std::span<uint64_t> mask) {
  Refresh();
  std::fill(mask.begin(), mask.end(), 0);
  states_->Allow(state_, mask);
}

std::optional<uint32_t> GrammarMatcher::OnlyToken() {
  Refresh();
  return can_end() ? std::nullopt : states_->OnlyToken(state_);
}

}  // namespace kvasir
