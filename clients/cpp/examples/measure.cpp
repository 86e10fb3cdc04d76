// Measures the processor time of sending or receiving: measure URL QUEUE produce|consume COUNT SIZE
#include <algorithm>
#include <cstdio>
#include <ctime>
#include <functional>
#include <openmessaging/consumer.hpp>
#include <openmessaging/producer.hpp>

namespace {

constexpr std::size_t list_size = 500;

void report(std::size_t count, const std::function<void()>& work) {
    const auto began = std::chrono::steady_clock::now();
    const std::clock_t cpu_began = std::clock();
    work();
    const double cpu_seconds = static_cast<double>(std::clock() - cpu_began) / CLOCKS_PER_SEC;
    const std::chrono::duration<double> seconds = std::chrono::steady_clock::now() - began;
    std::printf("{\"messages\": %zu, \"cpu_seconds\": %.6f, \"seconds\": %.6f}\n", count, cpu_seconds, seconds.count());
}

void produce(oms::AccessPoint& access_point, const std::string& queue, std::size_t count, std::size_t size) {
    oms::Producer producer{access_point};
    const std::string body(size, 'x');
    report(count, [&] {
        std::vector<oms::Message> list;
        for (std::size_t sent = 0; sent < count; sent += list.size()) {
            list.clear();
            while (list.size() < std::min(list_size, count - sent)) list.emplace_back(queue, body);
            producer.send(list);
        }
    });
}

void consume(oms::AccessPoint& access_point, const std::string& queue, std::size_t count) {
    oms::PullConsumer consumer{access_point, {.queues = {queue}, .group = {.name = "measure"}}};
    report(count, [&] {
        for (std::size_t left = count; left > 0;) {
            const auto list = consumer.batch_receive(std::min(list_size, left), {.timeout = std::chrono::seconds{60}});
            if (list.empty()) throw std::runtime_error{std::to_string(left) + " messages did not come"};
            consumer.ack(list);
            left -= list.size();
        }
        consumer.flush();
    });
}

}  // namespace

int main(int argc, char** argv) try {
    const std::vector<std::string> arguments(argv + 1, argv + argc);
    if (arguments.size() != 5 || (arguments[2] != "produce" && arguments[2] != "consume")) {
        std::fputs("usage: measure URL QUEUE produce|consume COUNT SIZE\n", stderr);
        return 2;
    }
    oms::AccessPoint access_point{arguments[0]};
    if (arguments[2] == "produce") {
        produce(access_point, arguments[1], std::stoul(arguments[3]), std::stoul(arguments[4]));
    } else {
        consume(access_point, arguments[1], std::stoul(arguments[3]));
    }
} catch (const std::exception& error) {
    std::fprintf(stderr, "measure: %s\n", error.what());
    return 1;
}
