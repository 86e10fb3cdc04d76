// The passage from the threads of callers to that of the link, and what lasts through reconnects.
#include "session.hpp"

#include <algorithm>
#include <atomic>
#include <future>
#include <random>
#include <thread>
#include <utility>

#include "failures.hpp"
#include "requests.hpp"
#include "threads.hpp"

namespace oms::detail {
namespace {

/// The most that closing waits for requests without a caller, and a consumer for the writing of STARTED.
constexpr Duration brief_wait{1'000};
constexpr Duration unsubscribe_wait{5'000};
/// Keeps a SETTLE well within any server's frames.
constexpr std::size_t settle_bytes = 256 << 10;

Clock::time_point saturated_after(Duration time) {
    constexpr Duration century = std::chrono::hours(24 * 366 * 100);
    return time >= century ? no_deadline : Clock::now() + std::max(time, Duration{0});
}

std::exception_ptr subscription_ended() {
    return failure(Code::service_not_available, "the consumer has stopped or has left the queue",
                   "Settle messages before that; the others are delivered again", {}, Kind::closed);
}

std::int64_t random_holder() {
    std::random_device random;
    return std::uniform_int_distribution<std::int64_t>(1)(random);
}

using CallPtr = std::shared_ptr<CallRequest>;

CallPtr fixed_call(const wire::Declared& declared, Bytes arguments, Clock::time_point deadline) {
    return std::make_shared<CallRequest>(
        declared, [encoded = wire::Blob::of(std::move(arguments))] { return encoded; }, deadline);
}

/// The call of an operation whose first argument is the number of a subscription.
template <class Operation>
CallPtr numbered_call(Operation operation, const std::shared_ptr<Subscription>& subscription,
                      Clock::time_point deadline) {
    auto encode = [operation = std::move(operation), subscription]() mutable {
        operation.subscription = subscription->current();
        return wire::Blob::of(operation.arguments());
    };
    return std::make_shared<CallRequest>(Operation::declared, std::move(encode), deadline);
}

class LinkedSession final : public Session, public Link::Observer, public std::enable_shared_from_this<LinkedSession> {
public:
    explicit LinkedSession(Settings settings) : settings_(std::move(settings)), namespace_(settings_.name_space) {}

    void start() {
        auto opened = std::make_shared<std::promise<std::exception_ptr>>();
        auto outcome = opened->get_future();
        post([this, opened] { link_->open([opened](const std::exception_ptr& error) { opened->set_value(error); }); });
        thread_ = start_thread([self = shared_from_this()] { self->run(); });
        if (const auto error = outcome.get()) {
            close();
            std::rethrow_exception(error);
        }
    }

    void close() noexcept override {
        if (!in_own_thread()) return shut_down();
        // The members need this thread to finish their work.
        try {
            start_thread([self = shared_from_this()] { self->shut_down(); }).detach();
        } catch (const std::exception& error) {
            log(LogLevel::error, error.what());
            if (disconnect(Clock::now())) thread_.detach();
        }
    }

    KeyValue attributes() const override { return settings_.attributes; }
    const std::string& born_host() const override { return settings_.born_host; }
    std::size_t max_body_bytes() const override { return max_body_bytes_; }
    std::int64_t server_ms() const override { return clock_offset_ms_ + Clock::now().time_since_epoch() / Duration{1}; }
    bool in_own_thread() const override { return std::this_thread::get_id() == own_thread_.load(); }
    void log(LogLevel level, std::string_view text) const noexcept override { settings_.log(level, text); }

    Deadline deadline(const Wait& wait) const override {
        return {saturated_after(wait.timeout.value_or(settings_.operation_timeout)), wait.stop};
    }

    std::exception_ptr outage() const override {
        const std::lock_guard lock(mutex_);
        return closed_ ? closed_error() : outage_;
    }

    std::string current_namespace() const override {
        const std::lock_guard lock(mutex_);
        return namespace_;
    }

    void switch_namespace(std::string name) override {
        const std::lock_guard lock(mutex_);
        namespace_ = std::move(name);
    }

    std::string name_or_attribute(const std::string& given, const char* attribute) const override {
        const auto name = given.empty() ? settings_.text(attribute) : given;
        return name.empty() ? "default" : name;
    }

    std::set<std::string> capabilities() const override {
        const std::lock_guard lock(mutex_);
        return capabilities_;
    }

    void require(std::string_view capability) const override {
        const std::string name(capability);
        const std::lock_guard lock(mutex_);
        if (capabilities_.contains(name)) return;
        throw UnsupportException(Code::bad_request, "the server lacks the capability `" + name + "`",
                                 "Use a later release of the server");
    }

    void attach(std::weak_ptr<Member> member) override {
        const std::lock_guard lock(mutex_);
        if (close_by_) std::rethrow_exception(closed_error());
        std::erase_if(members_, [&](const auto& each) {
            return each.expired() || (!each.owner_before(member) && !member.owner_before(each));
        });
        members_.push_back(std::move(member));
    }

    void after(Clock::duration delay, std::function<void()> function) override {
        const auto time = saturated_after(std::chrono::ceil<Duration>(delay));
        post([this, time, function = std::move(function)]() mutable { loop_->at(time, std::move(function)); });
    }

    wire::Blob call(const wire::Declared& declared, Bytes arguments, const Deadline& deadline) override {
        return await(fixed_call(declared, std::move(arguments), deadline.at), deadline);
    }

    void call_async(const wire::Declared& declared, Bytes arguments, Clock::time_point deadline,
                    std::function<void(std::exception_ptr, wire::Blob)> done) override {
        auto request = fixed_call(declared, std::move(arguments), deadline);
        request->done = std::move(done);
        submit(std::move(request));
    }

    void send(std::vector<wire::SendItem> items, std::vector<Settlement> settlements, bool asks,
              Clock::time_point deadline, Done done) override {
        auto request = std::make_shared<SendRequest>();
        request->send = {.items = std::move(items), .asks = asks};
        request->settlements = std::move(settlements);
        request->deadline = deadline;
        request->done = std::move(done);
        submit(std::move(request));
    }

    std::shared_ptr<Subscription> subscribe(wire::SubscriptionSpec spec, const Deadline& deadline) override {
        auto subscription = std::make_shared<Subscription>();
        // A broadcast group ends with its connection, and leaves nothing to resume.
        if (!spec.broadcast) spec.holder = random_holder();
        subscription->spec = std::move(spec);
        const auto request = subscribing(subscription, deadline.at);
        request->undo = [this, subscription] { leave(subscription); };
        await(request, deadline, [&] { subscriptions_.push_back(subscription); });
        return subscription;
    }

    void set_holder(const std::shared_ptr<Subscription>& subscription, std::weak_ptr<LeaseHolder> holder) override {
        try_post([subscription, holder = std::move(holder)] { subscription->holder = holder; });
    }

    void unsubscribe(const std::shared_ptr<Subscription>& subscription) noexcept override {
        const auto answered = std::make_shared<std::promise<void>>();
        const auto answer = answered->get_future();
        {
            const std::lock_guard lock(subscription->mutex);
            if (std::exchange(subscription->left, true)) return;
            if (!try_post([this, subscription, answered] { leave(subscription, answered); })) return;
        }
        // Only the answer shows that the group has lost this member, and that a broadcast group is gone.
        std::unique_lock lock(mutex_);
        const auto until = std::min(close_by_.value_or(no_deadline),
                                    Clock::now() + std::min(settings_.operation_timeout, unsubscribe_wait));
        lock.unlock();
        if (!in_own_thread()) answer.wait_until(until);
    }

    Ticket fetch(const std::shared_ptr<Subscription>& subscription, std::size_t max_messages, Duration wait,
                 Fetched done) override {
        const auto ticket = ++last_ticket_;
        auto request = std::make_shared<FetchRequest>();
        request->subscription = subscription;
        request->fetches = subscription.get();
        request->max_messages = max_messages;
        request->deadline = saturated_after(wait);
        request->undo = [this, &fetched = *request] { release(fetched); };
        request->done = [this, ticket, done = std::move(done)](std::exception_ptr error, wire::Delivered delivered) {
            fetches_.erase(ticket);
            done(std::move(error), std::move(delivered));
        };
        post([this, ticket, request = std::move(request)] {
            fetches_.emplace(ticket, request);
            link_->submit(request);
        });
        return ticket;
    }

    void cancel(Ticket fetch) noexcept override {
        try_post([this, fetch] {
            if (const auto entry = fetches_.extract(fetch)) link_->withdraw(entry.mapped(), nullptr);
        });
    }

    void settle(const std::shared_ptr<Subscription>& subscription, wire::Step step, StepContext context) override {
        // Posting under the lock keeps the steps ahead of what any of their callers does next.
        const std::lock_guard lock(subscription->mutex);
        if (subscription->left) std::rethrow_exception(subscription_ended());
        if (subscription->steps.empty()) post([this, subscription] { submit_steps(subscription); });
        subscription->steps.push_back(std::move(step));
        subscription->contexts.push_back(std::move(context));
    }

    void started(std::int64_t lease_id, std::int64_t first, std::int64_t behind, bool at_once) override {
        auto request = std::make_shared<StartedRequest>();
        request->started.leases.emplace_back(lease_id, first, behind);
        std::future<void> written;
        if (at_once && !in_own_thread()) {
            auto promise = std::make_shared<std::promise<void>>();
            written = promise->get_future();
            request->done = [promise] { promise->set_value(); };
        }
        if (try_post([this, request] { link_->submit(request); }) && written.valid()) written.wait_for(brief_wait);
    }

    void flush(const std::shared_ptr<Subscription>& subscription, const Deadline& deadline) override {
        const auto request = numbered_call(wire::op::Flush{}, subscription, deadline.at);
        std::exception_ptr refused;
        await(request, deadline, [&] {
            link_->forget_settled(subscription.get(), request->order);
            refused = subscription->take_refusals();
        });
        if (refused) std::rethrow_exception(refused);
    }

    std::vector<wire::Refused> move(const std::shared_ptr<Subscription>& subscription, std::int64_t lease_id,
                                    std::vector<std::int64_t> offsets, const Deadline& deadline) override {
        wire::op::Move operation{.lease_id = lease_id, .offsets = std::move(offsets), .max_redrives = 3};
        return wire::op::Move::read(await(numbered_call(std::move(operation), subscription, deadline.at), deadline));
    }

    std::string open_mailbox(std::optional<std::tuple<std::string, std::string>> serves,
                             std::function<void(wire::RpcMessage)> take, const Deadline& deadline) override {
        const wire::op::OpenMailbox opening{.address = random_hex(32), .serves = std::move(serves)};
        const auto request = fixed_call(wire::op::OpenMailbox::declared, opening.arguments(), deadline.at);
        request->undo = [this, address = opening.address] { remove_mailbox(address); };
        await(request, deadline, [&] { mailboxes_[opening.address] = {opening, std::move(take)}; });
        return opening.address;
    }

    void close_mailbox(const std::string& address) noexcept override {
        try_post([this, address] { remove_mailbox(address); });
    }

    void on_connected(const wire::Welcome& welcome) override {
        max_body_bytes_ = static_cast<std::size_t>(welcome.max_body_bytes);
        clock_offset_ms_ = welcome.now_ms - Clock::now().time_since_epoch() / Duration{1};
        {
            const std::lock_guard lock(mutex_);
            capabilities_ = {welcome.capabilities.begin(), welcome.capabilities.end()};
        }
        const auto until = saturated_after(std::max(settings_.operation_timeout, Duration{30'000}));
        for (const auto& subscription : subscriptions_) {
            const auto request = subscribing(subscription, until);
            request->done = [this, subscription, until](std::exception_ptr error, const wire::Blob&) {
                subscription->gone = std::move(error);
                const bool can_resume = !subscription->gone && subscription->spec.holder != 0;
                if (can_resume) link_->restore(resuming(subscription, until));
            };
            link_->restore(request);
        }
        for (const auto& entry : mailboxes_) {
            link_->restore(fixed_call(wire::op::OpenMailbox::declared, entry.second.opening.arguments(), until));
        }
    }

    void on_outage(std::exception_ptr error) override {
        const std::lock_guard lock(mutex_);
        outage_ = std::move(error);
    }

    void on_rpc(wire::ReplyFrame frame) override {
        const auto found = mailboxes_.find(frame.address);
        try {
            if (found != mailboxes_.end()) found->second.take(std::move(frame.message));
        } catch (...) {
            log(LogLevel::error, "an RPC message was dropped: " + text_of(std::current_exception()));
        }
    }

private:
    struct OpenedMailbox {
        wire::op::OpenMailbox opening;
        std::function<void(wire::RpcMessage)> take;
    };

    void run() {
        own_thread_ = std::this_thread::get_id();
        for (bool ended = false; !ended;) {
            try {
                loop_->run();
                ended = true;
            } catch (...) {
                log(LogLevel::error, "a callback failed: " + text_of(std::current_exception()));
            }
        }
        // Handles may keep this object for long: it should hold neither them nor descriptors.
        mailboxes_.clear();
        link_.reset();
        loop_.reset();
        own_thread_ = std::thread::id();
    }

    // Each thread that closes stops all members, which know whether it is one of their own and may wait for the
    // others. The last to finish disconnects.
    void shut_down() noexcept {
        std::unique_lock lock(mutex_);
        if (closed_) return;
        if (!close_by_) close_by_ = saturated_after(settings_.operation_timeout);
        const auto until = *close_by_;
        ++closers_;
        // Consumers go before the producers that were made for their listeners.
        for (auto left = members_.size(); left > 0; --left) {
            auto member = members_[left - 1].lock();
            lock.unlock();
            if (member) member->shut_down(until);
            member.reset();
            lock.lock();
        }
        if (--closers_ > 0) return;
        lock.unlock();
        if (disconnect(std::min(until, Clock::now() + brief_wait))) thread_.join();
    }

    bool disconnect(Clock::time_point until) {
        const std::lock_guard lock(mutex_);
        if (std::exchange(closed_, true)) return false;
        loop_->post([this, until] { link_->close(until); });
        return true;
    }

    bool try_post(Loop::Task task) {
        const std::lock_guard lock(mutex_);
        if (!closed_) loop_->post(std::move(task));
        return !closed_;
    }

    void post(Loop::Task task) {
        if (!try_post(std::move(task))) std::rethrow_exception(closed_error());
    }

    void submit(RequestPtr request) {
        post([this, request = std::move(request)] { link_->submit(request); });
    }

    /// Waits until the link finishes a call, as it does at the deadline. `succeeded` runs in the loop's thread.
    wire::Blob await(const CallPtr& request, const Deadline& deadline, const std::function<void()>& succeeded = {}) {
        if (in_own_thread()) {
            fail(Code::bad_parameter, "a callback in the connection's thread cannot wait for the server",
                 "Make this call from another thread");
        }
        if (deadline.stop.stop_requested()) throw Cancelled();
        auto promise = std::make_shared<std::promise<std::pair<std::exception_ptr, wire::Blob>>>();
        auto outcome = promise->get_future();
        request->done = [promise = std::move(promise), &succeeded](std::exception_ptr error, wire::Blob value) {
            if (!error && succeeded) succeeded();
            promise->set_value({std::move(error), std::move(value)});
        };
        submit(request);
        const std::stop_callback on_stop(deadline.stop, [&] {
            try_post([this, request] { link_->withdraw(request, std::make_exception_ptr(Cancelled())); });
        });
        auto result = outcome.get();
        if (result.first) std::rethrow_exception(result.first);
        return std::move(result.second);
    }

    // The remaining functions run in the loop's thread, or make requests that do.

    static CallPtr subscribing(const std::shared_ptr<Subscription>& subscription, Clock::time_point deadline) {
        auto request =
            fixed_call(wire::op::Subscribe::declared, wire::op::Subscribe{subscription->spec}.arguments(), deadline);
        request->inspect = [subscription](const wire::Blob& value) {
            subscription->number = wire::op::Subscribe::read(value);
            subscription->spec.update = false;
        };
        return request;
    }

    /// The call that keeps the leases which have arrived, and releases the others. Servers up to 0.4 refuse it, and
    /// the link then goes on without.
    static CallPtr resuming(const std::shared_ptr<Subscription>& subscription, Clock::time_point deadline) {
        wire::op::ResumeLeases operation{.keep_up_to = subscription->last_lease_id};
        if (const auto holder = subscription->holder.lock()) {
            HeldLeases held = holder->held();
            operation.lease_ids = std::move(held.ids);
            operation.started = std::move(held.started);
        }

        auto request = numbered_call(std::move(operation), subscription, deadline);
        request->inspect = [subscription](const wire::Blob& value) {
            const auto holder = subscription->holder.lock();
            if (!holder) return;
            for (const std::int64_t lease_id : wire::op::ResumeLeases::read(value)) holder->on_lost(lease_id);
        };
        return request;
    }

    void leave(const std::shared_ptr<Subscription>& subscription,
               const std::shared_ptr<std::promise<void>>& answered = {}) {
        std::erase(subscriptions_, subscription);
        const auto request = numbered_call(wire::op::Unsubscribe{}, subscription, no_deadline);
        request->repeat = Request::Repeat::never;
        // Requests before this one still use the number, and those after it must not.
        request->arguments = [subscription, encode = std::move(request->arguments)] {
            auto encoded = encode();
            subscription->gone = subscription_ended();
            return encoded;
        };
        request->done = [this, subscription, answered](const std::exception_ptr&, const wire::Blob&) {
            subscription->gone = subscription_ended();
            link_->forget_settled(subscription.get());
            if (answered) answered->set_value();
        };
        link_->submit(request);
    }

    void remove_mailbox(const std::string& address) {
        mailboxes_.erase(address);
        const auto request =
            fixed_call(wire::op::CloseMailbox::declared, wire::op::CloseMailbox{address}.arguments(), no_deadline);
        request->repeat = Request::Repeat::never;
        link_->submit(request);
    }

    void submit_steps(const std::shared_ptr<Subscription>& subscription) {
        std::unique_lock lock(subscription->mutex);
        auto steps = std::exchange(subscription->steps, {});
        auto contexts = std::exchange(subscription->contexts, {});
        lock.unlock();
        for (std::size_t next = 0; next < steps.size();) {
            const auto request = std::make_shared<SettleRequest>(subscription);
            for (std::size_t bytes = 0; next < steps.size() && bytes < settle_bytes; ++next) {
                auto& step = steps[next];
                bytes += 32 + step.reason.size() + (step.offsets ? 9 * step.offsets->size() : 0);
                request->settle.steps.push_back(std::move(step));
                request->contexts.push_back(std::move(contexts[next]));
            }
            link_->submit(request);
        }
    }

    /// Gives back what a withdrawn FETCH has got.
    void release(const FetchRequest& fetched) {
        std::set<std::int64_t> leases;
        const auto request = std::make_shared<SettleRequest>(fetched.subscription);
        for (const auto& delivery : fetched.delivered.deliveries) {
            if (!leases.insert(delivery.lease_id).second) continue;
            request->settle.steps.push_back({wire::verb::release, delivery.lease_id});
            request->contexts.push_back({delivery.deadline_ms});
        }
        if (!leases.empty()) link_->submit(request);
    }

    const Settings settings_;
    std::unique_ptr<Loop> loop_ = Loop::make();
    std::thread thread_;
    std::atomic<std::thread::id> own_thread_{};
    std::atomic<std::size_t> max_body_bytes_{0};
    std::atomic<std::int64_t> clock_offset_ms_{0};
    std::atomic<Ticket> last_ticket_{0};

    mutable std::mutex mutex_;
    std::string namespace_;
    std::exception_ptr outage_;
    std::set<std::string> capabilities_;
    std::vector<std::weak_ptr<Member>> members_;
    /// Set when closing begins.
    std::optional<Clock::time_point> close_by_;
    int closers_ = 0;
    /// Set when the loop has got its last task.
    bool closed_ = false;

    // For the loop's thread.
    std::unique_ptr<Link> link_ = std::make_unique<Link>(*loop_, settings_, *this);
    std::vector<std::shared_ptr<Subscription>> subscriptions_;
    std::map<std::string, OpenedMailbox> mailboxes_;
    std::map<Ticket, RequestPtr> fetches_;
};

}  // namespace

std::shared_ptr<Session> Session::open(std::string_view url, AccessPointOptions options) {
    auto session = std::make_shared<LinkedSession>(Settings(url, std::move(options)));
    session->start();
    return session;
}

std::string random_hex(std::size_t digits) {
    std::random_device random;
    std::string text;
    while (text.size() < digits) {
        auto bits = random();
        for (int i = 0; i < 8 && text.size() < digits; ++i, bits >>= 4) text += "0123456789abcdef"[bits & 15];
    }
    return text;
}

std::int64_t now_ms() { return std::chrono::system_clock::now().time_since_epoch() / Duration{1}; }

}  // namespace oms::detail
