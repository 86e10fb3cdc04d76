// What a producer knows about the messages that it has prepared itself.
#pragma once

#include <mutex>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace oms::detail {

/// The id of all producers that were given none. Unrelated programs may have it in common.
inline constexpr std::string_view shared_producer_id = "default";

/// Tells the prepared messages of one producer from those of others, and knows which are still open.
class OwnTransactions {
public:
    explicit OwnTransactions(std::string asker) : asker_(std::move(asker)) {}

    /// The producer's random name, with which its transaction ids begin.
    [[nodiscard]] const std::string& asker() const noexcept { return asker_; }

    void hold(const std::string& id) {
        const std::lock_guard lock{mutex_};
        open_.insert(id);
    }

    void release(const std::string& id) noexcept {
        const std::lock_guard lock{mutex_};
        open_.erase(id);
    }

    [[nodiscard]] std::vector<std::string> held() const {
        const std::lock_guard lock{mutex_};
        return {open_.begin(), open_.end()};
    }

    /// Whether a listener's rollback counts. It does not if the listener may merely not know the outcome.
    [[nodiscard]] bool may_roll_back(const std::string& id, std::string_view producer_id) const {
        const std::lock_guard lock{mutex_};
        if (open_.contains(id)) return false;
        return producer_id != shared_producer_id || id.starts_with(asker_);
    }

private:
    const std::string asker_;
    mutable std::mutex mutex_;
    std::set<std::string> open_;
};

}  // namespace oms::detail
