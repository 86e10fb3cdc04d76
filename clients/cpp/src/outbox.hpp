// The buffer of a started producer: its sends from acceptance to answer.
#pragma once

#include <atomic>
#include <condition_variable>
#include <deque>
#include <list>

#include "batcher.hpp"
#include "client.hpp"

namespace oms::detail {

/// Sends wait in one line, and one thread at a time writes from its front, so they keep the order of the calls.
/// Single messages are copied, and the connection's thread batches them. A list stays with its caller, who encodes it
/// when its turn has come.
class Outbox final : public Member, public std::enable_shared_from_this<Outbox> {
public:
    Outbox(std::shared_ptr<Client> client, const ProducerOptions& options, std::optional<wire::ProducerEpoch> named);

    SendResult send(const Message& message, const Deadline& deadline);
    /// Calls `callback`, which must not throw, unless it throws itself.
    void send_async(const Message& message, Producer::Callback callback, Duration max_block);
    /// Stores messages and settlements with one SEND.
    std::vector<SendResult> send_list(std::span<const Message> messages, const Once* once,
                                      std::vector<Settlement> settlements, const Deadline& deadline);
    /// Waits for the sends so far, and their callbacks; false at the deadline.
    bool flush(const Deadline& deadline);
    /// Refuses further sends, and writes the others without lingering.
    void close() noexcept;
    /// Closes, flushes, and fails what is still unwritten. Not for the connection's thread.
    void shut_down(Clock::time_point deadline) noexcept override;
    Sealer& sealer() { return sealer_; }

private:
    struct Job;
    using Jobs = std::vector<std::shared_ptr<Job>>;
    using Lock = std::unique_lock<std::mutex>;

    /// The last answer of `partition_count` for a queue.
    struct Count {
        int partitions = 0;
        Clock::time_point at{};
        bool asking = false;
        /// The refusal, which holds for the jobs with numbers below `failed_before`.
        std::exception_ptr error{};
        std::uint64_t failed_before = 0;
    };

    std::shared_ptr<Job> single(const Message& message, Clock::time_point deadline) const;

    // These are called under the lock.
    [[nodiscard]] bool has_room(const Job& job) const;
    void wait_for_room(Lock& lock, const Job& job, const Deadline& deadline);
    void accept(const std::shared_ptr<Job>& job);
    bool resolve(Job& job);
    void ask(const std::string& queue, Count& count);
    void schedule() noexcept;
    void wait_for_answer(Lock& lock, const std::shared_ptr<Job>& job, const Deadline& deadline);
    void withdraw(const std::shared_ptr<Job>& job);
    void retire(Job& job);

    // These are called without it.
    void counted(const std::string& queue, Count answer);
    void pump(Clock::time_point timer);
    void write_singles(Jobs jobs, Jobs& failed);
    void write_batch(const Draft& draft, const Jobs& jobs, Jobs& failed);
    void finish(const Jobs& jobs);

    const std::shared_ptr<Client> client_;
    const Duration linger_;
    const std::size_t batch_bytes_, buffer_bytes_;
    Sealer sealer_;

    std::mutex mutex_;
    std::condition_variable_any changed_;
    bool closed_ = false, writing_ = false;
    std::atomic<bool> abandoned_ = false;
    /// The callers that wait for room, in order, so that small sends do not starve a large one.
    std::list<const Job*> outside_;
    std::deque<std::shared_ptr<Job>> unwritten_;
    std::size_t held_bytes_ = 0, unwritten_bytes_ = 0;
    /// The unanswered batches of single messages.
    std::atomic<int> flights_ = 0;
    /// Whether each job from the number `oldest_` on has ended.
    std::deque<bool> ended_;
    std::uint64_t oldest_ = 0, next_ = 0;
    /// Jobs with lower numbers do not linger.
    std::uint64_t hurry_before_ = 0;
    Clock::time_point timer_ = no_deadline, swept_{};
    std::map<std::string, Count, std::less<>> counts_;
    std::size_t prune_at_ = 0;
};

}  // namespace oms::detail
