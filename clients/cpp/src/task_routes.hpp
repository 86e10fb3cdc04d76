// The server's recent answers about tasks, so that most jobs cost only their send.
#pragma once

#include <array>
#include <mutex>

#include "client.hpp"

namespace oms::detail {

/// Thread-safe.
class TaskRoutes {
public:
    /// The task, and the namespace, queue and group of its call.
    using Key = std::array<std::string, 4>;

    std::optional<wire::TaskRoute> get(const Key& key) {
        const std::lock_guard lock{mutex_};
        const auto found = known_.find(key);
        if (found == known_.end() || Clock::now() - found->second.asked >= longest_use) return std::nullopt;
        return found->second.route;
    }

    void put(const Key& key, const wire::TaskRoute& route) {
        const std::lock_guard lock{mutex_};
        if (known_.size() >= most_routes) known_.clear();
        known_[key] = {route, Clock::now()};
    }

private:
    static constexpr std::chrono::seconds longest_use{1};
    static constexpr std::size_t most_routes = 1024;

    struct Known {
        wire::TaskRoute route;
        Clock::time_point asked;
    };

    std::mutex mutex_;
    std::map<Key, Known> known_;
};

}  // namespace oms::detail
