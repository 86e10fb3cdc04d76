#include "requests.hpp"

#include <algorithm>
#include <array>
#include <utility>

#include "failures.hpp"

namespace oms::detail {
namespace {

constexpr std::int64_t fetch_bytes = 4 << 20;
constexpr std::array<std::byte, 1> packed_nil{std::byte{0xc0}}, packed_true{std::byte{0xc3}};

void expect_answer(const Frame& answer, wire::FrameKind kind) {
    if (answer.kind != kind) throw std::runtime_error("it is of the wrong kind for its request");
}

}  // namespace

std::int64_t Subscription::current() const {
    if (gone) std::rethrow_exception(gone);
    return number;
}

void Subscription::refuse(const std::exception_ptr& error) {
    if (refusals++ == 0) refused = error;
}

std::exception_ptr Subscription::take_refusals() {
    auto first = std::exchange(refused, nullptr);
    const auto count = std::exchange(refusals, 0);
    if (count < 2) return first;
    try {
        std::rethrow_exception(first);
    } catch (const RuntimeException& error) {
        return failure(error.code(),
                       error.reason() + " (the first of " + std::to_string(count) + " failed settlements)",
                       error.next_step(), error.field(), error.kind());
    } catch (...) {
        return first;
    }
}

CallRequest::CallRequest(const wire::Declared& operation, std::function<wire::Blob()> encode, Clock::time_point until)
    : Request(wire::FrameKind::call), declared(operation), arguments(std::move(encode)), value{nullptr, packed_nil} {
    repeat = operation.repeatable ? Repeat::always : Repeat::if_unwritten;
    deadline = until;
}

std::vector<wire::Blob> CallRequest::body(std::int64_t /*server_ms*/) {
    return {wire::Blob::of(wire::encode(wire::Call{std::string(declared.name), arguments()}))};
}

void CallRequest::read(const Frame& answer, std::int64_t /*server_ms*/) {
    if (answer.kind == wire::FrameKind::done) {
        value = {nullptr, packed_true};
    } else {
        expect_answer(answer, wire::FrameKind::result);
        value = wire::decode<wire::Result>(answer.body).value;
    }
    if (inspect) inspect(value);
}

bool CallRequest::was_done(const wire::Refusal& refusal) const {
    return declared.done_before_code != 0 && declared.done_before_code == refusal.code &&
           (declared.done_before_field.empty() || declared.done_before_field == refusal.field);
}

void CallRequest::finish(const std::exception_ptr& error) {
    if (done) std::exchange(done, nullptr)(error, std::move(value));
}

std::vector<wire::Blob> SendRequest::body(std::int64_t server_ms) {
    if (!settlements.empty()) {
        auto& leases = send.settlements.emplace();
        for (const auto& each : settlements)
            leases.push_back({each.subscription->current(), each.lease_id, each.offsets});
    }
    // The least of all earlier attempts, since the clocks of nodes differ.
    send.since_ms = since_ms;
    const auto now = std::max<std::int64_t>(server_ms - 1000, 1);
    since_ms = since_ms == 0 ? now : std::min(since_ms, now);
    return wire::encode_pieces(send);
}

void SendRequest::read(const Frame& answer, std::int64_t /*server_ms*/) {
    if (answer.kind == wire::FrameKind::done && send.asks) return;
    expect_answer(answer, wire::FrameKind::stored);
    stored = wire::decode<wire::Stored>(answer.body);
    if (stored.placements.size() != send.items.size())
        throw std::runtime_error("it has not one placement for each batch");
}

void SendRequest::finish(const std::exception_ptr& error) {
    send.items.clear();
    if (error) stored.placements.clear();
    if (done) std::exchange(done, nullptr)(error, std::move(stored.placements));
}

std::vector<wire::Blob> FetchRequest::body(std::int64_t /*server_ms*/) {
    const auto wait = std::chrono::ceil<Duration>(deadline - Clock::now()).count();
    const wire::Fetch fetch{subscription->current(),
                            static_cast<std::int64_t>(std::min<std::size_t>(max_messages, 1 << 30)), fetch_bytes,
                            std::clamp<std::int64_t>(wait, 0, 1 << 30)};
    return {wire::Blob::of(wire::encode(fetch))};
}

void FetchRequest::read(const Frame& answer, std::int64_t /*server_ms*/) {
    expect_answer(answer, wire::FrameKind::delivered);
    delivered = wire::decode<wire::Delivered>(answer.body);
    if (delivered.deliveries.empty()) return;

    const auto newest = std::ranges::max_element(delivered.deliveries, {}, &wire::Delivery::lease_id);
    subscription->last_lease_id = newest->lease_id;
}

void FetchRequest::finish(const std::exception_ptr& error) {
    std::exchange(done, nullptr)(error, std::exchange(delivered, {}));
}

SettleRequest::SettleRequest(std::shared_ptr<Subscription> owner)
    : Request(wire::FrameKind::settle), subscription(std::move(owner)) {
    settles = subscription.get();
}

std::vector<wire::Blob> SettleRequest::body(std::int64_t /*server_ms*/) {
    settle.subscription = subscription->current();
    return {wire::Blob::of(wire::encode(settle))};
}

void SettleRequest::read(const Frame& answer, std::int64_t server_ms) {
    if (answer.kind != wire::FrameKind::done) read_refusals(answer, server_ms);
    for (auto& context : contexts) {
        if (context.applied) std::exchange(context.applied, nullptr)();
    }
}

void SettleRequest::read_refusals(const Frame& answer, std::int64_t server_ms) {
    expect_answer(answer, wire::FrameKind::settled);
    for (const auto& [place, refusal] : wire::decode<wire::Settled>(answer.body).failures) {
        const auto index = static_cast<std::size_t>(place);
        if (index >= settle.steps.size()) throw std::runtime_error("it names a step that there is not");
        contexts[index].applied = nullptr;
        const auto verb = settle.steps[index].verb;
        const bool returned = refusal.field == "returned";
        const bool late = returned || refusal.field == "receipt";
        // A message whose other steps come too late is delivered again anyway.
        if (confirmed || (late && verb != wire::verb::ack && verb != wire::verb::reject)) continue;
        // A repeat that is refused while its lease is valid shows that the first attempt succeeded.
        if (late && !returned && attempts > 1 && server_ms < contexts[index].deadline_ms) continue;
        auto reported = refusal;
        if (returned) reported.field = "receipt";
        subscription->refuse(failure(reported));
    }
}

void SettleRequest::finish(const std::exception_ptr& error) {
    if (error && !confirmed) subscription->refuse(error);
}

std::vector<wire::Blob> StartedRequest::body(std::int64_t /*server_ms*/) {
    return {wire::Blob::of(wire::encode(started))};
}

void StartedRequest::finish(const std::exception_ptr& /*error*/) {
    if (done) std::exchange(done, nullptr)();
}

}  // namespace oms::detail
