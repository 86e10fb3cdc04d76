// Messages to batches and back (spec/batch.md), and the checks of a message (spec/client.md).
#pragma once

#include "openmessaging/message.hpp"
#include "wire.hpp"

namespace oms::detail {

/// Throws for a message that must not be sent: its names, texts and sizes. `qos` 2 and `transaction_id` pass.
void check_message(const Message& message, std::size_t max_body_bytes);
/// An upper bound of the bytes of a message's record, quick to compute.
std::size_t size_of(const Message& message);
int partition_of_key(std::string_view key, int partitions);
std::string message_id(std::int64_t born_ms, std::uint64_t producer_id, std::uint64_t sequence);

struct BatchHead {
    std::int64_t born_ms = 0;
    std::uint64_t producer_id = 0;
    std::uint32_t epoch = 0;
    std::uint64_t first_sequence = 0;
    /// The two lowest bits of the attributes.
    std::uint8_t compression = 0;
    std::string_view born_host;
};

struct EncodedBatch {
    /// The whole batch, of which `head_bytes` are the header and the shared headers.
    wire::Blob data;
    std::size_t head_bytes = 0;
    std::optional<wire::Timing> timing;
};

/// Encodes checked messages that are all delayed or all not. Each body is copied once.
EncodedBatch encode_batch(const BatchHead& head, std::span<const Message* const> messages);

class Lease;

/// Appends the messages of a delivery, which share its bytes and hold `lease`. Throws 1501 for damaged bytes.
void decode_delivery(const wire::Delivery& delivery, std::shared_ptr<Lease> lease, std::vector<Message>& messages);
/// The lease that `decode_delivery` was given; null for other messages.
const std::shared_ptr<Lease>& lease_of(const Message& message) noexcept;

wire::Record record_of(const Message& message);
Message message_of(std::string queue, wire::Record record);

struct ParsedReceipt {
    std::string message_id, queue;
    std::int64_t partition = 0, offset = 0, attempt = 0, lease_id = 0;
};
/// Throws 1418 for text that is no receipt.
ParsedReceipt parse_receipt(std::string_view text);

}  // namespace oms::detail
