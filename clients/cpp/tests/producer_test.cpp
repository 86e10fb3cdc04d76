// What the conformance kit cannot see of a producer: outages, its buffer, and its threads.
#include "openmessaging/producer.hpp"

#include <gtest/gtest.h>

#include <thread>

#include "openmessaging/consumer.hpp"
#include "support.hpp"

namespace oms {
namespace {

using namespace std::chrono_literals;

/// The code with which a call fails; 0 if it does not.
int code_of_send(const std::function<void()>& call) {
    try {
        call();
    } catch (const RuntimeException& error) {
        return static_cast<int>(error.code());
    }
    return 0;
}

bool is_answered(const std::future<SendResult>& future) { return future.wait_for(0s) == std::future_status::ready; }

struct Producing : ::testing::Test {
    testing::Server server;
    testing::Log log;
    AccessPoint point{server.url() + "?OPERATION_TIMEOUT=120000", log.options()};

    /// The bodies of all messages in a queue of one partition.
    std::vector<std::string> stored(const std::string& queue) {
        const auto end = Producer{point}.send({queue, "end"}).offset();
        PullConsumer consumer{point, {.queues = {queue}}};
        std::vector<std::string> bodies;
        while (std::ssize(bodies) <= end) {
            const auto list = consumer.batch_receive(500, {.timeout = 60s});
            if (list.empty()) throw std::runtime_error{"stored messages did not come"};
            for (const Message& message : list) bodies.emplace_back(message.text());
            consumer.ack(list);
        }
        bodies.pop_back();
        return bodies;
    }

    static std::vector<std::string> numbers(std::size_t count) {
        std::vector<std::string> texts;
        while (texts.size() < count) texts.push_back(std::to_string(texts.size()));
        return texts;
    }
};

TEST_F(Producing, BufferIsBoundedWhileTheServerIsDown) {
    Producer producer{point, {.buffer_bytes = 64 << 10}};
    server.kill();
    const Message empty{"q", ""}, keyed{"q", "", {.message_key = "k"}};
    EXPECT_TRUE(testing::until([&] { return code_of_send([&] { producer.send(keyed, {.timeout = 50ms}); }) == 1503; }));
    std::vector<std::future<SendResult>> accepted;
    auto last = producer.send_async(empty);
    for (; !is_answered(last) && accepted.size() < 1000; last = producer.send_async(empty)) {
        accepted.push_back(std::move(last));
    }
    EXPECT_GT(accepted.size(), 10U);
    EXPECT_LT(accepted.size(), 1000U);
    EXPECT_EQ(code_of_send([&] { producer.send(empty, {.timeout = 50ms}); }), 1410);
    EXPECT_EQ(code_of_send([&] { producer.flush({.timeout = 50ms}); }), 1410);

    server.start();
    EXPECT_EQ(code_of_send([&] { last.get(); }), 1502);
    producer.send({"large", std::string(100 << 10, 'x')});
    for (auto& future : accepted) future.get();
    EXPECT_EQ(stored("q").size(), accepted.size());
}

TEST_F(Producing, FailuresWithoutACallbackAreLoggedAndCounted) {
    Producer producer{point, {.linger = 50s, .buffer_bytes = 10'000}};
    const Message large{"q", std::string(9'900, 'x')};
    producer.send_async({"q", "0"});
    producer.send_async(large, [](const std::exception_ptr& error, const SendResult&) { EXPECT_TRUE(error); });
    EXPECT_EQ(log.count("1502"), 0);
    producer.send_async(large);
    EXPECT_EQ(log.count("a send to q failed: [1502]"), 1);
    producer.send_async(large);
    producer.send_async(large, {});
    producer.send_oneway(large);
    producer.send_async({"q", "", {.partition = 7}});
    producer.flush();
    EXPECT_EQ(log.count("[1418]"), 1);
    producer.stop();
    EXPECT_EQ(log.count("3 more send(s) failed with 1502"), 1);
}

TEST_F(Producing, MaxBlockWaitsForRoom) {
    const auto bodies = numbers(200);
    Producer producer{point, {.buffer_bytes = 4000, .max_block = Duration::max()}};
    for (const auto& body : bodies) producer.send_async({"q", body});
    producer.flush();
    EXPECT_EQ(stored("q"), bodies);

    const Message large{"other", std::string(4000, 'x')};
    Producer hasty{point, {.buffer_bytes = 1, .max_block = 10ms}};
    server.pause();
    hasty.send_async(large);
    EXPECT_EQ(code_of_send([&] { hasty.send_async(large).get(); }), 1410);
    producer.send_async(large, [&](const std::exception_ptr&, const SendResult&) {
        producer.send_async(large);
        EXPECT_EQ(code_of_send([&] { producer.send_async(large).get(); }), 1502);
    });
    producer.send_oneway(large);
    EXPECT_EQ(log.count("[1502]"), 1);
    server.resume();
    producer.flush();
}

TEST_F(Producing, ATimeThatHasPassedIsNoDelay) {
    Producer producer{point};
    const std::vector<Message> list{{"q", "0", {.delay_time = Duration::min()}}, {"q", "1", {.delay_time = -1h}}};
    EXPECT_EQ(producer.send(list).back().offset(), 1);
    EXPECT_TRUE(producer.reschedule("later", producer.send({"later", "", {.delay_time = 1h}}).message_id(), -1h));
    auto message = PullConsumer{point, {.queues = {"later"}}}.receive({60s}).value();
    message.set_destination("q");
    message.header().delay_time = 2h;
    producer.send(message);
    EXPECT_EQ(log.count("delayed again"), 0);
}

TEST_F(Producing, AnAccessPointTellsWhetherItIsConnected) {
    EXPECT_TRUE(point.connected());
    server.pause();
    EXPECT_THROW(point.ping({50ms}), RuntimeException);
    server.kill();
    EXPECT_TRUE(testing::until([&] { return !point.connected(); }));
    server.start();
    point.ping();
    AccessPoint moved{server.url()};
    moved = std::move(point);
    EXPECT_FALSE(point.connected());
    EXPECT_TRUE(moved.connected());
    EXPECT_EQ(moved.send({"q", ""}).offset(), 0);
    moved.close();
    EXPECT_FALSE(moved.connected());
    EXPECT_EQ(code_of_send([&] { moved.send({"q", ""}); }), 1503);
}

TEST_F(Producing, RestartInMidSendKeepsOrderWithoutDoubles) {
    for (const std::string name : {"", "named"}) {
        Producer producer{point, {.batch_bytes = 500, .name = name}};
        const std::string queue = "q" + name;
        const auto bodies = numbers(3000);
        std::vector<std::future<SendResult>> futures;
        for (const std::string& body : bodies) {
            futures.push_back(producer.send_async({queue, body, {.message_key = futures.size() % 3 == 1 ? "k" : ""}}));
            if (futures.size() != 2000) continue;
            futures[100].wait();
            server.kill();
        }
        server.start();
        std::int64_t offset = 0;
        for (auto& future : futures) ASSERT_EQ(future.get().offset(), offset++);
        EXPECT_EQ(stored(queue), bodies);
    }
}

TEST_F(Producing, SendsKeepTheirOrderWhilePartitionsAreCounted) {
    Producer producer{point, {.linger = 1h}};
    server.pause();
    producer.send_oneway({"q", "0", {.message_key = "k"}});
    producer.send_oneway({"q", "1"});
    const std::vector<Message> late{{"q", "never"}}, list{{"q", "2"}, {"q", "3", {.message_key = "k"}}};
    EXPECT_EQ(code_of_send([&] { producer.send(late, {.timeout = 50ms}); }), 1410);
    EXPECT_EQ(code_of_send([&] { producer.send(late[0], {.timeout = 50ms}); }), 1410);
    const std::jthread resume{[&] { server.resume(); }};
    producer.send(list);
    EXPECT_EQ(stored("q"), numbers(4));
}

TEST_F(Producing, ThreadsShareANamedProducerAndASmallBuffer) {
    Producer producer{point, {.batch_bytes = 200, .buffer_bytes = 4000, .name = "shared"}};
    const auto bodies = numbers(100);
    std::vector<std::jthread> threads;
    for (const std::string& queue : numbers(4)) {
        threads.emplace_back([&, queue] {
            for (std::size_t i = 0; i < bodies.size(); i += 10) {
                std::vector<Message> list;
                for (std::size_t j = i + 1; j < i + 10; ++j) list.emplace_back(queue, bodies[j]);
                producer.send({queue, bodies[i], {.message_key = "k"}});
                for (const auto& result : producer.send(list)) EXPECT_FALSE(result.duplicate());
            }
        });
    }
    threads.clear();
    for (const std::string& queue : numbers(4)) EXPECT_EQ(stored(queue), bodies);
}

TEST_F(Producing, CancellingEndsEveryWait) {
    Producer producer{point, {.buffer_bytes = 1}};
    std::stop_source before;
    before.request_stop();
    EXPECT_THROW(producer.send({"q", "never"}, {.stop = before.get_token()}), Cancelled);

    server.pause();
    const auto cancelled = [](const std::function<void(const Wait&)>& call) {
        std::stop_source source;
        auto waiting = std::async(std::launch::async, [&] { call({.stop = source.get_token()}); });
        EXPECT_EQ(waiting.wait_for(50ms), std::future_status::timeout);
        source.request_stop();
        EXPECT_THROW(waiting.get(), Cancelled);
    };
    const std::vector<Message> keyed{{"q", "never", {.message_key = "k"}}};
    cancelled([&](const Wait& wait) { producer.send(keyed, wait); });
    cancelled([&](const Wait& wait) { producer.send(keyed[0], wait); });
    auto first = producer.send_async({"q", "0"});
    cancelled([&](const Wait& wait) { producer.send({"q", "no room"}, wait); });
    cancelled([&](const Wait& wait) { producer.flush(wait); });
    server.resume();
    first.get();

    server.pause();
    cancelled([&](const Wait& wait) { producer.send({"other", "unanswered"}, wait); });
    server.resume();
    producer.send({"q", "1"});
    EXPECT_EQ(stored("q"), numbers(2));
}

TEST_F(Producing, ProducerOutlivesItsAccessPoint) {
    std::optional<AccessPoint> own{std::in_place, server.url()};
    Producer producer{
        *own, {.linger = 10s, .transaction_state_check_listener = [](const Message&) { return Decision::unknown; }}};
    auto prepared = producer.prepare({"q", "undecided"});
    auto transaction = producer.transaction();
    transaction.send({"q", "never"});
    auto future = producer.send_async({"q", "0"});
    own.reset();

    EXPECT_EQ(future.get().offset(), 0);
    EXPECT_EQ(producer.current_state(), ServiceState::stopped);
    EXPECT_EQ(code_of_send([&] { producer.send({"q", "never"}); }), 1503);
    EXPECT_EQ(code_of_send([&] { producer.send_async({"q", "never"}).get(); }), 1503);
    EXPECT_EQ(code_of_send([&] { producer.start(); }), 1503);
    EXPECT_EQ(code_of_send([&] { transaction.commit(); }), 1503);
    EXPECT_EQ(code_of_send([&] { prepared.commit(); }), 1503);
    const Producer moved = std::move(producer);
    EXPECT_EQ(code_of_send([&] { producer.flush(); }), 1503);
    EXPECT_EQ(stored("q"), numbers(1));
}

TEST_F(Producing, ClosingDuringAnOutageAnswersEverySend) {
    AccessPoint hasty{server.url() + "?OPERATION_TIMEOUT=5000", {.log = [](LogLevel, std::string_view) {}}};
    Producer producer{hasty};
    server.kill();
    std::vector<std::future<SendResult>> futures;
    for (const char* key : {"", "k", ""}) futures.push_back(producer.send_async({"q", "", {.message_key = key}}));
    hasty.close();
    for (auto& future : futures) {
        ASSERT_TRUE(is_answered(future));
        EXPECT_THROW(future.get(), RuntimeException);
    }
}

TEST_F(Producing, CallbackCannotWaitButMayThrowSendAndDestroy) {
    auto producer = std::make_unique<Producer>(point);
    std::promise<void> returned;
    std::promise<std::future<SendResult>> next;
    producer->send_async({"q", "0"}, [&](const std::exception_ptr&, const SendResult&) {
        returned.get_future().wait();
        EXPECT_EQ(code_of_send([&] { producer->send({"q", "never"}); }), 1418);
        EXPECT_EQ(code_of_send([&] { producer->flush(); }), 1418);
        auto future = producer->send_async({"q", "1"});
        producer.reset();
        next.set_value(std::move(future));
        throw std::logic_error{"contained"};
    });
    returned.set_value();
    EXPECT_EQ(next.get_future().get().get().offset(), 1);
    EXPECT_EQ(stored("q"), numbers(2));
}

TEST_F(Producing, CheckListenerMayStopItsProducer) {
    std::optional<Producer> producer;
    producer.emplace(point, ProducerOptions{.transaction_state_check_listener =
                                                [&](const Message&) {
                                                    producer->stop();
                                                    return Decision::unknown;
                                                },
                                            .transaction_check = {.first = 0.05}});
    const auto prepared = producer->prepare({"q", ""});
    EXPECT_TRUE(testing::until([&] { return producer->current_state() == ServiceState::stopped; }));
}

TEST_F(Producing, CheckRollsBackOnlyWhatIsNoLongerHeld) {
    std::atomic<int> asked = 0;
    const auto never_paid = [&](const Message&) {
        ++asked;
        return Decision::rollback;
    };
    Producer producer{point,
                      {.producer_id = "shop",
                       .transaction_state_check_listener = never_paid,
                       .transaction_check = {.first = 1, .interval = 0.02, .limit = 2}}};
    auto prepared = producer.prepare({"q", "0"});
    static_cast<void>(producer.prepare({"q", "abandoned"}));
    EXPECT_TRUE(testing::until([&] { return asked > 10; }));
    prepared.commit();
    EXPECT_EQ(stored("q"), numbers(1));
}

TEST_F(Producing, ProducerWithoutIdDoesNotRollBackWhatOthersPrepared) {
    const auto options = [](Decision answer) {
        return ProducerOptions{.transaction_state_check_listener = [answer](const Message&) { return answer; },
                               .transaction_check = {.first = 0.02, .interval = 0.02, .limit = 100'000}};
    };
    static_cast<void>(Producer{point, options(Decision::unknown)}.prepare({"q", "0"}));

    std::atomic<int> asked = 0;
    ProducerOptions unrelated = options(Decision::rollback);
    unrelated.transaction_state_check_listener = [&](const Message&) {
        ++asked;
        return Decision::rollback;
    };
    const Producer newsletter{point, unrelated};
    EXPECT_TRUE(testing::until([&] { return asked > 1; }));

    const Producer shop{point, options(Decision::commit)};
    PullConsumer consumer{point, {.queues = {"q"}}};
    EXPECT_EQ(consumer.batch_receive(1, {.timeout = 60s}).size(), 1U);
}

TEST_F(Producing, ResultsOfAListFollowItsOrderAcrossBatches) {
    Producer producer{point};
    std::vector<Message> list;
    for (int i = 0; i < 1200; ++i) {
        list.emplace_back("q", std::to_string(i), Header{.delay_time = Duration{i % 2 * (1200 - i)}});
    }
    const auto results = producer.send(list);
    PullConsumer consumer{point, {.queues = {"q"}}};
    for (std::size_t left = list.size(); left > 0; --left) {
        const Message message = consumer.receive({.timeout = 60s}).value();
        const std::size_t place = std::stoul(std::string{message.text()});
        ASSERT_EQ(results[place].message_id(), message.message_id());
        if (place % 2 == 0) {
            ASSERT_EQ(results[place].offset(), message.offset());
        }
        consumer.ack(message);
    }
}

}  // namespace
}  // namespace oms
