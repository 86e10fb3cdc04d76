#include <algorithm>
#include <condition_variable>
#include <deque>
#include <mutex>
#include <unordered_map>

#include "batch.hpp"
#include "handle.hpp"
#include "mail.hpp"
#include "names.hpp"
#include "openmessaging/rpc.hpp"

namespace oms {

void detail::post(const std::shared_ptr<Client>& client, const std::string& address,
                  wire::RpcMessage message) noexcept {
    try {
        client->call_async(wire::op::Post::declared, wire::op::Post{address, std::move(message)}.arguments(),
                           client->deadline().at,
                           [weak = std::weak_ptr(client)](const std::exception_ptr& error, const wire::Blob&) {
                               if (const auto owner = error ? weak.lock() : nullptr) {
                                   owner->log(LogLevel::warning, "a reply may be lost: " + text_of(error));
                               }
                           });
    } catch (const std::exception& error) {
        client->log(LogLevel::debug, error.what());
    }
}

namespace {

constexpr std::chrono::hours longest_request{24 * 365 * 100};
constexpr std::size_t widest_window = 1 << 14;

/// The replies to one request that its caller has not taken yet.
class Inbox {
public:
    void put(wire::RpcMessage reply) {
        const std::lock_guard lock(mutex_);
        // Only a service that ignores the window sends this many; a stream then fails at the gap.
        if (replies_.size() > 2 * widest_window) return;
        replies_.push_back(std::move(reply));
        changed_.notify_all();
    }

    void fail(const std::exception_ptr& error) {
        const std::lock_guard lock(mutex_);
        if (!error_) error_ = error;
        changed_.notify_all();
    }

    /// The next reply; none at the deadline.
    std::optional<wire::RpcMessage> take(const detail::Deadline& deadline) {
        std::unique_lock lock(mutex_);
        changed_.wait_until(lock, deadline.stop, deadline.at, [&] { return !replies_.empty() || error_; });
        if (deadline.stop.stop_requested()) throw Cancelled{};
        if (replies_.empty()) {
            if (error_) std::rethrow_exception(error_);
            return {};
        }
        auto reply = std::move(replies_.front());
        replies_.pop_front();
        return reply;
    }

private:
    std::mutex mutex_;
    std::condition_variable_any changed_;
    std::deque<wire::RpcMessage> replies_;
    std::exception_ptr error_;
};

RemoteException remote_error(const Message& reply) {
    const auto code = detail::property_of<std::int64_t>(reply, detail::rpc::code);
    return {code > 0 && code <= std::numeric_limits<int>::max() ? static_cast<Code>(code) : Code::server_error,
            std::string(reply.text()), "", "",
            kind_named(detail::property_of<std::string>(reply, detail::rpc::error_kind))};
}

void check_request(const Message& message) {
    const auto& header = message.header();
    if (header.delay_time > Duration{}) {
        detail::fail(Code::bad_parameter, "a request cannot be delayed", "Leave delay_time unset.", "delayTime");
    }
    if (header.qos == 2 || !header.transaction_id.empty()) {
        throw UnsupportException(Code::bad_request, "a request cannot have qos 2 or a transaction id",
                                 "Leave them unset.", header.qos == 2 ? "qos" : "transactionId");
    }
}

}  // namespace

/// The mailbox of a requester, which lives as long as one of its streams does.
struct Requester::State : detail::Member {
    explicit State(std::shared_ptr<detail::Client> owner) : client(std::move(owner)) {}
    ~State() override {
        if (!address.empty()) client->close_mailbox(address);
    }

    void shut_down(detail::Clock::time_point /*deadline*/) noexcept override {
        const std::lock_guard lock(mutex);
        closed = detail::failure(Code::service_not_available, "the access point was closed", "Open a new one.", {},
                                 Kind::closed);
        for (const auto& [id, inbox] : inboxes) inbox->fail(closed);
    }

    void take(wire::RpcMessage reply) {
        const std::lock_guard lock(mutex);
        const auto found = inboxes.find(reply.correlation_id);
        if (found != inboxes.end() && reply.kind <= wire::rpc_kind::end) found->second->put(std::move(reply));
    }

    const std::shared_ptr<detail::Client> client;
    const std::uint64_t producer_id = std::stoull(detail::random_hex(10), nullptr, 16);
    std::string address;
    std::atomic<std::uint64_t> sequence = 0;
    std::mutex mutex;
    std::unordered_map<std::string, std::shared_ptr<Inbox>> inboxes;
    std::exception_ptr closed;
};

namespace {

/// A request on its way. Its destructor cancels it, unless it was answered.
class Exchange {
public:
    Exchange(std::shared_ptr<Requester::State> requester, const Message& message, const RequestOptions& options)
        : requester_(std::move(requester)),
          client_(*detail::state_of(requester_).client),
          queue_(detail::full_name(message.destination(), client_.current_namespace())),
          sequence_(requester_->sequence++),
          id_(requester_->address + '-' + std::to_string(sequence_)),
          deadline_(client_.deadline({options.timeout, options.stop})),
          idempotent_(options.idempotent) {
        deadline_.at = std::min(deadline_.at, detail::Clock::now() + longest_request);
        check_request(message);
    }
    Exchange(const Exchange&) = delete;
    Exchange& operator=(const Exchange&) = delete;

    ~Exchange() {
        if (open_) cancel();
        const std::lock_guard lock(requester_->mutex);
        requester_->inboxes.erase(id_);
    }

    /// Sends the request: for a stream if `window` is over 0.
    void send(const Message& message, std::int64_t window = 0) {
        refuse_own_thread();
        if (deadline_.stop.stop_requested()) throw Cancelled{};
        std::vector<wire::SendItem> items;
        items.push_back(item_of(message, window));
        {
            const std::lock_guard lock(requester_->mutex);
            if (requester_->closed) std::rethrow_exception(requester_->closed);
            requester_->inboxes.emplace(id_, inbox_);
        }
        client_.send(std::move(items), {}, true, deadline_.at,
                     [inbox = inbox_](const std::exception_ptr& error, const std::vector<wire::Placement>&) {
                         if (error) inbox->fail(error);
                     });
        open_ = true;
    }

    std::optional<wire::RpcMessage> reply_in_time() {
        refuse_own_thread();
        return inbox_->take(deadline_);
    }

    wire::RpcMessage reply() {
        if (auto found = reply_in_time()) return std::move(*found);
        detail::fail(Code::request_timeout, "no reply came from " + queue_ + " in time",
                     "The request may have been handled. Check the service, or raise the timeout.");
    }

    [[nodiscard]] Message content(wire::RpcMessage& reply) const {
        auto message = detail::message_of(queue_, std::move(reply.record).value_or(wire::Record{}));
        message.header().correlation_id = id_;
        return message;
    }

    [[nodiscard]] std::vector<ServiceInfo> services() const {
        return client_.call(wire::op::Services{queue_}, deadline_);
    }

    void credit(const std::string& service, std::int64_t items) const {
        detail::post(requester_->client, service, {wire::rpc_kind::credit, id_, items, requester_->address, {}, {}});
    }

    void answered() { open_ = false; }

private:
    void refuse_own_thread() const {
        if (!client_.in_own_thread()) return;
        detail::fail(Code::bad_parameter, "a callback cannot wait for a reply", "Make the request in another thread.");
    }

    [[nodiscard]] wire::SendItem item_of(const Message& message, std::int64_t window) const {
        // The server's clock is the one that requesters and services share.
        const auto now = client_.server_ms();
        const auto left = std::max(std::chrono::ceil<Duration>(deadline_.at - detail::Clock::now()), Duration{1});
        auto request = detail::without_rpc_properties(message);
        auto& header = request.header();
        header.correlation_id = id_;
        header.expire_time = Timestamp{Duration{now} + left};
        request.properties()[detail::rpc::reply_to] = requester_->address;
        if (idempotent_) request.properties()[detail::rpc::idempotent] = true;
        if (window > 0) request.properties()[detail::rpc::window] = window;
        detail::check_message(request, client_.max_body_bytes());

        const Message* const one = &request;
        auto batch =
            detail::encode_batch({now, requester_->producer_id, 0, sequence_, 0, client_.born_host()}, {&one, 1});
        wire::SendItem item{queue_, partition_for(header), std::move(batch.data), {}, std::move(batch.timing), {}};
        if (const int priority = header.priority.value_or(5); priority >= 1 && priority <= 10 && priority != 5) {
            item.priority = priority;
        }
        return item;
    }

    [[nodiscard]] std::optional<std::int64_t> partition_for(const Header& header) const {
        if (header.partition || header.message_key.empty()) return header.partition;
        const auto count = client_.call(wire::op::PartitionCount{queue_}, deadline_);
        return detail::partition_of_key(header.message_key,
                                        static_cast<int>(std::clamp<std::int64_t>(count, 1, 1 << 30)));
    }

    /// Tells all services of the queue, since any of them may have the request.
    void cancel() noexcept {
        try {
            auto tell = [weak = std::weak_ptr(requester_->client),
                         message = wire::RpcMessage{wire::rpc_kind::cancel, id_, 0, requester_->address, {}, {}}](
                            const std::exception_ptr& error, const wire::Blob& value) {
                const auto client = weak.lock();
                if (error || !client) return;
                for (const auto& each : wire::op::Services::read(value)) detail::post(client, each.mailbox, message);
            };
            client_.call_async(wire::op::Services::declared, wire::op::Services{queue_}.arguments(),
                               client_.deadline().at, std::move(tell));
        } catch (const std::exception& error) {
            client_.log(LogLevel::debug, error.what());  // the request still expires
        }
    }

    std::shared_ptr<Requester::State> requester_;
    detail::Client& client_;
    std::string queue_;
    std::uint64_t sequence_;
    std::string id_;
    detail::Deadline deadline_;
    std::shared_ptr<Inbox> inbox_ = std::make_shared<Inbox>();
    bool idempotent_;
    bool open_ = false;
};

}  // namespace

struct ReplyStream::State {
    /// Empty once the stream has ended, and then `error` is set if it has failed.
    std::optional<Exchange> exchange;
    std::exception_ptr error;
    std::optional<std::string> source;
    std::int64_t window = 0, read = 0, credited = 0;

    std::optional<Message> next(Exchange& open) {
        for (;;) {
            auto reply = open.reply();
            if (!source) source = reply.source;
            const bool item = reply.kind == wire::rpc_kind::item;
            if (reply.source != *source || (item && reply.sequence < read)) continue;
            if (reply.sequence > read) {
                detail::fail(Code::service_not_available, "replies of the stream were lost in a disconnect",
                             "Repeat the request.");
            }
            auto message = open.content(reply);
            if (item) {
                if (2 * (++read - credited) >= window) open.credit(*source, credited = read);
                return message;
            }
            open.answered();
            exchange.reset();
            if (reply.kind == wire::rpc_kind::error) throw remote_error(message);
            if (reply.kind == wire::rpc_kind::end) return {};
            return message;
        }
    }
};

ReplyStream::ReplyStream(std::unique_ptr<State> state) : state_(std::move(state)) {}
ReplyStream::ReplyStream(ReplyStream&&) noexcept = default;
ReplyStream& ReplyStream::operator=(ReplyStream&&) noexcept = default;
ReplyStream::~ReplyStream() = default;

std::optional<Message> ReplyStream::next() {
    if (detail::state_of(state_).error) std::rethrow_exception(state_->error);
    auto& exchange = state_->exchange;
    if (!exchange) return {};
    try {
        return state_->next(*exchange);
    } catch (...) {
        state_->error = std::current_exception();
        exchange.reset();
        throw;
    }
}

Requester::Requester(AccessPoint& access_point) : state_(std::make_shared<State>(detail::Client::of(access_point))) {
    auto& client = *state_->client;
    client.attach(state_);
    auto take = [weak = std::weak_ptr(state_)](wire::RpcMessage reply) {
        if (const auto state = weak.lock()) state->take(std::move(reply));
    };
    state_->address = client.open_mailbox({}, std::move(take), client.deadline());
}

Requester::Requester(Requester&&) noexcept = default;
Requester& Requester::operator=(Requester&&) noexcept = default;
Requester::~Requester() = default;

Message Requester::request(const Message& message, const RequestOptions& options) {
    Exchange exchange{state_, message, options};
    exchange.send(message);
    auto reply = exchange.reply();
    exchange.answered();
    if (reply.kind == wire::rpc_kind::error) throw remote_error(exchange.content(reply));
    return exchange.content(reply);
}

Replies Requester::request_all(const Message& message, const RequestOptions& options) {
    Exchange exchange{state_, message, options};
    std::set<std::string> awaited;
    for (const auto& service : exchange.services()) awaited.insert(service.group);
    if (awaited.empty()) {
        detail::fail(Code::service_not_available, "no service answers requests to " + message.destination(),
                     "Start one.", {}, Kind::no_service);
    }
    exchange.send(message);
    Replies replies;
    while (!awaited.empty()) {
        auto reply = exchange.reply_in_time();
        if (!reply) return replies;
        if (awaited.erase(reply->group) == 0) continue;
        if (reply->kind == wire::rpc_kind::error) {
            replies.errors.emplace(reply->group, remote_error(exchange.content(*reply)));
        } else {
            replies.messages.emplace(reply->group, exchange.content(*reply));
        }
    }
    exchange.answered();
    replies.complete = true;
    return replies;
}

ReplyStream Requester::request_stream(const Message& message, const RequestOptions& options) {
    if (options.window < 1 || options.window > widest_window) {
        detail::fail(Code::bad_parameter, "the window is " + std::to_string(options.window),
                     "Use 1 to " + std::to_string(widest_window) + ".", "window");
    }
    auto stream = std::make_unique<ReplyStream::State>();
    stream->window = static_cast<std::int64_t>(options.window);
    stream->exchange.emplace(state_, message, options).send(message, stream->window);
    return ReplyStream{std::move(stream)};
}

std::vector<ServiceInfo> Requester::services(std::string_view queue) const {
    auto& client = *detail::state_of(state_).client;
    wire::op::Services operation{};
    if (!queue.empty()) operation.queue = detail::full_name(queue, client.current_namespace());
    return client.call(operation, client.deadline());
}

}  // namespace oms
