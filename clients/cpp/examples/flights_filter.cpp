// Passes on the flights that were late, each exactly once even if it is killed: flights-filter URL SOURCE TARGET
#include <atomic>
#include <csignal>
#include <cstdio>
#include <openmessaging/consumer.hpp>
#include <openmessaging/producer.hpp>

using namespace std::chrono_literals;

namespace {

std::atomic<bool> stopping = false;

void stop(int /*signal*/) { stopping = true; }

bool is_late(const oms::Message& flight) {
    const auto found = flight.properties().find("delay");
    const auto* delay = found == flight.properties().end() ? nullptr : std::get_if<std::int64_t>(&found->second);
    return delay != nullptr && *delay > 0;
}

void pass_on(oms::Producer& producer, std::span<const oms::Message> flights, const std::string& target) {
    auto transaction = producer.transaction();
    for (const oms::Message& flight : flights) {
        if (!is_late(flight)) continue;
        oms::Message late = flight;
        late.set_destination(target);
        transaction.send(std::move(late));
    }
    transaction.ack(flights);
    transaction.commit();
}

}  // namespace

int main(int argc, char** argv) try {
    if (argc != 4) {
        std::fputs("usage: flights-filter URL SOURCE TARGET\n", stderr);
        return 2;
    }
    std::signal(SIGTERM, stop);
    std::signal(SIGINT, stop);
    oms::AccessPoint access_point{argv[1]};
    oms::Producer producer{access_point};
    oms::PullConsumer consumer{
        access_point, {.queues = {argv[2]}, .group = {.name = "filter", .invisible_time = 5s}, .prefetch = 200}};
    while (!stopping) {
        const auto flights = consumer.batch_receive(200, {.timeout = 200ms});
        try {
            if (!flights.empty()) pass_on(producer, flights, argv[3]);
        } catch (const oms::RuntimeException& error) {
            // Nothing was stored, and the flights are delivered again.
            if (error.kind() != oms::Kind::lease_expired) throw;
        }
    }
} catch (const std::exception& error) {
    std::fprintf(stderr, "flights-filter: %s\n", error.what());
    return 1;
}
