// The JSON form of a message, as spec/README.md gives it.
#pragma once

#include <nlohmann/json.hpp>

#include "openmessaging/message.hpp"

namespace oms::adapter {

using Json = nlohmann::json;

/// A message with all its header fields, also those that only a provider can set on a `Message`.
struct Document {
    /// By the standard's names, with `destination`.
    KeyValue headers{};
    KeyValue properties{};
    Bytes data{};

    /// Throws MessageFormatException, or UnsupportException for another version.
    static Document read(const Json& document);
    static Document of(const Message& message);
    /// Sets the fields that a send has given the message.
    void stamp(const SendResult& result);
    [[nodiscard]] Json json() const;
    [[nodiscard]] Message message() const;
};

Json json_of(const Value& value);
Json json_of(const KeyValue& values);
/// The members of an object, each plain or tagged; null is `std::monostate`. An error's field starts with `prefix`.
KeyValue values_of(const Json& object, const std::string& prefix = {});
Bytes from_base64(std::string_view text, const std::string& field);

}  // namespace oms::adapter
