#include "text/go_template/parser.h"

#include <algorithm>
#include <cctype>
#include <utility>

#include "text/go_template/literals.h"
#include "text/utf8.h"

namespace kvasir::go {
namespace {

constexpr std::string_view kSpaces = " \t\r\n";
constexpr size_t kMaxParts = 100'000;  // Nodes and operands, which take far more than their text.
constexpr size_t kMaxVariables = 256;  // In scope at once.

bool BeginsWithSpace(std::string_view text) {
  return !text.empty() && kSpaces.find(text[0]) != std::string_view::npos;
}

bool IsNamePart(unsigned char c) { return std::isalnum(c) != 0 || c == '_' || c >= 0x80; }

// Recursive descent over the characters. Errors lack their line, which Parse adds.
class Parser {
 public:
  Parser(std::string_view source, Template* out) : source_(source), rest_(source), out_(*out) {}

  Status Parse() {
    const StatusOr<Ending> ending = ParseList(&out_.body);
    Status status = ending.status();
    if (ending.ok() && *ending != Ending::kSource) {
      status = InvalidArgument("unexpected '{}'", *ending == Ending::kEnd ? "end" : "else");
    }
    return WithPrefix(status, fmt::format("line {}", Line()));
  }

 private:
  enum class Ending : uint8_t { kSource, kEnd, kElse };  // What ends a list of nodes.

  size_t offset() const { return source_.size() - rest_.size(); }

  int Line() {
    const std::string_view uncounted = source_.substr(counted_, offset() - counted_);
    line_ += static_cast<int>(std::ranges::count(uncounted, '\n'));
    counted_ = offset();
    return line_;
  }

  void SkipSpaces() {
    rest_.remove_prefix(std::min(rest_.find_first_not_of(kSpaces), rest_.size()));
  }

  bool Take(std::string_view text) {
    if (!rest_.starts_with(text)) return false;
    rest_.remove_prefix(text.size());
    return true;
  }

  std::string_view PeekName() const {
    return {rest_.begin(), std::find_if_not(rest_.begin(), rest_.end(), IsNamePart)};
  }

  std::string_view TakeName() {
    const std::string_view name = PeekName();
    rest_.remove_prefix(name.size());
    return name;
  }

  bool TakeKeyword(std::string_view word) {
    SkipSpaces();
    return PeekName() == word && Take(word);
  }

  // A minus trims white space only if white space separates it from the action.
  bool AtClose() const {
    return rest_.starts_with("}}") ||
           (rest_.starts_with("-}}") && BeginsWithSpace(source_.substr(offset() - 1)));
  }

  Status Unexpected() const {
    if (rest_.empty()) return InvalidArgument("an action lacks its '}}}}'");
    return InvalidArgument("unexpected '{}'", rest_.substr(0, DecodeUtf8(rest_, 0).length));
  }

  Status TakeClose() {
    SkipSpaces();
    if (!AtClose()) return Unexpected();
    if (Take("-}}")) {
      SkipSpaces();
    } else {
      Take("}}");
    }
    return OkStatus();
  }

  Status CountPart() {
    if (++part_count_ <= kMaxParts) return OkStatus();
    return InvalidArgument("the template has more than {} parts", kMaxParts);
  }

  Status Descend() {
    if (++depth_ <= kMaxDepth) return OkStatus();
    return InvalidArgument("the template is nested more than {} levels deep", kMaxDepth);
  }

  // Reads the text before the next action, and that action's opening. Returns whether there is one.
  bool TakeText(std::vector<Node>* nodes) {
    const size_t begin = offset();
    std::string_view text = rest_.substr(0, rest_.find("{{"));
    rest_.remove_prefix(text.size());
    const bool opens = Take("{{");
    if (rest_.starts_with('-') && BeginsWithSpace(rest_.substr(1))) {
      rest_.remove_prefix(2);
      text = text.substr(0, text.find_last_not_of(kSpaces) + 1);
    }
    if (!text.empty()) {
      Node& node = nodes->emplace_back();
      node.line = Line();
      node.offset = begin;
      node.text = Value::String(TracedText(std::string(text), /*trusted=*/true));
    }
    return opens;
  }

  // Stops behind the keyword `end` or `else`.
  StatusOr<Ending> ParseList(std::vector<Node>* nodes) {
    while (TakeText(nodes)) {
      KV_RETURN_IF_ERROR(CountPart());
      if (Take("/*")) {
        const size_t end = rest_.find("*/");
        if (end == std::string_view::npos) return InvalidArgument("a comment lacks its '*/'");
        rest_.remove_prefix(end + 2);
        KV_RETURN_IF_ERROR(TakeClose());
      } else if (TakeKeyword("end")) {
        return Ending::kEnd;
      } else if (TakeKeyword("else")) {
        return Ending::kElse;
      } else if (TakeKeyword("define")) {
        KV_ASSIGN_OR_RETURN(const Value name, ParseTemplateName());
        KV_RETURN_IF_ERROR(ParseDefinition("define", name));
      } else {
        KV_RETURN_IF_ERROR(ParseAction(&nodes->emplace_back()));
      }
    }
    return Ending::kSource;
  }

  Status ParseAction(Node* node) {
    using enum Node::Type;
    node->line = Line();
    node->offset = offset();
    if (TakeKeyword("if")) return ParseBranches(kIf, "if", node);
    if (TakeKeyword("with")) return ParseBranches(kWith, "with", node);
    if (TakeKeyword("range")) return ParseBranches(kRange, "range", node);
    const std::string_view word = PeekName();
    if (word == "break" || word == "continue") {
      if (loop_depth_ == 0) return InvalidArgument("'{}' outside 'range'", word);
      node->type = TakeName() == "break" ? kBreak : kContinue;
    } else if (word == "template" || word == "block") {
      TakeName();
      node->type = kTemplate;
      KV_ASSIGN_OR_RETURN(node->text, ParseTemplateName());
      SkipSpaces();
      if (!AtClose()) KV_RETURN_IF_ERROR(ParsePipeline(/*max_variables=*/1, &node->pipeline));
      if (word == "block") return ParseDefinition(word, node->text);
    } else {
      node->type = kOutput;
      in_output_ = !in_definition_;
      KV_RETURN_IF_ERROR(ParsePipeline(/*max_variables=*/1, &node->pipeline));
      in_output_ = false;
      node->offset = last_operand_at_;
    }
    return TakeClose();
  }

  Status ParseBranches(Node::Type type, std::string_view keyword, Node* node) {
    KV_RETURN_IF_ERROR(Descend());
    const bool is_loop = type == Node::Type::kRange;
    const size_t outer_count = variables_.size();
    node->type = type;
    KV_RETURN_IF_ERROR(ParsePipeline(is_loop ? 2 : 1, &node->pipeline));
    KV_RETURN_IF_ERROR(TakeClose());
    const size_t own_count = variables_.size();
    loop_depth_ += is_loop ? 1 : 0;
    KV_ASSIGN_OR_RETURN(Ending ending, ParseList(&node->body));
    loop_depth_ -= is_loop ? 1 : 0;
    variables_.resize(own_count);
    if (ending == Ending::kElse && !is_loop && TakeKeyword(keyword)) {
      // `else if` and `else with` share one `end` with this node.
      Node& next = node->otherwise.emplace_back();
      next.line = Line();
      next.offset = offset();
      KV_RETURN_IF_ERROR(ParseBranches(type, keyword, &next));
    } else {
      if (ending == Ending::kElse) {
        KV_RETURN_IF_ERROR(TakeClose());
        KV_ASSIGN_OR_RETURN(ending, ParseList(&node->otherwise));
      }
      KV_RETURN_IF_ERROR(TakeEnd(ending, keyword));
    }
    variables_.resize(outer_count);
    --depth_;
    return OkStatus();
  }

  Status TakeEnd(Ending ending, std::string_view keyword) {
    if (ending == Ending::kEnd) return TakeClose();
    if (ending == Ending::kElse) return InvalidArgument("unexpected 'else'");
    return InvalidArgument("'{}' without 'end'", keyword);
  }

  StatusOr<Value> ParseTemplateName() {
    SkipSpaces();
    if (!rest_.starts_with('"') && !rest_.starts_with('`')) return Unexpected();
    return TakeLiteral(&rest_);
  }

  // A named template sees none of the variables and loops around it.
  Status ParseDefinition(std::string_view keyword, const Value& name) {
    KV_RETURN_IF_ERROR(Descend());
    KV_RETURN_IF_ERROR(TakeClose());
    std::vector<std::string_view> outer_variables = std::exchange(variables_, {""});
    const int outer_loops = std::exchange(loop_depth_, 0);
    const bool was_in_definition = std::exchange(in_definition_, true);
    std::vector<Node> body;
    KV_ASSIGN_OR_RETURN(const Ending ending, ParseList(&body));
    variables_ = std::move(outer_variables);
    loop_depth_ = outer_loops;
    in_definition_ = was_in_definition;
    out_.defined[name.text().bytes()] = std::move(body);
    --depth_;
    return TakeEnd(ending, keyword);
  }

  StatusOr<size_t> SlotOf(std::string_view name) const {
    const auto found = std::find(variables_.rbegin(), variables_.rend(), name);
    if (found == variables_.rend()) return InvalidArgument("${} is not defined", name);
    return static_cast<size_t>(variables_.rend() - found) - 1;
  }

  // Reads "$a :=" or "$a, $b =" if that comes next, and returns the names.
  std::vector<std::string_view> TakeAssignment(size_t max_count, bool* declares) {
    const std::string_view start = rest_;
    std::vector<std::string_view> names;
    do {
      SkipSpaces();
      if (!Take("$")) break;
      names.push_back(TakeName());
      SkipSpaces();
      *declares = Take(":=");
      if (*declares || Take("=")) return names;
    } while (names.size() < max_count && Take(","));
    rest_ = start;
    return {};
  }

  Status ParsePipeline(size_t max_variables, Pipeline* pipeline) {
    bool declares = false;
    const std::vector<std::string_view> names = TakeAssignment(max_variables, &declares);
    do {
      KV_RETURN_IF_ERROR(ParseCommand(&pipeline->commands.emplace_back()));
    } while (Take("|"));
    // Only now, because the pipeline may read an outer variable of the same name.
    for (const std::string_view name : names) {
      if (declares) variables_.push_back(name);
      KV_ASSIGN_OR_RETURN(const size_t slot, SlotOf(name));
      pipeline->variables.push_back(slot);
    }
    out_.slot_count = std::max(out_.slot_count, variables_.size());
    if (variables_.size() <= kMaxVariables) return OkStatus();
    return InvalidArgument("the template has more than {} variables", kMaxVariables);
  }

  Status ParseCommand(Command* command) {
    for (bool is_apart = true;; is_apart = BeginsWithSpace(rest_)) {
      SkipSpaces();
      if (AtClose() || rest_.starts_with('|') || rest_.starts_with(')')) break;
      if (!is_apart) return Unexpected();
      KV_RETURN_IF_ERROR(ParseOperand(&command->emplace_back()));
    }
    return command->empty() ? InvalidArgument("a value is missing") : OkStatus();
  }

  Status ParseOperand(Operand* operand) {
    using enum Operand::Type;
    KV_RETURN_IF_ERROR(CountPart());
    last_operand_at_ = offset();
    if (BeginsLiteral(rest_)) {
      KV_ASSIGN_OR_RETURN(operand->constant, TakeLiteral(&rest_));
      return OkStatus();
    }
    if (rest_.starts_with('.')) {
      operand->type = kDot;
      if (rest_.size() == 1 || !IsNamePart(rest_[1])) Take(".");
    } else if (Take("$")) {
      operand->type = kVariable;
      KV_ASSIGN_OR_RETURN(operand->slot, SlotOf(TakeName()));
    } else if (Take("(")) {
      operand->type = kPipeline;
      KV_RETURN_IF_ERROR(Descend());
      KV_RETURN_IF_ERROR(ParsePipeline(/*max_variables=*/1, &operand->pipeline));
      --depth_;
      if (!Take(")")) return InvalidArgument("'(' without ')'");
    } else {
      KV_RETURN_IF_ERROR(ParseWord(operand));
    }
    while (Take(".")) {
      const std::string& field = operand->fields.emplace_back(TakeName());
      if (field.empty()) return Unexpected();
      KV_RETURN_IF_ERROR(CountPart());
      out_.fields.insert(LowerCase(field));
      if (in_output_ && operand->type == kDot) out_.first_outputs.emplace(field, last_operand_at_);
    }
    return OkStatus();
  }

  Status ParseWord(Operand* operand) {
    const std::string_view word = TakeName();
    if (word.empty()) return Unexpected();
    if (word == "true" || word == "false") {
      operand->constant = Value::Bool(word == "true");
    } else if (word != "nil") {
      operand->type = Operand::Type::kFunction;
      operand->name = word;
      operand->function = FindFunction(word);
      if (operand->function == nullptr && out_.unsupported.ok()) {
        out_.unsupported =
            InvalidArgument("line {}: the function '{}' is not supported", Line(), word);
      }
    }
    return OkStatus();
  }

  const std::string_view source_;
  std::string_view rest_;
  Template& out_;
  std::vector<std::string_view> variables_ = {""};  // Those in scope, by slot and without the '$'.
  size_t counted_ = 0;                              // The offset that `line_` belongs to.
  int line_ = 1;
  size_t part_count_ = 0;
  size_t last_operand_at_ = 0;
  int depth_ = 0;
  int loop_depth_ = 0;
  bool in_output_ = false;
  bool in_definition_ = false;
};

}  // namespace

StatusOr<std::unique_ptr<const Template>> ParseTemplate(std::string_view source) {
  if (source.size() > kMaxSourceBytes) {
    return InvalidArgument("the template is larger than {} bytes", kMaxSourceBytes);
  }
  KV_RETURN_IF_ERROR(ValidateUtf8(source));
  auto parsed = std::make_unique<Template>();
  KV_RETURN_IF_ERROR(Parser(source, parsed.get()).Parse());
  return std::unique_ptr<const Template>(std::move(parsed));
}

}  // namespace kvasir::go
