// The adapter's JSON form of messages, and the examples.
#include <gtest/gtest.h>

#include <fstream>

#include "../adapter/document.hpp"
#include "openmessaging/errors.hpp"
#include "support.hpp"

namespace {

using oms::adapter::Document;
using oms::adapter::Json;
using oms::adapter::json_of;

Json message_vectors(const char* part) {
    auto vectors = Json::parse(std::ifstream(OMS_VECTORS "/messages.json")).at(part);
    EXPECT_FALSE(vectors.empty());
    return vectors;
}

/// The code and the field with which a document is refused.
std::pair<int, std::string> refusal_of(const Json& document) {
    try {
        (void)Document::read(document);
    } catch (const oms::RuntimeException& error) {
        return {static_cast<int>(error.code()), error.field()};
    }
    return {};
}

TEST(Documents, ValidOnesAreReadAndWritten) {
    for (auto vector : message_vectors("valid")) {
        SCOPED_TRACE(vector["name"].dump());
        const auto read = Document::read(vector["document"]);
        vector["headers"]["destination"] = vector["destination"];
        EXPECT_EQ(json_of(read.headers).dump(), vector["headers"].dump());
        const auto message = read.message();
        EXPECT_EQ(json_of(message.properties()).dump(), vector["properties"].dump());
        std::string hex;
        for (const char each : message.text()) {
            const auto byte = static_cast<unsigned char>(each);
            hex += {"0123456789abcdef"[byte / 16], "0123456789abcdef"[byte % 16]};
        }
        EXPECT_EQ(hex, vector["data"].get<std::string>());
        if (vector["canonical"].get<bool>()) {
            EXPECT_EQ(read.json().dump(), vector["document"].dump());
        }
    }
}

TEST(Documents, InvalidOnesAreRefusedWithTheirField) {
    for (auto vector : message_vectors("invalid")) {
        const auto document = vector.contains("text") ? Json::parse(vector["text"].get<std::string>(), nullptr, false)
                                                      : vector["document"];
        EXPECT_EQ(refusal_of(document), std::pair(vector["code"].get<int>(), vector["field"].get<std::string>()))
            << vector["name"].dump();
    }
}

TEST(Documents, HeaderFieldsHaveTypesAndRanges) {
    for (auto vector : message_vectors("headers")) {
        SCOPED_TRACE(vector.dump());
        const auto name = vector["name"].get<std::string>();
        auto document = Document{.headers = {{"destination", "q"}}}.json();
        document["message"]["header"][name] = vector["value"];
        ASSERT_EQ(refusal_of(document).first, vector.value("code", 0));
        if (vector.contains("gives")) {
            EXPECT_EQ(json_of(Document::read(document).headers[name]).dump(), vector["gives"].dump());
        }
    }
}

TEST(Examples, TheFirstProgramReceivesWhatItSent) {
    const oms::testing::Server server;
    std::string output;
    EXPECT_EQ(oms::testing::run({OMS_PROGRAMS "/first", server.url()}, &output), 0);
    EXPECT_EQ(output, "alice ordered 2 pizzas\n");
}

TEST(Examples, TheTourTakesEveryStep) {
    const oms::testing::Server server;
    std::string output;
    EXPECT_EQ(oms::testing::run({OMS_PROGRAMS "/tour", server.url()}, &output), 0);
    EXPECT_EQ(output,
              "4 partitions\nduplicate: true\nbilled soup\nreviewed soup\ndelivered flour\ndelivered salt\n"
              "hello, Ada\nnot found: true\n");
}

}  // namespace
