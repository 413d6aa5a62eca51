// WordStyles: whether a Word file's text is hidden or numbered, by its own properties and its styles.
// Thread: any. Source: ECMA-376, part 1, section 17.7.
#ifndef KVASIR_LIBRARY_CONVERT_WORD_STYLES_H_
#define KVASIR_LIBRARY_CONVERT_WORD_STYLES_H_

#include <functional>
#include <map>
#include <optional>
#include <string>
#include <string_view>

namespace pugi {
class xml_node;
}  // namespace pugi

namespace kvasir {

// Each member is set only if a style or a paragraph names it.
struct WordFormat {
  std::optional<bool> is_hidden = {};
  std::optional<int> list = {};  // Its w:numId. 0 is no list.
  std::optional<int> level = {};

  // From the elements w:pPr and w:rPr, which may be null.
  static WordFormat Of(pugi::xml_node paragraph, pugi::xml_node run);
  // This format, with the members of `base` where it has none.
  WordFormat Over(const WordFormat& base) const;
};

class WordStyles {
 public:
  explicit WordStyles(pugi::xml_node styles);  // It may be null.

  // What the style says, and those that it is based on.
  WordFormat Named(std::string_view id) const;
  const WordFormat& document_default() const { return document_default_; }
  const std::string& default_paragraph_style() const { return default_paragraph_style_; }

 private:
  struct Style {
    WordFormat format;
    std::string base;
  };

  std::map<std::string, Style, std::less<>> styles_;
  WordFormat document_default_;
  std::string default_paragraph_style_;
};

// The attribute w:val of the child with this name. Empty if there is none.
std::string_view WordValue(pugi::xml_node parent, const char* child);
std::optional<int> WordNumber(pugi::xml_node parent, const char* child);
// A child such as <w:vanish/> is on unless its value says otherwise.
std::optional<bool> WordSwitch(pugi::xml_node parent, const char* child);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_WORD_STYLES_H_
