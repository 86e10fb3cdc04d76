// Transactions, prepared messages and their checks.
#include <algorithm>
#include <utility>

#include "handle.hpp"
#include "lease.hpp"
#include "names.hpp"
#include "producer_state.hpp"
#include "threads.hpp"

namespace oms {
namespace detail {
namespace {

constexpr std::int64_t checks_per_call = 32;

[[noreturn]] void refuse_transaction(const std::string& reason, const char* next_step) {
    throw TransactionException{Code::bad_request, reason, next_step};
}

/// A failure means unknown, and so another check.
void answer_check(Client& client, const ProducerOptions& options, OwnTransactions& own, const wire::InDoubt& doubt,
                  const std::stop_token& stop) {
    try {
        std::vector<Message> messages;
        decode_delivery({.destination = doubt.destination,
                         .partition = doubt.partition.value_or(0),
                         .base_offset = -1,
                         .store_ms = doubt.prepared_ms,
                         .data = doubt.data,
                         .first = 0,
                         .last = 1},
                        nullptr, messages);

        // This must be known before the listener runs. The work may finish just after the listener has found no record.
        const bool may_roll_back = own.may_roll_back(doubt.transaction_id, options.producer_id);
        const Decision decision = options.transaction_state_check_listener(messages.at(0));
        if (decision == Decision::unknown || (decision == Decision::rollback && !may_roll_back)) return;

        own.release(doubt.transaction_id);
        client.call(wire::op::EndTransaction{doubt.transaction_id, decision == Decision::commit},
                    client.deadline({.stop = stop}));
    } catch (...) {
        if (stop.stop_requested()) return;
        client.log(LogLevel::warning, "the check of the transaction " + doubt.transaction_id +
                                          " failed: " + text_of(std::current_exception()));
    }
}

/// Tells the server which transactions are open here, and returns up to `count` checks.
std::vector<wire::InDoubt> poll_checks(Client& client, const std::string& producer_id, const OwnTransactions& own,
                                       std::int64_t count, const std::stop_token& stop) {
    try {
        return client.call(wire::op::PollChecks{producer_id, count, own.asker(), own.held()},
                           client.deadline({.stop = stop}));
    } catch (const RuntimeException& refusal) {
        if (refusal.field() != "operation") throw;
    }
    // Servers up to 0.5.0 do not have `poll_checks`.
    return client.call(wire::op::CheckTransactions{producer_id, count}, client.deadline({.stop = stop}));
}

void wait_unless_stopped(Duration pause, const std::stop_token& stop) {
    std::mutex mutex;
    std::condition_variable_any stopped;
    std::unique_lock lock{mutex};
    stopped.wait_for(lock, stop, pause, [] { return false; });
}

/// Renews the holds while a slow listener keeps `answer_checks` from polling.
void keep_holds(Client& client, const std::string& producer_id, const OwnTransactions& own, Duration pause,
                const std::stop_token& stop) {
    for (wait_unless_stopped(pause, stop); !stop.stop_requested(); wait_unless_stopped(pause, stop)) {
        try {
            if (!own.held().empty()) poll_checks(client, producer_id, own, 0, stop);
        } catch (...) {  // NOLINT(bugprone-empty-catch): the next poll of `answer_checks` reports it
        }
    }
}

}  // namespace

void answer_checks(const std::shared_ptr<Client>& client, const ProducerOptions& options, OwnTransactions& own,
                   const std::stop_token& stop) {
    if (options.producer_id == shared_producer_id) {
        client->log(LogLevel::warning,
                    "a producer has a check listener but no producer_id. It shares its checks with all such programs: "
                    "their listeners can commit its prepared messages, and its own can roll back only those that it "
                    "has prepared itself");
    }

    const TransactionCheck& times = options.transaction_check;
    const std::chrono::duration<double> seconds{std::max(std::min({times.first, times.interval, 2.0}) / 2, 0.01)};
    const auto pause = std::chrono::duration_cast<Duration>(seconds);
    bool failing = false;
    while (!stop.stop_requested()) {
        try {
            const auto doubts = poll_checks(*client, options.producer_id, own, checks_per_call, stop);
            failing = false;
            std::jthread holder;
            if (!doubts.empty()) {
                holder = start_thread<std::jthread>([&](const std::stop_token& answered) {
                    keep_holds(*client, options.producer_id, own, pause, answered);
                });
            }
            for (const wire::InDoubt& doubt : doubts) {
                if (!stop.stop_requested()) answer_check(*client, options, own, doubt, stop);
            }
            if (!doubts.empty()) continue;
        } catch (...) {
            if (!stop.stop_requested() && !std::exchange(failing, true)) {
                client->log(LogLevel::warning,
                            "prepared messages are not checked: " + text_of(std::current_exception()));
            }
        }
        wait_unless_stopped(pause, stop);
    }
}

}  // namespace detail

using detail::state_of;

struct Transaction::State {
    /// A commit that was refused counts as rolled back; one without an answer is in doubt.
    enum class Phase { open, committed, rolled_back, in_doubt };

    std::shared_ptr<Producer::State> producer;
    Phase phase = Phase::open;
    std::vector<Message> sent{}, acknowledged{};
    std::vector<SendResult> results{};

    void need_open() const {
        if (phase == Phase::open) return;
        if (phase == Phase::in_doubt) {
            detail::refuse_transaction("the transaction may have been committed", "Begin a new one.");
        }
        detail::refuse_transaction(
            phase == Phase::committed ? "the transaction is committed" : "the transaction is rolled back",
            "Begin a new one.");
    }
};

Transaction::Transaction(std::unique_ptr<State> state) : state_(std::move(state)) {}
Transaction::Transaction(Transaction&&) noexcept = default;
Transaction& Transaction::operator=(Transaction&&) noexcept = default;
Transaction::~Transaction() = default;

void Transaction::send(Message message) {
    State& self = state_of(state_);
    self.need_open();
    self.producer->check({&message, 1}, !self.producer->options.name.empty());
    self.sent.push_back(std::move(message));
}

void Transaction::ack(std::span<const Message> messages) {
    State& self = state_of(state_);
    self.need_open();
    detail::settlements_of(messages);  // Refuses now what the commit would.
    self.acknowledged.insert(self.acknowledged.end(), messages.begin(), messages.end());
}

std::vector<SendResult> Transaction::commit(const Wait& wait) {
    State& self = state_of(state_);
    if (self.phase == State::Phase::committed) return self.results;
    self.need_open();
    const auto deadline = self.producer->deadline(wait);
    const auto sent = std::exchange(self.sent, {}), acknowledged = std::exchange(self.acknowledged, {});
    self.phase = State::Phase::in_doubt;
    try {
        auto settlements = detail::settlements_of(acknowledged);
        for (auto& [subscription, lease_id, offsets] : settlements) {
            std::sort(offsets.begin(), offsets.end());
            offsets.erase(std::unique(offsets.begin(), offsets.end()), offsets.end());
        }
        self.results = self.producer->send_list(sent, nullptr, std::move(settlements), deadline);
    } catch (const RuntimeException& error) {
        if (!error.indefinite()) self.phase = State::Phase::rolled_back;
        throw;
    }
    self.phase = State::Phase::committed;
    detail::mark_acknowledged(acknowledged);
    return self.results;
}

void Transaction::rollback() {
    State& self = state_of(state_);
    if (self.phase == State::Phase::rolled_back) return;
    self.need_open();
    self.phase = State::Phase::rolled_back;
    self.sent.clear();
    self.acknowledged.clear();
}

Transaction Producer::transaction() {
    State& self = state_of(state_);
    self.running();
    self.client->require("transactions");
    return Transaction{std::make_unique<Transaction::State>(Transaction::State{state_})};
}

struct TransactionalResult::State {
    std::shared_ptr<detail::Client> client;
    std::string message_id, transaction_id;
    std::atomic<Decision> decision = Decision::unknown;
    std::shared_ptr<detail::OwnTransactions> own;

    State() = default;
    State(const State&) = delete;
    State& operator=(const State&) = delete;
    ~State() {
        if (own) own->release(transaction_id);
    }

    void end(Decision wanted, const Wait& wait) {
        const Decision made = decision;
        if (made == wanted) return;
        if (made != Decision::unknown) {
            detail::refuse_transaction(
                "the transaction " + transaction_id + (made == Decision::commit ? " is committed" : " is rolled back"),
                "Prepare a new message.");
        }

        own->release(transaction_id);  // If the call fails, a check must be able to decide the message instead.
        client->call(wire::op::EndTransaction{transaction_id, wanted == Decision::commit}, client->deadline(wait));
        decision = wanted;
    }

    static const State& or_none(const std::shared_ptr<State>& state) noexcept {
        static const State none;
        return state ? *state : none;
    }
};

TransactionalResult::TransactionalResult(std::shared_ptr<State> state) : state_(std::move(state)) {}
const std::string& TransactionalResult::message_id() const noexcept { return State::or_none(state_).message_id; }
const std::string& TransactionalResult::transaction_id() const noexcept {
    return State::or_none(state_).transaction_id;
}
void TransactionalResult::commit(const Wait& wait) { state_of(state_).end(Decision::commit, wait); }
void TransactionalResult::rollback(const Wait& wait) { state_of(state_).end(Decision::rollback, wait); }

TransactionalResult Producer::prepare(const Message& message, const Wait& wait) {
    State& self = state_of(state_);
    detail::Client& client = *self.client;
    if (!self.options.transaction_state_check_listener) {
        detail::refuse_transaction("a producer without a check listener cannot prepare",
                                   "Set transaction_state_check_listener in its options.");
    }
    const auto deadline = self.deadline(wait);
    return self.intercepted({&message, 1}, [&](detail::Outbox& outbox, std::span<const Message> one) {
        self.check(one, false);
        auto prepared = std::make_shared<TransactionalResult::State>();
        prepared->client = self.client;
        prepared->transaction_id = self.own->asker() + detail::random_hex(16);
        prepared->own = self.own;
        self.own->hold(prepared->transaction_id);
        Message marked = one.front();
        marked.header().transaction_id = prepared->transaction_id;

        detail::Target target{detail::full_name(marked.destination(), client.current_namespace())};
        if (detail::is_partitioned(marked.header())) {
            target.partitions =
                detail::checked_partitions(client.call(wire::op::PartitionCount{target.name}, deadline));
        }
        detail::Batcher batcher{self.options.batch_bytes};
        batcher.add(marked, 0, 0, target, 0);
        const auto [item, head_bytes, result] = outbox.sealer().seal(batcher.take().front());
        const wire::Blob& data = item.batch;
        const wire::OutgoingBatch batch{.destination = item.destination,
                                        .partition = item.partition,
                                        .batch = {.head = {data.owner, data.bytes.first(head_bytes)},
                                                  .payload = {data.owner, data.bytes.subspan(head_bytes)}},
                                        .priority = item.priority,
                                        .timing = item.timing};
        client.call(wire::op::Prepare{{.batch = batch,
                                       .transaction_id = prepared->transaction_id,
                                       .producer = self.options.producer_id,
                                       .check = self.options.transaction_check}},
                    deadline);
        prepared->message_id = SendResult{result, 0}.message_id();
        return TransactionalResult{std::move(prepared)};
    });
}

}  // namespace oms
