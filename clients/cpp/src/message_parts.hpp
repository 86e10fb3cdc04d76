// The parts of a message, which message.cpp and batch.cpp share.
#pragma once

#include <algorithm>

#include "batch.hpp"

namespace oms::detail {

/// What the messages of one delivery have in common.
struct Origin {
    /// Its `data` is the records, decompressed.
    wire::Delivery delivery;
    std::int64_t born_ms = 0;
    std::uint64_t producer_id = 0, first_sequence = 0;
    std::string born_host;
    std::shared_ptr<Lease> lease;
};

/// What a message has beyond its queue and body.
struct Fields {
    Header header{};
    KeyValue properties{};
    /// The header fields of a record that take the place of its batch's.
    KeyValue stamps{};
    /// The delay that it came with.
    Duration received_delay{0};
    /// A body that replaces the received one.
    std::shared_ptr<const void> body{};
    /// The shared fields that these were copied from, to which a caller may still hold references.
    std::shared_ptr<const Fields> copied_from{};
};

struct Messages {
    static void receive(Message& message, const std::shared_ptr<const Origin>& origin, std::uint32_t index,
                        std::span<const std::byte> body, std::shared_ptr<Fields>&& fields) noexcept {
        message.owner_ = origin;
        message.origin_ = origin.get();
        message.fields_ = std::move(fields);
        message.data_ = body;
        message.index_ = index;
    }
    static Message assemble(std::string queue, wire::Blob body, std::shared_ptr<Fields> fields) {
        Message message;
        message.destination_ = std::move(queue);
        message.owner_ = std::move(body.owner);
        message.data_ = body.bytes;
        message.fields_ = std::move(fields);
        return message;
    }
    static const Origin* origin(const Message& message) noexcept { return message.origin_; }
    static const Fields* fields(const Message& message) noexcept { return message.fields_.get(); }
};

/// The delay of a message; 0 if its time has passed.
inline std::int64_t delay_ms_of(const Header& header) noexcept {
    return std::max<std::int64_t>(header.delay_time.value_or(Duration::zero()).count(), 0);
}

/// Calls a function with the name and value (a `std::string` or `std::int64_t`) of each field of a record's `headers`.
template <class Function>
void each_header(const Header& header, const Function& function) {
    if (header.qos != 0) function("qos", std::int64_t{header.qos});
    const std::int64_t priority = header.priority.value_or(0);
    if (priority >= 1 && priority <= 10) function("priority", priority);
    if (header.delay_time) function("delayTime", delay_ms_of(header));
    if (header.expire_time) function("expireTime", std::int64_t{header.expire_time->time_since_epoch().count()});
    if (!header.correlation_id.empty()) function("correlationId", header.correlation_id);
    if (!header.trace_id.empty()) function("traceId", header.trace_id);
    if (!header.compression.empty()) function("compression", header.compression);
    if (!header.transaction_id.empty()) function("transactionId", header.transaction_id);
}

/// Takes a field of a record's `headers`. It passes over an unknown name, and a value that its field cannot have.
void set_header(Fields& fields, std::string_view name, Value value, bool own_ids);

}  // namespace oms::detail
