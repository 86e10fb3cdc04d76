// The push consumer.
#include <atomic>
#include <deque>
#include <thread>

#include "failures.hpp"
#include "group_member.hpp"
#include "mail.hpp"
#include "threads.hpp"

namespace oms {
namespace detail {

struct Listening {
    PushConsumer::BatchListener listener;
    /// The most messages of a call.
    std::size_t batch_size = 1;
};

namespace {

bool is_repeatable(const Message& request) {
    return !request.properties().contains(rpc::reply_to) || property_of<bool>(request, rpc::idempotent);
}

/// One call of a listener.
struct ListenerCall final : ListenerContext {
    void ack() override {
        for (const Claim& claim : handed) claim.lease->settle_rest({}, claim.offsets);
    }
    void success(const Message& message) override { settle(message, {}); }
    void nack(const Message& message, std::optional<Duration> delay, std::string_view reason) override {
        settle(message, nack_verdict(delay, reason));
    }
    void reject(const Message& message, std::string_view reason) override {
        settle(message, {wire::verb::reject, {}, reason});
    }
    [[nodiscard]] std::stop_token stop_token() const override {
        heeds_stop = true;
        return stop.get_token();
    }

    static void settle(const Message& message, const Verdict& verdict) {
        const Claim claim = std::move(claims_of({&message, 1})[0]);
        claim.lease->settle(claim.lease->source(), verdict, claim.offsets);
    }

    /// Nacks what is unsettled.
    void fail_with(std::string_view reason) const {
        for (const Claim& claim : held) claim.lease->settle_rest({wire::verb::nack, {}, reason}, claim.offsets);
    }

    /// Gives back what is unsettled, so that the delivery does not count.
    void hand_back() const {
        if (!repeatable) return fail_with("the service stopped while it had the request");
        for (const Claim& claim : held) claim.lease->settle_rest({wire::verb::release}, claim.offsets);
    }

    /// Ends the renewal of its leases.
    void let_go() {
        if (!holding.exchange(false)) return;
        for (const Claim& claim : held) claim.lease->let_go(claim.offsets.size());
    }

    std::shared_ptr<Binding> binding;
    std::shared_ptr<const Listening> listening;
    std::shared_ptr<const ConsumerInterceptors> chain;
    std::vector<Message> messages;
    /// All its messages, and those that the listener got.
    std::vector<Claim> held, handed;
    std::vector<std::string> lanes;
    Clock::time_point began = Clock::now();
    std::stop_source stop;
    std::atomic<bool> holding = true;
    /// The consumer's grace has run out.
    std::atomic<bool> given_up = false;
    /// The listener has asked for the stop token, so it may return before it has finished.
    mutable std::atomic<bool> heeds_stop = false;
    /// False for a request that the next service must recognise as begun.
    bool repeatable = true;

    // Guarded by the consumer's mutex.
    std::thread::id thread;
    bool overdue = false;
    /// Its listener is itself waiting for listeners.
    bool draining = false;
};

/// The worker threads from one start to the next stop. The consumer's mutex guards it.
struct Crew {
    std::deque<std::shared_ptr<ListenerCall>> ready;
    std::condition_variable woken;
    std::vector<std::thread> threads;
    std::size_t idle = 0;
    bool dismissed = false;
};

}  // namespace
}  // namespace detail

using namespace detail;

struct PushConsumer::State final : GroupMember {
    State(const AccessPoint& access_point, PushOptions options, bool of_service)
        : GroupMember(access_point, options.group),
          options_(std::move(options)),
          of_service_(of_service),
          by_key_(options_.concurrency > 0 || group_.order == Order::key),
          max_calls_(options_.concurrency > 0 ? options_.concurrency : (by_key_ ? 16 : 64)) {
        require(options_.batch_size >= 1 && options_.batch_size <= max_count, "batch_size", "1 to 1,048,576");
        require(options_.prefetch <= max_count, "prefetch", "0 to 1,048,576");
        require(options_.concurrency <= 4096, "concurrency", "0 to 4,096, since each call has a thread");
        require(options_.max_processing >= Duration::zero(), "max_processing", "0 or more");
        require(options_.grace >= Duration::zero(), "grace", "0 or more");
    }

    ~State() override {
        // Workers own the state, so these have ended, but for one whose listener destroyed the consumer.
        for (std::thread& thread : dismissed_) thread.detach();
    }

    void listen(std::string_view queue, BatchListener listener, bool batches) {
        require(listener != nullptr, "listener", "a function");
        bind(queue, std::make_shared<Listening>(Listening{std::move(listener), batches ? options_.batch_size : 1}));
    }

    void suspend(std::optional<Duration> timeout) {
        const Lock lock(mutex_);
        require_started();
        suspended_ = true;
        const std::uint64_t number = ++suspensions_;
        for (const auto& binding : bindings_) give_back(*binding);
        if (!timeout) return;
        at(from_now(*timeout), [number](State& state, Lock& /*lock*/) {
            if (number != state.suspensions_) return;
            state.suspended_ = false;
            state.advance();
        });
    }

    void resume() {
        const Lock lock(mutex_);
        if (!suspended_) fail(Code::bad_request, "the consumer is not suspended", "Resume only after suspend().");
        suspended_ = false;
        advance();
    }

    [[nodiscard]] bool is_suspended() const {
        const Lock lock(mutex_);
        return suspended_;
    }

    [[nodiscard]] std::vector<std::string> problems() const {
        const auto outage = client_->outage();
        const Lock lock(mutex_);
        std::vector<std::string> found;
        for (const auto& binding : bindings_) {
            if (const auto error = outage ? outage : binding->problem) found.push_back(problem_text(*binding, error));
        }
        return found;
    }

private:
    using Call = std::shared_ptr<ListenerCall>;

    static constexpr std::size_t max_count = 1 << 20;
    static constexpr Duration slow_call{100};
    static constexpr Duration retry_pause{1'000};

    static void require(bool valid, const std::string& field, const std::string& range) {
        if (!valid) fail(Code::bad_parameter, field + " is not valid", "Give " + range + ".", field);
    }

    std::shared_ptr<State> self() { return std::static_pointer_cast<State>(shared_from_this()); }

    /// Runs a function under the mutex at a time, if the consumer still exists.
    void at(Clock::time_point time, std::function<void(State&, Lock&)> function) noexcept {
        try {
            client_->after(time - Clock::now(), [weak = std::weak_ptr{self()}, function = std::move(function)] {
                if (const auto state = weak.lock()) {
                    Lock lock(state->mutex_);
                    function(*state, lock);
                }
            });
        } catch (const std::exception&) {
            return;  // The access point has closed.
        }
    }

    // Fetching

    void prepare(Binding& binding) override {
        if (!of_service_) warn_of_ignored_settings(*binding.source);
        if (by_key_) return;
        try {
            const auto count = client_->call(wire::op::PartitionCount{binding.source->queue}, client_->deadline());
            binding.partitions = static_cast<std::size_t>(std::clamp<std::int64_t>(count, 1, 1024));
        } catch (const RuntimeException& error) {
            client_->log(LogLevel::debug, error.what());  // Deliveries show the partitions too.
        }
    }

    void fetched(Lock& lock, const std::shared_ptr<Binding>& binding, std::vector<Message> messages,
                 const std::exception_ptr& error) override {
        if (suspended_) return release(messages);
        for (const Message& message : messages) {
            const auto partition = static_cast<std::size_t>(std::max(message.partition().value_or(0), 0));
            binding->partitions = std::max(binding->partitions, partition + 1);
        }
        binding->backlog.append(std::move(messages));
        if (error) rest(binding);
        advance();
        const auto before = std::exchange(binding->problem, error);
        if (!error || (before && code_of_error(before) == code_of_error(error))) return;
        lock.unlock();
        client_->log(LogLevel::warning, problem_text(*binding, error));
    }

    static std::string problem_text(const Binding& binding, const std::exception_ptr& error) {
        const bool deleted = code_of_error(error) == Code::destination_not_found;
        return "cannot receive from " + binding.source->queue + (deleted ? " until stop() and start(): " : ": ") +
               text_of(error);
    }

    void rest(const std::shared_ptr<Binding>& binding) {
        binding->resting = true;
        at(from_now(retry_pause), [binding](State& state, Lock& /*lock*/) {
            binding->resting = false;
            state.advance();
        });
    }

    /// The number of messages to fetch, when all calls that can begin have begun.
    [[nodiscard]] std::size_t wanted(const Binding& binding) const {
        const std::size_t batch = queues_.at(binding.source->queue)->batch_size;
        const std::size_t width = by_key_ ? max_calls_ : std::min(max_calls_, binding.partitions);
        const std::size_t room = std::min(std::max(options_.prefetch, width * batch), max_count);
        const std::size_t waiting = binding.backlog.size();
        if (!binding.slow && options_.prefetch > 0 && waiting <= room / 2) return room - waiting;
        if (waiting >= room || binding.calls >= width || calls_.size() >= max_calls_) return 0;
        return std::min(std::min(width - binding.calls, max_calls_ - calls_.size()) * batch, room - waiting);
    }

    // Dispatching

    void advance() override {
        if (state_ != ServiceState::started) return dismiss();
        if (suspended_) return;
        for (std::size_t in_vain = 0; in_vain < bindings_.size() && calls_.size() < max_calls_;) {
            in_vain = begin_call(bindings_[turn_++ % bindings_.size()]) ? 0 : in_vain + 1;
        }
        for (const auto& binding : bindings_) {
            if (binding->fetch || binding->resting) continue;
            try {
                if (const std::size_t count = wanted(*binding)) fetch(binding, count, no_deadline);
            } catch (const RuntimeException&) {
                rest(binding);
            }
        }
    }

    /// The name of the messages that are handled one at a time with this one; empty if there are none.
    [[nodiscard]] std::string lane_of(const Message& message) const {
        return by_key_ ? message.header().message_key : std::to_string(message.partition().value_or(0));
    }

    /// Gives a worker the first messages whose lanes are free; false if there are none.
    bool begin_call(const std::shared_ptr<Binding>& binding) {
        Backlog& backlog = binding->backlog;
        if (backlog.size() == 0 || (!by_key_ && binding->calls >= binding->partitions)) return false;
        const auto& listening = queues_.at(binding->source->queue);
        std::vector<Message> messages;
        std::vector<std::string> lanes;
        for (std::size_t index = 0; index < backlog.size() && messages.size() < listening->batch_size;) {
            std::string lane = lane_of(backlog.view()[index]);
            const bool same = !lanes.empty() && lane == lanes.back();
            if (binding->busy.contains(lane) || (!by_key_ && !lanes.empty() && !same)) {
                ++index;
                continue;
            }
            if (!same && !lane.empty()) lanes.push_back(std::move(lane));
            messages.push_back(backlog.take_at(index));
        }
        if (messages.empty()) return false;
        if (!find_worker()) {
            release(messages);
            give_back(*binding);
            rest(binding);
            return false;
        }
        const auto call = std::make_shared<ListenerCall>();
        call->binding = binding;
        call->listening = listening;
        call->chain = interceptors_;
        call->repeatable = !of_service_ || is_repeatable(messages.front());
        call->held = claims_of(messages);
        call->messages = std::move(messages);
        binding->busy.insert(lanes.begin(), lanes.end());
        call->lanes = std::move(lanes);
        ++binding->calls;
        calls_.push_back(call);
        crew_->ready.push_back(call);
        // A worker that has just finished takes the first call itself.
        if (!std::exchange(worker_at_hand_, false)) crew_->woken.notify_one();
        watch(*call);
        return true;
    }

    /// Starts a thread if none is idle. False if there is none at all.
    bool find_worker() {
        if (!crew_) crew_ = std::make_shared<Crew>();
        if (crew_->idle > crew_->ready.size()) return true;
        try {
            crew_->threads.push_back(start_thread([state = self(), crew = crew_] { state->work(*crew); }));
            ++crew_->idle;
            return true;
        } catch (const std::system_error&) {
            return !crew_->threads.empty();
        }
    }

    // Workers

    void work(Crew& crew) {
        Lock lock(mutex_);
        while (true) {
            crew.woken.wait(lock, [&] { return !crew.ready.empty() || crew.dismissed; });
            if (crew.ready.empty()) return;
            const Call call = std::move(crew.ready.front());
            crew.ready.pop_front();
            --crew.idle;
            call->thread = std::this_thread::get_id();
            const bool withdrawn = suspended_ || !call->binding->open;
            lock.unlock();
            if (withdrawn) {
                call->holding = false;
                release(call->messages);
            } else {
                perform(*call);
            }
            // The destructors of listeners and interceptors are the user's code too.
            call->listening.reset();
            call->chain.reset();
            lock.lock();
            end_call(lock, crew, call);
        }
    }

    void perform(ListenerCall& call) const {
        std::vector<Interception> interceptions;
        std::exception_ptr error;
        try {
            hand_over(call.messages, call.held);
            call.handed = call.messages.size() == count_of(call.held) ? call.held : claims_of(call.messages);
            if (!call.chain->empty()) interceptions = intercept(call);
            if (!call.messages.empty()) call.listening->listener(call.messages, call);
        } catch (...) {
            error = std::current_exception();
        }
        for (std::size_t index = 0; index < interceptions.size(); ++index) {
            interceptions[index].after(call.messages[index], error);
        }
        if (call.given_up && (error || call.heeds_stop)) {
            call.hand_back();
        } else if (error) {
            const std::string reason = text_of(error);
            call.fail_with(reason);
            client_->log(LogLevel::warning, "the listener of " + call.binding->source->queue + " failed: " + reason);
        } else if (!options_.manual_ack) {
            call.ack();
        }
        call.let_go();
    }

    static std::size_t count_of(std::span<const Claim> claims) {
        std::size_t count = 0;
        for (const Claim& claim : claims) count += claim.offsets.size();
        return count;
    }

    /// Removes the messages that are refused, and returns an interception for each of the others.
    std::vector<Interception> intercept(ListenerCall& call) const {
        std::vector<Interception> interceptions;
        for (Message& message : std::exchange(call.messages, {})) {
            Interception interception(*client_, *call.chain);
            if (!interception.before(message)) continue;
            interceptions.push_back(std::move(interception));
            call.messages.push_back(std::move(message));
        }
        return interceptions;
    }

    void end_call(Lock& lock, Crew& crew, const Call& call) {
        Binding& binding = *call->binding;
        for (const std::string& lane : call->lanes) binding.busy.erase(lane);
        binding.slow = Clock::now() - call->began > slow_call;
        if (--binding.calls == 0 && !binding.open) leave(lock, call->binding, client_->deadline().at);
        std::erase(calls_, call);
        ++crew.idle;
        worker_at_hand_ = !crew.dismissed && crew.ready.empty();
        advance();
        worker_at_hand_ = false;
        changed_.notify_all();
    }

    // The time limit

    void watch(const ListenerCall& call) {
        if (watching_ || options_.max_processing == Duration::zero()) return;
        watching_ = true;
        const auto left = options_.max_processing - std::chrono::floor<Duration>(Clock::now() - call.began);
        at(from_now(left), [](State& state, Lock& lock) { state.end_overdue_calls(lock); });
    }

    /// A thread cannot be ended, so an overdue call keeps its lanes, and its messages go to the rest of the group.
    void end_overdue_calls(Lock& lock) {
        watching_ = false;
        std::vector<Call> overdue;
        for (const Call& call : calls_) {
            if (call->overdue) continue;
            if (std::chrono::floor<Duration>(Clock::now() - call->began) < options_.max_processing) {
                watch(*call);  // The oldest comes first.
                break;
            }
            call->overdue = true;
            call->binding->slow = true;
            give_back(*call->binding);
            overdue.push_back(call);
        }
        advance();
        lock.unlock();
        for (const Call& call : overdue) {
            const std::string reason = "the listener of " + call->binding->source->queue + " took more than " +
                                       std::to_string(options_.max_processing.count()) + " ms";
            call->fail_with(reason);
            call->let_go();
            call->stop.request_stop();
            client_->log(LogLevel::warning, reason);
        }
    }

    // Stopping

    void dismiss() {
        suspended_ = false;
        if (!crew_) return;
        crew_->dismissed = true;
        crew_->woken.notify_all();
        std::move(crew_->threads.begin(), crew_->threads.end(), std::back_inserter(dismissed_));
        crew_.reset();
    }

    /// Asks calls to stop. It runs the user's code, so it must not have the mutex.
    void give_up(std::span<const Call> calls) const {
        std::map<std::string, std::size_t> by_queue;
        for (const Call& call : calls) {
            if (!call->given_up.exchange(true)) ++by_queue[call->binding->source->queue];
            call->stop.request_stop();
        }
        for (const auto& [queue, count] : by_queue) {
            client_->log(LogLevel::warning,
                         std::to_string(count) + " running call(s) for " + queue +
                             " were given up, and asked to stop. To let them finish, raise grace and call stop().");
        }
    }

    void drain(Lock& lock, const Binding* only, std::optional<Clock::time_point> deadline) override {
        if (client_->in_own_thread()) return;  // Listeners may be waiting for this thread.
        const auto found = std::find_if(calls_.begin(), calls_.end(),
                                        [](const Call& call) { return call->thread == std::this_thread::get_id(); });
        const Call own = found == calls_.end() ? nullptr : *found;
        // Listeners that stop their consumer do not wait for each other.
        const auto awaited = [&](const Call& call) {
            return !call->binding->open && (only == nullptr || call->binding.get() == only) && !(own && call->draining);
        };
        const auto done = [&] {
            return std::none_of(calls_.begin(), calls_.end(), awaited) && (own || has_left(only));
        };
        if (own) {
            own->draining = true;
            changed_.notify_all();
        }
        const auto ends = deadline.value_or(from_now(Duration::max()));
        // Before a deadline, a part of the time is kept for listeners to react and for their settlements.
        const auto now = Clock::now();
        if (!changed_.wait_until(lock, std::min(from_now(options_.grace), now + (ends - now) / 10 * 9), done)) {
            std::vector<Call> late;
            std::copy_if(calls_.begin(), calls_.end(), std::back_inserter(late), awaited);
            lock.unlock();
            give_up(late);
            lock.lock();
            // A listener keeps its messages while it runs, and so their order, unless the connection is about to end.
            if (!changed_.wait_until(lock, ends - (ends - now) / 20, done)) {
                for (const Call& call : late) call->hand_back();
            }
            if (!changed_.wait_until(lock, ends, done) && !own) return;
        }
        if (own) {
            own->draining = false;
        } else if (only == nullptr) {
            std::vector<std::thread> threads = std::exchange(dismissed_, {});
            lock.unlock();
            for (std::thread& thread : threads) thread.join();
            lock.lock();
        }
    }

    const PushOptions options_;
    const bool of_service_;
    /// Whether only the order of keys is kept, not that of partitions.
    const bool by_key_;
    const std::size_t max_calls_;
    /// The calls that have not ended, oldest first.
    std::vector<Call> calls_;
    std::shared_ptr<Crew> crew_;
    std::vector<std::thread> dismissed_;
    std::size_t turn_ = 0;
    std::uint64_t suspensions_ = 0;
    bool suspended_ = false, watching_ = false, worker_at_hand_ = false;
};

PushConsumer::PushConsumer(AccessPoint& access_point, PushOptions options)
    : PushConsumer(access_point, std::move(options), false) {}

PushConsumer::PushConsumer(AccessPoint& access_point, PushOptions options, bool of_service) {
    const bool auto_start = options.auto_start;
    state_ = std::make_shared<State>(access_point, std::move(options), of_service);
    state_->attach();
    if (auto_start) state_->start();
}

PushConsumer::PushConsumer(PushConsumer&&) noexcept = default;

PushConsumer& PushConsumer::operator=(PushConsumer&& other) noexcept {
    if (const auto old = std::exchange(state_, std::exchange(other.state_, nullptr))) old->stop();
    return *this;
}

PushConsumer::~PushConsumer() {
    if (state_) state_->stop();
}

void PushConsumer::start() { consumer_state(state_)->start(); }
void PushConsumer::stop() { consumer_state(state_)->stop(); }
ServiceState PushConsumer::current_state() const { return consumer_state(state_)->state(); }
std::vector<std::string> PushConsumer::problems() const { return consumer_state(state_)->problems(); }

void PushConsumer::bind_queue(std::string_view queue, Listener listener) {
    BatchListener single;
    if (listener) {
        single = [listener = std::move(listener)](std::span<const Message> messages, ListenerContext& context) {
            listener(messages.front(), context);
        };
    }
    consumer_state(state_)->listen(queue, std::move(single), false);
}

void PushConsumer::bind_queue(std::string_view queue, BatchListener listener) {
    consumer_state(state_)->listen(queue, std::move(listener), true);
}

void PushConsumer::unbind_queue(std::string_view queue) { consumer_state(state_)->unbind(queue); }
std::vector<std::string> PushConsumer::bind_queues() const { return consumer_state(state_)->bound(); }
void PushConsumer::suspend(std::optional<Duration> timeout) { consumer_state(state_)->suspend(timeout); }
void PushConsumer::resume() { consumer_state(state_)->resume(); }
bool PushConsumer::is_suspended() const { return consumer_state(state_)->is_suspended(); }
void PushConsumer::flush(const Wait& wait) { consumer_state(state_)->flush(wait); }

void PushConsumer::add_interceptor(std::shared_ptr<ConsumerInterceptor> interceptor) {
    consumer_state(state_)->add_interceptor(std::move(interceptor));
}

void PushConsumer::remove_interceptor(const std::shared_ptr<ConsumerInterceptor>& interceptor) {
    consumer_state(state_)->remove_interceptor(interceptor);
}

}  // namespace oms
