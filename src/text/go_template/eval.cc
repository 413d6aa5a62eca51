#include "text/go_template/eval.h"

#include <span>
#include <string>
#include <utility>
#include <vector>

#include "text/utf8.h"

namespace kvasir::go {
namespace {

class Interpreter {
 public:
  Interpreter(const Template& parsed, Runtime& runtime, TracedText* out, size_t last_offset)
      : template_(parsed), runtime_(runtime), out_(out), last_offset_(last_offset) {}

  // Runs the main template or a named one, with variables of its own.
  Status Invoke(const std::vector<Node>& body, const Value& dot) {
    KV_RETURN_IF_ERROR(runtime_.Spend(static_cast<int64_t>(template_.slot_count)));
    std::vector<Value> outer = std::exchange(slots_, std::vector<Value>(template_.slot_count));
    slots_[0] = dot;
    ++call_depth_;
    KV_RETURN_IF_ERROR(Run(body, dot));
    --call_depth_;
    slots_ = std::move(outer);
    return OkStatus();
  }

  int line() const { return line_; }

 private:
  enum class Jump : uint8_t { kNone, kBreak, kContinue };

  Status Descend() {
    const jinja::Limits& limits = runtime_.limits();
    if (++depth_ <= limits.node_depth && call_depth_ <= limits.call_depth) return OkStatus();
    return ResourceExhausted("templates call each other too deeply");
  }

  Status Run(const std::vector<Node>& nodes, const Value& dot) {
    KV_RETURN_IF_ERROR(Descend());
    for (const Node& node : nodes) {
      if (jump_ != Jump::kNone || (call_depth_ == 1 && node.offset > last_offset_)) break;
      line_ = node.line;
      KV_RETURN_IF_ERROR(runtime_.Spend(1));
      KV_RETURN_IF_ERROR(RunNode(node, dot));
    }
    --depth_;
    return OkStatus();
  }

  Status RunNode(const Node& node, const Value& dot) {
    using enum Node::Type;
    if (node.type == kText) return AppendText(runtime_, node.text, out_);
    if (node.type == kBreak || node.type == kContinue) {
      jump_ = node.type == kBreak ? Jump::kBreak : Jump::kContinue;
      return OkStatus();
    }
    KV_ASSIGN_OR_RETURN(const Value value, Evaluate(node.pipeline, dot));
    if (node.type == kRange) return RunRange(node, value, dot);
    if (node.type == kTemplate) {
      const std::string_view name = node.text.text().view();
      KV_RETURN_IF_ERROR(runtime_.SpendOnChars(name.size()));
      const auto found = template_.defined.find(name);
      if (found != template_.defined.end()) return Invoke(found->second, value);
      return InvalidArgument("the template '{}' is not defined", RepairUtf8(name));
    }
    if (node.type == kOutput) {
      if (!node.pipeline.variables.empty()) return OkStatus();
      return AppendText(runtime_, value.is(Kind::kNil) ? no_value_ : value, out_);
    }
    if (!IsTrue(value)) return Run(node.otherwise, dot);
    return Run(node.body, node.type == kWith ? value : dot);
  }

  Status RunRange(const Node& node, const Value& whole, const Value& dot) {
    const bool is_counted = whole.is(Kind::kInt);
    if (!is_counted && !whole.is(Kind::kList) && !whole.is(Kind::kMap) && !whole.is(Kind::kNil)) {
      return InvalidArgument("'range' cannot go through {}", TypeName(whole));
    }
    const int64_t count = whole.is_container() ? std::ssize(whole.items()) : whole.as_int();
    if (count <= 0) return Run(node.otherwise, dot);
    const std::vector<size_t>& variables = node.pipeline.variables;
    for (int64_t i = 0; i < count; ++i) {
      KV_RETURN_IF_ERROR(runtime_.Spend(1));
      const auto at = static_cast<size_t>(i);
      const Value item = is_counted ? Value::Int(i) : whole.items()[at];
      if (variables.size() == 2 && whole.is(Kind::kMap)) {
        KV_RETURN_IF_ERROR(runtime_.SpendOnBytes(256 + whole.keys()[at].size()));
        slots_[variables[0]] = Value::String(TracedText(whole.keys()[at], /*trusted=*/false));
      } else if (variables.size() == 2) {
        slots_[variables[0]] = Value::Int(i);
      }
      if (!variables.empty()) slots_[variables.back()] = item;
      KV_RETURN_IF_ERROR(Run(node.body, item));
      if (std::exchange(jump_, Jump::kNone) == Jump::kBreak) break;
    }
    return OkStatus();
  }

  // Each command gets the value of the one before it as its last argument.
  StatusOr<Value> Evaluate(const Pipeline& pipeline, const Value& dot) {
    KV_RETURN_IF_ERROR(Descend());
    Value value;
    const Value* piped = nullptr;
    for (const Command& command : pipeline.commands) {
      KV_ASSIGN_OR_RETURN(value, Evaluate(command[0], std::span(command).subspan(1), piped, dot));
      piped = &value;
    }
    for (const size_t slot : pipeline.variables) slots_[slot] = value;
    --depth_;
    return value;
  }

  StatusOr<Value> Evaluate(const Operand& operand, std::span<const Operand> arguments,
                           const Value* piped, const Value& dot) {
    using enum Operand::Type;
    KV_RETURN_IF_ERROR(runtime_.Spend(1));
    Value value;
    if (operand.type == kFunction) {
      KV_ASSIGN_OR_RETURN(value, Call(operand, arguments, piped, dot));
    } else if (!arguments.empty() || piped != nullptr) {
      if (operand.fields.empty()) return InvalidArgument("only a function takes arguments");
      return InvalidArgument("the method '{}' is not supported", operand.fields.back());
    } else if (operand.type == kPipeline) {
      KV_ASSIGN_OR_RETURN(value, Evaluate(operand.pipeline, dot));
    } else {
      value = operand.type == kDot        ? dot
              : operand.type == kVariable ? slots_[operand.slot]
                                          : operand.constant;
    }
    for (const std::string& name : operand.fields) {
      KV_ASSIGN_OR_RETURN(value, MemberOf(value, name));
    }
    return value;
  }

  // A map gives nil for a key that it lacks.
  StatusOr<Value> MemberOf(const Value& whole, const std::string& name) {
    if (whole.is(Kind::kMap) || whole.is(Kind::kStruct)) {
      KV_RETURN_IF_ERROR(runtime_.SpendOnBytes(256 + whole.items().size() * (32 + name.size())));
      if (const Value* const member = whole.Find(name)) return *member;
      if (whole.is(Kind::kMap)) return Value();
    }
    return InvalidArgument("{} has no field '{}'", TypeName(whole), name);
  }

  StatusOr<Value> Call(const Operand& callee, std::span<const Operand> arguments,
                       const Value* piped, const Value& dot) {
    const Function* const function = callee.function;
    if (function == nullptr) {
      return InvalidArgument("the function '{}' is not supported", callee.name);
    }
    const size_t count = arguments.size() + (piped != nullptr ? 1 : 0);
    if (count < function->min_arguments || count > function->max_arguments) {
      return InvalidArgument("{}: wrong number of arguments ({})", callee.name, count);
    }
    std::vector<Value> values;
    values.reserve(count);
    const bool is_logical = function->call == nullptr;
    KV_RETURN_IF_ERROR(runtime_.Spend(1));
    for (const Operand& argument : arguments) {
      KV_ASSIGN_OR_RETURN(Value value, Evaluate(argument, {}, nullptr, dot));
      if (is_logical && IsTrue(value) == (function->name == "or")) return value;
      values.push_back(std::move(value));
    }
    if (piped != nullptr) values.push_back(*piped);
    if (is_logical) return values.back();
    StatusOr<Value> result = function->call(runtime_, values);
    if (!result.ok()) return WithPrefix(result.status(), callee.name);
    return result;
  }

  const Template& template_;
  Runtime& runtime_;
  TracedText* const out_;
  const size_t last_offset_;
  const Value no_value_ = Value::String(TracedText("<no value>", /*trusted=*/false));
  std::vector<Value> slots_;
  Jump jump_ = Jump::kNone;
  int line_ = 1;
  int depth_ = 0;
  int call_depth_ = 0;
};

}  // namespace

Status Execute(const Template& parsed, Runtime& runtime, const Value& root, TracedText* out,
               size_t last_offset) {
  Interpreter interpreter(parsed, runtime, out, last_offset);
  const Status status = interpreter.Invoke(parsed.body, root);
  return status.ok() ? status : WithPrefix(status, fmt::format("line {}", interpreter.line()));
}

}  // namespace kvasir::go
