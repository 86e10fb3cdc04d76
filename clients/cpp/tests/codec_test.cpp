// The formats, against spec/vectors and against bytes that no good server sends.
#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>
#include <nlohmann/json.hpp>
#include <set>

#include "../fuzz/targets.hpp"
#include "batch.hpp"
#include "compression.hpp"
#include "names.hpp"
#include "serialize.hpp"

namespace oms {
namespace {

using Json = nlohmann::json;
using wire::Blob;

Json vectors(const std::string& name) { return Json::parse(std::ifstream(OMS_VECTORS "/" + name + ".json")); }

Bytes from_hex(const std::string& digits) {
    Bytes bytes;
    for (std::size_t i = 0; i < digits.size(); i += 2) {
        bytes.push_back(static_cast<std::byte>(std::stoi(digits.substr(i, 2), nullptr, 16)));
    }
    return bytes;
}

Bytes copy_of(std::span<const std::byte> bytes) { return {bytes.begin(), bytes.end()}; }

/// A value in the JSON form; none if C++ cannot express it.
std::optional<Value> value_of(const Json& json) {
    if (json.is_null()) return Value();
    if (json.is_boolean()) return json.get<bool>();
    if (json.is_number_integer()) return json.get<std::int64_t>();
    if (json.is_number()) return json.get<double>();
    if (json.is_string()) return json.get<std::string>();
    if (json.is_array()) return {};
    const std::string text = json.front();
    if (json.contains("double")) return std::strtod(text.c_str(), nullptr);
    if (json.contains("long")) {
        errno = 0;
        const std::int64_t number = std::strtoll(text.c_str(), nullptr, 10);
        return errno == 0 ? std::optional<Value>(number) : std::nullopt;
    }
    const std::string_view digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    Bytes bytes;
    std::size_t held = 0, bits = 0;
    for (const char each : text.substr(0, text.find('='))) {
        held = held << 6 | digits.find(each);
        for (bits += 6; bits >= 8; bits -= 8) bytes.push_back(static_cast<std::byte>(held >> (bits - 8)));
    }
    return bytes;
}

KeyValue entries_of(const Json& json) {
    KeyValue entries;
    for (const auto& [name, value] : json.items()) entries[name] = value_of(value).value();
    return entries;
}

/// The code of the error that a function throws, or 0.
int code_of(const std::function<void()>& function) {
    try {
        function();
        return 0;
    } catch (const RuntimeException& error) {
        return static_cast<int>(error.code());
    }
}

int refusal_of(const Message& message) {
    return code_of([&] { detail::check_message(message, 1000); });
}

Bytes batch_of(const Json& vector) {
    if (vector.contains("batch")) return from_hex(vector["batch"]);
    Bytes bytes = from_hex(vector["prefix"]);
    bytes.resize(bytes.size() + vector["times"].get<std::size_t>(), from_hex(vector["repeat"]).at(0));
    return bytes;
}

std::vector<Message> delivered(Bytes batch, std::int64_t last, std::int64_t first = 0) {
    std::vector<Message> messages;
    detail::decode_delivery({"default://q", 2, 100, 5, Blob::of(std::move(batch)), first, last, 9}, nullptr, messages);
    return messages;
}

detail::EncodedBatch batched(const detail::BatchHead& head, const std::vector<Message>& messages) {
    std::vector<const Message*> pointers;
    for (const Message& message : messages) pointers.push_back(&message);
    return detail::encode_batch(head, pointers);
}

/// Whether all that `sent` has is in `ours`, which may have the fields that were added since.
bool contains(const Json& ours, const Json& sent) {
    if (!sent.is_structured() || ours.type() != sent.type()) return ours == sent;
    if (ours.size() < sent.size()) return false;
    std::size_t place = 0;
    for (const auto& [name, value] : sent.items()) {
        if (!contains(sent.is_array() ? ours.at(place++) : ours.at(name), value)) return false;
    }
    return true;
}

void expect_rewritten(const Bytes& ours, const Blob& sent) {
    const Json written = Json::from_msgpack(wire::chars_of(ours)),
               read = Json::from_msgpack(wire::chars_of(sent.bytes));
    EXPECT_TRUE(contains(written, read)) << written << " is not " << read;
}

Blob body_of(const std::string& frame) { return Blob::of(from_hex(frame.substr(24))); }

template <class Body>
Bytes rewritten(const Blob& body) {
    return wire::encode(wire::decode<Body>(body));
}

TEST(Vectors, ValidBatches) {
    const Json file = vectors("batches");
    for (const Json& vector : file["valid"]) {
        SCOPED_TRACE(vector["name"].get<std::string>());
        const Json &header = vector["header"], &records = vector["records"];
        const auto messages = delivered(batch_of(vector), static_cast<std::int64_t>(records.size()));
        const std::string host = vector["shared"].value("bornHost", "");
        ASSERT_EQ(messages.size(), records.size());
        for (std::size_t i = 0; i < messages.size(); ++i) {
            KeyValue headers = entries_of(records[i][3]);
            headers.erase("messageId");
            EXPECT_EQ(copy_of(messages[i].data()), from_hex(records[i][0]));
            EXPECT_EQ(messages[i].header().message_key,
                      records[i][1].is_null() ? "" : records[i][1].get<std::string>());
            EXPECT_TRUE(messages[i].properties() == entries_of(records[i][2]));
            EXPECT_TRUE(detail::record_of(messages[i]).headers.value_or(KeyValue()) == headers);
            EXPECT_EQ(messages[i].message_id(), vector["ids"][i].get<std::string>());
            EXPECT_EQ(messages[i].born_host(), host);
            EXPECT_EQ(messages[i].offset(), 100 + static_cast<std::int64_t>(i));
        }
        // This client writes neither ids of its own nor a last delta, and compressed bytes may differ.
        if ((header["attributes"].get<int>() & 0x8b) != 0 || header["last_delta_ms"] != 0) continue;
        const detail::BatchHead head{
            header["born_ms"], header["producer_id"], header["producer_epoch"], header["first_sequence"], 0, host};
        EXPECT_EQ(copy_of(batched(head, messages).data.bytes), batch_of(vector));
    }
}

TEST(Vectors, InvalidBatches) {
    const Json file = vectors("batches");
    for (const Json& vector : file["invalid"]) {
        const Bytes batch = batch_of(vector);
        const std::uint32_t count = batch.size() < 16 ? 1 : wire::load_big_endian<std::uint32_t>(&batch[12]);
        EXPECT_EQ(code_of([&] { delivered(batch, count); }), vector["code"]) << vector["name"];
    }
}

TEST(Vectors, Frames) {
    using namespace wire;
    using enum FrameKind;
    const std::map<FrameKind, Bytes (*)(const Blob&)> bodies{
        {hello, rewritten<Hello>},    {welcome, rewritten<Welcome>},
        {send, rewritten<Send>},      {stored, rewritten<Stored>},
        {fetch, rewritten<Fetch>},    {delivered, rewritten<Delivered>},
        {settle, rewritten<Settle>},  {settled, rewritten<Settled>},
        {call, rewritten<Call>},      {result, rewritten<Result>},
        {error, rewritten<Refusal>},  {goaway, rewritten<Goaway>},
        {rpc, rewritten<ReplyFrame>}, {rpc_request, rewritten<RequestFrame>},
        {done, rewritten<Done>},      {started, rewritten<Started>}};
    for (const Json& vector : vectors("protocol")) {
        const Blob body = body_of(vector["bytes"]);
        if (!body.bytes.empty()) expect_rewritten(bodies.at(FrameKind{vector["kind"].get<std::uint8_t>()})(body), body);
    }
}

/// The target of `seek_group` is the only argument of two types, and clients never read it.
template <class Offsets>
void get(wire::Reader& in, std::variant<std::string, Offsets>& to) {
    in.at_text() ? wire::get(in, to.template emplace<0>()) : wire::get(in, to.template emplace<1>());
}

template <class... Arguments>
void read_arguments(const Blob& encoded, [[maybe_unused]] Arguments&... arguments) {
    wire::Reader in(encoded);
    [[maybe_unused]] std::size_t left = in.array();
    ((left > 0 ? (--left, get(in, arguments)) : void()), ...);
}

TEST(Vectors, Operations) {
    std::set<std::string_view> untested;
#define OPERATION(Name, ...) untested.insert(wire::op::Name::declared.name);
#include "operations.inc"
#undef OPERATION
    for (const Json& vector : vectors("operations")) {
        const auto sent = wire::decode<wire::Call>(body_of(vector["call"]));
        SCOPED_TRACE(sent.operation);
        untested.erase(sent.operation);
        const Blob answer = body_of(vector["answer"]);
        if (vector.contains("error")) {
            try {
                std::rethrow_exception(detail::failure(wire::decode<wire::Refusal>(answer)));
            } catch (const RuntimeException& error) {
                EXPECT_EQ(static_cast<int>(error.code()), vector["error"][0]);
                EXPECT_EQ(error.class_name(), vector["error"][1]);
                EXPECT_EQ(error.reason(), vector["error"][2].get<std::string>());
                EXPECT_EQ(error.kind(), error.code() == Code::bad_parameter ? Kind::bad_argument : Kind::not_found);
            }
            continue;
        }
        const Blob value = wire::decode<wire::Result>(answer).value;
#define OPERATION(Name, ...)                                         \
    if (wire::op::Name call; sent.operation == call.declared.name) { \
        read_arguments(sent.arguments __VA_OPT__(, ) __VA_ARGS__);   \
        expect_rewritten(call.arguments(), sent.arguments);          \
        expect_rewritten(wire::encoded(call.read(value)), value);    \
    }
#include "operations.inc"
#undef OPERATION
    }
    EXPECT_TRUE(untested.empty()) << *untested.begin();
}

TEST(Vectors, IdsPartitionsTimingAndReceipts) {
    const Json ids = vectors("ids"), client = vectors("client");
    for (const Json& vector : ids["ids"]) {
        EXPECT_EQ(detail::message_id(vector["born_ms"], vector["producer_id"], vector["sequence"]),
                  vector["id"].get<std::string>());
    }
    for (const Json& vector : client["partitions"]) {
        EXPECT_EQ(detail::partition_of_key(vector["key"].get<std::string>(), vector["partitions"]),
                  vector["partition"]);
    }
    for (const Json& vector : client["timing"]) {
        const Header header{.delay_time = Duration(vector["delayTime"].get<std::int64_t>()),
                            .expire_time = Timestamp(Duration(vector["expireTime"].get<std::int64_t>()))};
        const auto batch = batched({vector["born_ms"], 0, 0, 0, 0, ""}, {Message("q", "", header)});
        const auto timing = batch.timing.value_or(wire::Timing());
        EXPECT_EQ(timing.expires, vector["expires"]);
        EXPECT_EQ((batch.data.bytes[9] & std::byte{16}) != std::byte{0}, vector["expires"]);
        EXPECT_EQ(copy_of(timing.dues.value_or(Blob()).bytes),
                  from_hex(vector["dues"].is_null() ? "" : vector["dues"]));
    }
    for (const Json& vector : client["receipts"]) {
        const auto [id, queue, partition, offset, attempt, lease] =
            detail::parse_receipt(vector["text"].get<std::string>());
        EXPECT_EQ(Json({id, queue, partition, offset, attempt, lease}), vector["fields"]);
        const auto part = [&whole = id](std::size_t from, std::size_t size) {
            return std::stoull(whole.substr(from, size), nullptr, 16);
        };
        const auto batch =
            batched({static_cast<std::int64_t>(part(0, 12)), part(12, 10), 0, part(22, 10), 0, ""}, {Message()});
        std::vector<Message> messages;
        detail::decode_delivery({queue, partition, offset, 0, batch.data, 0, 1, lease, attempt}, nullptr, messages);
        EXPECT_EQ(messages.at(0).receipt(), vector["text"].get<std::string>());
    }
    for (const char* text : {"", "no receipt", "kA", "ltkgMDE2", "lqFhoWEAAAE"}) {
        EXPECT_EQ(code_of([&] { detail::parse_receipt(text); }), 1418);
    }
}

TEST(Vectors, Properties) {
    const Json file = vectors("key_values");
    for (const Json& vector : file["valid"]) {
        const Bytes bytes = from_hex(vector["msgpack"]);
        EXPECT_EQ(wire::encoded(KeyValue{{"k", value_of(vector["value"]).value()}}), bytes) << vector;
        EXPECT_EQ(wire::encoded(wire::decode<KeyValue>({nullptr, bytes})), bytes) << vector;
    }
    for (const Json& vector : file["invalid"]) {
        const auto value = value_of(vector["value"]);
        if (!value) continue;
        EXPECT_EQ(refusal_of(Message("q", "", {}, {{vector["name"].get<std::string>(), *value}})), vector["code"])
            << vector;
    }
}

TEST(Vectors, HeaderFields) {
    const Json file = vectors("messages");
    for (const Json& vector : file["headers"]) {
        const std::string name = vector["name"];
        const Value value = value_of(vector["value"]).value_or(Value());
        const auto* number = std::get_if<std::int64_t>(&value);
        const auto* text = std::get_if<std::string>(&value);
        Header header;
        if (number && name == "qos")
            header.qos = static_cast<int>(*number);
        else if (number && name == "priority")
            header.priority = static_cast<int>(*number);
        else if (number && name == "partition")
            header.partition = static_cast<int>(*number);
        else if (number && name == "delayTime" && *number >= 0)  // Only a document's must not be negative.
            header.delay_time = Duration(*number);
        else if (number && name == "expireTime")
            header.expire_time = Timestamp(Duration(*number));
        else if (text && !text->empty() && name == "messageKey")
            header.message_key = *text;
        else if (text && name == "correlationId")
            header.correlation_id = *text;
        else if (text && name == "traceId")
            header.trace_id = *text;
        else
            continue;  // The types of Header cannot express it.
        const Message message("q", "", header);
        // The longest delay is a valid field, but too long to be sent.
        EXPECT_EQ(refusal_of(message), vector.value("code", header.delay_time == Duration::max() ? 1418 : 0)) << vector;
        if (!vector.contains("gives") || name == "partition") continue;
        const wire::Record record = detail::record_of(detail::message_of("q", detail::record_of(message)));
        KeyValue fields = record.headers.value_or(KeyValue{{"qos", std::int64_t{0}}});
        fields["messageKey"] = record.message_key.value_or("");
        EXPECT_TRUE(fields[name] == value_of(vector["gives"])) << vector;
    }
}

/// Runs a fuzzer's function on a seed and on damaged copies. `make fuzz` collects the seeds through OMS_SEEDS.
bool sow(const std::string& name, bool (*target)(std::span<const std::byte>), const Bytes& seed) {
    if (const char* folder = std::getenv("OMS_SEEDS")) {
        const auto path = std::filesystem::path(folder) / name;
        std::filesystem::create_directories(path);
        std::ofstream(path / std::to_string(detail::crc32c(seed)), std::ios::binary) << wire::chars_of(seed);
    }
    for (std::size_t place = 0; place < seed.size(); place += 1 + seed.size() / 3) {
        Bytes damaged = seed;
        damaged[place] = std::byte{0xdd};
        target(damaged);
        target(Bytes(seed.data(), seed.data() + place));
    }
    return target(seed);
}

TEST(Fuzz, Seeds) {
    const auto frame = [](const std::string& hex) {
        EXPECT_TRUE(sow("frame", fuzz::frame, from_hex(hex.substr(8, 2) + hex.substr(24)))) << hex;
    };
    for (const Json& vector : vectors("protocol")) frame(vector["bytes"]);
    for (const Json& vector : vectors("operations")) frame(vector["answer"]);
    const Json file = vectors("batches");
    for (const Json& vector : file["valid"]) EXPECT_TRUE(sow("batch", fuzz::batch, batch_of(vector)));
    for (const Json& vector : file["invalid"]) sow("batch", fuzz::batch, batch_of(vector));
}

TEST(Batch, IsCompressedAndReadInPart) {
    const std::vector<Message> messages(100, Message("q", std::string(5000, 'x'), {.message_key = "k"}));
    for (const int method : {1, 2}) {
        const Bytes batch =
            copy_of(batched({0, 0, 0, 0, static_cast<std::uint8_t>(method), "host"}, messages).data.bytes);
        EXPECT_LT(batch.size(), 10'000U);
        const auto read = delivered(batch, 60, 58);
        ASSERT_EQ(read.size(), 2U);
        EXPECT_EQ(read[1].text(), messages[0].text());
        EXPECT_EQ(read[1].offset(), 159);
        for (const auto& range : {std::pair(-1, 1), std::pair(2, 1), std::pair(0, 101)}) {
            EXPECT_EQ(code_of([&] { delivered(batch, range.second, range.first); }), 1501);
        }
    }
}

TEST(Batch, StopsADecompressionBomb) {
    // A zstd frame without a size, whose blocks each repeat a byte for 128 KiB.
    std::string frame = "28b52ffd0038";
    for (int block = 0; block < 1 << 14; ++block) frame += "02001000";
    try {
        detail::decompress(detail::zstd_method, from_hex(frame));
        FAIL();
    } catch (const wire::Malformed& error) {
        EXPECT_STREQ(error.what(), "it decompresses to more than 256 MiB");
    }
}

TEST(Wire, PassesOverUnknownFieldsOfAnyDepth) {
    Bytes body = from_hex("92a178");
    body.resize(200'000, std::byte{0x91});
    EXPECT_EQ(code_of([&] { wire::decode<wire::Goaway>({nullptr, body}); }), 1500);
    body.push_back(std::byte{0xc0});
    EXPECT_EQ(wire::decode<wire::Goaway>({nullptr, body}).reason, "x");
    for (const char* wrong : {"90", "91ddffffffff", "9191cfffffffffffffffff", "9190c0"}) {
        EXPECT_EQ(code_of([&] { wire::decode<wire::Done>(Blob::of(from_hex(wrong))); }), 1500) << wrong;
    }
}

TEST(Wire, SharesLargeBatches) {
    const Blob batch = Blob::of(Bytes(70'000, std::byte{7}));
    const wire::Send send{.items = {{"default://q", 0, batch}}};
    const auto pieces = wire::encode_pieces(send);
    EXPECT_EQ(pieces.at(1).bytes.data(), batch.bytes.data());
    EXPECT_EQ(copy_of(wire::decode<wire::Send>(Blob::of(wire::encode(send))).items.at(0).batch.bytes),
              copy_of(batch.bytes));
}

TEST(Message, CopiesAreIndependent) {
    Message first("q", "body", {.message_key = "a"});
    const Message early = first;
    Header& header = first.header();
    const Message late = first;
    header.message_key = "b";
    first.set_data(first.data().first(2));
    EXPECT_EQ(early.header().message_key + late.header().message_key + first.header().message_key, "aab");
    EXPECT_EQ(std::string(late.text()) + std::string(first.text()), "bodybo");
}

TEST(Message, IsCheckedAtItsLimits) {
    const auto with_property = [](std::size_t size) { return Message("q", "", {}, {{"k", Bytes(size)}}); };
    EXPECT_EQ(refusal_of(with_property(65'530)), 0);
    EXPECT_EQ(refusal_of(with_property(65'531)), 1411);
    EXPECT_EQ(refusal_of(Message("q", "", {.message_key = std::string(1024, '\t')})), 0);
    EXPECT_EQ(refusal_of(Message("q", "", {.trace_id = std::string(1025, 'x')})), 1412);
    EXPECT_EQ(refusal_of(Message("q", std::string(1001, 'x'))), 1413);
    for (const char* text : {"\xff", "\xc0\x80", "\xed\xa0\x80", "\xf4\x90\x80\x80", "\xe2\x82"}) {
        EXPECT_EQ(refusal_of(Message("q", "", {.message_key = text})), 1400);
        EXPECT_EQ(refusal_of(Message("q", "", {}, {{"k", std::string(text)}})), 1400);
        EXPECT_TRUE(detail::is_utf8(detail::storable(text, 100)));
    }
    for (const char* queue : {"", "a/b", " a", "..", "a\tb", "a\u00a0b", "a:b://q", "://q", "n://"}) {
        EXPECT_EQ(refusal_of(Message(queue, "")), 1418) << queue;
    }
    EXPECT_EQ(refusal_of(Message("n://" + std::string(500, 'x') + ".dead-letter", "")), 0);
    EXPECT_EQ(detail::storable("Zürich", 2), "Z");
}

}  // namespace
}  // namespace oms
