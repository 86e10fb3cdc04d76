// Producers and their transactions.
#pragma once

#include <future>

#include "openmessaging/access_point.hpp"
#include "openmessaging/tasks.hpp"
#include "openmessaging/types.hpp"

namespace oms {

enum class Compression { none, zstd, lz4 };
enum class Decision { unknown, commit, rollback };

struct ProducerOptions {
    /// The time to wait for more messages. With none, concurrent sends still share batches.
    Duration linger{0};
    std::size_t batch_bytes = 1 << 20;
    /// The most that is held unanswered, also while the server is down.
    std::size_t buffer_bytes = 32 << 20;
    Compression compression = Compression::none;
    /// Numbers its sends, so that they are stored once across restarts. A later producer of this name fences this one.
    std::string name{};
    /// Producers with one id answer the checks of each other's prepared messages. Without one, the listener can roll
    /// back only what this producer has prepared.
    std::string producer_id{};
    /// Decides a prepared message that is in doubt; `prepare` needs it. It runs in a thread of the producer.
    std::function<Decision(const Message&)> transaction_state_check_listener{};
    TransactionCheck transaction_check{};
    /// False: it stays `initialized` until `start`.
    bool auto_start = true;
    /// The time for which `send_async` waits for room in a full buffer, before the send fails with 1410.
    /// With 0, and in a callback, it fails at once with 1502.
    Duration max_block{0};
};

/// What makes a send a duplicate: a key within the queue's `deduplication_window`, or a named producer's sequence.
struct Once {
    std::string key{};
    std::optional<std::int64_t> sequence{};
};

/// Sends and acknowledgements that take effect together or not at all. Its destructor rolls back.
/// It is for one thread at a time. A commit that fails ends it.
class Transaction {
public:
    Transaction(Transaction&&) noexcept;
    Transaction& operator=(Transaction&&) noexcept;
    ~Transaction();
    void send(Message message);
    void ack(std::span<const Message> messages);
    void ack(const Message& message) { ack({&message, 1}); }
    std::vector<SendResult> commit(const Wait& wait = {});
    void rollback();

    struct State;
    explicit Transaction(std::unique_ptr<State> state);

private:
    std::unique_ptr<State> state_;
};

/// A prepared message. If neither `commit` nor `rollback` is called, a check decides; it rolls back only after the last
/// copy of this object is gone. A message that no check decides becomes a dead letter.
class TransactionalResult {
public:
    [[nodiscard]] const std::string& message_id() const noexcept;
    [[nodiscard]] const std::string& transaction_id() const noexcept;
    void commit(const Wait& wait = {});
    void rollback(const Wait& wait = {});

    struct State;
    explicit TransactionalResult(std::shared_ptr<State> state);

private:
    std::shared_ptr<State> state_;
};

/// A sender of messages, safe for any number of threads. Its destructor stops it.
class Producer {
public:
    /// Gets the error or the result. It runs in the connection's thread, so it must not wait: a call that would
    /// fails with 1418. For a send that is refused at once, it runs inside `send_async`.
    using Callback = std::function<void(std::exception_ptr, const SendResult&)>;

    explicit Producer(AccessPoint& access_point, ProducerOptions options = {});
    Producer(Producer&&) noexcept;
    Producer& operator=(Producer&&) noexcept;
    ~Producer();

    void start();
    /// Waits for the sends that it has accepted, for the operation timeout at most. In a callback it does not wait.
    void stop();
    [[nodiscard]] ServiceState current_state() const;

    /// Makes a message, and refuses at once what `send` would refuse for its form.
    [[nodiscard]] Message create_message(std::string queue, std::span<const std::byte> body, Header header = {},
                                         KeyValue properties = {}) const;
    /// Returns when the message is stored.
    SendResult send(const Message& message, const Wait& wait = {});
    /// Stores all messages or none.
    std::vector<SendResult> send(std::span<const Message> messages, const Wait& wait = {});
    /// Does not wait for the server. With a full buffer the send fails, unless `max_block` lets it wait for room.
    /// A failure is also logged, since the future may be dropped: the first of each code, then their number.
    std::future<SendResult> send_async(const Message& message);
    /// As above, but a failure goes only to the callback.
    void send_async(const Message& message, Callback callback);
    /// Never waits or throws. Failures are logged as those of `send_async` are.
    void send_oneway(const Message& message) noexcept;
    SendResult send_once(const Message& message, const Once& once, const Wait& wait = {});
    /// The last sequence that was stored in a queue under this producer's name before it started, or -1.
    [[nodiscard]] std::int64_t last_sequence(std::string_view queue) const;
    /// Waits until all earlier sends are stored or have failed. It does not throw their errors.
    void flush(const Wait& wait = {});

    /// Stores a job for a task of a Python app, and throws as `send` does. No worker has to run yet. For a task that is
    /// unique or debounced, the handle may be an earlier job's.
    JobHandle enqueue(const TaskCall& call, const Wait& wait = {});

    [[nodiscard]] Transaction transaction();
    /// Stores a message that stays invisible until it is committed.
    [[nodiscard]] TransactionalResult prepare(const Message& message, const Wait& wait = {});
    /// Withdraws a delayed message; false if that is too late.
    bool cancel(std::string_view queue, std::string_view message_id, const Wait& wait = {});
    bool reschedule(std::string_view queue, std::string_view message_id, Duration delay, const Wait& wait = {});

    void add_interceptor(std::shared_ptr<ProducerInterceptor> interceptor);
    void remove_interceptor(const std::shared_ptr<ProducerInterceptor>& interceptor);

    struct State;

private:
    std::shared_ptr<State> state_;
};

}  // namespace oms
