#include "document.hpp"

#include <algorithm>
#include <array>
#include <charconv>
#include <cmath>
#include <limits>

#include "openmessaging/access_point.hpp"
#include "openmessaging/errors.hpp"

namespace oms::adapter {
namespace {

constexpr std::string_view alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
constexpr std::int64_t most_exact = (std::int64_t{1} << 53) - 1;
constexpr std::int64_t most_int = std::numeric_limits<std::int32_t>::max();
constexpr std::int64_t most_long = std::numeric_limits<std::int64_t>::max();
constexpr std::int64_t least_long = std::numeric_limits<std::int64_t>::min();

struct Field {
    std::string_view name;
    bool extension;
    bool text;
    std::int64_t least = least_long;
    std::int64_t most = most_long;
};

constexpr std::array fields{
    Field{"messageId", false, true},
    Field{"destination", false, true},
    Field{"bornTimestamp", false, false},
    Field{"bornHost", false, true},
    Field{"qos", false, false, 0, 2},
    Field{"compression", false, true},
    Field{"storeTimestamp", true, false},
    Field{"storeHost", true, true},
    Field{"messageKey", true, true},
    Field{"correlationId", true, true},
    Field{"delayTime", true, false, 0},
    Field{"expireTime", true, false},
    Field{"transactionId", true, true},
    Field{"traceId", true, true},
    Field{"deliveryCount", true, false, 0, most_int},
    Field{"priority", true, false},
    Field{"partition", true, false, 0, most_int},
    Field{"offset", true, false, 0},
};

[[noreturn]] void malformed(const std::string& field, const std::string& fault) {
    throw MessageFormatException(Code::bad_request, field + " " + fault, "Write it as message.schema.json says.",
                                 field);
}

template <class Number>
bool parse(const std::string& text, Number& number) {
    const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), number);
    return error == std::errc{} && end == text.data() + text.size();
}

double double_of(const std::string& text, const std::string& field) {
    if (text == "NaN") return std::numeric_limits<double>::quiet_NaN();
    if (text == "Infinity") return std::numeric_limits<double>::infinity();
    if (text == "-Infinity") return -std::numeric_limits<double>::infinity();
    double number = 0;
    if (!parse(text, number) || !std::isfinite(number)) malformed(field, "is no binary64 number");
    return number;
}

Value value_of(const Json& json, const std::string& field) {
    if (json.is_null()) return {};
    if (json.is_boolean()) return json.get<bool>();
    if (json.is_string()) return json.get<std::string>();
    if (json.is_number_float()) return json.get<double>();
    if (json.is_number_unsigned() && json.get<std::uint64_t>() > most_long) malformed(field, "has over 64 bits");
    if (json.is_number()) return json.get<std::int64_t>();
    if (!json.is_object() || json.size() != 1 || !json.front().is_string()) malformed(field, "has no known type");
    const auto tag = json.begin().key();
    const auto& text = json.front().get_ref<const std::string&>();
    if (tag == "binary") return from_base64(text, field);
    if (tag == "double") return double_of(text, field);
    if (tag != "long") malformed(field, "has the unknown tag " + tag);
    std::int64_t number = 0;
    if (text.size() > 20 || !parse(text, number)) malformed(field, "is no integer of 64 bits");
    return number;
}

Json json_of_double(double number) {
    if (std::isnan(number)) return {{"double", "NaN"}};
    if (std::isinf(number)) return {{"double", number > 0 ? "Infinity" : "-Infinity"}};
    if (number == std::trunc(number)) return {{"double", Json(number).dump()}};
    return number;
}

std::string to_base64(std::span<const std::byte> bytes) {
    std::string text;
    unsigned held = 0;
    unsigned bits = 0;
    for (const auto byte : bytes) {
        held = held << 8U | std::to_integer<unsigned>(byte);
        for (bits += 8; bits >= 6; bits -= 6) text += alphabet[held >> (bits - 6) & 63U];
    }
    if (bits > 0) text += alphabet[held << (6 - bits) & 63U];
    text.append((4 - text.size() % 4) % 4, '=');
    return text;
}

void check(const Field& rule, const Value& value, const std::string& field) {
    if (rule.text) {
        const auto* text = std::get_if<std::string>(&value);
        if (text == nullptr || text->empty()) malformed(field, "must be a text that is not empty");
        const auto forbidden = [&](unsigned char c) {
            return rule.name == "messageKey" ? c == '\r' || c == '\n' : c < 0x20 || c == 0x7f;
        };
        if (std::any_of(text->begin(), text->end(), forbidden)) malformed(field, "has a control character");
        return;
    }
    const auto* number = std::get_if<std::int64_t>(&value);
    if (number == nullptr) malformed(field, "must be an integer");
    if (*number < rule.least || *number > rule.most) {
        malformed(field, "must be from " + std::to_string(rule.least) + " to " + std::to_string(rule.most));
    }
}

void read_headers(const Json& part, const std::string& part_name, KeyValue& headers) {
    if (!part.is_object()) malformed(part_name, "must be an object");
    const auto prefix = part_name + ".";
    for (const auto& [name, value] : values_of(part, prefix)) {
        const auto field = prefix + name;
        auto rule = Field{"qos", false, false, 0, 1};
        if (name != "durability") {
            const auto* found = fields.begin();
            while (found != fields.end() && found->name != name) ++found;
            if (found == fields.end()) malformed(field, "is no header field of the standard");
            rule = *found;
        }
        if (std::holds_alternative<std::monostate>(value)) continue;
        check(rule, value, field);
        if (name == "priority" && (std::get<std::int64_t>(value) < 1 || std::get<std::int64_t>(value) > 10)) continue;
        if (!headers.emplace(rule.name, value).second) malformed(field, "is given twice");
    }
}

/// A member of an object; null if it is missing.
const Json& member(const Json& object, const char* name) {
    static const Json none;
    return object.contains(name) ? object.at(name) : none;
}

template <class T>
std::optional<T> header_of(const KeyValue& headers, std::string_view name) {
    const auto found = headers.find(name);
    return found == headers.end() ? std::optional<T>{} : std::get<T>(found->second);
}

}  // namespace

Bytes from_base64(std::string_view text, const std::string& field) {
    if (text.size() % 4 != 0) malformed(field, "is not base64 with padding");
    text.remove_suffix(text.ends_with("==") ? 2 : text.ends_with('=') ? 1 : 0);
    Bytes bytes;
    bytes.reserve(text.size());
    std::size_t held = 0;
    unsigned bits = 0;
    for (const char c : text) {
        const auto digit = alphabet.find(c);
        if (digit == std::string_view::npos) malformed(field, "is not base64");
        held = held << 6U | digit;
        bits += 6;
        if (bits < 8) continue;
        bits -= 8;
        bytes.push_back(static_cast<std::byte>(held >> bits));
    }
    return bytes;
}

Json json_of(const Value& value) {
    if (const auto* flag = std::get_if<bool>(&value)) return *flag;
    if (const auto* text = std::get_if<std::string>(&value)) return *text;
    if (const auto* number = std::get_if<double>(&value)) return json_of_double(*number);
    if (const auto* bytes = std::get_if<Bytes>(&value)) return {{"binary", to_base64(*bytes)}};
    const auto* number = std::get_if<std::int64_t>(&value);
    if (number == nullptr) return nullptr;
    if (*number < -most_exact || *number > most_exact) return {{"long", std::to_string(*number)}};
    return *number;
}

Json json_of(const KeyValue& values) {
    auto object = Json::object();
    for (const auto& [name, value] : values) object[name] = json_of(value);
    return object;
}

KeyValue values_of(const Json& object, const std::string& prefix) {
    KeyValue values;
    for (const auto& each : object.items()) values[each.key()] = value_of(each.value(), prefix + each.key());
    return values;
}

Document Document::read(const Json& document) {
    if (!document.is_object()) malformed("document", "must be a JSON object");
    const auto& parts = member(document, "message");
    if (!parts.is_object()) malformed("message", "must be an object");
    if (!member(parts, "version").is_string()) malformed("version", "must be a text");
    if (const auto version = parts.at("version").get<std::string>(); !version.starts_with("1.0.")) {
        throw UnsupportException(Code::unsupported_version, "version " + version + " is not supported",
                                 "Send a message of version 1.0.x.", "version");
    }
    for (const auto& each : parts.items()) {
        static const std::set<std::string> known{"version",         "header",     "headers",
                                                 "extensionHeader", "properties", "data"};
        if (!known.contains(each.key())) malformed(each.key(), "is no part of a message");
    }
    if (parts.contains("header") && parts.contains("headers")) malformed("headers", "is given beside header");

    Document read;
    read_headers(member(parts, parts.contains("headers") ? "headers" : "header"), "header", read.headers);
    if (const auto& extension = member(parts, "extensionHeader"); !extension.is_null()) {
        read_headers(extension, "extensionHeader", read.headers);
    }
    if (!read.headers.contains("destination")) malformed("header.destination", "is missing");
    if (!member(parts, "properties").is_object()) malformed("properties", "must be an object");
    read.properties = values_of(parts.at("properties"), "properties.");
    for (const auto& [name, value] : read.properties) {
        if (std::holds_alternative<std::monostate>(value)) malformed("properties." + name, "has no type");
    }
    if (const auto& data = member(parts, "data"); data.is_string()) {
        read.data = from_base64(data.get_ref<const std::string&>(), "data");
    } else if (!data.is_null() && data != Json::object()) {
        malformed("data", "must be base64");
    }
    return read;
}

Document Document::of(const Message& message) {
    Document made{{}, message.properties(), {message.data().begin(), message.data().end()}};
    const auto text = [&](const char* name, const std::string& value) {
        if (!value.empty()) made.headers[name] = value;
    };
    const auto number = [&](const char* name, std::optional<std::int64_t> value) {
        if (value) made.headers[name] = *value;
    };
    const auto time = [&](const char* name, std::optional<Timestamp> value) {
        if (value) number(name, value->time_since_epoch().count());
    };
    const auto& header = message.header();
    text("destination", message.destination());
    text("messageId", message.message_id());
    text("bornHost", message.born_host());
    text("messageKey", header.message_key);
    text("correlationId", header.correlation_id);
    text("traceId", header.trace_id);
    text("compression", header.compression);
    text("transactionId", header.transaction_id);
    time("bornTimestamp", message.born_timestamp());
    time("storeTimestamp", message.store_timestamp());
    time("expireTime", header.expire_time);
    number("priority", header.priority);
    number("partition", header.partition ? header.partition : message.partition());
    number("offset", message.offset());
    if (header.delay_time) number("delayTime", header.delay_time->count());
    if (header.qos != 0) number("qos", header.qos);
    if (message.delivery_count() != 0) number("deliveryCount", message.delivery_count());
    return made;
}

void Document::stamp(const SendResult& result) {
    headers["messageId"] = result.message_id();
    headers["destination"] = result.destination();
    headers["bornTimestamp"] = std::int64_t{result.born_timestamp().time_since_epoch().count()};
    headers["bornHost"] = result.born_host();
}

Json Document::json() const {
    Json parts{{"version", spec_version}, {"properties", json_of(properties)}};
    for (const auto& field : fields) {
        if (const auto found = headers.find(field.name); found != headers.end()) {
            parts[field.extension ? "extensionHeader" : "header"][found->first] = json_of(found->second);
        }
    }
    if (!data.empty()) parts["data"] = to_base64(data);
    return {{"message", std::move(parts)}};
}

Message Document::message() const {
    const auto text = [&](const char* name) { return header_of<std::string>(headers, name).value_or(""); };
    const auto number = [&](const char* name) { return header_of<std::int64_t>(headers, name); };
    Header header{.message_key = text("messageKey"),
                  .correlation_id = text("correlationId"),
                  .trace_id = text("traceId"),
                  .compression = text("compression"),
                  .transaction_id = text("transactionId"),
                  .qos = static_cast<int>(number("qos").value_or(0))};
    if (const auto delay = number("delayTime")) header.delay_time = Duration{*delay};
    if (const auto expiry = number("expireTime")) header.expire_time = Timestamp{Duration{*expiry}};
    if (const auto priority = number("priority")) header.priority = static_cast<int>(*priority);
    if (const auto partition = number("partition")) header.partition = static_cast<int>(*partition);
    return {text("destination"), data, std::move(header), properties};
}

}  // namespace oms::adapter
