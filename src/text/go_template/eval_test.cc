// The language, by its documentation. tests/ollama compares random templates with the real Ollama.
#include "text/go_template/eval.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <optional>
#include <string>
#include <utility>

namespace kvasir::go {
namespace {

using testing::HasSubstr;

Value Untrusted(const char* text) { return Value::String(TracedText(text, /*trusted=*/false)); }

StatusOr<TracedText> Traced(std::string_view source, StopCheck stop = {}) {
  static constexpr Field kPort[] = {{"Name", "name"}, {"Berths", "berths", true}};
  const Value root =
      Value::Map({{"Town", Untrusted("Tromsø")},
                  {"Ships", Value::List({Untrusted("Ada"), Untrusted("Bo"), Untrusted("Cy")})},
                  {"Nothing", Value::List({}).NullIfEmpty()},
                  {"Tides", Value::Map({{"high", Value::Float(2.5)}, {"low", Value()}})},
                  {"Port", Value::Struct(kPort, {Untrusted("<North>"), Value::List({})})}});
  KV_ASSIGN_OR_RETURN(const auto parsed, ParseTemplate(source));
  std::tm now = {};
  now.tm_year = 126;
  now.tm_mon = 2;
  now.tm_mday = 1;
  Runtime runtime({.steps = 100'000, .value_bytes = 4 << 20, .output_bytes = 1 << 20}, now,
                  std::move(stop));
  TracedText out;
  KV_RETURN_IF_ERROR(Execute(*parsed, runtime, root, &out));
  out.CheckInvariants();
  return out;
}

// The text, or the message of the error.
std::string Text(std::string_view source) {
  const StatusOr<TracedText> text = Traced(source);
  return text.ok() ? text->bytes() : std::string(MessageOf(text.status()));
}

std::string Repeated(std::string_view text, int count) {
  std::string all;
  for (int i = 0; i < count; ++i) all += text;
  return all;
}

TEST(GoTemplate, AMinusTrimsOnlyBesideWhiteSpace) {
  EXPECT_EQ(Text("a \n\t{{- 1 -}} \r\n b {{-3}} c"), "a1b -3 c");
  EXPECT_EQ(Text("a {{- /* }} \n */ -}} b{{/* c */}} }} {"), "ab }} {");
  EXPECT_EQ(Text("{{ if\n true }}{{ \"}}\" }}{{ end }}"), "}}");
}

TEST(GoTemplate, ConstantsAreThoseOfGo) {
  EXPECT_EQ(Text(R"({{ 0x1F }} {{ 017 }} {{ 0b11 }} {{ 1_000 }} {{ 'ø' }} {{ '\n' }} {{ .5 }})"),
            "31 15 3 1000 248 10 0.5");
  EXPECT_EQ(Text("{{ 2.0 }} {{ 1e5 }} {{ 1234567.0 }} {{ -0.00001 }} {{ 0.00025 }}"),
            "2 100000 1.234567e+06 -1e-05 0.00025");
  EXPECT_EQ(Text(R"({{ "a\tb\x41\101\u00f8\"" }} {{ `\n"` }})"), "a\tbAAø\" \\n\"");
}

TEST(GoTemplate, BranchesTestForEmptyValues) {
  EXPECT_EQ(Text("{{ if .Nothing }}a{{ else if .Missing }}b{{ else if .Port }}c{{ end }}"), "c");
  EXPECT_EQ(Text("{{ with 0 }}a{{ else with .Town }}{{ . }}{{ end }}"), "Tromsø");
  EXPECT_EQ(Text("{{ with \"\" }}a{{ else }}{{ .Town }}{{ end }}"), "Tromsø");
}

TEST(GoTemplate, LoopsGoThroughListsMapsAndNumbers) {
  EXPECT_EQ(Text("{{ range $i, $ship := .Ships }}{{ $i }}{{ $ship }}{{ . }} {{ end }}"),
            "0AdaAda 1BoBo 2CyCy ");
  EXPECT_EQ(Text("{{ range $k, $v := .Tides }}{{ $k }}={{ $v }};{{ end }}"),
            "high=2.5;low=<no value>;");
  EXPECT_EQ(Text("{{ range .Nothing }}a{{ else }}none{{ end }}"), "none");
  EXPECT_EQ(Text("{{ range 5 }}{{ if eq . 1 }}{{ continue }}{{ end }}{{ range 2 }}{{ break }}x"
                 "{{ end }}{{ if eq . 3 }}{{ break }}{{ end }}{{ . }}{{ end }}."),
            "02.");
}

TEST(GoTemplate, ADeclarationEndsWithItsBlockAndAnAssignmentDoesNot) {
  EXPECT_EQ(Text("{{ $a := 1 }}{{ $b := 1 }}{{ range .Ships }}{{ $a := print $a . }}{{ $b = $a }}"
                 "{{ end }}{{ $a }} {{ $b }} {{ with 1 }}{{ $.Town }}{{ end }}"),
            "1 1Cy Tromsø");
}

TEST(GoTemplate, LogicReturnsTheDecidingArgumentAndSkipsTheRest) {
  EXPECT_EQ(
      Text("{{ or 0 .Town (index .Ships 9) }} {{ and 1 0 (index .Ships 9) }} {{ 7 | and 1 }}"),
      "Tromsø 0 7");
  EXPECT_EQ(Text(R"({{ eq 3 1 2 3 }} {{ ne "a" .Missing }} {{ lt "a" "b" }} {{ ge 1 2 }})"),
            "true true true false");
}

TEST(GoTemplate, IndexesCountItemsAndBytes) {
  EXPECT_EQ(Text(R"({{ len .Town }} {{ slice .Town 1 3 }} {{ index .Town 0 }} )"
                 R"({{ index (slice (slice .Ships 1) 1) 0 }} {{ index . "Tides" "high" }})"),
            "7 ro 84 Cy 2.5");
  EXPECT_EQ(Text("{{ slice .Ships 3 | len }}"), "0");
}

TEST(GoTemplate, ValuesArePrintedAsInGo) {
  EXPECT_EQ(Text(R"({{ .Ships }} {{ .Tides }} {{ .Port }} {{ print 1 2 "a" 3 }})"),
            "[Ada Bo Cy] map[high:2.5 low:<nil>] {<North> []} 1 2a3");
  EXPECT_EQ(Text("{{ json .Port }} {{ json .Nothing }} {{ json 1e20 }} {{ json 1e-7 }}"),
            R"({"name":"\u003cNorth\u003e"} null 100000000000000000000 1e-7)");
  EXPECT_EQ(Text(R"({{ printf "%q|%7s|%-3d|%04d|%.1f|%.2s|%x|%c|%%" "a\n" .Town 1 -5 0.26 "øre" )"
                 R"(255 65 }})"),
            R"("a\n"| Tromsø|1  |-005|0.3|ør|ff|A|%)");
  EXPECT_EQ(Text(R"({{ printf "%d %s" "a" }} {{ printf "." 1 }})"),
            "%!d(string=a) %!s(MISSING) .%!(EXTRA int=1)");
  EXPECT_EQ(Text(R"({{ printf "%*s|%*d|%.*s" 3 "" -2 1 1 "ab" }})"), "   |1 |a");
  EXPECT_EQ(Text("{{ currentDate }} {{ yesterdayDate }}"), "2026-03-01 2026-02-28");
}

TEST(GoTemplate, NamedTemplatesHaveTheirOwnVariables) {
  EXPECT_EQ(Text(R"({{ $a := 1 }}{{ template "ship" .Town }}{{ block "dock" 3 }}{{ . }}{{ end }})"
                 R"({{ $a }}{{ define "ship" }}{{ $a := 2 }}<{{ $ }}{{ $a }}>{{ end }})"),
            "<Tromsø2>31");
}

TEST(GoTemplate, ErrorsNameTheLineAndTheConstruct) {
  const std::pair<const char*, const char*> cases[] = {
      {"\n{{ range .Ships }}", "line 2: 'range' without 'end'"},
      {"{{ end }}", "line 1: unexpected 'end'"},
      {"{{ if 1 }}{{ else }}{{ else }}{{ end }}", "line 1: unexpected 'else'"},
      {"{{ .Town ", "line 1: an action lacks its '}}'"},
      {"{{ }}", "line 1: a value is missing"},
      {"{{ (len .Town }}", "line 1: '(' without ')'"},
      {"{{ if 1 }}{{ $a := 1 }}{{ end }}{{ $a }}", "line 1: $a is not defined"},
      {"{{ break }}", "line 1: 'break' outside 'range'"},
      {"{{ 2i }}", "line 1: the number '2i' is not supported"},
      {"{{ \"a }}", "line 1: a constant lacks its closing \""},
      {"\n\n{{ shout .Town }}", "line 3: the function 'shout' is not supported"},
      {"{{ .Port.Depth }}", "line 1: struct has no field 'Depth'"},
      {"{{ .Town.Cut 1 }}", "line 1: the method 'Cut' is not supported"},
      {"{{ eq 1 .Town }}", "line 1: eq: cannot compare int with string"},
      {"{{ slice .Ships 2 1 }}", "line 1: slice: the index 2 is out of range"},
      {"{{ index .Ships -1 }}", "line 1: index: the index -1 is out of range"},
      {"{{ not }}", "line 1: not: wrong number of arguments (0)"},
      {"{{ printf \"%+v\" 1 }}", "line 1: printf: '%+' is not supported"},
      {"{{ template \"x\" . }}", "line 1: the template 'x' is not defined"}};
  for (const auto& [source, message] : cases) EXPECT_EQ(Text(source), message) << source;
}

TEST(GoTemplate, OnlyItsOwnTextIsTrusted) {
  const TracedText text =
      Traced(R"(a{{ printf "b%s" (print "c" (slice .Town 0 2)) }}{{ 1 }}{{ json "d" }})").value();
  std::string trusted;
  for (size_t i = 0; i < text.size(); ++i) trusted += text.TrustedAt(i) ? text.view()[i] : '_';
  EXPECT_EQ(trusted, "abc______");
}

TEST(GoTemplate, SizeDepthAndWorkAreLimited) {
  EXPECT_THAT(Text("{{ range 99999 }}{{ range 99999 }}{{ end }}{{ end }}"), HasSubstr("steps"));
  EXPECT_THAT(Text("{{ $a := .Town }}{{ range 99 }}{{ $a = print $a $a }}{{ end }}"),
              HasSubstr("larger than 1 MiB"));
  EXPECT_THAT(Text("{{ $a := printf \"%99999d\" 1 }}{{ range 99 }}{{ $b := slice $a 1 }}{{ end }}"),
              HasSubstr("more than 4 MiB of values"));
  EXPECT_THAT(Text(R"({{ block "a" . }}{{ template "a" . }}{{ end }})"), HasSubstr("too deeply"));
  EXPECT_THAT(Text("{{ " + Repeated("(", 999)), HasSubstr("200 levels"));
  EXPECT_THAT(Text("{{ if 0 }}" + Repeated("{{ else if 0 }}", 999)), HasSubstr("200 levels"));
  EXPECT_THAT(Text(Repeated("{{ $a := 1 }}", 999)), HasSubstr("256 variables"));
  EXPECT_THAT(Text(std::string(kMaxSourceBytes + 1, 'a')), HasSubstr("template is larger"));
  EXPECT_EQ(Traced("{{ range 9999 }}{{ end }}", [] { return true; }).status().code(),
            StatusCode::kCancelled);
}

}  // namespace
}  // namespace kvasir::go
