#include "json.hpp"

#include <algorithm>
#include <charconv>

#include "names.hpp"

namespace oms::detail {
namespace {

constexpr int max_json_depth = 500;

/// Its methods consume the text, and return false where that is not JSON.
struct JsonParser {
    using Type = JsonValue::Type;
    std::string_view rest;

    bool take(std::string_view token) {
        if (!rest.starts_with(token)) return false;
        rest.remove_prefix(token.size());
        return true;
    }

    bool skip(std::string_view characters) {
        const auto count = std::min(rest.find_first_not_of(characters), rest.size());
        rest.remove_prefix(count);
        return count > 0;
    }

    bool take_after_space(std::string_view token) {
        skip(" \t\r\n");
        return take(token);
    }

    bool read_number() {
        constexpr std::string_view digits = "0123456789";
        take("-");
        if (!take("0") && !skip(digits)) return false;
        if (take(".") && !skip(digits)) return false;
        if (!take("e") && !take("E")) return true;
        if (!take("+")) take("-");
        return skip(digits);
    }

    bool read_hex(std::uint32_t& unit) {
        if (rest.size() < 4) return false;
        const char* const first = rest.data();
        if (std::from_chars(first, first + 4, unit, 16).ptr != first + 4) return false;
        rest.remove_prefix(4);
        return true;
    }

    bool read_code_point(std::string& text) {
        std::uint32_t point = 0, low = 0;
        if (!read_hex(point)) return false;
        if (point >= 0xD800 && point <= 0xDFFF) {
            if (point >= 0xDC00 || !take("\\u") || !read_hex(low) || low < 0xDC00 || low > 0xDFFF) return false;
            point = 0x10000 + ((point - 0xD800) << 10) + (low - 0xDC00);
        }
        constexpr std::uint32_t leads[] = {0, 0xC0, 0xE0, 0xF0};
        int more = (point >= 0x80) + (point >= 0x800) + (point >= 0x10000);
        text += static_cast<char>(leads[more] | (point >> (6 * more)));
        while (more-- > 0) text += static_cast<char>(0x80 | ((point >> (6 * more)) & 0x3F));
        return true;
    }

    /// Reads from behind the opening quote.
    bool read_string(std::string& text) {
        while (!take("\"")) {
            if (take("\\u")) {
                if (!read_code_point(text)) return false;
                continue;
            }
            const bool is_escape = take("\\");
            if (rest.empty() || static_cast<unsigned char>(rest[0]) < 0x20) return false;
            const auto at = is_escape ? std::string_view{"\"\\/bfnrt"}.find(rest[0]) : 0;
            if (at == std::string_view::npos) return false;
            text += is_escape ? "\"\\/\b\f\n\r\t"[at] : rest[0];
            rest.remove_prefix(1);
        }
        return true;
    }

    bool read_members(JsonValue& value, JsonValue::Type type, int depth) {
        value.type = type;
        const auto* end = type == Type::object ? "}" : "]";
        if (take_after_space(end)) return true;
        do {
            auto& member = value.members.emplace_back();
            if (type == Type::object &&
                !(take_after_space("\"") && read_string(member.name) && take_after_space(":"))) {
                return false;
            }
            if (depth == max_json_depth || !read(member, depth + 1)) return false;
        } while (take_after_space(","));
        return take(end);
    }

    bool read(JsonValue& value, int depth) {
        if (take_after_space("[")) return read_members(value, Type::array, depth);
        if (take("{")) return read_members(value, Type::object, depth);
        if (take("\"")) {
            value.type = Type::string;
            return read_string(value.text);
        }
        const auto start = rest;
        value.type = take("null") || take("true") || take("false") ? Type::literal : Type::number;
        if (value.type == Type::number && !read_number()) return false;
        value.text = start.substr(0, start.size() - rest.size());
        return true;
    }
};

void append_json(std::string& out, std::string_view text) {
    out += '"';
    for (const char each : text) {
        if (const auto byte = static_cast<unsigned char>(each); byte < 0x20) {
            out += byte < 0x10 ? "\\u000" : "\\u001";
            out += "0123456789abcdef"[byte % 16];
        } else {
            if (each == '"' || each == '\\') out += '\\';
            out += each;
        }
    }
    out += '"';
}

void append_json(std::string& out, const JsonValue& value) {
    using Type = JsonValue::Type;
    if (value.type == Type::string) return append_json(out, value.text);
    if (value.type != Type::array && value.type != Type::object) {
        out += value.text;
        return;
    }
    out += value.type == Type::object ? '{' : '[';
    for (const auto& member : value.members) {
        if (&member != value.members.data()) out += ',';
        if (value.type == Type::object) {
            append_json(out, member.name);
            out += ':';
        }
        append_json(out, member);
    }
    out += value.type == Type::object ? '}' : ']';
}

}  // namespace

std::optional<JsonValue> JsonValue::parse(std::string_view text) {
    JsonParser parser{text};
    JsonValue value;
    if (!is_utf8(text) || !parser.read(value, 0)) return {};
    parser.take_after_space("");
    if (!parser.rest.empty()) return {};
    return value;
}

std::string JsonValue::dump() const {
    std::string out;
    append_json(out, *this);
    return out;
}

}  // namespace oms::detail
