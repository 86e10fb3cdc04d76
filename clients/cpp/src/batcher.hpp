// The sorting of messages into batches, and their numbering (spec/client.md, "Sending").
#pragma once

#include <mutex>
#include <unordered_map>

#include "batch.hpp"
#include "openmessaging/producer.hpp"

/// The part of a result that the messages of a batch share.
struct oms::SendResult::Batch {
    std::string destination, born_host;
    std::int64_t born_ms = 0;
    std::uint64_t producer_id = 0, first_sequence = 0;
    wire::Placement placement{};
    bool duplicate = false;

    /// Takes the server's answer. Without `once`, finding this very batch after a disconnect is no duplicate.
    void place(wire::Placement stored, bool once);
};

namespace oms::detail {

/// A queue that messages are sent to.
struct Target {
    std::string name;
    /// Whether a message has a key or a partition, so that the number of partitions is needed.
    bool partitioned = false;
    /// 0: unknown.
    int partitions = 0;
};

/// The messages of one batch, each with the number that it was added under.
struct Draft {
    std::string_view queue;
    std::optional<std::int64_t> partition, priority;
    bool delayed = false;
    std::size_t bytes = 0;
    std::vector<const Message*> messages{};
    std::vector<std::size_t> places{};
};

/// A sorter of messages into drafts, which keeps their order within a partition. It refers to what it is given.
class Batcher {
public:
    explicit Batcher(std::size_t batch_bytes) : batch_bytes_(batch_bytes) {}
    /// `queue` is the caller's number for `target`. Throws 1418 for a partition that does not exist.
    void add(const Message& message, std::size_t bytes, std::size_t queue, const Target& target, std::size_t place);
    /// The drafts in the order of their first messages. The batcher is then empty.
    std::vector<Draft> take();

private:
    static constexpr std::uint64_t no_lane = ~std::uint64_t{0};
    std::size_t batch_bytes_;
    std::vector<Draft> drafts_;
    /// The last draft of each lane: a queue, partition, priority and being delayed.
    std::unordered_map<std::uint64_t, std::size_t> open_;
    std::uint64_t last_lane_ = no_lane;
    std::size_t last_draft_ = 0;
};

/// An encoded draft.
struct Sealed {
    wire::SendItem item;
    std::size_t head_bytes = 0;
    std::shared_ptr<SendResult::Batch> result;
};

/// The identity of a started producer, which numbers and encodes its batches. It is thread-safe.
class Sealer {
public:
    Sealer(std::string born_host, Compression compression, std::optional<wire::ProducerEpoch> named);
    Sealed seal(const Draft& draft, const Once* once = nullptr);
    [[nodiscard]] std::int64_t last_sequence(std::string_view queue) const;

private:
    BatchHead next_head(std::size_t count, std::optional<std::int64_t> chosen);

    const std::string born_host_;
    const Compression compression_;
    const std::optional<wire::ProducerEpoch> named_;
    std::mutex mutex_;
    std::uint64_t id_, next_ = 0;
};

/// The number of producer ids, and of sequence numbers.
inline constexpr std::int64_t sequence_limit = std::int64_t{1} << 40;

/// Whether the partition of a message depends on the number of partitions.
inline bool is_partitioned(const Header& header) { return header.partition || !header.message_key.empty(); }
/// The answer of `partition_count`. Throws 1500 if it is impossible.
int checked_partitions(std::int64_t count);

}  // namespace oms::detail
