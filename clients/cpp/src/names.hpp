// Names of namespaces, queues, groups and producers.
#pragma once

#include <string>
#include <string_view>

namespace oms::detail {

bool is_utf8(std::string_view text) noexcept;
/// Whether it is UTF-8 without controls, format characters, private use, and separators but the space.
bool is_printable(std::string_view text) noexcept;
/// Throws 1418 with `kind` (`namespace`, `queue`, `group`…) as its field.
void check_name(std::string_view name, std::string_view kind);
/// Throws 1418 for a wrong bare or full name.
void check_queue(std::string_view queue);
/// The checked full name of a bare or full one.
std::string full_name(std::string_view queue, std::string_view current_namespace);
/// Text for the server, such as the reason of a nack: valid UTF-8 of at most `max_bytes`.
std::string storable(std::string_view text, std::size_t max_bytes);

}  // namespace oms::detail
