// What the conformance kit cannot see of consumers: renewal, threads and lifetimes.
#include "openmessaging/consumer.hpp"

#include <gtest/gtest.h>

#include <atomic>
#include <latch>
#include <thread>

#include "openmessaging/producer.hpp"
#include "openmessaging/resources.hpp"
#include "support.hpp"

namespace {

using namespace std::chrono_literals;
using oms::ListenerContext;
using oms::Message;
using oms::testing::until;

class Consumers : public ::testing::Test {
protected:
    static constexpr oms::Duration lease = 3s;

    void send(int count, const oms::Header& header = {}) {
        std::vector<Message> messages;
        for (int number = 0; number < count; ++number) messages.emplace_back("q", std::to_string(number), header);
        oms::Producer{point}.send(messages);
    }

    oms::PullConsumer pull(oms::GroupOptions group = {}) {
        return oms::PullConsumer{point, {.queues = {"q"}, .group = std::move(group)}};
    }

    /// The body of the group's next message, and its delivery count.
    std::string next() {
        const auto message = pull().receive({60s});
        return message ? std::string{message->text()} + "#" + std::to_string(message->delivery_count()) : "none";
    }

    template <class Function>
    static int code_of(Function function) {
        try {
            function();
        } catch (const oms::RuntimeException& error) {
            return static_cast<int>(error.code());
        }
        return 0;
    }

    oms::testing::Server server;
    oms::testing::Log log;
    oms::AccessPoint point{server.url(), log.options()};
};

TEST_F(Consumers, LeasesAreRenewedForAListenerAndForTheBuffer) {
    send(2);
    point.send({"other", "0"});
    const oms::GroupOptions group{.invisible_time = lease, .backoff = {.initial = 0.01}};
    // A receive fetches from both queues, so one message stays in the buffer.
    const oms::PullOptions both{.queues = {"q", "other"}, .group = group};
    oms::PullConsumer buffering{point, both};
    buffering.ack(buffering.receive({60s}).value());
    std::latch begun{1};
    std::latch finish{1};
    oms::PushConsumer push{point, {.group = group}};
    push.bind_queue("q", [&](const Message&, ListenerContext&) {
        begun.count_down();
        finish.wait();
    });
    begun.wait();

    EXPECT_FALSE(oms::PullConsumer(point, both).receive({lease + 1s}));
    finish.count_down();
    const Message second = buffering.receive({60s}).value();
    EXPECT_EQ(second.text(), "0");
    EXPECT_EQ(second.delivery_count(), 1);
    buffering.ack(second);
    buffering.flush();
}

TEST_F(Consumers, ABufferedMessageIsDroppedIfNoRenewalIsConfirmed) {
    send(1);
    point.send({"other", "0"});
    oms::PullConsumer buffering{point, {.queues = {"q", "other"}, .group = {.invisible_time = lease}}};
    buffering.ack(buffering.receive({60s}).value());
    buffering.flush();
    server.pause();
    std::this_thread::sleep_for(lease + 1s);  // An outage is a time without answers.
    EXPECT_FALSE(buffering.receive({10ms}));
    server.resume();
    EXPECT_TRUE(buffering.receive({60s}));
}

TEST_F(Consumers, AListenerStopsItsConsumerAndIsStillAcknowledged) {
    send(2);
    std::atomic<bool> stopped = false;
    oms::PushConsumer push{point};
    push.bind_queue("q", [&](const Message&, ListenerContext&) {
        push.stop();
        stopped = true;
    });
    ASSERT_TRUE(until([&] { return stopped.load(); }));
    EXPECT_EQ(push.current_state(), oms::ServiceState::stopped);
    push.stop();
    EXPECT_EQ(next(), "1#1");
}

TEST_F(Consumers, ListenersStopTheirConsumerAtOnce) {
    send(2);
    std::latch both{2};
    std::atomic<int> stopped = 0;
    oms::PushConsumer push{point, {.concurrency = 2}};
    push.bind_queue("q", [&](const Message&, ListenerContext&) {
        both.arrive_and_wait();
        push.stop();
        ++stopped;
    });
    EXPECT_TRUE(until([&] { return stopped == 2; }));
}

TEST_F(Consumers, AListenerDestroysItsConsumer) {
    std::atomic<bool> destroyed = false;
    std::latch bound{1};
    auto push = std::make_unique<oms::PushConsumer>(point);
    push->bind_queue("q", [&](const Message&, ListenerContext&) {
        bound.wait();
        push.reset();
        destroyed = true;
    });
    bound.count_down();
    send(2);
    ASSERT_TRUE(until([&] { return destroyed.load(); }));
    EXPECT_EQ(next(), "1#1");
    point.close();
}

TEST_F(Consumers, AnOverdueListenerIsAskedToStopAndItsMessageReturns) {
    send(1);
    std::atomic<int> deliveries = 0;
    oms::PushConsumer push{point, {.group = {.backoff = {.initial = 0.01}}, .max_processing = 200ms}};
    push.bind_queue("q", [&](const Message& message, ListenerContext& context) {
        deliveries = message.delivery_count();
        if (deliveries == 1) until([&] { return context.stop_token().stop_requested(); });
    });
    EXPECT_TRUE(until([&] { return deliveries >= 2; }));
}

TEST_F(Consumers, StoppingAsksListenersToStopAfterTheGrace) {
    send(1);
    std::latch begun{1};
    bool asked = false;
    oms::PushConsumer push{point, {.grace = 10ms}};
    push.bind_queue("q", [&](const Message&, ListenerContext& context) {
        begun.count_down();
        asked = until([&] { return context.stop_token().stop_requested(); });
    });
    begun.wait();
    push.stop();
    EXPECT_TRUE(asked);
    EXPECT_EQ(log.count("given up"), 1);
    EXPECT_EQ(next(), "0#1");
}

TEST_F(Consumers, AListenerThatIgnoresTheStopTokenIsAcknowledgedAfterTheGrace) {
    send(2);
    std::latch begun{1};
    oms::PushConsumer push{point, {.grace = {}}};
    push.bind_queue("q", [&](const Message&, ListenerContext&) {
        begun.count_down();
        EXPECT_TRUE(until([&] { return log.count("given up") == 1; }));
    });
    begun.wait();
    push.stop();
    EXPECT_EQ(next(), "1#1");
}

TEST_F(Consumers, ClosingReleasesTheMessageOfAListenerThatGoesOn) {
    send(1);
    std::latch begun{1};
    std::latch finish{1};
    oms::AccessPoint other{server.url() + "?OPERATION_TIMEOUT=8000", log.options()};
    oms::PushConsumer push{other, {.group = {.invisible_time = 1h}}};
    push.bind_queue("q", [&](const Message&, ListenerContext&) {
        begun.count_down();
        finish.wait();
    });
    begun.wait();
    other.close();
    EXPECT_EQ(next(), "0#1");
    finish.count_down();
}

TEST_F(Consumers, AListenerSendsThroughAnAccessPointThatIsClosing) {
    std::latch begun{1};
    oms::AccessPoint other{server.url()};
    oms::PushConsumer push{other};
    push.bind_queue("first", [&](const Message&, ListenerContext&) {
        begun.count_down();
        until([&] { return push.current_state() == oms::ServiceState::stopping; });
        other.send({"q", "last"});
    });
    point.send({"first", ""});
    begun.wait();
    other.close();
    EXPECT_EQ(next(), "last#1");
}

TEST_F(Consumers, AQuickPullConsumerFetchesAhead) {
    send(2000);
    auto consumer = pull({.invisible_time = 1h});
    std::int64_t received = 0;
    EXPECT_TRUE(until([&] {
        for (int i = 0; i < 20; ++i) received += consumer.receive({0s}) ? 1 : 0;
        return oms::ResourceManager{point}.describe_group("q", "default").in_flight > received + 10;
    }));
}

TEST_F(Consumers, AnUpdateOfTheOrderIsNotIgnored) {
    pull();
    EXPECT_EQ(code_of([&] { pull({.order = oms::Order::key, .update = true}); }), 1418);
}

TEST_F(Consumers, ACancelledReceiveTakesNothing) {
    auto consumer = pull();
    std::jthread{[&](const std::stop_token& stop) { EXPECT_THROW(consumer.receive({.stop = stop}), oms::Cancelled); }};
    send(1);
    EXPECT_EQ(next(), "0#1");
}

TEST_F(Consumers, AMessageWithQosOneIsAcknowledgedBeforeItIsReturned) {
    send(1, {.qos = 1});
    auto consumer = pull();
    const Message message = consumer.receive({60s}).value();
    consumer.ack(message);
    EXPECT_EQ(code_of([&] { consumer.nack(message); }), 1418);
    consumer.flush();
}

TEST_F(Consumers, AConsumerAndItsMessageOutliveTheAccessPoint) {
    send(2);
    std::optional<oms::AccessPoint> other{std::in_place, server.url()};
    oms::PullConsumer consumer{*other, {.queues = {"q"}}};
    oms::PushConsumer push{*other};
    const Message message = consumer.receive({60s}).value();
    other.reset();

    EXPECT_EQ(message.text(), "0");
    EXPECT_FALSE(message.receipt().empty());
    EXPECT_EQ(consumer.current_state(), oms::ServiceState::stopped);
    EXPECT_EQ(code_of([&] { consumer.ack(message); }), 1503);
    EXPECT_EQ(code_of([&] { consumer.receive(); }), 1503);
    EXPECT_EQ(code_of([&] { push.start(); }), 1503);
}

TEST_F(Consumers, APatternOfNamesIsRefused) { EXPECT_THROW(pull().bind_queue("orders.*"), oms::UnsupportException); }

}  // namespace
