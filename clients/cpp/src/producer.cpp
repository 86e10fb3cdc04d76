#include "openmessaging/producer.hpp"

#include <algorithm>
#include <utility>

#include "handle.hpp"
#include "message_parts.hpp"
#include "names.hpp"
#include "producer_state.hpp"
#include "threads.hpp"

namespace oms {
namespace detail {
namespace {

constexpr std::size_t most_once_key_bytes = 1024;
/// The time after its deadline by which a send has been failed, and its callback called.
constexpr Duration answer_slack{1000};

ProducerOptions checked_producer_options(const Client& client, ProducerOptions options) {
    const auto need = [](bool valid, const std::string& field, const char* range) {
        if (!valid) fail(Code::bad_parameter, field + " is out of range", std::string{"Make it "} + range + ".", field);
    };
    need(options.linger >= Duration{0} && options.linger <= std::chrono::hours{1}, "linger", "0 to 1 hour");
    need(options.batch_bytes > 0, "batch_bytes", "more than 0");
    need(options.buffer_bytes > 0, "buffer_bytes", "more than 0");
    need(options.max_block >= Duration{0}, "max_block", "0 or more");
    need(options.compression >= Compression::none && options.compression <= Compression::lz4, "compression",
         "none, zstd or lz4");
    const TransactionCheck& check = options.transaction_check;
    need(check.first >= 0 && check.interval > 0 && check.limit > 0 && check.expire > 0, "transaction_check",
         "more than 0 in each field");
    if (!options.name.empty()) check_name(options.name, "producer");
    options.producer_id = client.name_or_attribute(options.producer_id, "PRODUCER_ID");
    check_name(options.producer_id, "producer");
    return options;
}

void check_once(const Once& once, bool named) {
    if (!named && (once.sequence || once.key.empty())) {
        fail(Code::bad_parameter, "a producer without a name stores a message once only by a key",
             "Give a key and no sequence, or give the producer a name.", once.sequence ? "sequence" : "key");
    }
    if (once.sequence && (*once.sequence < 0 || *once.sequence >= sequence_limit)) {
        fail(Code::bad_parameter, "the sequence " + std::to_string(*once.sequence) + " is out of range",
             "Use 0 to 2^40 - 1.", "sequence");
    }
    if (storable(once.key, most_once_key_bytes) != once.key) {
        fail(Code::bad_parameter, "the key is too long, or is not UTF-8", "Use text of at most 1,024 bytes.", "key");
    }
}

/// Logs the exception that is being handled, which the user's code threw.
void log_send_hook_failure(const Client& client, const char* culprit) noexcept {
    try {
        client.log(LogLevel::error, std::string{culprit} + " failed: " + text_of(std::current_exception()));
    } catch (...) {
        client.log(LogLevel::error, culprit);
    }
}

/// A callback that logs the failure of a message's send.
auto failure_logger(const Producer::State& producer, const Message& message) {
    return [failures = producer.failures, queue = message.destination()](const std::exception_ptr& error,
                                                                         const SendResult& /*result*/) {
        if (error) failures->add(queue, error);
    };
}

/// Whether a received message goes to another queue with the delay that it came with.
bool forwards_delay(const Client& client, const Message& message) {
    const Origin* origin = Messages::origin(message);
    const auto& delay = message.header().delay_time;
    return origin != nullptr && delay > Duration::zero() && delay == Messages::fields(message)->received_delay &&
           full_name(message.destination(), client.current_namespace()) != origin->delivery.destination;
}

}  // namespace

SendInterception::SendInterception(std::shared_ptr<Client> client, SendHooks hooks, std::span<const Message> messages)
    : client_(std::move(client)),
      hooks_(std::move(hooks)),
      messages_(messages.begin(), messages.end()),
      attributes_(messages.size()) {}

std::span<const Message> SendInterception::before() {
    for (std::size_t i = 0; i < messages_.size(); ++i) {
        for (const auto& hook : *hooks_) {
            hook->pre_send(messages_[i], attributes_[i]);
            ++passed_;
        }
    }
    return messages_;
}

void SendInterception::after(const std::exception_ptr& error) noexcept {
    for (std::size_t i = 0; passed_ > 0; ++i) {
        const std::size_t passed = std::min(passed_, hooks_->size());
        passed_ -= passed;
        for (std::size_t left = passed; left > 0; --left) {
            ProducerInterceptor& hook = *(*hooks_)[left - 1];
            try {
                error ? hook.on_error(messages_[i], attributes_[i], error)
                      : hook.post_send(messages_[i], attributes_[i]);
            } catch (...) {
                log_send_hook_failure(*client_, "a producer's interceptor");
            }
        }
    }
}

}  // namespace detail

using detail::state_of;

Producer::State::State(std::shared_ptr<detail::Client> connection, ProducerOptions given)
    : client(std::move(connection)),
      options(detail::checked_producer_options(*client, std::move(given))),
      own(std::make_shared<detail::OwnTransactions>(detail::random_hex(16))) {}

void Producer::State::start() {
    detail::Deadline limits = client->deadline();
    std::unique_lock lock{mutex};
    const auto steady = [&] { return state != ServiceState::starting && state != ServiceState::stopping; };
    if (!steady() && (client->in_own_thread() || !settled.wait_until(lock, limits.at, steady))) {
        detail::fail(Code::service_not_available, "the producer is still starting or stopping", "Try again later.");
    }
    if (state == ServiceState::started) return;
    const ServiceState before = std::exchange(state, ServiceState::starting);
    starting = {};
    limits.stop = starting.get_token();
    lock.unlock();
    try {
        std::optional<wire::ProducerEpoch> named;
        if (options.transaction_state_check_listener) client->require("prepare");
        if (!options.name.empty()) {
            client->require("unique");
            named = client->call(wire::op::OpenProducer{options.name}, limits);
        }
        auto opened = std::make_shared<detail::Outbox>(client, options, std::move(named));
        client->attach(opened);
        // The thread has copies, since its listener may destroy the producer.
        auto check = [connection = client, copy = options, transactions = own](const std::stop_token& stop) {
            detail::answer_checks(connection, copy, *transactions, stop);
        };
        lock.lock();
        if (limits.stop.stop_requested()) throw Cancelled{};
        if (options.transaction_state_check_listener) checker = detail::start_thread<std::jthread>(std::move(check));
        outbox = std::move(opened);
        state = ServiceState::started;
        settled.notify_all();
    } catch (...) {
        if (!lock.owns_lock()) lock.lock();
        const bool stopped = limits.stop.stop_requested();
        state = stopped ? ServiceState::stopped : before;
        settled.notify_all();
        if (!stopped) throw;
        detail::fail(Code::service_not_available, "the producer was stopped while it started", "Start it again.", {},
                     Kind::closed);
    }
}

void Producer::State::shut_down(detail::Clock::time_point deadline) noexcept {
    std::unique_lock lock{mutex};
    if (state == ServiceState::starting) starting.request_stop();
    if (state == ServiceState::initialized) state = ServiceState::stopped;
    const bool first = state == ServiceState::started;
    if (first) state = ServiceState::stopping;
    const auto last = outbox;
    std::jthread thread = std::move(checker);
    lock.unlock();

    thread.request_stop();
    // The connection's thread cannot wait. The outbox then finishes by itself.
    const bool may_wait = !client->in_own_thread();
    if (last) may_wait ? last->shut_down(deadline) : last->close();
    if (thread.joinable()) may_wait&& thread.get_id() != std::this_thread::get_id() ? thread.join() : thread.detach();
    failures->log_counts();
    if (!first) return;
    lock.lock();
    state = ServiceState::stopped;
    settled.notify_all();
}

Producer::State::Running Producer::State::running() {
    const std::lock_guard lock{mutex};
    if (state != ServiceState::started) {
        detail::fail(Code::service_not_available, "the producer is not started",
                     "Start it, and keep its access point open.", {}, Kind::closed);
    }
    return {outbox, hooks};
}

detail::Deadline Producer::State::deadline(const Wait& wait) const {
    if (client->in_own_thread()) {
        detail::fail(Code::bad_parameter, "a callback runs in the connection's thread, and must not wait",
                     "Use send_async, or hand the work to another thread.");
    }
    return client->deadline(wait);
}

void Producer::State::check(std::span<const Message> messages, bool unique) const {
    const std::size_t max_body_bytes = client->max_body_bytes();
    for (const Message& message : messages) {
        detail::check_message(message, max_body_bytes);
        const Header& header = message.header();
        if (header.qos == 2 && !unique) {
            throw UnsupportException{Code::bad_request, "qos 2 needs a named producer or a deduplication key",
                                     "Give the producer a name, or use send_once.", "qos"};
        }
        if (!header.transaction_id.empty()) {
            throw UnsupportException{Code::bad_request, "a sender cannot set transactionId",
                                     "Clear it; prepare sets it by itself.", "transactionId"};
        }
        if (detail::forwards_delay(*client, message) && !warned_of_delay.exchange(true)) {
            client->log(LogLevel::warning, "a received message that is sent on to " + message.destination() +
                                               " is delayed again. To deliver it at once, reset its delay_time.");
        }
    }
}

std::vector<SendResult> Producer::State::send_list(std::span<const Message> messages, const Once* once,
                                                   std::vector<detail::Settlement> settlements,
                                                   const detail::Deadline& limits) {
    return intercepted(messages, [&](detail::Outbox& box, std::span<const Message> list) {
        if (list.empty() && settlements.empty()) return std::vector<SendResult>{};
        check(list, once != nullptr || !options.name.empty());
        return box.send_list(list, once, std::move(settlements), limits);
    });
}

Producer::Producer(AccessPoint& access_point, ProducerOptions options)
    : state_(std::make_shared<State>(detail::Client::of(access_point), std::move(options))) {
    state_->client->attach(state_);
    if (state_->options.auto_start) start();
}

Producer::Producer(Producer&&) noexcept = default;

Producer& Producer::operator=(Producer&& other) noexcept {
    Producer replaced{std::move(other)};
    std::swap(state_, replaced.state_);
    return *this;
}

Producer::~Producer() {
    if (state_) stop();
}

void Producer::start() { state_of(state_).start(); }

void Producer::stop() {
    const auto until = state_of(state_).client->deadline().at;
    const auto kept = state_;  // A callback may destroy this handle.
    kept->shut_down(std::min(until, detail::no_deadline - detail::answer_slack) + detail::answer_slack);
}

ServiceState Producer::current_state() const {
    State& self = state_of(state_);
    const std::lock_guard lock{self.mutex};
    return self.state;
}

Message Producer::create_message(std::string queue, std::span<const std::byte> body, Header header,
                                 KeyValue properties) const {
    const detail::Client& client = *state_of(state_).client;
    detail::full_name(queue, client.current_namespace());
    Message message{std::move(queue), body, std::move(header), std::move(properties)};
    state_->check({&message, 1}, true);
    return message;
}

SendResult Producer::send(const Message& message, const Wait& wait) {
    State& self = state_of(state_);
    const auto deadline = self.deadline(wait);
    return self.intercepted({&message, 1}, [&](detail::Outbox& outbox, std::span<const Message> one) {
        self.check(one, !self.options.name.empty());
        return outbox.send(one.front(), deadline);
    });
}

std::vector<SendResult> Producer::send(std::span<const Message> messages, const Wait& wait) {
    State& self = state_of(state_);
    return self.send_list(messages, nullptr, {}, self.deadline(wait));
}

SendResult Producer::send_once(const Message& message, const Once& once, const Wait& wait) {
    State& self = state_of(state_);
    self.client->require("unique");
    detail::check_once(once, !self.options.name.empty());
    return self.send_list({&message, 1}, &once, {}, self.deadline(wait)).front();
}

void Producer::State::send_async(const Message& message, Callback callback, Duration max_block) {
    struct Completion {
        std::shared_ptr<detail::Client> client;
        Callback callback;
        std::unique_ptr<detail::SendInterception> interception;

        void operator()(const std::exception_ptr& error, const SendResult& result) const noexcept {
            if (interception) interception->after(error);
            try {
                if (callback) callback(error, result);
            } catch (...) {
                detail::log_send_hook_failure(*client, "the callback of a send");
            }
        }
    };
    const auto completion = std::make_shared<Completion>(Completion{client, std::move(callback), nullptr});
    try {
        const Running now = running();
        std::span<const Message> one{&message, 1};
        if (now.hooks) {
            completion->interception = std::make_unique<detail::SendInterception>(client, now.hooks, one);
            one = completion->interception->before();
        }
        check(one, !options.name.empty());
        auto complete = [completion](const std::exception_ptr& error, const SendResult& result) {
            (*completion)(error, result);
        };
        now.outbox->send_async(one.front(), std::move(complete), max_block);
    } catch (...) {
        (*completion)(std::current_exception(), {});
    }
}

void Producer::send_async(const Message& message, Callback callback) {
    State& self = state_of(state_);
    if (!callback) callback = detail::failure_logger(self, message);
    self.send_async(message, std::move(callback), self.options.max_block);
}

std::future<SendResult> Producer::send_async(const Message& message) {
    const auto promise = std::make_shared<std::promise<SendResult>>();
    auto future = promise->get_future();
    auto log = detail::failure_logger(state_of(state_), message);
    send_async(message, [promise, log = std::move(log)](const std::exception_ptr& error, const SendResult& result) {
        log(error, result);  // A promise cannot tell whether its future will be read.
        error ? promise->set_exception(error) : promise->set_value(result);
    });
    return future;
}

void Producer::send_oneway(const Message& message) noexcept {
    if (!state_) return;
    try {
        state_->send_async(message, detail::failure_logger(*state_, message), Duration::zero());
    } catch (...) {
        detail::log_send_hook_failure(*state_->client, "a one-way send");
    }
}

std::int64_t Producer::last_sequence(std::string_view queue) const {
    State& self = state_of(state_);
    return self.running().outbox->sealer().last_sequence(detail::full_name(queue, self.client->current_namespace()));
}

void Producer::flush(const Wait& wait) {
    State& self = state_of(state_);
    const auto deadline = self.deadline(wait);
    std::unique_lock lock{self.mutex};
    const auto outbox = self.outbox;
    lock.unlock();
    if (!outbox || outbox->flush(deadline)) return;
    if (deadline.stop.stop_requested()) throw Cancelled{};
    detail::fail(Code::request_timeout, "sends are still unanswered", "Check that the server is up, and flush again.");
}

bool Producer::cancel(std::string_view queue, std::string_view message_id, const Wait& wait) {
    State& self = state_of(state_);
    self.running();
    self.client->require("recall");
    const std::string name = detail::full_name(queue, self.client->current_namespace());
    return self.client->call(wire::op::CancelDelayed{name, detail::storable(message_id, 1024)}, self.deadline(wait));
}

bool Producer::reschedule(std::string_view queue, std::string_view message_id, Duration delay, const Wait& wait) {
    State& self = state_of(state_);
    self.running();
    self.client->require("recall");
    delay = std::max(delay, Duration::zero());
    if (delay > std::chrono::days{100 * 366}) {
        detail::fail(Code::bad_parameter, "the delay is out of range", "Make it at most 100 years.", "delay");
    }
    const std::string name = detail::full_name(queue, self.client->current_namespace());
    return self.client->call(
        wire::op::RescheduleDelayed{name, detail::storable(message_id, 1024), detail::now_ms() + delay.count()},
        self.deadline(wait));
}

void Producer::add_interceptor(std::shared_ptr<ProducerInterceptor> interceptor) {
    State& self = state_of(state_);
    if (!interceptor) detail::fail(Code::bad_parameter, "the interceptor is null", "Pass an object.", "interceptor");
    const std::lock_guard lock{self.mutex};
    auto hooks = self.hooks ? *self.hooks : std::vector<std::shared_ptr<ProducerInterceptor>>{};
    hooks.push_back(std::move(interceptor));
    self.hooks = std::make_shared<decltype(hooks)>(std::move(hooks));
}

void Producer::remove_interceptor(const std::shared_ptr<ProducerInterceptor>& interceptor) {
    State& self = state_of(state_);
    const std::lock_guard lock{self.mutex};
    if (!self.hooks) return;
    auto hooks = *self.hooks;
    std::erase(hooks, interceptor);
    self.hooks = hooks.empty() ? nullptr : std::make_shared<decltype(hooks)>(std::move(hooks));
}

}  // namespace oms
