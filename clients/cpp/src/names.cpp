#include "names.hpp"

#include "failures.hpp"

namespace oms::detail {
namespace {

constexpr char32_t no_character = 0xffffffff;

/// Takes a character off a text that is not empty, or one byte if it begins with none.
char32_t take_character(std::string_view& text) noexcept {
    const auto first = static_cast<unsigned char>(text.front());
    text.remove_prefix(1);
    if (first < 0x80) return first;
    const std::size_t more = first >= 0xf0 ? 3 : first >= 0xe0 ? 2 : 1;
    if (first < 0xc2 || first > 0xf4 || text.size() < more) return no_character;
    char32_t character = first & (0x3fU >> more);
    for (const char next : text.substr(0, more)) {
        if ((next & 0xc0) != 0x80) return no_character;
        character = character << 6 | static_cast<char32_t>(next & 0x3f);
    }
    constexpr char32_t least[] = {0, 0x80, 0x800, 0x10000};
    if (character < least[more] || character > 0x10ffff || (character >= 0xd800 && character <= 0xdfff)) {
        return no_character;
    }
    text.remove_prefix(more);
    return character;
}

/// Unicode's categories C and Z, but for the space and most of what is unassigned.
constexpr std::pair<char32_t, char32_t> unprintable[] = {
    {0, 0x1f},        {0x7f, 0xa0},     {0xad, 0xad},     {0x600, 0x605},     {0x61c, 0x61c},
    {0x6dd, 0x6dd},   {0x70f, 0x70f},   {0x1680, 0x1680}, {0x180e, 0x180e},   {0x2000, 0x200f},
    {0x2028, 0x202f}, {0x205f, 0x206f}, {0x3000, 0x3000}, {0xe000, 0xf8ff},   {0xfdd0, 0xfdef},
    {0xfeff, 0xfeff}, {0xfff0, 0xfffb}, {0xfffe, 0xffff}, {0xe0000, 0xe00ff}, {0xe01f0, no_character}};

/// The rule that a name breaks, or null.
const char* broken_rule(std::string_view name, std::string_view kind) noexcept {
    const bool dead_letters = name.size() <= 523 && kind == "queue" && name.ends_with(".dead-letter");
    if (name.empty() || (name.size() > 255 && !dead_letters)) return "Use 1 to 255 bytes.";
    if (!is_printable(name)) return "Use printable characters in UTF-8.";
    for (const char each : name) {
        if (each == '/' || each == '\\') return "Leave out slashes and backslashes.";
        if (each == ':' && kind == "namespace") return "Leave out colons.";
    }
    if (name.front() == ' ' || name.back() == ' ') return "Leave out the spaces at its ends.";
    if (name == "." || name == "..") return "Use more than dots.";
    return nullptr;
}

}  // namespace

bool is_utf8(std::string_view text) noexcept {
    while (!text.empty()) {
        if (take_character(text) == no_character) return false;
    }
    return true;
}

bool is_printable(std::string_view text) noexcept {
    while (!text.empty()) {
        if (text.front() >= ' ' && text.front() <= '~') {
            text.remove_prefix(1);
            continue;
        }
        const char32_t character = take_character(text);
        for (const auto& [first, last] : unprintable) {
            if (character >= first && character <= last) return false;
        }
    }
    return true;
}

void check_name(std::string_view name, std::string_view kind) {
    if (const char* rule = broken_rule(name, kind)) {
        fail(Code::bad_parameter, "\"" + storable(name, 80) + "\" is not a valid name for a " + std::string(kind), rule,
             std::string(kind));
    }
}

void check_queue(std::string_view queue) {
    if (const auto separator = queue.find("://"); separator != std::string_view::npos) {
        check_name(queue.substr(0, separator), "namespace");
        queue.remove_prefix(separator + 3);
    }
    check_name(queue, "queue");
}

std::string full_name(std::string_view queue, std::string_view current_namespace) {
    check_queue(queue);
    if (queue.find("://") != std::string_view::npos) return std::string(queue);
    return std::string(current_namespace).append("://").append(queue);
}

std::string storable(std::string_view text, std::size_t max_bytes) {
    std::string result;
    while (!text.empty()) {
        const std::string_view before = text;
        const bool valid = take_character(text) != no_character;
        const std::string_view next = valid ? before.substr(0, before.size() - text.size()) : "\xef\xbf\xbd";
        if (result.size() + next.size() > max_bytes) break;
        result += next;
    }
    return result;
}

}  // namespace oms::detail
