// Gives the items of a page's lists their true numbers, or none. Thread: a pure function.
// Source: the HTML standard, "The ol element".
#ifndef KVASIR_LIBRARY_CONVERT_HTML_LISTS_H_
#define KVASIR_LIBRARY_CONVERT_HTML_LISTS_H_

#include <string>
#include <string_view>

namespace kvasir {

// pandoc reads only a list's start and type. So a new list begins at each item that does not continue
// the count, and an item whose label pandoc cannot write gets a bullet. Style sheets do not count.
std::string WithPlainLists(std::string_view html);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_HTML_LISTS_H_
