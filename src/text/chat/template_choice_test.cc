#include "text/chat/template_choice.h"

#include <gtest/gtest.h>

namespace kvasir {
namespace {

TEST(TemplateChoice, ATemplateLeavesOutTheQuestionIfNoPromptDependsOnIt) {
  for (const char* source :
       {"Entry not found", "<user>{prompt}</user>", "{{ prompt }}",
        "{% for m in messages %}{{ m.role }}: {{ m.text }}{% endfor %}",
        "{% for m in messages if m.role == 'query' %}{{ m.content }}{% endfor %}"}) {
    EXPECT_FALSE(CheckShowsQuestion(ChatTemplate::Parse(source).value()).ok()) << source;
  }
  for (const char* source :
       {"{{ messages[-1].content | upper }}", "{{ raise_exception('name the languages') }}",
        "{% for p in messages[0].content %}{{ p.text }}{% endfor %}",
        "{% for m in messages if m.role in ['query', 'document'] %}{{ m.content }}{% endfor %}"}) {
    EXPECT_TRUE(CheckShowsQuestion(ChatTemplate::Parse(source).value()).ok()) << source;
  }
}

}  // namespace
}  // namespace kvasir
