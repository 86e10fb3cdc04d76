#include "targets.hpp"

#include "batch.hpp"
#include "compression.hpp"
#include "msgpack.hpp"
#include "openmessaging/errors.hpp"

namespace oms::fuzz {
namespace {

template <class Function>
bool succeeds(const Function& function) {
    try {
        function();
        return true;
    } catch (const RuntimeException&) {
        return false;
    }
}

/// Uses all that an application can ask of a message.
void use(const Message& message) {
    if (message.delivery_count() > 0) succeeds([&] { detail::parse_receipt(message.receipt()); });
    (void)message.born_host(), (void)message.born_timestamp(), (void)message.offset(), (void)message.partition();
    succeeds([&] {
        detail::check_message(message, 1 << 20);
        const Message* const again[] = {&message};
        detail::encode_batch({}, again);
    });
}

void read_delivery(const wire::Delivery& delivery) {
    std::vector<Message> messages;
    detail::decode_delivery(delivery, nullptr, messages);
    for (const Message& message : std::span(messages).first(std::min<std::size_t>(messages.size(), 8))) use(message);
}

/// Only the pending call tells the type of a result, so it is read as that of each operation.
void read_result(const wire::Blob& value) {
#define OPERATION(Name, ...) succeeds([&] { wire::op::Name::read(value); });
#include "../tests/operations.inc"
#undef OPERATION
}

void read_body(wire::FrameKind kind, const wire::Blob& body) {
    using namespace wire;
    if (kind == FrameKind::welcome) decode<Welcome>(body);
    if (kind == FrameKind::stored) decode<Stored>(body);
    if (kind == FrameKind::settled) decode<Settled>(body);
    if (kind == FrameKind::error) decode<Refusal>(body);
    if (kind == FrameKind::goaway) decode<Goaway>(body);
    if (kind == FrameKind::done) decode<Done>(body);
    if (kind == FrameKind::rpc_request) decode<RequestFrame>(body);
    if (kind == FrameKind::result) read_result(decode<Result>(body).value);
    if (kind == FrameKind::delivered) {
        for (const Delivery& delivery : decode<Delivered>(body).deliveries) read_delivery(delivery);
    }
    if (kind == FrameKind::rpc) {
        if (auto record = decode<ReplyFrame>(body).message.record) use(detail::message_of("q", std::move(*record)));
    }
}

}  // namespace

bool frame(std::span<const std::byte> input) {
    return !input.empty() &&
           succeeds([&] { read_body(static_cast<wire::FrameKind>(input[0]), {nullptr, input.subspan(1)}); });
}

bool batch(std::span<const std::byte> input) {
    Bytes bytes(input.begin(), input.end());
    wire::Delivery delivery{.destination = "default://q", .lease_id = 1};
    if (bytes.size() >= 16) {
        wire::store_big_endian(&bytes[0], static_cast<std::uint32_t>(bytes.size() - 8));
        wire::store_big_endian(&bytes[4], detail::crc32c(input.subspan(8)));
        delivery.last = wire::load_big_endian<std::uint32_t>(&bytes[12]);
    }
    delivery.data = wire::Blob::of(std::move(bytes));
    return succeeds([&] { read_delivery(delivery); });
}

}  // namespace oms::fuzz
