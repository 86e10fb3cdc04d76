// What requesters and services have in common.
#pragma once

#include "client.hpp"

namespace oms::detail {

/// The properties of requests and errors.
namespace rpc {
inline constexpr const char* reply_to = "rpc.reply-to";
inline constexpr const char* idempotent = "rpc.idempotent";
inline constexpr const char* window = "rpc.window";
inline constexpr const char* kept = "rpc.kept";
inline constexpr const char* code = "rpc.code";
inline constexpr const char* error_kind = "rpc.error-kind";
}  // namespace rpc

/// A property, or the type's zero if it is missing or has another type.
template <class Type>
Type property_of(const Message& message, std::string_view name) {
    const auto found = message.properties().find(name);
    const auto* value = found == message.properties().end() ? nullptr : std::get_if<Type>(&found->second);
    return value != nullptr ? *value : Type{};
}

inline Message without_rpc_properties(Message message) {
    std::erase_if(message.properties(), [](const auto& each) { return each.first.starts_with("rpc."); });
    return message;
}

/// Posts to a mailbox without waiting. A failure is logged; the other side notices it by its timeout.
void post(const std::shared_ptr<Client>& client, const std::string& address, wire::RpcMessage message) noexcept;

}  // namespace oms::detail
