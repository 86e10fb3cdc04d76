// What a producer knows about the messages that it has prepared itself.
#pragma once

#include <mutex>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace oms::detail {

/// The default producer id. Unrelated programs share it if they do not set an id of their own.
inline constexpr std::string_view shared_producer_id = "default";

/// The transactions that one producer has prepared. The producer lists the open ones in each poll, so that the server
/// asks no other producer about them.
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

    /// Whether the check listener may roll a transaction back. A listener often answers with a rollback because it has
    /// found no record. That proves nothing while the work is still running, or if the message may belong to an
    /// unrelated program that also has no producer id.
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
