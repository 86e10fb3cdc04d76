#include "batcher.hpp"

#include <algorithm>
#include <limits>
#include <numeric>
#include <utility>

#include "client.hpp"
#include "failures.hpp"

namespace oms {
namespace detail {
namespace {

constexpr std::size_t most_in_draft = 1 << 20, most_in_delayed_draft = 512;
constexpr int usual_priority = 5, no_partition = -1;

std::uint64_t random_producer_id() { return std::stoull(random_hex(10), nullptr, 16); }

int partition_for(const Header& header, const Target& target) {
    if (header.partition) {
        if (*header.partition < 0 || *header.partition >= target.partitions) {
            fail(Code::bad_parameter, target.name + " has no partition " + std::to_string(*header.partition),
                 "Use one from 0 to " + std::to_string(target.partitions - 1) + ".", "partition");
        }
        return *header.partition;
    }
    if (target.partitions == 1) return 0;
    return header.message_key.empty() ? no_partition : partition_of_key(header.message_key, target.partitions);
}

void sort_by_due_time(Draft& draft) {
    std::vector<std::tuple<Duration, std::size_t, const Message*>> sorted;
    for (std::size_t i = 0; i < draft.messages.size(); ++i) {
        const Message* message = draft.messages[i];
        sorted.emplace_back(message->header().delay_time.value_or(Duration{0}), draft.places[i], message);
    }
    std::sort(sorted.begin(), sorted.end());
    for (std::size_t i = 0; i < sorted.size(); ++i)
        std::tie(std::ignore, draft.places[i], draft.messages[i]) = sorted[i];
}

const SendResult::Batch& batch_or_none(const std::shared_ptr<const SendResult::Batch>& batch) noexcept {
    static const SendResult::Batch none = [] {
        SendResult::Batch empty;
        empty.placement.base_offset = -1;
        return empty;
    }();
    return batch ? *batch : none;
}

}  // namespace

int checked_partitions(std::int64_t count) {
    if (count < 1 || count > std::numeric_limits<int>::max()) {
        fail(Code::server_error, "the server reports " + std::to_string(count) + " partitions", "Check its log.");
    }
    return static_cast<int>(count);
}

void Batcher::add(const Message& message, std::size_t bytes, std::size_t queue, const Target& target,
                  std::size_t place) {
    const Header& header = message.header();
    const int partition = partition_for(header, target);
    int priority = header.priority.value_or(usual_priority);
    if (priority < 1 || priority > 10) priority = usual_priority;
    const bool delayed = header.delay_time && header.delay_time->count() > 0;
    const std::uint64_t lane = std::uint64_t{queue} << 37U |
                               std::uint64_t{static_cast<std::uint32_t>(partition)} << 5U |
                               static_cast<std::uint64_t>(priority) << 1U | (delayed ? 1U : 0U);
    if (lane != last_lane_) {
        last_lane_ = lane;
        last_draft_ = open_.try_emplace(lane, drafts_.size()).first->second;
    }
    if (last_draft_ < drafts_.size()) {
        const Draft& draft = drafts_[last_draft_];
        if (draft.bytes + bytes > batch_bytes_ ||
            draft.messages.size() == (delayed ? most_in_delayed_draft : most_in_draft)) {
            last_draft_ = open_[lane] = drafts_.size();
        }
    }
    if (last_draft_ == drafts_.size()) {
        Draft& draft = drafts_.emplace_back();
        draft.queue = target.name;
        if (partition != no_partition) draft.partition = partition;
        if (priority != usual_priority) draft.priority = priority;
        draft.delayed = delayed;
    }
    Draft& draft = drafts_[last_draft_];
    draft.bytes += bytes;
    draft.messages.push_back(&message);
    draft.places.push_back(place);
}

std::vector<Draft> Batcher::take() {
    for (Draft& draft : drafts_) {
        if (draft.delayed) sort_by_due_time(draft);
    }
    open_.clear();
    last_lane_ = no_lane;
    return std::exchange(drafts_, {});
}

Sealer::Sealer(std::string born_host, Compression compression, std::optional<wire::ProducerEpoch> named)
    : born_host_(std::move(born_host)),
      compression_(compression),
      named_(std::move(named)),
      id_(named_ ? static_cast<std::uint64_t>(named_->producer_id) : random_producer_id()) {
    if (!named_) return;
    for (const auto& [queue, last] : named_->sequences) {
        next_ = std::max(next_, static_cast<std::uint64_t>(std::clamp<std::int64_t>(last, -1, sequence_limit) + 1));
    }
}

std::int64_t Sealer::last_sequence(std::string_view queue) const {
    if (!named_) return -1;
    const auto found = named_->sequences.find(queue);
    return found == named_->sequences.end() ? -1 : found->second;
}

BatchHead Sealer::next_head(std::size_t count, std::optional<std::int64_t> chosen) {
    const std::lock_guard lock{mutex_};
    if (!chosen && next_ + count > std::uint64_t{sequence_limit}) {
        if (named_) {
            fail(Code::bad_parameter, "the producer " + named_->name + " has used up its sequence numbers",
                 "Give it another name.", "sequence");
        }
        id_ = random_producer_id();
        next_ = 0;
    }
    const std::uint64_t first = chosen ? static_cast<std::uint64_t>(*chosen) : next_;
    next_ = std::max(next_, first + count);
    return {.born_ms = now_ms(),
            .producer_id = id_,
            .epoch = named_ ? static_cast<std::uint32_t>(named_->epoch) : 0,
            .first_sequence = first,
            .compression = static_cast<std::uint8_t>(compression_),
            .born_host = born_host_};
}

Sealed Sealer::seal(const Draft& draft, const Once* once) {
    const BatchHead head = next_head(draft.messages.size(), once != nullptr ? once->sequence : std::nullopt);
    EncodedBatch encoded = encode_batch(head, draft.messages);
    std::optional<wire::Unique> unique;
    if (named_) {
        unique = {.producer = named_->name,
                  .epoch = named_->epoch,
                  .sequence = static_cast<std::int64_t>(head.first_sequence)};
    }
    if (once != nullptr && !once->key.empty()) (unique ? *unique : unique.emplace()).key = once->key;
    return {.item = {.destination = std::string{draft.queue},
                     .partition = draft.partition,
                     .batch = std::move(encoded.data),
                     .priority = draft.priority,
                     .timing = std::move(encoded.timing),
                     .unique = std::move(unique)},
            .head_bytes = encoded.head_bytes,
            .result = std::make_shared<SendResult::Batch>(SendResult::Batch{.destination = std::string{draft.queue},
                                                                            .born_host = born_host_,
                                                                            .born_ms = head.born_ms,
                                                                            .producer_id = head.producer_id,
                                                                            .first_sequence = head.first_sequence})};
}

}  // namespace detail

void SendResult::Batch::place(wire::Placement stored, bool once) {
    if (stored.original) {
        const auto [born, producer, sequence] = *stored.original;
        const std::tuple original{born, static_cast<std::uint64_t>(producer), static_cast<std::uint64_t>(sequence)};
        auto own = std::tie(born_ms, producer_id, first_sequence);
        duplicate = once || own != original;
        own = original;
    }
    placement = std::move(stored);
}

std::string SendResult::message_id() const {
    return batch_ ? detail::message_id(batch_->born_ms, batch_->producer_id, batch_->first_sequence + index_) : "";
}

std::int64_t SendResult::offset() const noexcept {
    const std::int64_t base = detail::batch_or_none(batch_).placement.base_offset;
    return base < 0 ? -1 : static_cast<std::int64_t>(static_cast<std::uint64_t>(base) + index_);
}

const std::string& SendResult::destination() const noexcept { return detail::batch_or_none(batch_).destination; }
int SendResult::partition() const noexcept {
    return static_cast<int>(detail::batch_or_none(batch_).placement.partition);
}
Timestamp SendResult::born_timestamp() const noexcept {
    return Timestamp{Duration{detail::batch_or_none(batch_).born_ms}};
}
const std::string& SendResult::born_host() const noexcept { return detail::batch_or_none(batch_).born_host; }
Timestamp SendResult::store_timestamp() const noexcept {
    return Timestamp{Duration{detail::batch_or_none(batch_).placement.store_ms}};
}
const std::string& SendResult::durability() const noexcept {
    return detail::batch_or_none(batch_).placement.durability;
}
bool SendResult::duplicate() const noexcept { return detail::batch_or_none(batch_).duplicate; }

}  // namespace oms
