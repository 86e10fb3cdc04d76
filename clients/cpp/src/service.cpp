#include <algorithm>
#include <condition_variable>
#include <deque>
#include <mutex>
#include <utility>

#include "batch.hpp"
#include "handle.hpp"
#include "mail.hpp"
#include "names.hpp"
#include "openmessaging/consumer.hpp"
#include "openmessaging/rpc.hpp"

namespace oms {
namespace {

constexpr std::size_t error_text_bytes = 8 << 10;
constexpr std::size_t remembered_cancels = 4096;
constexpr std::chrono::seconds credit_patience{60};
constexpr Duration expiry_sweep{100};

/// The part of a running request that the mailbox changes.
struct Progress {
    std::string id;
    std::int64_t expire_ms = 0;
    std::stop_source stop{};
    /// Whether the requester has stopped waiting.
    std::atomic<bool> abandoned = false;
    /// The number of items that the requester has read.
    std::int64_t read = 0;
};

/// The mailbox of a service, and the requests that it is handling.
class Desk : public std::enable_shared_from_this<Desk> {
public:
    Desk(std::shared_ptr<detail::Client> owner, std::string queue_name, std::string group_name)
        : client(std::move(owner)), queue(std::move(queue_name)), group(std::move(group_name)) {}

    void open() {
        if (!address().empty()) return;
        auto take = [weak = weak_from_this()](const wire::RpcMessage& message) {
            if (const auto desk = weak.lock()) desk->take(message);
        };
        auto opened = client->open_mailbox(std::tuple{queue, group}, std::move(take), client->deadline());
        const std::lock_guard lock(mutex_);
        address_ = std::move(opened);
    }

    void close() noexcept {
        std::unique_lock lock(mutex_);
        const auto closing = std::exchange(address_, {});
        lock.unlock();
        if (!closing.empty()) client->close_mailbox(closing);
    }

    std::string address() {
        const std::lock_guard lock(mutex_);
        return address_;
    }

    /// Follows a request until `leave`; false if it has expired or was cancelled.
    bool enter(const std::shared_ptr<Progress>& progress) {
        if (expired(*progress, client->server_ms())) return false;
        std::unique_lock lock(mutex_);
        if (cancelled_.contains(progress->id)) return false;
        running_.insert(progress);
        const bool swept = std::exchange(sweeping_, true);
        lock.unlock();
        if (!swept) sweep_later();
        return true;
    }

    void leave(const std::shared_ptr<Progress>& progress) {
        const std::lock_guard lock(mutex_);
        running_.erase(progress);
    }

    /// Waits until the requester has read this many items, or the request is asked to stop; false if that takes long.
    bool await_credit(const Progress& progress, std::int64_t items) {
        std::unique_lock lock(mutex_);
        return credited_.wait_for(lock, progress.stop.get_token(), credit_patience,
                                  [&] { return progress.read >= items; });
    }

    const std::shared_ptr<detail::Client> client;
    const std::string queue, group;
    std::atomic<std::int64_t> requests = 0, errors = 0;

private:
    static bool expired(const Progress& progress, std::int64_t now) {
        return progress.expire_ms > 0 && progress.expire_ms <= now;
    }

    void take(const wire::RpcMessage& message) {
        const auto& id = message.correlation_id;
        if (message.kind == wire::rpc_kind::ping) {
            const Message counters{
                queue, "{\"requests\":" + std::to_string(requests) + ",\"errors\":" + std::to_string(errors) + "}"};
            detail::post(client, message.source,
                         {wire::rpc_kind::answer, id, 0, address(), group, detail::record_of(counters)});
        } else if (message.kind == wire::rpc_kind::credit) {
            const std::lock_guard lock(mutex_);
            for (const auto& each : running_) {
                if (each->id == id) each->read = std::max(each->read, message.sequence);
            }
            credited_.notify_all();
        } else if (message.kind == wire::rpc_kind::cancel && !id.empty()) {
            remember_cancel(id);
            abandon([&](const Progress& each) { return each.id == id; });
        }
    }

    /// A cancel may come before its request.
    void remember_cancel(const std::string& id) {
        const std::lock_guard lock(mutex_);
        if (cancelled_.insert(id).second) cancel_order_.push_back(id);
        if (cancel_order_.size() <= remembered_cancels) return;
        cancelled_.erase(cancel_order_.front());
        cancel_order_.pop_front();
    }

    void abandon(const std::function<bool(const Progress&)>& chosen) {
        std::unique_lock lock(mutex_);
        const std::vector running(running_.begin(), running_.end());
        lock.unlock();  // stopping runs the handlers' stop callbacks
        for (const auto& each : running) {
            if (!chosen(*each)) continue;
            each->abandoned = true;
            each->stop.request_stop();
        }
    }

    /// A requester that has died sends no cancel.
    void sweep() {
        const auto now = client->server_ms();
        abandon([&](const Progress& each) { return expired(each, now); });
        std::unique_lock lock(mutex_);
        sweeping_ = !running_.empty();
        if (!sweeping_) return;
        lock.unlock();
        sweep_later();
    }

    void sweep_later() noexcept {
        try {
            client->after(expiry_sweep, [weak = weak_from_this()] {
                if (const auto desk = weak.lock()) desk->sweep();
            });
        } catch (const std::exception& error) {
            client->log(LogLevel::debug, error.what());  // the access point is closing
        }
    }

    std::mutex mutex_;
    std::condition_variable_any credited_;
    std::string address_;
    std::set<std::shared_ptr<Progress>> running_;
    std::set<std::string> cancelled_;
    std::deque<std::string> cancel_order_;
    bool sweeping_ = false;
};

/// One request, from its delivery to its acknowledgement.
class Handling final : public ServiceContext {
public:
    Handling(std::shared_ptr<Desk> desk, const Message& request)
        : desk_(std::move(desk)),
          request_(request),
          source_(desk_->address()),
          reply_to_(detail::property_of<std::string>(request, detail::rpc::reply_to)),
          window_(std::max<std::int64_t>(detail::property_of<std::int64_t>(request, detail::rpc::window), 0)),
          idempotent_(detail::property_of<bool>(request, detail::rpc::idempotent)) {
        if (reply_to_.empty()) return;
        progress_->id = request.header().correlation_id;
        progress_->expire_ms = request.header().expire_time.value_or(Timestamp{}).time_since_epoch().count();
    }
    Handling(const Handling&) = delete;
    Handling& operator=(const Handling&) = delete;
    ~Handling() override { desk_->leave(progress_); }

    void run(const Service::Handler& handler, ListenerContext& listener) {
        if (request_.properties().contains(detail::rpc::kept)) {
            return listener.reject(request_, "the service does not take durable calls");
        }
        if (!desk_->enter(progress_)) return listener.ack();
        if (!reply_to_.empty() && !idempotent_ && request_.delivery_count() > 1) {
            post_error(interruption());
            return listener.ack();
        }
        ++desk_->requests;
        const auto error = call(handler, listener.stop_token());
        if (progress_->abandoned) return listener.ack();
        if (!error) {
            post_result();
            return listener.ack();
        }
        ++desk_->errors;
        const bool repeatable = reply_to_.empty() || (idempotent_ && sent_ == 0);
        if (repeatable && listener.stop_token().stop_requested()) return;  // the consumer releases it
        if (reply_to_.empty()) return listener.nack(request_, {}, detail::text_of(error));
        post_error(error);
        listener.ack();
    }

    using ServiceContext::reply;
    void reply(const Message& message) override { reply_ = checked(message); }

    using ServiceContext::send;
    void send(const Message& message) override {
        const auto item = checked(message);
        if (!reply_to_.empty()) await_room();
        if (progress_->stop.stop_requested()) throw Cancelled{};
        post(wire::rpc_kind::item, detail::record_of(item));
        ++sent_;
    }

    [[nodiscard]] std::stop_token stop_token() const override { return progress_->stop.get_token(); }

private:
    static std::exception_ptr interruption() {
        return detail::failure(Code::service_not_available,
                               "the service stopped while it had the request, which may have taken effect");
    }

    /// Calls the handler, and returns its failure if it has one.
    std::exception_ptr call(const Service::Handler& handler, const std::stop_token& grace) {
        const std::stop_callback forward(grace, [this] { progress_->stop.request_stop(); });
        try {
            handler(detail::without_rpc_properties(request_), *this);
            if (sent_ > 0) {
                if (const auto last = std::exchange(reply_, {})) send(*last);
            }
            // A handler that returns because it was asked to has not finished, unless it has a reply.
            return grace.stop_requested() && !reply_ ? interruption() : nullptr;
        } catch (const Cancelled&) {
            return grace.stop_requested() ? interruption() : std::current_exception();
        } catch (...) {
            return std::current_exception();
        }
    }

    void await_room() {
        if (window_ == 0) {
            detail::fail(Code::bad_request, "the service replies with a stream", "Request a stream.");
        }
        if (!desk_->await_credit(*progress_, sent_ - window_ + 1) && !progress_->stop.stop_requested()) {
            detail::fail(Code::request_timeout, "the requester has not read the stream for a minute");
        }
    }

    [[nodiscard]] Message checked(const Message& message) const {
        Message copy{desk_->queue, message.data(), {.message_key = message.header().message_key}, message.properties()};
        detail::check_message(copy, desk_->client->max_body_bytes());
        return copy;
    }

    void post(std::int64_t kind, std::optional<wire::Record> record) const {
        if (reply_to_.empty()) return;
        detail::post(desk_->client, reply_to_, {kind, progress_->id, sent_, source_, desk_->group, std::move(record)});
    }

    void post_result() const {
        if (window_ > 0 && !reply_) return post(wire::rpc_kind::end, {});
        const auto answer = reply_.value_or(Message{});
        post(wire::rpc_kind::answer, detail::record_of(answer));
    }

    void post_error(const std::exception_ptr& error) const {
        KeyValue properties{{detail::rpc::code, static_cast<std::int64_t>(Code::server_error)}};
        std::string text;
        try {
            std::rethrow_exception(error);
        } catch (const RuntimeException& coded) {
            text = coded.reason();
            properties[detail::rpc::code] = static_cast<std::int64_t>(coded.code());
            if (coded.kind() != RuntimeException(coded.code(), {}).kind()) {
                properties[detail::rpc::error_kind] = std::string(to_string(coded.kind()));
            }
        } catch (...) {
            text = detail::text_of(error);
            desk_->client->log(LogLevel::warning, "the handler of " + desk_->queue + " failed: " + text);
        }
        const Message message{desk_->queue, detail::storable(text, error_text_bytes), {}, std::move(properties)};
        post(wire::rpc_kind::error, detail::record_of(message));
    }

    std::shared_ptr<Desk> desk_;
    const Message& request_;
    std::string source_, reply_to_;
    std::int64_t window_;
    bool idempotent_;
    std::shared_ptr<Progress> progress_ = std::make_shared<Progress>();
    std::optional<Message> reply_;
    std::int64_t sent_ = 0;
};

PushOptions consumer_options(const std::string& group, const ServiceOptions& options) {
    PushOptions push;
    push.group.name = group;
    push.group.invisible_time = Duration{10'000};
    push.group.backoff.initial = 0.1;
    push.group.backoff.max_delivery = 3;
    push.concurrency = push.prefetch = options.concurrency;
    push.manual_ack = true;
    push.max_processing = {};  // each request has its own limit
    push.grace = options.grace;
    push.auto_start = false;
    return push;
}

}  // namespace

struct Service::State {
    State(AccessPoint& access_point, std::shared_ptr<Desk> its_desk, const ServiceOptions& options)
        : desk(std::move(its_desk)), consumer(access_point, consumer_options(desk->group, options), true) {}
    State(const State&) = delete;
    State& operator=(const State&) = delete;

    ~State() {
        try {
            consumer.stop();
        } catch (const std::exception& error) {
            desk->client->log(LogLevel::warning, error.what());
        }
        desk->close();
    }

    /// Closes the mailbox only after the handlers, which need their credits and cancels.
    void close_if_stopped() {
        // A start in progress needs the mailbox, and may be waiting for the handler that calls this.
        const std::unique_lock lock(starting, std::try_to_lock);
        const auto now = consumer.current_state();
        if (lock && (now == ServiceState::stopped || now == ServiceState::initialized)) desk->close();
    }

    std::shared_ptr<Desk> desk;
    PushConsumer consumer;
    std::mutex starting;
};

Service::Service(AccessPoint& access_point, std::string_view queue, Handler handler, ServiceOptions options) {
    if (!handler) detail::fail(Code::bad_parameter, "the handler is empty", "Pass a function.", "handler");
    if (options.concurrency == 0) {
        detail::fail(Code::bad_parameter, "the concurrency is 0", "Use 1 or more.", "concurrency");
    }
    const auto client = detail::Client::of(access_point);
    options.group = client->name_or_attribute(options.group, "CONSUMER_ID");
    const auto desk =
        std::make_shared<Desk>(client, detail::full_name(queue, client->current_namespace()), options.group);
    state_ = std::make_shared<State>(access_point, desk, options);
    state_->consumer.bind_queue(
        desk->queue, [desk, handler = std::move(handler)](const Message& request, ListenerContext& listener) {
            Handling{desk, request}.run(handler, listener);
        });
    if (options.auto_start) start();
}

Service::Service(Service&&) noexcept = default;
Service& Service::operator=(Service&&) noexcept = default;
Service::~Service() = default;

void Service::start() {
    const std::lock_guard lock(detail::state_of(state_).starting);
    state_->desk->open();
    try {
        state_->consumer.start();
    } catch (...) {
        state_->desk->close();
        throw;
    }
}

void Service::stop() {
    auto& state = detail::state_of(state_);
    try {
        state.consumer.stop();
    } catch (...) {
        state.close_if_stopped();
        throw;
    }
    state.close_if_stopped();
}

ServiceState Service::current_state() const { return detail::state_of(state_).consumer.current_state(); }
std::vector<std::string> Service::problems() const { return detail::state_of(state_).consumer.problems(); }

}  // namespace oms
