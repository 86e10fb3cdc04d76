#include <algorithm>
#include <utility>

#include "message_parts.hpp"
#include "names.hpp"
#include "serialize.hpp"

namespace oms {
namespace {

constexpr std::string_view receipt_digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

std::string to_base64(std::span<const std::byte> bytes) {
    std::string text;
    unsigned held = 0, bits = 0;
    for (const std::byte each : bytes) {
        held = held << 8 | std::to_integer<unsigned>(each);
        for (bits += 8; bits >= 6; bits -= 6) text += receipt_digits[held >> (bits - 6) & 63];
    }
    if (bits > 0) text += receipt_digits[held << (6 - bits) & 63];
    return text;
}

Bytes from_base64(std::string_view text) {
    Bytes bytes;
    std::size_t held = 0, bits = 0;
    for (const char each : text) {
        const std::size_t digit = receipt_digits.find(each);
        if (digit == std::string_view::npos) wire::malformed("it is not base64");
        held = held << 6 | digit;
        for (bits += 6; bits >= 8; bits -= 8) bytes.push_back(static_cast<std::byte>(held >> (bits - 8)));
    }
    return bytes;
}

/// A copy in one allocation.
wire::Blob copied_body(std::span<const std::byte> body) {
    if (body.empty()) return {};
    auto held = std::make_shared_for_overwrite<std::byte[]>(body.size());
    std::byte* const start = held.get();
    std::memcpy(start, body.data(), body.size());
    return {std::move(held), {start, body.size()}};
}

bool is_unset(const Header& header) noexcept {
    bool unset = header.message_key.empty() && !header.partition;
    detail::each_header(header, [&unset](const char* /*name*/, const auto& /*value*/) { unset = false; });
    return unset;
}

const detail::Fields& or_empty(const std::shared_ptr<detail::Fields>& fields) noexcept {
    static const detail::Fields none;
    return fields ? *fields : none;
}

std::shared_ptr<detail::Fields> copied_fields(const detail::Fields& fields) {
    auto copy = std::make_shared<detail::Fields>(fields);
    copy->copied_from.reset();
    return copy;
}

template <class T>
const T* stamp_of(const std::shared_ptr<detail::Fields>& fields, std::string_view name) {
    if (!fields) return nullptr;
    const auto found = fields->stamps.find(name);
    return found == fields->stamps.end() ? nullptr : std::get_if<T>(&found->second);
}

}  // namespace

Message::Message(std::string queue, std::string_view body, Header header, KeyValue properties)
    : Message(std::move(queue), wire::bytes_of(body), std::move(header), std::move(properties)) {}

Message::Message(std::string queue, std::span<const std::byte> body, Header header, KeyValue properties)
    : destination_(std::move(queue)) {
    set_data(body);
    if (is_unset(header) && properties.empty()) return;
    fields_ = std::make_shared<detail::Fields>();
    fields_->header = std::move(header);
    fields_->properties = std::move(properties);
}

Message::Message(const Message& other)
    : owner_(other.owner_),
      origin_(other.origin_),
      fields_(other.lent_ ? copied_fields(*other.fields_) : other.fields_),
      data_(other.data_),
      destination_(other.destination_),
      index_(other.index_) {}

Message::Message(Message&& other) noexcept
    : owner_(std::move(other.owner_)),
      origin_(std::exchange(other.origin_, nullptr)),
      fields_(std::move(other.fields_)),
      data_(std::exchange(other.data_, {})),
      destination_(std::move(other.destination_)),
      index_(other.index_),
      lent_(std::exchange(other.lent_, false)) {}

Message& Message::operator=(const Message& other) {
    if (this != &other) *this = Message(other);
    return *this;
}

Message& Message::operator=(Message&& other) noexcept {
    if (this == &other) return *this;
    owner_ = std::move(other.owner_);
    origin_ = std::exchange(other.origin_, nullptr);
    fields_ = std::move(other.fields_);
    data_ = std::exchange(other.data_, {});
    destination_ = std::move(other.destination_);
    index_ = other.index_;
    lent_ = std::exchange(other.lent_, false);
    return *this;
}

Message::~Message() = default;

detail::Fields& Message::own_fields() {
    if (lent_) return *fields_;
    if (!fields_) {
        fields_ = std::make_shared<detail::Fields>();
    } else if (auto shared = fields_; shared.use_count() > 2) {
        // Counting through a copy orders our writes after the reads of copies that other threads have dropped.
        fields_ = copied_fields(*shared);
        fields_->copied_from = std::move(shared);
    }
    lent_ = true;
    return *fields_;
}

const std::string& Message::destination() const noexcept {
    static const std::string none;
    return destination_ ? *destination_ : origin_ ? origin_->delivery.destination : none;
}

void Message::set_destination(std::string queue) { destination_ = std::move(queue); }
std::span<const std::byte> Message::data() const noexcept { return data_; }
std::string_view Message::text() const noexcept { return wire::chars_of(data_); }

void Message::set_data(std::span<const std::byte> body) {
    wire::Blob copy = copied_body(body);
    (origin_ ? own_fields().body : owner_) = std::move(copy.owner);
    data_ = copy.bytes;
}

const Header& Message::header() const noexcept { return or_empty(fields_).header; }
Header& Message::header() { return own_fields().header; }
const KeyValue& Message::properties() const noexcept { return or_empty(fields_).properties; }
KeyValue& Message::properties() { return own_fields().properties; }

std::string Message::message_id() const {
    if (const auto* own = stamp_of<std::string>(fields_, "messageId")) return *own;
    if (!origin_) return {};
    return detail::message_id(origin_->born_ms, origin_->producer_id, origin_->first_sequence + index_);
}

std::optional<Timestamp> Message::born_timestamp() const {
    if (const auto* own = stamp_of<std::int64_t>(fields_, "bornTimestamp")) return Timestamp(Duration(*own));
    if (!origin_) return {};
    return Timestamp(Duration(origin_->born_ms));
}

std::string Message::born_host() const {
    if (origin_ && !origin_->born_host.empty()) return origin_->born_host;
    const auto* own = stamp_of<std::string>(fields_, "bornHost");
    return own ? *own : std::string();
}

std::optional<Timestamp> Message::store_timestamp() const {
    if (!origin_) return {};
    return Timestamp(Duration(origin_->delivery.store_ms));
}

std::optional<int> Message::partition() const {
    if (!origin_ || origin_->delivery.partition < 0) return {};
    return static_cast<int>(origin_->delivery.partition);
}

std::optional<std::int64_t> Message::offset() const {
    if (!origin_ || origin_->delivery.base_offset + index_ < 0) return {};
    return origin_->delivery.base_offset + index_;
}

int Message::delivery_count() const noexcept {
    if (!origin_ || origin_->delivery.lease_id == 0) return 0;
    return static_cast<int>(std::clamp<std::int64_t>(origin_->delivery.attempt, 1, INT32_MAX));
}

std::string Message::receipt() const {
    if (!origin_ || origin_->delivery.lease_id == 0) return {};
    const wire::Delivery& from = origin_->delivery;
    return to_base64(wire::encoded(std::tuple(message_id(), from.destination, from.partition, from.base_offset + index_,
                                              from.attempt, from.lease_id)));
}

namespace detail {
namespace {

constexpr Duration longest_delay = std::chrono::days(100 * 366);
constexpr std::size_t max_header_bytes = 1024, max_properties_bytes = 65'536;

[[noreturn]] void refuse_form(const std::string& field, const std::string& problem, const char* next_step) {
    fail(Code::bad_request, field + " " + problem, next_step, field, Kind::bad_message);
}

void check_header_size(const char* name, const std::string& text) {
    if (text.size() <= max_header_bytes) return;
    fail(Code::message_header_too_large, name + (" has " + std::to_string(text.size()) + " bytes"),
         "Use at most 1,024.", name);
}

void check_header(const Header& header) {
    if (header.qos < 0 || header.qos > 2) refuse_form("qos", "is " + std::to_string(header.qos), "Use 0, 1 or 2.");
    if (header.partition && *header.partition < 0) refuse_form("partition", "is negative", "Count from 0.");
    if (header.delay_time > longest_delay) {
        fail(Code::bad_parameter, "delayTime is over 100 years", "Give the time until delivery.", "delayTime");
    }
    const std::string& key = header.message_key;
    check_header_size("messageKey", key);
    if (!is_utf8(key) || key.find('\r') != std::string::npos || key.find('\n') != std::string::npos) {
        refuse_form("messageKey", "is not one line of UTF-8", "Encode it, for example in hexadecimal.");
    }
    each_header(header, []<class T>(const char* name, const T& value) {
        if constexpr (std::is_same_v<T, std::string>) {
            check_header_size(name, value);
            if (!is_printable(value)) refuse_form(name, "is not printable UTF-8", "Encode it, or use a property.");
        }
    });
}

/// An upper bound of their MessagePack.
std::size_t size_of_properties(const KeyValue& properties) noexcept {
    std::size_t size = 5;
    for (const auto& [name, value] : properties) {
        size += 5 + name.size() + 9;
        if (const auto* text = std::get_if<std::string>(&value)) size += text->size();
        if (const auto* bytes = std::get_if<Bytes>(&value)) size += bytes->size();
    }
    return size;
}

void check_properties(const KeyValue& properties) {
    for (const auto& [name, value] : properties) {
        const auto refuse = [&field = name](const char* problem, const char* next_step) {
            refuse_form("properties." + storable(field, 255), problem, next_step);
        };
        if (name.size() > 255) {
            fail(Code::message_attributes_too_large,
                 "the name of a property has " + std::to_string(name.size()) + " bytes", "Use at most 255.",
                 "properties");
        }
        if (name.empty() || !is_printable(name)) {
            refuse("has no valid name", "Use 1 to 255 bytes of printable UTF-8.");
        }
        if (std::holds_alternative<std::monostate>(value)) refuse("has no value", "Give it one, or erase it.");
        const auto* text = std::get_if<std::string>(&value);
        if (text && !is_utf8(*text)) refuse("is not UTF-8", "Send it as oms::Bytes.");
    }
    if (size_of_properties(properties) <= max_properties_bytes) return;
    if (const std::size_t size = wire::encoded(properties).size(); size > max_properties_bytes) {
        fail(Code::message_attributes_too_large, "the properties have " + std::to_string(size) + " bytes",
             "Use at most 65,536, and put the rest into the body.", "properties");
    }
}

}  // namespace

void check_message(const Message& message, std::size_t max_body_bytes) {
    check_queue(message.destination());
    if (message.data().size() > max_body_bytes) {
        fail(Code::message_body_too_large,
             "the body has " + std::to_string(message.data().size()) + " bytes, and the server takes " +
                 std::to_string(max_body_bytes),
             "Split it, or raise the server's limit.", "data");
    }
    if (const Fields* fields = Messages::fields(message)) {
        check_header(fields->header);
        check_properties(fields->properties);
    }
}

std::size_t size_of(const Message& message) {
    std::size_t size = 9 + message.data().size();
    if (const Fields* fields = Messages::fields(message)) {
        size += 5 + fields->header.message_key.size() + size_of_properties(fields->properties);
        each_header(fields->header, [&size]<class T>(std::string_view name, const T& value) {
            size += 1 + name.size() + 9;
            if constexpr (std::is_same_v<T, std::string>) size += value.size();
        });
    }
    return size;
}

std::string message_id(std::int64_t born_ms, std::uint64_t producer_id, std::uint64_t sequence) {
    std::string id(32, '0');
    const auto write = [&id](std::size_t from, std::size_t to, std::uint64_t number) {
        for (; to > from; number >>= 4) id[--to] = "0123456789abcdef"[number & 15];
    };
    write(0, 12, static_cast<std::uint64_t>(born_ms));
    write(12, 22, producer_id);
    write(22, 32, sequence);
    return id;
}

const std::shared_ptr<Lease>& lease_of(const Message& message) noexcept {
    static const std::shared_ptr<Lease> none;
    const Origin* origin = Messages::origin(message);
    return origin ? origin->lease : none;
}

void set_header(Fields& fields, std::string_view name, Value value, bool own_ids) {
    Header& header = fields.header;
    if (name == "bornHost" || (own_ids && (name == "messageId" || name == "bornTimestamp"))) {
        fields.stamps.insert_or_assign(std::string(name), std::move(value));
    } else if (auto* text = std::get_if<std::string>(&value)) {
        std::string* field = name == "correlationId"   ? &header.correlation_id
                             : name == "traceId"       ? &header.trace_id
                             : name == "compression"   ? &header.compression
                             : name == "transactionId" ? &header.transaction_id
                                                       : nullptr;
        if (field) *field = std::move(*text);
    } else if (const auto* number = std::get_if<std::int64_t>(&value)) {
        if (name == "qos" && *number >= 0 && *number <= 2) header.qos = static_cast<int>(*number);
        if (name == "priority" && *number >= 1 && *number <= 10) header.priority = static_cast<int>(*number);
        if (name == "delayTime" && *number >= 0) header.delay_time = fields.received_delay = Duration(*number);
        if (name == "expireTime") header.expire_time = Timestamp(Duration(*number));
    }
}

wire::Record record_of(const Message& message) {
    wire::Record record{.data = copied_body(message.data())};
    if (!message.header().message_key.empty()) record.message_key = message.header().message_key;
    if (!message.properties().empty()) record.properties = message.properties();
    each_header(message.header(), [&record](const char* name, const auto& value) {
        if (!record.headers) record.headers.emplace();
        record.headers->emplace(name, value);
    });
    return record;
}

Message message_of(std::string queue, wire::Record record) {
    std::shared_ptr<Fields> fields;
    if (record.message_key || record.properties || record.headers) {
        fields = std::make_shared<Fields>();
        if (record.message_key) fields->header.message_key = std::move(*record.message_key);
        if (record.properties) fields->properties = std::move(*record.properties);
        if (record.headers) {
            for (auto& [name, value] : *record.headers) set_header(*fields, name, std::move(value), true);
        }
    }
    return Messages::assemble(std::move(queue), std::move(record.data), std::move(fields));
}

ParsedReceipt parse_receipt(std::string_view text) {
    try {
        const wire::Blob bytes = wire::Blob::of(from_base64(text));
        wire::Reader in(bytes);
        if (in.array() != 6) wire::malformed("it has not six fields");
        // The members of a braced list are evaluated in their order.
        ParsedReceipt receipt{std::string(in.text()), std::string(in.text()), in.integer(),
                              in.integer(),           in.integer(),           in.integer()};
        in.expect_end();
        return receipt;
    } catch (const wire::Malformed&) {
        fail(Code::bad_parameter, "\"" + storable(text, 80) + "\" is not a receipt",
             "Pass the receipt() of a received message.", "receipt", Kind::bad_argument);
    }
}

}  // namespace detail
}  // namespace oms
