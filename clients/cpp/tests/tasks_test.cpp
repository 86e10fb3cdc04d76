// Tasks, against spec/vectors and a Python worker.
#include <gtest/gtest.h>

#include <fstream>
#include <nlohmann/json.hpp>

#include "openmessaging/openmessaging.hpp"
#include "support.hpp"

namespace {

using namespace std::chrono_literals;
using Json = nlohmann::json;

/// The result, or else the way in which the wait has ended.
std::string end_of(const oms::JobHandle& job, const oms::Wait& wait = {}) {
    try {
        return job.result(wait);
    } catch (const oms::JobFailedException& error) {
        return error.reason().substr(error.reason().find("failed: "));
    } catch (const oms::JobCancelledException&) {
        return "cancelled";
    } catch (const oms::TimeOutException&) {
        return "timeout";
    }
}

struct Tasks : testing::Test {
    const Json vectors = Json::parse(std::ifstream(OMS_VECTORS "/tasks.json"));
    oms::testing::Server server;
    oms::AccessPoint access_point{server.url() + "?OPERATION_TIMEOUT=120000"};
    oms::Producer producer{access_point};
    oms::ResourceManager resources{access_point};
};

TEST_F(Tasks, Calls) {
    oms::PullConsumer consumer{access_point, {.queues = {"tasks"}}};
    for (const auto& vector : vectors.at("calls")) {
        oms::TaskCall call{"t", vector.value("args", Json::array()).dump(),
                           vector.value("kwargs", Json::object()).dump(2)};
        call.delay = vector.value("delay", 0) * 1s;
        if (vector.contains("ttl")) call.ttl = vector.value("ttl", 0) * 1s;
        if (vector.contains("priority")) call.priority = vector.value("priority", 0);
        const auto job = producer.enqueue(call);
        const auto message = consumer.receive().value();
        consumer.ack(message);
        EXPECT_EQ(Json::parse(message.text()), Json::parse(vector.value("body", "")));
        EXPECT_EQ(message.message_id(), job.id());
        EXPECT_EQ(message.header().delay_time.value_or(0s), call.delay);
        EXPECT_EQ(message.header().priority, call.priority);
    }

    const auto refused = [&](const oms::TaskCall& call) -> std::string {
        try {
            return producer.enqueue(call).id();
        } catch (const oms::RuntimeException& error) {
            return error.field();
        }
    };
    for (const auto* args : {"", "7", "{}", "[", "[1,]", "[01]", "[1.]", "[1e]", "[-]", "[nan]", "[] x", "[{1:2}]",
                             "[\"", "[\"\\", "[\"\n\"]", "[\"\xff\"]", R"(["\x"])", R"(["\u12)", R"(["\ud800"])"}) {
        EXPECT_EQ(refused({"t", args}), "args") << args;
    }
    EXPECT_EQ(refused({"t", std::string(100'000, '[')}), "args");
    EXPECT_EQ(refused({}), "task");
    EXPECT_EQ(refused({.task = "t", .kwargs = "[]"}), "kwargs");
    EXPECT_EQ(refused({.task = "t", .group = ""}), "group");
    EXPECT_EQ(refused({.task = "t", .ttl = 0s}), "ttl");
    EXPECT_EQ(refused({.task = "t", .priority = 11}), "priority");
}

TEST_F(Tasks, ValuesStatesAndCancelling) {
    const oms::testing::Worker worker{server.url()};
    for (const auto& vector : vectors.at("values")) {
        const auto body = R"({"args":[)" + vector.value("written", "") + "]}";
        const auto sent = access_point.send({"tasks", body, {}, {{"task.name", "shop.echo"}}});
        const oms::JobHandle job{access_point, sent.message_id()};
        EXPECT_EQ(Json::parse(job.result()).dump(), Json::parse(vector.value("plain", "")).dump());
        EXPECT_EQ(job.status().state, oms::JobState::done);
        EXPECT_FALSE(job.cancel());
    }

    const auto running = producer.enqueue({.task = "shop.hang", .delay = -1h});
    ASSERT_TRUE(oms::testing::until([&] { return running.status().state == oms::JobState::running; }));
    const std::string& id = running.id();
    const oms::JobHandle job{access_point, id, "tasks", "default"};
    if (job.status().state == oms::JobState::running) job.cancel();
    EXPECT_EQ(end_of(running), "cancelled");

    const oms::JobHandle unknown{access_point, "nothing"};
    EXPECT_EQ(unknown.status().state, oms::JobState::unknown);
    EXPECT_FALSE(unknown.cancel());
    EXPECT_THROW(unknown.result(), oms::DestinationException);
    const oms::JobHandle elsewhere{access_point, id, "tasks", "other"};
    EXPECT_THROW(elsewhere.cancel(), oms::DestinationException);
    EXPECT_EQ(end_of(elsewhere, {200ms}), "timeout");
}

TEST_F(Tasks, ACallObeysItsTasksDeclaration) {
    const auto early = producer.enqueue({.task = "shop.echo", .args = "[1]", .unique = "early"});
    const oms::testing::Worker worker{server.url()};
    EXPECT_EQ(early.result(), "1");

    const auto routed = producer.enqueue({"shop.text", "[2]"});
    EXPECT_EQ(routed.result(), "2");
    EXPECT_EQ(oms::JobHandle(access_point, routed.id(), "texts").result(), "2");
    EXPECT_EQ(oms::JobHandle(access_point, routed.id()).result(), "2");

    resources.pause_group("texts", "default");
    EXPECT_EQ(producer.enqueue({.task = "shop.text", .args = "[3]", .queue = "tasks"}).result(), "3");
    resources.resume_group("texts", "default");

    const auto id_of = [&](const oms::TaskCall& call) { return producer.enqueue(call).id(); };
    const auto exported = id_of({"shop.export", "[7]"});
    EXPECT_EQ(id_of({"shop.export", "[]", R"({"customer": 7, "month": 1})"}), exported);
    EXPECT_NE(id_of({"shop.export", "[8]"}), exported);

    const auto indexed = id_of({"shop.index", R"([1, "a"])"});
    EXPECT_EQ(id_of({"shop.index", R"([1, "b"])"}), indexed);
    EXPECT_NE(id_of({"shop.index", R"([2, "b"])"}), indexed);

    const oms::TaskCall chosen{.task = "shop.export", .args = "[9]", .delay = -1s, .job_id = "export-9"};
    EXPECT_EQ(producer.enqueue(chosen).result(), "9");
    EXPECT_THROW(producer.enqueue(chosen), oms::DestinationException);

    struct Numbering : oms::ProducerInterceptor {
        void pre_send(oms::Message& message, oms::KeyValue& /*attributes*/) override {
            message.properties()["tenant"] = std::int64_t{7};
        }
    };
    producer.add_interceptor(std::make_shared<Numbering>());
    EXPECT_NE(id_of({"shop.export", "[7]"}), exported);
    EXPECT_THROW(id_of({.task = "shop.export", .args = "[7]", .unique = "mine"}), oms::RuntimeException);
}

TEST_F(Tasks, OfAPythonWorker) {
    const auto early = producer.enqueue({"shop.echo", R"([{"$date":"no date"}])"});
    const auto expired = producer.enqueue({.task = "shop.hang", .ttl = 1ms});
    const auto delayed = producer.enqueue({.task = "shop.hang", .delay = 1h});
    auto waited = std::async(std::launch::async, [&] { return early.result(); });
    EXPECT_EQ(end_of(early, {200ms}), "timeout");
    server.kill();
    EXPECT_EQ(end_of(early, {200ms}), "timeout");
    server.start();
    const oms::testing::Worker worker{server.url()};
    EXPECT_EQ(waited.get(), R"({"$date":"no date"})");
    EXPECT_EQ(end_of(expired), "failed: its ttl has ended before the next attempt");

    const auto job = producer.enqueue({.task = "shop.welcome", .args = "[7]", .kwargs = R"({"greeting": "Hi"})"});
    const std::string json = job.result({.timeout = 2min});
    EXPECT_EQ(json, R"("Hi, customer 7")");

    EXPECT_EQ(producer.enqueue({"shop.next_day", R"(["2026-01-31T08:00:00Z", "AP8="])"}).result(),
              R"(["2026-02-01T08:00:00+00:00","AP8="])");
    EXPECT_THROW(producer.enqueue({"shop.welcome", R"(["seven"])"}).result(), oms::JobFailedException);
    EXPECT_EQ(producer.enqueue({"shop.flaky", "[2]"}).result(), "3");
    const auto failed = producer.enqueue({.task = "shop.flaky", .args = "[3]", .queue = "mails", .priority = 9});
    EXPECT_EQ(end_of(failed), "failed: ValueError: call 3 has failed");
    EXPECT_EQ(failed.status().attempt, 3);
    EXPECT_EQ(failed.status().error, "ValueError: call 3 has failed");
    resources.redrive("mails", "default");
    EXPECT_EQ(failed.result(), "4");

    for (const auto& each : {delayed, producer.enqueue({"shop.hang"})}) {
        EXPECT_TRUE(each.cancel());
        EXPECT_EQ(end_of(each), "cancelled");
    }
    std::vector<std::future<void>> threads;
    for (int i = 0; i < 10; ++i) {
        threads.push_back(std::async(std::launch::async, [&, text = std::to_string(i)] {
            for (int n = 0; n < 10; ++n) EXPECT_EQ(producer.enqueue({"shop.echo", '[' + text + ']'}).result(), text);
        }));
    }
    for (auto& each : threads) each.get();

    const auto unknown = oms::Producer{access_point}.enqueue({"shop.unknown"});
    std::stop_source stop;
    waited = std::async(std::launch::async, [&] { return unknown.result({.stop = stop.get_token()}); });
    EXPECT_EQ(end_of(unknown, {200ms}), "timeout");
    stop.request_stop();
    EXPECT_THROW(waited.get(), oms::Cancelled);
    access_point.close();
    EXPECT_THROW(end_of(unknown), oms::RuntimeException);
}

}  // namespace
