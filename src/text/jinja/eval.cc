#include "text/jinja/eval.h"

#include <algorithm>
#include <deque>
#include <memory>
#include <string>

#include "text/jinja/filters.h"

namespace kvasir::jinja {
namespace {

struct Scope {
  std::shared_ptr<Scope> parent;
  std::vector<std::pair<int, Value>> variables;  // By name id; few, so searched linearly.

  void Set(int name_id, Value value) {
    for (auto& [id, slot] : variables) {
      if (id == name_id) {
        slot = std::move(value);
        return;
      }
    }
    variables.emplace_back(name_id, std::move(value));
  }
  const Value* FindHere(int name_id) const {
    for (const auto& [id, value] : variables) {
      if (id == name_id) return &value;
    }
    return nullptr;
  }
};
using ScopePtr = std::shared_ptr<Scope>;

struct MacroObject : Object {
  const Stmt* definition = nullptr;
  ScopePtr closure;
};

// The `loop` variable, and the iteration itself: items are filtered one by one, as jinja2 does, so
// that a filter sees what earlier iterations changed.
struct LoopObject : Object {
  const Stmt* statement = nullptr;
  ScopePtr outer;  // Reset when the loop ends: it would be a cycle.
  ValueList source;
  size_t next = 0;          // Into source.
  std::deque<Value> ready;  // Passed the filter, but not yet used: from looking ahead.
  Value previous;
  Value current;
  int64_t index0 = -1;
  int64_t depth0 = 0;
  Value last_changed;
};

// Empties a loop that has ended. A namespace may keep it, and loops that hold each other would be
// freed recursively, or never if they form a cycle.
void Finish(LoopObject* loop) {
  loop->outer.reset();
  loop->source.clear();
  loop->next = 0;
  loop->ready.clear();
  loop->previous = loop->current = loop->last_changed = Value();
}

StatusOr<Value> LoopCycle(Runtime&, const Value& self, const Bound& bound) {
  const auto& loop = *static_cast<const LoopObject*>(self.object());
  const ValueList& values = bound.all().positional;
  if (values.empty()) return InvalidArgument("needs at least one value");
  return values[static_cast<size_t>(loop.index0) % values.size()];
}

StatusOr<Value> LoopChanged(Runtime& runtime, const Value& self, const Bound& bound) {
  auto& loop = *static_cast<LoopObject*>(self.object());
  if (loop.outer == nullptr) return InvalidArgument("the loop has ended");
  KV_ASSIGN_OR_RETURN(Value seen, runtime.Sequence(bound.all().positional, SequenceType::kTuple));
  KV_RETURN_IF_ERROR(runtime.SpendOnComparison(seen, loop.last_changed));
  // Undefined before the first call, which no tuple equals.
  const bool changed = !Equals(seen, loop.last_changed);
  loop.last_changed = std::move(seen);
  return Value::Bool(changed);
}

const NativeEntry kLoopCycle = {"cycle", LoopCycle, {"*"}};
const NativeEntry kLoopChanged = {"changed", LoopChanged, {"*"}};

bool IsAddition(const Expr& expr) { return expr.kind == ExprKind::kBinary && expr.text == "+"; }

// Whether `expr` is a chain of + and ~ whose first operand is the member that `target` names.
bool Extends(const Expr& expr, const Target& target) {
  const Expr* first = &expr;
  while (IsAddition(*first) || first->kind == ExprKind::kConcat) first = first->children[0].get();
  return first != &expr && first->kind == ExprKind::kAttribute && first->text == target.attribute &&
         first->children[0]->kind == ExprKind::kName &&
         first->children[0]->name_id == target.name_id;
}

// Whether such a chain has no ~.
bool OnlyAdds(const Expr& expr) {
  return expr.kind == ExprKind::kAttribute || (IsAddition(expr) && OnlyAdds(*expr.children[0]));
}

// Walks the tree of a template and produces its output.
//
// Variables live in scopes chained to the enclosing one, as jinja2's: loops, macros, with, block
// and captured bodies have their own scope, if has none; assignments stay in the scope where they
// are made. Every node spends a step; recursion is bounded by Limits::call_depth and
// Limits::node_depth.
class Interpreter {
 public:
  Interpreter(const Template* source, Runtime* runtime)
      : template_(*source), runtime_(*runtime), scope_(std::make_shared<Scope>()) {}

  ~Interpreter() {
    for (const ScopePtr& scope : closures_) scope->variables.clear();
    runtime_.ClearNamespaces();
  }

  void Define(std::string_view name, Value value) {
    const auto it = template_.name_ids.find(std::string(name));
    if (it != template_.name_ids.end()) scope_->Set(it->second, std::move(value));
  }

  // What the caller defined stays apart from what the template sets.
  StatusOr<TracedText> Run() { return Capture(template_.body, NewScope(scope_)); }
  size_t last_statement_at() const { return last_statement_at_; }

 private:
  enum class Flow : uint8_t { kNormal, kBreak, kContinue };

  static ScopePtr NewScope(ScopePtr parent) {
    auto scope = std::make_shared<Scope>();
    scope->parent = std::move(parent);
    return scope;
  }

  // Runs `body` with the variables of `scope`. An error ends the rendering, so nothing is restored
  // after one, here and below.
  Status ExecuteIn(ScopePtr scope, const Body& body, Flow* flow) {
    ScopePtr outer = std::exchange(scope_, std::move(scope));
    KV_RETURN_IF_ERROR(ExecuteBody(body, flow));
    scope_ = std::move(outer);
    return OkStatus();
  }

  // The output of `body`, which sees the variables of `scope`.
  StatusOr<TracedText> Capture(const Body& body, ScopePtr scope) {
    TracedText text;
    TracedText* const output = std::exchange(output_, &text);
    Flow flow = Flow::kNormal;
    KV_RETURN_IF_ERROR(ExecuteIn(std::move(scope), body, &flow));
    output_ = output;
    return text;
  }

  // The output of the body of `stmt`, through the filters of exprs[0] if it has any.
  StatusOr<Value> CaptureFiltered(const Stmt& stmt) {
    KV_ASSIGN_OR_RETURN(TracedText text, Capture(stmt.bodies[0], NewScope(scope_)));
    KV_ASSIGN_OR_RETURN(const Value value, runtime_.String(std::move(text)));
    if (stmt.exprs[0] == nullptr) return value;
    return EvaluateFilter(*stmt.exprs[0], &value);
  }

  Status ExecuteBody(const Body& body, Flow* flow) {
    for (const auto& stmt : body) {
      if (&body == &template_.body) last_statement_at_ = output_->size();
      KV_RETURN_IF_ERROR(EnterNode(stmt->line));
      KV_RETURN_IF_ERROR(At(stmt->line, Execute(*stmt, flow)));
      --depth_;
      if (*flow != Flow::kNormal) return OkStatus();
    }
    return OkStatus();
  }

  Status Execute(const Stmt& stmt, Flow* flow) {
    switch (stmt.kind) {
      case StmtKind::kText:
        return Write(TracedText(stmt.text, true));
      case StmtKind::kOutput:
        return WriteValue(Evaluate(*stmt.exprs[0]));
      case StmtKind::kIf:
        return ExecuteIf(stmt, flow);
      case StmtKind::kFor:
        return ExecuteFor(stmt);
      case StmtKind::kSet:
        return ExecuteSet(stmt);
      case StmtKind::kSetBlock: {
        KV_ASSIGN_OR_RETURN(const Value value, CaptureFiltered(stmt));
        return Assign(stmt.target, value);
      }
      case StmtKind::kMacro:
        scope_->Set(stmt.name_id, MakeMacro(stmt));
        return OkStatus();
      case StmtKind::kCallBlock: {
        const Value caller = MakeMacro(stmt);
        return WriteValue(EvaluateCall(*stmt.exprs[0], &caller));
      }
      case StmtKind::kFilterBlock:
        return WriteValue(CaptureFiltered(stmt));
      case StmtKind::kWith:
        return ExecuteWith(stmt, flow);
      case StmtKind::kBreak:
        *flow = Flow::kBreak;
        return OkStatus();
      case StmtKind::kContinue:
        *flow = Flow::kContinue;
        return OkStatus();
    }
    return OkStatus();
  }

  Status Write(const TracedText& text) {
    KV_RETURN_IF_ERROR(runtime_.CheckOutput(output_->size() + text.size()));
    KV_RETURN_IF_ERROR(runtime_.Spend(static_cast<int64_t>(text.size() / 256)));
    output_->Append(text);
    return OkStatus();
  }

  Status WriteValue(const StatusOr<Value>& value) {
    if (!value.ok()) return value.status();
    if (value->is(Kind::kString)) return Write(value->text());
    KV_ASSIGN_OR_RETURN(const TracedText text, runtime_.Text(*value));
    return Write(text);
  }

  Status ExecuteIf(const Stmt& stmt, Flow* flow) {
    for (size_t i = 0; i < stmt.exprs.size(); ++i) {
      KV_ASSIGN_OR_RETURN(const Value condition, Evaluate(*stmt.exprs[i]));
      if (IsTruthy(condition)) return ExecuteBody(stmt.bodies[i], flow);
    }
    if (stmt.bodies.size() > stmt.exprs.size()) return ExecuteBody(stmt.bodies.back(), flow);
    return OkStatus();
  }

  // The namespace whose member `target` is, or nullptr.
  NamespaceObject* NamespaceOf(const Target& target) const {
    for (const Scope* scope = scope_.get(); scope != nullptr; scope = scope->parent.get()) {
      const Value* const found = scope->FindHere(target.name_id);
      if (found == nullptr) continue;
      if (!found->is(Kind::kNamespace)) break;
      auto* const space = static_cast<NamespaceObject*>(found->object());
      return space->is_cycler ? nullptr : space;
    }
    return nullptr;
  }

  // Templates collect a text or a list with `set ns.a = ns.a + ...`, once for each message. That
  // appends in place, because a copy each time would take quadratic time.
  Status ExecuteSet(const Stmt& stmt) {
    const Expr& expr = *stmt.exprs[0];
    const NamespaceObject* const space =
        Extends(expr, stmt.target) ? NamespaceOf(stmt.target) : nullptr;
    const Value* const member =
        space == nullptr ? nullptr : space->members.Find(stmt.target.attribute);
    if (member != nullptr && member->is(Kind::kString)) return Extend(stmt, *member);
    if (member != nullptr && member->is_sequence(SequenceType::kList) && OnlyAdds(expr)) {
      return Extend(stmt, *member);
    }
    KV_ASSIGN_OR_RETURN(const Value value, Evaluate(expr));
    return Assign(stmt.target, value);
  }

  Status Extend(const Stmt& stmt, Value head) {
    Value added = head.is(Kind::kString) ? Value::String(TracedText()) : Value::Sequence({});
    KV_RETURN_IF_ERROR(EvaluateAdded(*stmt.exprs[0], &added));
    // Unless something else refers to it, `head` is then the only reference.
    KV_RETURN_IF_ERROR(Assign(stmt.target, Value()));
    KV_RETURN_IF_ERROR(AddInPlace(runtime_, &head, added));
    return Assign(stmt.target, head);
  }

  // Adds all operands of a chain of + and ~ to `added`, except for the first one.
  Status EvaluateAdded(const Expr& expr, Value* added) {
    if (expr.kind == ExprKind::kAttribute) return OkStatus();
    KV_RETURN_IF_ERROR(EnterNode(expr.line));
    KV_RETURN_IF_ERROR(EvaluateAdded(*expr.children[0], added));
    for (size_t i = 1; i < expr.children.size(); ++i) {
      KV_ASSIGN_OR_RETURN(Value operand, Evaluate(*expr.children[i]));
      if ((expr.kind == ExprKind::kConcat && !operand.is(Kind::kString)) || IsMarkup(operand)) {
        KV_ASSIGN_OR_RETURN(TracedText text, runtime_.Text(operand));
        operand = Value::String(std::move(text));
      }
      KV_RETURN_IF_ERROR(At(expr.line, AddInPlace(runtime_, added, operand)));
    }
    --depth_;
    return OkStatus();
  }

  Status Assign(const Target& target, const Value& value) {
    if (target.is_tuple) {
      KV_ASSIGN_OR_RETURN(const ValueList items, Iterate(runtime_, value));
      if (items.size() != target.parts.size()) {
        return InvalidArgument("line {}: cannot unpack {} values into {} names", target.line,
                               items.size(), target.parts.size());
      }
      for (size_t i = 0; i < items.size(); ++i) {
        KV_RETURN_IF_ERROR(Assign(target.parts[i], items[i]));
      }
      return OkStatus();
    }
    if (target.attribute.empty()) {
      scope_->Set(target.name_id, value);
      return runtime_.Spend(static_cast<int64_t>(scope_->variables.size() / 64));
    }
    if (NamespaceObject* const space = NamespaceOf(target)) {
      KV_RETURN_IF_ERROR(runtime_.Allocate(192 + target.attribute.size()));
      space->members.Set(Value::String(target.attribute, true), value);
      return OkStatus();
    }
    return InvalidArgument("line {}: cannot set '{}' on '{}', which is not a namespace",
                           target.line, target.attribute,
                           template_.names[static_cast<size_t>(target.name_id)]);
  }

  Status ExecuteWith(const Stmt& stmt, Flow* flow) {
    ScopePtr scope = NewScope(scope_);
    for (size_t i = 0; i < stmt.targets.size(); ++i) {
      KV_ASSIGN_OR_RETURN(Value value, Evaluate(*stmt.exprs[i]));
      scope->Set(stmt.targets[i].name_id, std::move(value));
    }
    return ExecuteIn(std::move(scope), stmt.bodies[0], flow);
  }

  Value MakeMacro(const Stmt& stmt) {
    auto macro = std::make_shared<MacroObject>();
    macro->definition = &stmt;
    macro->closure = scope_;
    if (closures_.empty() || closures_.back() != scope_) closures_.push_back(scope_);
    return Value::Wrap(Kind::kMacro, std::move(macro));
  }

  Status ExecuteFor(const Stmt& stmt) {
    KV_ASSIGN_OR_RETURN(const Value iterable, Evaluate(*stmt.exprs[0]));
    KV_ASSIGN_OR_RETURN(ValueList items, Iterate(runtime_, iterable));
    return RunLoop(stmt, std::move(items), scope_, 0);
  }

  Status RunLoop(const Stmt& stmt, ValueList items, const ScopePtr& outer, int64_t depth0) {
    auto loop = std::make_shared<LoopObject>();
    loop->statement = &stmt;
    loop->outer = outer;
    loop->source = std::move(items);
    loop->depth0 = depth0;
    const StatusOr<bool> finished_one = RunIterations(loop);
    Finish(loop.get());
    KV_RETURN_IF_ERROR(finished_one.status());
    if (*finished_one || stmt.bodies.size() < 2) return OkStatus();
    Flow flow = Flow::kNormal;
    return ExecuteIn(NewScope(outer), stmt.bodies[1], &flow);
  }

  // Whether an iteration reached the end of the body: if none did, even if some began, jinja2 takes
  // the else branch.
  StatusOr<bool> RunIterations(const std::shared_ptr<LoopObject>& loop) {
    const Stmt& stmt = *loop->statement;
    bool finished_one = false;
    while (true) {
      KV_ASSIGN_OR_RETURN(const bool more, LoopPeek(loop.get(), 0));
      if (!more) return finished_one;
      loop->previous = std::exchange(loop->current, loop->ready.front());
      loop->ready.pop_front();
      ++loop->index0;
      KV_RETURN_IF_ERROR(runtime_.Allocate(sizeof(Scope) + 2 * sizeof(Value)));
      ScopePtr scope = NewScope(loop->outer);
      scope->Set(kLoopId, Value::Wrap(Kind::kLoop, loop));
      ScopePtr outer = std::exchange(scope_, std::move(scope));
      KV_RETURN_IF_ERROR(Assign(stmt.target, loop->current));
      Flow flow = Flow::kNormal;
      KV_RETURN_IF_ERROR(ExecuteBody(stmt.bodies[0], &flow));
      scope_ = std::move(outer);
      if (flow == Flow::kBreak) return finished_one;
      finished_one = finished_one || flow == Flow::kNormal;
    }
  }

  // Makes loop->ready[offset] exist; false when the items end before.
  StatusOr<bool> LoopPeek(LoopObject* loop, size_t offset) {
    while (loop->ready.size() <= offset) {
      if (loop->next >= loop->source.size()) return false;
      const Value item = loop->source[loop->next++];
      KV_ASSIGN_OR_RETURN(const bool accepted, LoopAccepts(*loop, item));
      if (accepted) loop->ready.push_back(item);
    }
    return true;
  }

  // Whether `item` passes the `if` of a for statement.
  StatusOr<bool> LoopAccepts(const LoopObject& loop, const Value& item) {
    const Stmt& stmt = *loop.statement;
    if (stmt.exprs.size() < 2) return true;
    ScopePtr outer = std::exchange(scope_, NewScope(loop.outer));
    KV_RETURN_IF_ERROR(Assign(stmt.target, item));
    KV_ASSIGN_OR_RETURN(const Value condition, Evaluate(*stmt.exprs[1]));
    scope_ = std::move(outer);
    return IsTruthy(condition);
  }

  StatusOr<Value> LoopAttribute(const Value& value, std::string_view name) {
    LoopObject* loop = static_cast<LoopObject*>(value.object());
    const int64_t index0 = loop->index0;
    if (name == "index") return Value::Int(index0 + 1);
    if (name == "index0") return Value::Int(index0);
    if (name == "first") return Value::Bool(index0 == 0);
    if (name == "depth") return Value::Int(loop->depth0 + 1);
    if (name == "depth0") return Value::Int(loop->depth0);
    if (name == "cycle") return MakeNative(&kLoopCycle, value);
    if (name == "changed") return MakeNative(&kLoopChanged, value);
    if (name == "previtem") {
      return index0 > 0 ? loop->previous : Value::Undefined("there is no previous item");
    }
    if (name == "last" || name == "nextitem") {
      KV_ASSIGN_OR_RETURN(const bool more, LoopPeek(loop, 0));
      if (name == "last") return Value::Bool(!more);
      return more ? loop->ready.front() : Value::Undefined("there is no next item");
    }
    if (name == "length" || name == "revindex" || name == "revindex0") {
      KV_RETURN_IF_ERROR(LoopPeek(loop, loop->source.size()).status());
      const auto length = static_cast<int64_t>(loop->ready.size()) + index0 + 1;
      if (name == "length") return Value::Int(length);
      return Value::Int(length - index0 - (name == "revindex" ? 0 : 1));
    }
    return Value::Undefined(fmt::format("'loop' has no attribute '{}'", name));
  }

  StatusOr<Value> MacroAttribute(const Value& value, std::string_view name) {
    const Stmt& definition = *static_cast<const MacroObject*>(value.object())->definition;
    if (name == "name") return runtime_.String(TracedText(definition.text, true));
    if (name == "arguments") {
      KV_RETURN_IF_ERROR(runtime_.Spend(static_cast<int64_t>(definition.parameters.size())));
      ValueList names;
      for (const Parameter& parameter : definition.parameters) {
        KV_ASSIGN_OR_RETURN(names.emplace_back(),
                            runtime_.String(TracedText(parameter.name, true)));
      }
      return runtime_.Sequence(std::move(names), SequenceType::kTuple);
    }
    if (name == "catch_varargs") return Value::Bool(definition.uses_varargs);
    if (name == "catch_kwargs") return Value::Bool(definition.uses_kwargs);
    if (name == "caller") return Value::Bool(definition.uses_caller);
    return Value::Undefined(fmt::format("'macro object' has no attribute '{}'", name));
  }

  Status At(int line, const Status& status) const {
    if (status.ok() || MessageOf(status).substr(0, 5) == "line ") return status;
    return WithPrefix(status, fmt::format("line {}", line));
  }

  Status EnterCall(int line) {
    if (call_depth_ < runtime_.limits().call_depth) {
      ++call_depth_;
      return OkStatus();
    }
    return ResourceExhausted("line {}: calls are nested more than {} deep", line,
                             runtime_.limits().call_depth);
  }

  Status EnterNode(int line) {
    KV_RETURN_IF_ERROR(At(line, runtime_.Spend(1)));
    if (++depth_ <= runtime_.limits().node_depth) return OkStatus();
    return ResourceExhausted("line {}: the template recurses more than {} levels deep", line,
                             runtime_.limits().node_depth);
  }

  StatusOr<Value> Evaluate(const Expr& expr) {
    KV_RETURN_IF_ERROR(EnterNode(expr.line));
    // Names may be as long as the template, and are copied into messages and keys.
    KV_RETURN_IF_ERROR(At(expr.line, runtime_.SpendOnBytes(expr.text.size())));
    StatusOr<Value> value = EvaluateKind(expr);
    --depth_;
    if (!value.ok()) return At(expr.line, value.status());
    return value;
  }

  StatusOr<Value> EvaluateKind(const Expr& expr) {
    switch (expr.kind) {
      case ExprKind::kConstant:
        return expr.constant;
      case ExprKind::kName:
        return EvaluateName(expr);
      case ExprKind::kList:
      case ExprKind::kTuple:
        return EvaluateList(expr);
      case ExprKind::kDict:
        return EvaluateDict(expr);
      case ExprKind::kNegate:
      case ExprKind::kPlus: {
        KV_ASSIGN_OR_RETURN(const Value value, Evaluate(*expr.children[0]));
        KV_ASSIGN_OR_RETURN(const Value negated, Negate(value));
        if (expr.kind == ExprKind::kNegate) return negated;
        return Negate(negated);
      }
      case ExprKind::kNot: {
        KV_ASSIGN_OR_RETURN(const Value value, Evaluate(*expr.children[0]));
        return Value::Bool(!IsTruthy(value));
      }
      case ExprKind::kAnd:
      case ExprKind::kOr: {
        KV_ASSIGN_OR_RETURN(Value left, Evaluate(*expr.children[0]));
        if (IsTruthy(left) == (expr.kind == ExprKind::kOr)) return left;
        return Evaluate(*expr.children[1]);
      }
      case ExprKind::kBinary:
        return EvaluateBinary(expr);
      case ExprKind::kConcat:
        return EvaluateConcat(expr);
      case ExprKind::kCompare:
        return EvaluateCompare(expr);
      case ExprKind::kConditional:
        return EvaluateConditional(expr);
      case ExprKind::kAttribute:
        return EvaluateAttribute(expr);
      case ExprKind::kItem:
        return EvaluateItem(expr);
      case ExprKind::kSlice:
        return InvalidArgument("a slice is only allowed alone between brackets");
      case ExprKind::kCall:
        return EvaluateCall(expr, nullptr);
      case ExprKind::kFilter:
        return EvaluateFilter(expr, nullptr);
      case ExprKind::kTest:
        return EvaluateTest(expr);
    }
    return InvalidArgument("unknown expression");
  }

  StatusOr<Value> EvaluateName(const Expr& expr) {
    for (const Scope* scope = scope_.get(); scope != nullptr; scope = scope->parent.get()) {
      KV_RETURN_IF_ERROR(runtime_.Spend(static_cast<int64_t>(scope->variables.size() / 64)));
      if (const Value* value = scope->FindHere(expr.name_id)) return *value;
    }
    if (auto global = FindGlobal(expr.text)) return std::move(*global);
    return Value::Undefined(fmt::format("'{}' is undefined", expr.text));
  }

  StatusOr<Value> EvaluateList(const Expr& expr) {
    ValueList items;
    items.reserve(expr.children.size());
    for (const ExprPtr& child : expr.children) {
      KV_ASSIGN_OR_RETURN(Value item, Evaluate(*child));
      items.push_back(std::move(item));
    }
    return runtime_.Sequence(std::move(items), expr.kind == ExprKind::kTuple ? SequenceType::kTuple
                                                                             : SequenceType::kList);
  }

  StatusOr<Value> EvaluateDict(const Expr& expr) {
    auto dict = std::make_shared<DictObject>();
    for (size_t i = 0; i + 1 < expr.children.size(); i += 2) {
      KV_ASSIGN_OR_RETURN(const Value key, Evaluate(*expr.children[i]));
      KV_ASSIGN_OR_RETURN(Value value, Evaluate(*expr.children[i + 1]));
      KV_RETURN_IF_ERROR(runtime_.SpendOn(key));
      if (!dict->Set(key, std::move(value))) {
        return InvalidArgument("unhashable type: '{}'", TypeName(key));
      }
    }
    return runtime_.Dict(std::move(dict));
  }

  StatusOr<Value> EvaluateBinary(const Expr& expr) {
    KV_ASSIGN_OR_RETURN(const Value left, Evaluate(*expr.children[0]));
    KV_ASSIGN_OR_RETURN(const Value right, Evaluate(*expr.children[1]));
    return BinaryOperation(runtime_, expr.text, left, right);
  }

  StatusOr<Value> EvaluateConcat(const Expr& expr) {
    TracedText out;
    for (const ExprPtr& child : expr.children) {
      KV_ASSIGN_OR_RETURN(const Value part, Evaluate(*child));
      KV_ASSIGN_OR_RETURN(const TracedText text, runtime_.Text(part));
      out.Append(text);
    }
    return runtime_.String(std::move(out));
  }

  StatusOr<Value> EvaluateCompare(const Expr& expr) {
    KV_ASSIGN_OR_RETURN(Value left, Evaluate(*expr.children[0]));
    for (size_t i = 0; i < expr.operators.size(); ++i) {
      const std::string& op = expr.operators[i];
      KV_ASSIGN_OR_RETURN(Value right, Evaluate(*expr.children[i + 1]));
      bool holds = false;
      if (op == "in" || op == "not in") {
        KV_ASSIGN_OR_RETURN(const bool contains, Contains(runtime_, right, left));
        holds = contains == (op == "in");
      } else {
        KV_ASSIGN_OR_RETURN(holds, Compare(runtime_, op, left, right));
      }
      if (!holds) return Value::Bool(false);
      left = std::move(right);
    }
    return Value::Bool(true);
  }

  StatusOr<Value> EvaluateConditional(const Expr& expr) {
    KV_ASSIGN_OR_RETURN(const Value condition, Evaluate(*expr.children[0]));
    if (IsTruthy(condition)) return Evaluate(*expr.children[1]);
    if (expr.children[2] != nullptr) return Evaluate(*expr.children[2]);
    return Value::Undefined("the inline if-expression evaluated to false and has no else");
  }

  StatusOr<Value> EvaluateAttribute(const Expr& expr) {
    KV_ASSIGN_OR_RETURN(const Value value, Evaluate(*expr.children[0]));
    if (value.is(Kind::kLoop)) return LoopAttribute(value, expr.text);
    if (value.is(Kind::kMacro)) return MacroAttribute(value, expr.text);
    return GetAttribute(runtime_, value, expr.text);
  }

  StatusOr<Value> EvaluateItem(const Expr& expr) {
    KV_ASSIGN_OR_RETURN(const Value value, Evaluate(*expr.children[0]));
    const Expr& index = *expr.children[1];
    if (index.kind == ExprKind::kSlice) {
      Value parts[3];
      for (size_t i = 0; i < 3; ++i) {
        parts[i] = Value::None();
        if (index.children[i] == nullptr) continue;
        KV_ASSIGN_OR_RETURN(parts[i], Evaluate(*index.children[i]));
      }
      return GetSlice(runtime_, value, parts[0], parts[1], parts[2]);
    }
    KV_ASSIGN_OR_RETURN(const Value key, Evaluate(index));
    if (value.is(Kind::kLoop) && key.is(Kind::kString)) return LoopAttribute(value, key.view());
    if (value.is(Kind::kMacro) && key.is(Kind::kString)) return MacroAttribute(value, key.view());
    KV_RETURN_IF_ERROR(runtime_.SpendOn(key));
    return GetItem(runtime_, value, key);
  }

  Status EvaluateArguments(const ArgumentExprs& exprs, Arguments* arguments) {
    for (const ExprPtr& expr : exprs.positional) {
      KV_ASSIGN_OR_RETURN(Value value, Evaluate(*expr));
      arguments->positional.push_back(std::move(value));
    }
    if (exprs.star != nullptr) {
      KV_ASSIGN_OR_RETURN(const Value star, Evaluate(*exprs.star));
      KV_ASSIGN_OR_RETURN(const ValueList more, Iterate(runtime_, star));
      arguments->positional.insert(arguments->positional.end(), more.begin(), more.end());
    }
    for (const auto& [name, expr] : exprs.named) {
      KV_ASSIGN_OR_RETURN(Value value, Evaluate(*expr));
      KV_RETURN_IF_ERROR(
          runtime_.Spend(static_cast<int64_t>(arguments->named.size() / 8 + name.size() / 256)));
      if (arguments->Named(name) != nullptr) {
        return InvalidArgument("the argument '{}' is given twice", name);
      }
      arguments->named.emplace_back(Value::String(name, true), std::move(value));
    }
    if (exprs.double_star == nullptr) return OkStatus();
    KV_ASSIGN_OR_RETURN(const Value more, Evaluate(*exprs.double_star));
    if (!more.is(Kind::kDict)) return InvalidArgument("**{} is not a dict", TypeName(more));
    for (const auto& [key, value] : more.dict().entries) {
      if (!key.is(Kind::kString)) return InvalidArgument("names of arguments must be strings");
      if (arguments->Named(key.view()) != nullptr) {
        return InvalidArgument("the argument '{}' is given twice", key.view());
      }
      arguments->named.emplace_back(key, value);
      KV_RETURN_IF_ERROR(runtime_.Spend(static_cast<int64_t>(arguments->named.size())));
    }
    return OkStatus();
  }

  // The member of a namespace, if `call` is `ns.member.append(item)` or `ns.member.pop([index])` and
  // the member is a list.
  std::optional<Target> ChangedList(const Expr& call) const {
    const Expr& method = *call.children[0];
    if (method.kind != ExprKind::kAttribute || (method.text != "append" && method.text != "pop")) {
      return std::nullopt;
    }
    const Expr& list = *method.children[0];
    if (list.kind != ExprKind::kAttribute || list.children[0]->kind != ExprKind::kName) return {};
    Target target;
    target.line = call.line;
    target.name_id = list.children[0]->name_id;
    target.attribute = list.text;
    const NamespaceObject* const space = NamespaceOf(target);
    const Value* const member = space == nullptr ? nullptr : space->members.Find(list.text);
    if (member == nullptr || !member->is_sequence(SequenceType::kList)) return std::nullopt;
    return target;
  }

  // Lists never change, so the namespace gets a new one.
  StatusOr<Value> ChangeList(const Expr& call, const Target& target) {
    Arguments arguments;
    KV_RETURN_IF_ERROR(EvaluateArguments(*call.arguments, &arguments));
    if (!ChangedList(call).has_value()) return InvalidArgument("the arguments replace the list");
    Value list = *NamespaceOf(target)->members.Find(target.attribute);
    const ValueList& given = arguments.positional;
    const std::string& method = call.children[0]->text;
    if (!arguments.named.empty() || given.size() > 1 || (method == "append" && given.empty())) {
      return InvalidArgument("{}() takes one argument, without a name", method);
    }
    Value result = Value::None();
    if (method == "append") {
      KV_RETURN_IF_ERROR(Assign(target, Value()));  // Then `list` can grow in place.
      KV_RETURN_IF_ERROR(AddInPlace(runtime_, &list, Value::Sequence(given)));
    } else {
      if (!given.empty() && !given[0].is_integral()) return InvalidArgument("pop() takes an index");
      ValueList items = list.items();
      int64_t index = given.empty() ? -1 : given[0].as_int();
      if (index < 0) index += std::ssize(items);
      if (index < 0 || index >= std::ssize(items))
        return InvalidArgument("pop() finds no such item");
      result = items[static_cast<size_t>(index)];
      items.erase(items.begin() + index);
      KV_ASSIGN_OR_RETURN(list, runtime_.Sequence(std::move(items)));
    }
    KV_RETURN_IF_ERROR(Assign(target, list));
    return result;
  }

  StatusOr<Value> EvaluateCall(const Expr& expr, const Value* caller) {
    if (const std::optional<Target> target = ChangedList(expr)) return ChangeList(expr, *target);
    KV_ASSIGN_OR_RETURN(const Value callee, Evaluate(*expr.children[0]));
    Arguments arguments;
    KV_RETURN_IF_ERROR(EvaluateArguments(*expr.arguments, &arguments));
    if (caller != nullptr) arguments.named.emplace_back(Value::String("caller", true), *caller);
    switch (callee.kind()) {
      case Kind::kMacro:
        return CallMacro(expr.line, *static_cast<const MacroObject*>(callee.object()), arguments);
      case Kind::kLoop:
        return CallLoop(expr.line, *static_cast<const LoopObject*>(callee.object()), arguments);
      case Kind::kNative: {
        const auto& native = *static_cast<const NativeObject*>(callee.object());
        StatusOr<Value> result = CallNative(runtime_, *native.function, native.self, arguments);
        const std::string_view name = native.function->name;
        // What a template raises is its own message; everything else names the function.
        if (!result.ok() && name != "raise_exception") {
          return WithPrefix(result.status(), fmt::format("line {}: {}()", expr.line, name));
        }
        return result;
      }
      case Kind::kUndefined:
        return InvalidArgument("{}", callee.undefined_hint());
      default:
        return InvalidArgument("'{}' object is not callable", TypeName(callee));
    }
  }

  StatusOr<Value> EvaluateFilter(const Expr& expr, const Value* captured) {
    Value input;
    const Expr* child = expr.children[0].get();
    if (child == nullptr) {
      if (captured == nullptr) return InvalidArgument("filter '{}' has no input", expr.text);
      input = *captured;
    } else if (child->kind == ExprKind::kFilter) {
      KV_RETURN_IF_ERROR(EnterNode(child->line));
      StatusOr<Value> inner = EvaluateFilter(*child, captured);
      --depth_;
      if (!inner.ok()) return At(child->line, inner.status());
      input = std::move(inner).value();
    } else {
      KV_ASSIGN_OR_RETURN(input, Evaluate(*child));
    }
    Arguments arguments;
    KV_RETURN_IF_ERROR(EvaluateArguments(*expr.arguments, &arguments));
    return ApplyFilter(runtime_, expr.text, input, arguments);
  }

  StatusOr<Value> EvaluateTest(const Expr& expr) {
    KV_ASSIGN_OR_RETURN(const Value input, Evaluate(*expr.children[0]));
    Arguments arguments;
    KV_RETURN_IF_ERROR(EvaluateArguments(*expr.arguments, &arguments));
    KV_ASSIGN_OR_RETURN(const bool holds, ApplyTest(runtime_, expr.text, input, arguments));
    return Value::Bool(holds);
  }

  Status BindParameters(const Stmt& definition, const Arguments& arguments, Scope* scope) {
    const auto& parameters = definition.parameters;
    const size_t named_count = arguments.named.size();
    KV_RETURN_IF_ERROR(runtime_.Spend(static_cast<int64_t>(
        parameters.size() * (1 + named_count / 4 + parameters.size() / 64) + named_count)));
    ValueList extra;
    for (size_t i = parameters.size(); i < arguments.positional.size(); ++i) {
      extra.push_back(arguments.positional[i]);
    }
    auto extra_named = std::make_shared<DictObject>();
    if (definition.uses_caller) scope->Set(kCallerId, Value::Undefined("no caller defined"));
    for (const auto& [key, value] : arguments.named) {
      const auto it =
          std::find_if(parameters.begin(), parameters.end(),
                       [&key = key](const Parameter& p) { return p.name == key.view(); });
      if (it == parameters.end()) {
        if (key.view() == "caller" && definition.uses_caller) {
          scope->Set(kCallerId, value);
        } else {
          extra_named->Set(key, value);
        }
      } else if (static_cast<size_t>(it - parameters.begin()) < arguments.positional.size()) {
        return InvalidArgument("macro '{}' got the argument '{}' twice", definition.text,
                               key.view());
      }
    }
    if (!extra.empty() && !definition.uses_varargs) {
      return InvalidArgument("macro '{}' takes not more than {} arguments", definition.text,
                             parameters.size());
    }
    if (!extra_named->entries.empty() && !definition.uses_kwargs) {
      return InvalidArgument("macro '{}' takes no keyword argument '{}'", definition.text,
                             extra_named->entries[0].first.view());
    }
    if (definition.uses_varargs) {
      KV_ASSIGN_OR_RETURN(Value list, runtime_.Sequence(std::move(extra), SequenceType::kTuple));
      scope->Set(kVarargsId, std::move(list));
    }
    if (definition.uses_kwargs) {
      KV_ASSIGN_OR_RETURN(Value dict, runtime_.Dict(std::move(extra_named)));
      scope->Set(kKwargsId, std::move(dict));
    }
    for (size_t i = 0; i < parameters.size(); ++i) {
      const Value* named = arguments.Named(parameters[i].name);
      Value value;
      if (i < arguments.positional.size()) {
        value = arguments.positional[i];
      } else if (named != nullptr) {
        value = *named;
      } else if (parameters[i].default_value != nullptr) {
        KV_ASSIGN_OR_RETURN(value, Evaluate(*parameters[i].default_value));
      } else {
        value =
            Value::Undefined(fmt::format("parameter '{}' was not provided", parameters[i].name));
      }
      scope->Set(parameters[i].name_id, std::move(value));
    }
    return OkStatus();
  }

  StatusOr<Value> CallMacro(int line, const MacroObject& macro, const Arguments& arguments) {
    KV_RETURN_IF_ERROR(EnterCall(line));
    // Kept here: the body may drop the last reference to the macro.
    const Stmt& definition = *macro.definition;
    const ScopePtr scope = NewScope(macro.closure);
    // Defaults are evaluated in the scope of the macro, where earlier parameters are visible.
    ScopePtr outer = std::exchange(scope_, scope);
    KV_RETURN_IF_ERROR(At(line, BindParameters(definition, arguments, scope.get())));
    scope_ = std::move(outer);
    KV_ASSIGN_OR_RETURN(TracedText text, Capture(definition.bodies[0], scope));
    --call_depth_;
    return runtime_.String(std::move(text));
  }

  StatusOr<Value> CallLoop(int line, const LoopObject& loop, const Arguments& arguments) {
    if (!loop.statement->recursive || loop.outer == nullptr) {
      return InvalidArgument("loop() needs a loop marked 'recursive'");
    }
    if (arguments.positional.size() != 1) return InvalidArgument("loop() takes one argument");
    KV_RETURN_IF_ERROR(EnterCall(line));
    const Stmt& statement = *loop.statement;
    const ScopePtr outer = loop.outer;
    KV_ASSIGN_OR_RETURN(ValueList items, Iterate(runtime_, arguments.positional[0]));
    TracedText text;
    TracedText* const output = std::exchange(output_, &text);
    KV_RETURN_IF_ERROR(RunLoop(statement, std::move(items), outer, loop.depth0 + 1));
    output_ = output;
    --call_depth_;
    return runtime_.String(std::move(text));
  }

  const Template& template_;
  Runtime& runtime_;
  ScopePtr scope_;
  size_t last_statement_at_ = 0;
  TracedText* output_ = nullptr;
  int call_depth_ = 0;
  int depth_ = 0;                   // Nested Evaluate and ExecuteBody.
  std::vector<ScopePtr> closures_;  // Scopes that hold macros that hold them: emptied at the end.
};

}  // namespace

StatusOr<TracedText> RenderTemplate(
    const Template& source, Runtime& runtime,
    const std::vector<std::pair<std::string_view, Value>>& variables, size_t* last_statement_at) {
  Interpreter interpreter(&source, &runtime);
  for (const auto& [name, value] : variables) interpreter.Define(name, value);
  StatusOr<TracedText> text = interpreter.Run();
  if (last_statement_at != nullptr) *last_statement_at = interpreter.last_statement_at();
  return text;
}

}  // namespace kvasir::jinja
