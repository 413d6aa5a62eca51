"""Random Go templates and chats, from a `random.Random`. They avoid the differences that docs/dev/TOKENIZERS.md lists."""

WORDS = ["tide", "Quay", "a<b>&c", "  spaced ", "two\nlines", 'say "so"', "back\\slash", "Tromsø 港", "{{ .Prompt }}", "100%", "\u2028\t"]
TEXTS = ["", " ", "\n", " \n\t ", "### ", "[A]", "<b>", "é: ", "}} ", "-"]
STRINGS = ['""', '"user"', '"a\\tb\\u00e9"', "`raw\\n`", '"<&>"', '"}}"']
VALUES = [0, -7, 2.5, 1e21, 1.5e-7, 12345678, True, None, [], [1, "a", None], {"z": 1, "a": {"y": [], "b": 0.1}}, *WORDS]


class Writer:
    """`strings`, `lists` and `others` are the expressions that are valid at the present place."""

    def __init__(self, source, strings, converter):
        self.source, self.strings, self.lists, self.others = source, strings, [], ["$.Think", "$.IsThinkSet", "$.Unknown"]
        self.converter, self.variables, self.in_loop = converter, [], False

    def one_of(self, *makers):
        return self.source.choice(makers)()

    def action(self, text):
        pick = self.source.choice
        return pick(["{{", "{{ ", "{{- ", "{{-\n"]) + text + pick(["}}", " }}", " -}}"]) + pick(TEXTS)

    def string(self, depth):
        if depth == 0:
            return self.source.choice(self.strings * 3 + self.variables * 2 + STRINGS)
        depth -= 1
        return self.one_of(
            lambda: self.string(0),
            lambda: f"({self.source.choice(['print', 'println'])} {self.any(depth)} {self.any(depth)})",
            lambda: f'(printf "%s|%-4d|%q|%6.3s%%" {self.string(depth)} {self.number()} {self.string(depth)} {self.string(depth)})',
            lambda: f'({self.any(depth)} | printf "{self.source.choice(["(%v)", "%v %v", "none"])}")',
            lambda: f"({self.source.choice(['and', 'or'])} {self.string(depth)} {self.string(depth)})",
            lambda: f'(slice (print "abc" {self.string(depth)}) {self.source.choice(["1", "0 2", "3"])})',
            lambda: f'(printf "%*s|%.*s" {self.number()} {self.string(depth)} 2 {self.string(depth)})',
            lambda: f"({self.converter} {self.any(depth)})")

    def number(self):
        return self.source.choice(["0", "1", "-2", "0x10", "'a'", *(f"(len {each})" for each in self.strings + self.lists)])

    def condition(self, depth):
        order = self.source.choice(["eq", "ne", "lt", "le", "gt", "ge"])
        return self.one_of(
            lambda: self.any(depth),
            lambda: f"({order} {self.number()} {self.number()})",
            lambda: f"({order} {self.string(depth)} {self.string(depth)})",
            lambda: f'(eq {self.string(0)} "user" "system" "")',
            lambda: f"({self.source.choice(['and', 'or'])} (not {self.any(depth)}) {self.any(depth)})")

    def any(self, depth):
        return self.one_of(lambda: self.string(depth), self.number, lambda: self.source.choice(self.others + ["1.5", "2e6", "true"]))

    def block(self, depth):
        outer = list(self.variables)
        text = "".join(self.statement(depth) for _ in range(self.source.randint(1, 3)))
        self.variables = outer
        return text

    def assignment(self):
        name, value = self.source.choice(["$a", "$b"]), self.string(1)
        sign = self.source.choice(["=", ":="]) if name in self.variables else ":="
        self.variables.append(name)
        return self.action(f"{name} {sign} {value}")

    def branches(self, depth):
        text = self.action("if " + self.condition(1)) + self.block(depth)
        if self.in_loop and self.source.random() < 0.15:
            text += self.action(self.source.choice(["break", "continue"]))
        if self.source.random() < 0.4:
            text += self.action("else if " + self.condition(1)) + self.block(depth)
        if self.source.random() < 0.5:
            text += self.action("else") + self.block(depth)
        return text + self.action("end")

    def statement(self, depth):
        makers = [lambda: self.action(self.any(2)), self.assignment, lambda: "{{- /* note */}} ",
                  lambda: self.action("with " + self.string(1)) + self.action(".") + self.action("else") + self.action("end")]
        return self.one_of(*makers, *[lambda: self.branches(depth - 1)] * (2 * depth))


def template_of_turns(source):
    writer = Writer(source, [".System", ".Prompt", "$.Prompt"], "print")  # Here Ollama fails with its own functions.
    response = source.choice(["", "{{ .Response }}", "{{ $.Response }}", "{{ if .Response }}<{{ .Response }}>{{ end }}",
                              '{{ printf "(%s)" .Response }}', '{{ .Response | printf "(%s)" }}'])
    return "Q " + writer.block(2) + writer.action(".Prompt") + response + writer.block(1)


def template_of_messages(source):
    """It shows tools, calls, results, reasoning and every role."""
    writer = Writer(source, ["$.System", "$.ThinkLevel"], "json")
    writer.lists = ["$.Messages", "$.Tools"]
    tool = source.choice([
        "{{ json . }}", "{{ json .Function }}", "{{ .Function.Name }}{{ .Function.Parameters.Properties }}{{ .Function.Parameters.Required }}",
        "{{ . }}", "{{ .Function }}", "{{ .Function.Name }}{{ range $k, $p := .Function.Parameters.Properties }} {{ $k }}:{{ $p.Type }}"
        ":{{ toTypeScriptType $p }}:{{ $p.Description }}{{ $p.Enum }}{{ $p.Items }}{{ json $p }}{{ end }}"])
    head = "Q " + writer.block(2) + source.choice(["{{ with .Tools }}{{ . }}{{ end }}", "{{ range .Tools }}" + tool + "\n{{ end }}"])
    call = source.choice([
        "{{ .Function.Arguments }}", "{{ json .Function.Arguments }}", "{{ json . }}", "{{ .Function }}",
        '{{ range $k, $v := .Function.Arguments }}{{ $k }}={{ $v }}/{{ json $v }}/{{ printf "%T" $v }};{{ end }}'])
    tail = writer.block(1)
    writer.strings += [".Role", ".Content", "$m.Content", ".ToolName", "(index $.Messages 0).Role"]
    writer.lists += ["(slice $.Messages $i)", ".ToolCalls"]
    writer.in_loop = source.random() < 0.5
    body = ("{{ .Role }}:{{ if .Thinking }}<think>{{ .Thinking }}</think>{{ end }}{{ .Content }}"
            "{{ range .ToolCalls }}<call>{{ .Function.Name }} " + call + "</call>{{ end }}" + writer.block(2))
    # A `break` could hide results, which Kvasir would then write as text.
    return head + writer.action("range $i, $m := .Messages") + body.replace("break", "continue") + writer.action("end") + tail


def schema(source, depth=1):
    choices = [{"type": "string", "enum": ["a", 1, None]}, {"type": ["integer", "null"], "default": 3}, {"type": "boolean"}, {},
               {"type": "array", "items": {"type": "number", "minimum": 0.5}}, {"anyOf": [{"type": "string"}, {"type": "array"}]}]
    if depth > 1:
        choices.append({"required": ["z"], "type": "object", "properties": {name: schema(source) for name in "za"}})
    return source.choice([{}, {"description": source.choice(WORDS)}]) | source.choice(choices)


def tools(source):
    def tool(name):
        properties = {key: schema(source, 2) for key in source.sample("port day Zone".split(), source.randint(0, 3))}
        parameters = {"properties": properties, "required": list(properties)[:1], "type": "object"}
        more = source.choice([{}, {"additionalProperties": False}, {"$defs": {"b": {"y": 1, "x": 2.5}}}])
        return {"type": "function", "function": {"description": source.choice(WORDS), "name": name, "parameters": parameters | more}}
    return [tool(name) for name in ("tide", "depth")[:source.randint(1, 2)]]


def messages(source, roles=("system", "user", "user", "assistant"), calls=False, thinking=False):
    """The last one is the user's, or a result."""
    def message(role):
        more = {"thinking": source.choice(WORDS)} if thinking and role == "assistant" else {}
        return {"role": role, "content": source.choice(WORDS) + source.choice(["", *WORDS])} | more
    made = [message(source.choice(roles)) for _ in range(source.randint(0, 4))] + [message("user")]
    if calls:
        count = source.randint(1, 2)
        functions = [{"name": "tide", "arguments": {key: source.choice(VALUES) for key in source.sample("zaM", source.randint(0, 3))}}
                     for _ in range(count)]
        made += [message("assistant") | source.choice([{}, {"content": ""}]) | {"tool_calls": [{"function": each} for each in functions]},
                 *(message("tool") | {"tool_name": "tide"} for _ in range(count)), *source.choice([[], [message("user")]])]
    return made
